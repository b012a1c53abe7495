//! Routing rules in virtual time: compares the router's own policy code with the rules of other routers and with a
//! bound that no router can reach.
//!
//! `weft bench route` runs the gates: each compares the policy with the others on one workload and fleet. With
//! `--trace` it runs one workload on one fleet instead, both described by its options, and prints the results of each
//! rule.
//!
//! Engines are simulated (see `weft_route_sim`), so trust the ratios, not the absolute times. The results do not depend
//! on the machine.

mod gates;
mod picture;
pub(super) mod runs;
pub(super) mod workloads;

use std::path::{Path, PathBuf};

use anyhow::ensure;
use serde_json::json;
use weft_route_sim::{Engine, Host, NAMES, Run, Setup, Tokens, Workload};

use super::measure::Effort;
use super::outcome::{Bar, Outcome};
use super::{CommonArgs, Measured, params};
use crate::replay::speed;
use crate::table::Table;
use runs::Runs;
use workloads::Three;

/// Arguments of `weft bench route`.
#[derive(Debug, clap::Args)]
pub(crate) struct RouteArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Folder with traces for the gates, plain or zstd: `chat.jsonl`, `tool.jsonl` and `agent.jsonl`, or Mooncake's
    /// `conversation_trace.jsonl` and `toolagent_trace.jsonl`. Missing traces are generated, other files are ignored.
    #[arg(long, value_name = "FOLDER", conflicts_with = "trace")]
    traces: Option<PathBuf>,
    /// Instead of the gates, simulate this trace, or `builtin`, on the fleet that the options below describe.
    #[arg(long, value_name = "FILE.jsonl")]
    trace: Option<PathBuf>,
    #[command(flatten)]
    fleet: FleetArgs,
}

/// One workload on one fleet.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "With --trace")]
struct FleetArgs {
    /// Tokens in a block of the trace, or of the gates' traces.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(1..))]
    trace_block_tokens: u32,
    /// Divides arrival and think times.
    #[arg(long, default_value_t = 2.0, value_parser = speed)]
    speed: f64,
    /// Number of engines.
    #[arg(long, default_value_t = 8)]
    replicas: usize,
    /// Prefill speed of an engine, in tokens per second. Its answers are as much faster or slower.
    #[arg(long, default_value_t = Engine::default().tokens_per_s().round())]
    prefill_tokens_per_s: f64,
    /// Device memory of an engine, in tokens.
    #[arg(long, default_value_t = Engine::default().device_tokens)]
    device_tokens: u64,
    /// Size of the KV cache per token, in bytes.
    #[arg(long, default_value_t = Engine::default().kv_bytes)]
    kv_bytes: f64,
    /// Engines compute queued prompts by priority, as with the router's `engine_priority`. Only the policy `weft` sends
    /// priorities.
    #[arg(long)]
    by_priority: bool,
    /// Host memory of a node, in tokens; 0 for none.
    #[arg(long, default_value_t = 0)]
    host_tokens: u64,
    /// Bandwidth from host memory to an engine's device, in GB/s.
    #[arg(long, default_value_t = 20.0)]
    host_gbps: f64,
    /// Bandwidth at which nodes fetch blocks from each other, in GB/s; 0 if they do not.
    #[arg(long, default_value_t = 0.0)]
    peer_gbps: f64,
    /// How far the router's index lags behind the engines, in milliseconds.
    #[arg(long, default_value_t = 0.0)]
    index_lag_ms: f64,
    /// Routing rules to compare.
    #[arg(long, value_delimiter = ',', default_values = NAMES)]
    policy: Vec<String>,
    /// Number of runs of each rule, each with another random seed.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
}

/// Runs the gates or, with `--trace`, one workload on one fleet.
pub(crate) async fn run(args: RouteArgs) -> anyhow::Result<()> {
    if let Some(trace) = args.trace.clone() {
        let (output, drawn) = super::on_a_thread(move || one(&args, &trace)).await?;
        print!("{output}");
        return drawn;
    }
    let RouteArgs { common, traces, fleet, .. } = args;
    let effort = Effort { quick: common.quick };
    let gates = move || gates::measure(&Three::load(traces.as_deref(), fleet.trace_block_tokens)?, effort);
    super::finish("route", super::on_a_thread(gates).await?, &common)
}

/// Runs the gates on generated workloads.
pub(crate) fn measure(effort: Effort) -> anyhow::Result<Measured> {
    gates::measure(&Three::load(None, workloads::BLOCK_TOKENS)?, effort)
}

/// Simulates one workload on one fleet. Returns the text to print, and whether the plot could be drawn.
fn one(args: &RouteArgs, trace: &Path) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let fleet = &args.fleet;
    ensure!(
        (1..=Setup::REPLICAS_MAX).contains(&fleet.replicas),
        "--replicas {}: expected 1 to {}",
        fleet.replicas,
        Setup::REPLICAS_MAX
    );
    let positive = [fleet.prefill_tokens_per_s, fleet.kv_bytes, fleet.host_gbps];
    ensure!(positive.iter().all(|rate| *rate > 0.0), "rates and sizes are {positive:?}: expected numbers over 0");
    let setup = fleet.setup();
    let block_tokens = fleet.trace_block_tokens;
    let tokens_max = setup.engine.request_tokens_max(block_tokens);
    let workload = workloads::load(trace, block_tokens, fleet.speed, tokens_max)?;
    let seeds = if args.common.quick { 1 } else { fleet.seeds };
    let mut all = Vec::new();
    for name in &fleet.policy {
        all.push((name.as_str(), Runs::of(name, &setup, &workload, seeds)?));
    }
    let output = match args.common.json {
        true => serde_json::to_string(&outcome(&all, &setup, &workload))? + "\n",
        false => table(&all, &workload),
    };
    let drawn = match &args.common.plot {
        Some(path) => picture::curves(&all, fleet.prefill_tokens_per_s, path),
        None => Ok(()),
    };
    Ok((output, drawn))
}

impl FleetArgs {
    fn setup(&self) -> Setup {
        Setup {
            replicas: self.replicas,
            engine: Engine {
                by_priority: self.by_priority,
                ..Engine::computing(self.prefill_tokens_per_s, self.kv_bytes, self.device_tokens)
            },
            host: (self.host_tokens > 0)
                .then_some(Host { tokens: self.host_tokens, bytes_per_s: self.host_gbps * 1e9 }),
            peer_bytes_per_s: self.peer_gbps * 1e9,
            index_lag_s: self.index_lag_ms / 1e3,
            ..Setup::default()
        }
    }
}

fn table(all: &[(&str, Runs)], workload: &Workload) -> String {
    let heads = ["rule", "hit", "device", "host", "peer", "mean", "p50", "p90", "p99", "busiest", "busy", "fetched"];
    let mut table = Table::new(&heads);
    for (name, runs) in all {
        let share = |of: fn(&Tokens) -> u64| {
            format!("{:.1} %", 100.0 * runs.mean(|run| of(&run.tokens) as f64 / run.tokens.input as f64))
        };
        let seconds = |of: &dyn Fn(&Run) -> f64| format!("{:.3} s", runs.mean(of));
        table.row([
            (*name).to_owned(),
            format!("{:.1} %", 100.0 * runs.mean(Run::hit_rate)),
            share(|tokens| tokens.device),
            share(|tokens| tokens.host),
            share(|tokens| tokens.peer),
            seconds(&Run::mean_s),
            seconds(&|run| run.quantile_s(0.5)),
            seconds(&|run| run.quantile_s(0.9)),
            seconds(&|run| run.quantile_s(0.99)),
            format!("{:.2}", runs.mean(Run::imbalance)),
            format!("{:.0} %", 100.0 * runs.mean(Run::utilisation)),
            format!("{:.1} GB", runs.mean(|run| run.fetched_bytes / 1e9)),
        ]);
    }
    let requests = workload.requests.len();
    let bound = 100.0 * workload.bound();
    format!(
        "{requests} requests, engines simulated; an infinite cache would save {bound:.1} % of the prompt \
         tokens\n\n{table}"
    )
}

fn outcome(all: &[(&str, Runs)], setup: &Setup, workload: &Workload) -> Outcome {
    let rules: serde_json::Map<_, _> = all
        .iter()
        .map(|(name, runs)| {
            let figures = json!({
                "hit_rate": runs.mean(Run::hit_rate),
                "ttft_s": {
                    "mean": runs.mean(Run::mean_s), "p50": runs.mean(|run| run.quantile_s(0.5)),
                    "p90": runs.mean(|run| run.quantile_s(0.9)), "p99": runs.mean(|run| run.quantile_s(0.99)),
                },
                "busiest_to_mean": runs.mean(Run::imbalance),
                "utilisation": runs.mean(Run::utilisation),
                "fetched_bytes": runs.mean(|run| run.fetched_bytes),
            });
            ((*name).to_owned(), figures)
        })
        .collect();
    let params = params(json!({
        "requests": workload.requests.len(), "bound": workload.bound(), "replicas": setup.replicas, "rules": rules,
    }));
    let named = |name: &str| all.iter().find(|(known, _)| *known == name).map(|(_, runs)| runs);
    let mut bars = Vec::new();
    if let Some(ours) = named("weft") {
        let mean = Bar::value("mean_ttft", ours.mean(Run::mean_s), "s");
        bars.push(match named("oracle-pool") {
            Some(bound) => mean.against(bound.mean(Run::mean_s)),
            None => mean,
        });
    }
    Outcome::new("route", Measured { params, bars })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The contexts of these sessions need more memory than the engines have, and `llmd` hardly ever moves one.
    #[test]
    fn sessions_stay_with_their_contexts_while_the_fleet_loses_some() {
        let setup = Setup::default();
        let tokens_max = setup.engine.request_tokens_max(workloads::BLOCK_TOKENS);
        let workload = workloads::load(Path::new("builtin"), workloads::BLOCK_TOKENS, 0.8, tokens_max).unwrap();
        let [ours, theirs] = ["weft", "llmd"].map(|name| Runs::of(name, &setup, &workload, 2).unwrap());
        let [hits, first] = [Run::hit_rate, Run::mean_s].map(|figure| ours.mean(figure) / theirs.mean(figure));
        assert!(hits > 0.95 && first < 0.8, "{hits} of its hits, {first} of its time to the first token");
    }
}
