//! Eviction from a full node: hit rates of the store's own policy, of others, and of an optimum that knows the future.
//!
//! A workload is replayed against one node's host tier, in order of arrival, as an engine does it: load what is there,
//! store the rest. The tier is the one that nodes run ([`weft_store::HostTier`]); only its policy is replaced. The
//! results do not depend on the machine. Blocks in an engine's device memory are not simulated: every request asks the
//! node.

mod optimum;
mod picture;
mod replay;
mod s3_fifo;

use std::path::PathBuf;

use serde_json::json;
use weft_route_sim::Workload;

use super::outcome::{Bar, Outcome};
use super::route::workloads::{self, Three};
use super::{CommonArgs, Measured, params};
use crate::table::Table;
use replay::{NAMES, OURS, hit_rate};

/// Sizes of the tier, as shares of the distinct blocks of a workload.
const ROOMS: [f64; 6] = [0.01, 0.02, 0.05, 0.1, 0.2, 0.4];
/// The same with `--quick`.
const QUICK_ROOMS: [f64; 3] = [0.02, 0.05, 0.1];
/// Requests need not fit into an engine: there is none.
const TOKENS_MAX: u64 = u64::MAX;

/// Arguments of `weft bench evict`.
#[derive(Debug, clap::Args)]
pub(crate) struct EvictArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Trace to replay instead of the generated workloads; can be given several times. `builtin` is a mix of the
    /// generated ones.
    #[arg(long, value_name = "FILE.jsonl")]
    trace: Vec<PathBuf>,
    /// Tokens in a block of the traces.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..))]
    trace_block_tokens: u32,
}

/// Hit rates on one workload.
#[derive(Debug)]
struct Curves {
    name: String,
    requests: usize,
    blocks: usize,
    /// Hit rate of an infinite cache.
    bound: f64,
    rooms: Vec<Room>,
}

/// Hit rates with one size of the tier.
#[derive(Debug)]
struct Room {
    share: f64,
    /// Hit rate of each policy, in the order of [`NAMES`].
    rates: Vec<f64>,
    optimum: f64,
}

pub(crate) async fn run(args: EvictArgs) -> anyhow::Result<()> {
    let common = args.common.clone();
    let all = super::on_a_thread(move || {
        let rooms: &[f64] = if args.common.quick { &QUICK_ROOMS } else { &ROOMS };
        let workloads = args.workloads()?.into_iter();
        Ok(workloads.map(|(name, load)| Curves::of(name, &load, rooms)).collect::<Vec<_>>())
    });
    let all = all.await?;
    if !common.json {
        for curves in &all {
            println!("{curves}");
        }
    }
    super::finish_with(outcome(&all), &common, |_, path| picture::draw(&all, path))
}

impl EvictArgs {
    fn workloads(&self) -> anyhow::Result<Vec<(String, Workload)>> {
        if self.trace.is_empty() {
            let Three { chat, tool, agent } = Three::generated()?;
            let named = [("chat", chat), ("tool calls", tool), ("agents", agent)];
            return Ok(named.map(|(name, rows)| (name.to_owned(), rows.at(1.0, TOKENS_MAX))).into());
        }
        let load = |path: &PathBuf| {
            let workload = workloads::load(path, self.trace_block_tokens, 1.0, TOKENS_MAX)?;
            Ok((workloads::name(path), workload))
        };
        self.trace.iter().map(load).collect()
    }
}

impl Curves {
    fn of(name: String, workload: &Workload, shares: &[f64]) -> Self {
        let mut rooms = Vec::new();
        for share in shares {
            let slots = ((workload.blocks as f64 * share) as u32).max(1);
            let rates = NAMES.iter().map(|name| hit_rate(name, workload, slots)).collect();
            rooms.push(Room { share: *share, rates, optimum: optimum::hit_rate(workload, slots as usize) });
        }
        let requests = workload.requests.len();
        let blocks = workload.blocks;
        let bound = workload.bound();
        Self { name, requests, blocks, bound, rooms }
    }
}

impl Room {
    fn ours(&self) -> f64 {
        self.rates[OURS]
    }

    /// Hit rate of LRU that keeps the fronts of chains: the baseline for our policy.
    fn lru(&self) -> f64 {
        self.rates[1]
    }

    /// Share of the gap between LRU and the optimum that our policy closes; `None` if there is hardly any gap.
    fn closed(&self) -> Option<f64> {
        let left = self.optimum - self.lru();
        (left > 0.005).then(|| (self.ours() - self.lru()) / left)
    }
}

impl std::fmt::Display for Curves {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let percent = |share: f64| format!("{:.1} %", 100.0 * share);
        let mut table = Table::new(&[&["room"], &NAMES[..], &["optimum", "closed"]].concat());
        for room in &self.rooms {
            let closed = room.closed().map_or_else(String::new, percent);
            let rates = room.rates.iter().chain([&room.optimum]).map(|rate| percent(*rate));
            table.row(std::iter::once(percent(room.share)).chain(rates).chain([closed]));
        }
        let Self { name, requests, blocks, .. } = self;
        let bound = percent(self.bound);
        writeln!(f, "{name}: {requests} requests, {blocks} different blocks; an infinite cache would save {bound}\n")?;
        write!(f, "{table}")
    }
}

fn outcome(all: &[Curves]) -> Outcome {
    let curves = |curves: &Curves| {
        let rooms = curves.rooms.iter().map(|room| {
            let rates: serde_json::Map<_, _> =
                NAMES.iter().zip(&room.rates).map(|(name, rate)| ((*name).to_owned(), json!(rate))).collect();
            json!({"room": room.share, "hit_rates": rates, "optimum": room.optimum})
        });
        (curves.name.clone(), json!({"bound": curves.bound, "rooms": rooms.collect::<Vec<_>>()}))
    };
    let of: serde_json::Map<_, _> = all.iter().map(curves).collect();
    let rooms = || all.iter().flat_map(|curves| &curves.rooms);
    let least = rooms().map(|room| room.ours() / room.lru().max(f64::MIN_POSITIVE)).fold(f64::INFINITY, f64::min);
    let closed: Vec<_> = rooms().filter_map(Room::closed).collect();
    let mean = |of: &dyn Fn(&Room) -> f64| rooms().map(of).sum::<f64>() / rooms().count().max(1) as f64;
    let bars = vec![
        Bar::value("hit_rate", mean(&Room::ours), "share").against(mean(&|room| room.optimum)),
        Bar::value("hit_rate_to_lru", mean(&Room::ours), "share").against(mean(&Room::lru)).at_least(1.0),
        // Smaller differences are chance.
        Bar::value("least_to_lru", least, "ratio").at_least(0.999),
        Bar::value("headroom_closed", closed.iter().sum::<f64>() / closed.len().max(1) as f64, "share"),
    ];
    Outcome::new("evict", Measured { params: params(json!({"workloads": of})), bars })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stores_policy_is_not_worse_than_lru_and_nobody_beats_the_optimum() {
        let chat = Three::generated().unwrap().chat.at(1.0, 20_000);
        let curves = Curves::of("chat".into(), &chat, &[0.02, 0.1]);
        for room in &curves.rooms {
            assert!(room.rates.iter().all(|rate| *rate <= room.optimum + 1e-9), "{curves}");
            assert!(room.ours() >= 0.999 * room.lru(), "{curves}");
        }
        assert!(curves.rooms[0].ours() > 1.1 * curves.rooms[0].lru(), "{curves}");
    }
}
