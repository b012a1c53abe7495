//! The gates: how much better than others the policy must be, and how near it must come to the pooled oracle.

use serde_json::json;
use weft_route_sim::{Engine, Host, Run, Setup, Workload};

use super::runs::Runs;
use super::workloads::Three;
use crate::bench::measure::Effort;
use crate::bench::outcome::Bar;
use crate::bench::{Measured, params};

/// Rules of other routers as they are shipped, and that of plain load balancers.
const SHIPPED: [&str; 5] = ["sglang", "gie", "llmd", "dynamo", "least-requests"];
/// Above this share of steps that compute prompts, latencies measure the backlog instead of the rule.
const LOAD_MAX: f64 = 0.6;

/// One workload on one fleet.
struct Cell {
    setup: Setup,
    workload: Workload,
    seeds: u64,
}

impl Cell {
    fn runs(&self, name: &str) -> anyhow::Result<Runs> {
        Runs::of(name, &self.setup, &self.workload, self.seeds)
    }

    fn mean_s(&self, name: &str) -> anyhow::Result<f64> {
        Ok(self.runs(name)?.mean(Run::mean_s))
    }

    fn with(&self, change: impl FnOnce(&mut Setup)) -> Self {
        let mut setup = self.setup;
        change(&mut setup);
        Self { setup, workload: self.workload.clone(), seeds: self.seeds }
    }

    /// The lowest figures among the rules in [`SHIPPED`]: mean and p90 of the first token, and mean of whole answers.
    fn best_shipped(&self) -> anyhow::Result<[f64; 3]> {
        let mut best = [f64::INFINITY; 3];
        for name in SHIPPED {
            let runs = self.runs(name)?;
            let figures = [runs.mean(Run::mean_s), runs.mean(p90), runs.mean(answer_s)];
            best = std::array::from_fn(|figure| best[figure].min(figures[figure]));
        }
        Ok(best)
    }
}

/// Runs all gates.
pub(super) fn measure(three: &Three, effort: Effort) -> anyhow::Result<Measured> {
    let seeds = if effort.quick { 1 } else { 3 };
    let cells = Cells { three, seeds };
    let mut bars = Vec::new();
    tool_at_ease(&cells.tool(1.0, 8), &mut bars)?;
    chat_under_load(&cells.chat(1.5, 8), &mut bars)?;
    let wide = cells.tool(2.6, 16);
    let ours = wide.runs("weft")?;
    let [mean, _, answer] = wide.best_shipped()?;
    bars.extend([
        Bar::value("r3_mean_to_best_peer", ours.mean(Run::mean_s), "s").against(mean).at_most(0.9),
        Bar::value("r3_answer_to_best_peer", ours.mean(answer_s), "s").against(answer).at_most(1.0),
    ]);
    agents(&cells, &mut bars)?;
    bars.push(Bar::value("r6_worst_mean_to_plain", worst_fault(&cells)?, "ratio").at_most(1.15));
    bars.push(Bar::value("r7_worst_mean_to_best_peer", worst_cell(&cells)?, "ratio").at_most(1.05));
    let values = json!({
        "seeds": seeds, "engines": "simulated, virtual time",
        "chat": three.chat.name, "tool": three.tool.name, "agent": three.agent.name,
    });
    Ok(Measured { params: params(values), bars })
}

/// R1: tool calls and chat at half load, device memory only.
fn tool_at_ease(cell: &Cell, bars: &mut Vec<Bar>) -> anyhow::Result<()> {
    let ours = cell.runs("weft")?;
    let oracle = cell.runs("oracle-pool")?;
    let hit = ours.mean(Run::hit_rate);
    let p90_of = |name| Ok::<_, anyhow::Error>(cell.runs(name)?.mean(p90));
    let p90_bar = |id| Bar::value(id, ours.mean(p90), "s");
    bars.extend([
        Bar::value("r1_hit_to_pool", hit, "share").against(oracle.mean(Run::hit_rate)).at_least(0.85),
        Bar::value("r1_hit_to_bound", hit, "share").against(cell.workload.bound()).at_least(0.63),
        p90_bar("r1_p90_to_sglang").against(p90_of("sglang")?).at_most(0.5),
        p90_bar("r1_p90_to_dynamo").against(p90_of("dynamo")?).at_most(0.95),
        p90_bar("r1_p90_to_gie").against(p90_of("gie")?).at_most(0.8),
        Bar::value("r1_mean_to_pool", ours.mean(Run::mean_s), "s").against(oracle.mean(Run::mean_s)).at_most(1.3),
        Bar::value("r1_answer_to_best_peer", ours.mean(answer_s), "s").against(cell.best_shipped()?[2]).at_most(1.0),
        Bar::value("r1_busiest_to_mean", ours.mean(Run::imbalance), "ratio"),
    ]);
    Ok(())
}

/// R2: chat at nine tenths of the fleet's capacity.
fn chat_under_load(cell: &Cell, bars: &mut Vec<Bar>) -> anyhow::Result<()> {
    let ours = cell.runs("weft")?;
    let oracle = cell.runs("oracle-pool")?;
    let [mean, best_p90, answer] = cell.best_shipped()?;
    let sglang = cell.runs("sglang")?.mean(p90);
    bars.extend([
        Bar::value("r2_mean_to_best_peer", ours.mean(Run::mean_s), "s").against(mean).at_most(0.95),
        Bar::value("r2_p90_to_best_peer", ours.mean(p90), "s").against(best_p90).at_most(0.95),
        Bar::value("r2_answer_to_best_peer", ours.mean(answer_s), "s").against(answer).at_most(1.0),
        Bar::value("r2_p90_to_sglang", ours.mean(p90), "s").against(sglang).at_most(0.5),
        Bar::value("r2_hit_to_pool", ours.mean(Run::hit_rate), "share")
            .against(oracle.mean(Run::hit_rate))
            .at_least(0.63),
        Bar::value("r2_mean_to_pool", ours.mean(Run::mean_s), "s").against(oracle.mean(Run::mean_s)),
    ]);
    Ok(())
}

/// R4 and R5: coding agents, with host memory and peers, and with peers alone.
fn agents(cells: &Cells<'_>, bars: &mut Vec<Bar>) -> anyhow::Result<()> {
    let tiers = cells.agent(0.7, true, 2.5);
    let ours = tiers.runs("weft")?;
    let mean = || ours.mean(Run::mean_s);
    bars.extend([
        Bar::value("r4_mean", mean(), "s"),
        Bar::value("r4_p99", ours.mean(|run| run.quantile_s(0.99)), "s"),
        Bar::value("r4_mean_to_gie", mean(), "s").against(tiers.mean_s("gie")?).at_most(0.9),
        Bar::value("r4_mean_to_pool", mean(), "s").against(tiers.mean_s("oracle-pool")?),
    ]);
    let mean_s = |peer_gbps| cells.agent(0.2, false, peer_gbps).mean_s("weft");
    bars.push(Bar::value("r5_mean_to_no_peers", mean_s(2.5)?, "s").against(mean_s(0.0)?).at_most(1.0));
    Ok(())
}

/// R6: an index that lags by 100 ms, and engines that are twice or half as fast as assumed at first.
fn worst_fault(cells: &Cells<'_>) -> anyhow::Result<f64> {
    let mut worst: f64 = 0.0;
    for plain in [cells.chat(1.5, 8), cells.tool(1.4, 8), cells.agent(0.7, true, 2.5)] {
        let mean = plain.mean_s("weft")?;
        for faulty in [
            plain.with(|setup| setup.index_lag_s = 0.1),
            plain.with(|setup| setup.rate_error = Some(0.5)),
            plain.with(|setup| setup.rate_error = Some(2.0)),
        ] {
            worst = worst.max(faulty.mean_s("weft")? / mean);
        }
    }
    Ok(worst)
}

/// R7: nowhere worse than the best of the other rules.
fn worst_cell(cells: &Cells<'_>) -> anyhow::Result<f64> {
    let mut grid = Vec::new();
    for speed in [0.5, 1.0, 1.5] {
        grid.extend([cells.chat(speed, 8), cells.tool(speed, 8)]);
        for setup in [(true, 0.0), (true, 2.5), (false, 2.5)] {
            let chosen = |setup_of: &mut Setup| {
                setup_of.host = setup.0.then_some(Cells::HOST);
                setup_of.peer_bytes_per_s = setup.1 * 1e9;
            };
            grid.extend([cells.chat(speed, 8).with(chosen), cells.tool(speed, 8).with(chosen)]);
        }
    }
    grid.extend([cells.chat(0.7, 4), cells.chat(3.0, 16), cells.tool(2.6, 16)]);
    grid.extend([cells.agent(0.2, false, 0.0), cells.agent(0.7, true, 0.0), cells.agent(0.7, true, 2.5)]);
    let mut worst: f64 = 0.0;
    for cell in grid {
        let ours = cell.runs("weft")?;
        if ours.mean(Run::load) < LOAD_MAX {
            let [mean, _, answer] = cell.best_shipped()?;
            worst = worst.max(ours.mean(Run::mean_s) / mean).max(ours.mean(answer_s) / answer);
        }
    }
    Ok(worst)
}

/// Makes cells from the three workloads.
struct Cells<'a> {
    three: &'a Three,
    seeds: u64,
}

impl Cells<'_> {
    /// 2 million tokens: 256 GB of a model with 128 KiB per token.
    const HOST: Host = Host { tokens: 2_000_000, bytes_per_s: 20e9 };

    fn chat(&self, speed: f64, replicas: usize) -> Cell {
        let setup = Setup { replicas, ..Setup::default() };
        Cell { setup, workload: self.three.chat.at(speed, setup.engine.device_tokens), seeds: self.seeds }
    }

    fn tool(&self, speed: f64, replicas: usize) -> Cell {
        let setup = Setup { replicas, ..Setup::default() };
        Cell { setup, workload: self.three.tool.at(speed, setup.engine.device_tokens), seeds: self.seeds }
    }

    fn agent(&self, speed: f64, host: bool, peer_gbps: f64) -> Cell {
        let host = host.then_some(Host { tokens: 4_000_000, ..Self::HOST });
        let peer_bytes_per_s = peer_gbps * 1e9;
        // 64 KiB per token: an 8-bit cache, or latent attention.
        let engine = Engine::computing(Engine::default().tokens_per_s(), 65_536.0, 1_000_000);
        let setup = Setup { engine, host, peer_bytes_per_s, ..Setup::default() };
        Cell { setup, workload: self.three.agent.at(speed, setup.engine.device_tokens), seeds: self.seeds }
    }
}

/// Mean time to the last token.
fn answer_s(run: &Run) -> f64 {
    run.waits_s()[2]
}

fn p90(run: &Run) -> f64 {
    run.quantile_s(0.9)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::bench::route::workloads;

    /// The bounds leave a margin of at least a tenth.
    #[test]
    fn the_policy_is_faster_than_round_robin_and_sglang() {
        let three = Three::load(None, 512).unwrap();
        let cells = Cells { three: &three, seeds: 1 };
        for (name, cell, to_round_robin, to_sglang) in [
            ("tool calls at ease", cells.tool(1.0, 8), 0.4, 0.5),
            ("chat under load", cells.chat(1.5, 8), 0.4, 0.5),
            ("agents with host memory and peers", cells.agent(0.7, true, 2.5), 0.4, 0.95),
        ] {
            let ours = cell.mean_s("weft").unwrap();
            for (other, most) in [("round-robin", to_round_robin), ("sglang", to_sglang)] {
                let ratio = ours / cell.mean_s(other).unwrap();
                assert!(ratio <= most, "{name}: the mean is {ratio:.2} of {other}'s, expected at most {most}");
            }
        }
    }

    /// The gates leave out overload. Runs differ much there, so it takes many.
    #[test]
    fn sessions_that_overload_engines_without_nodes_wait_no_longer_than_under_llmd() {
        let setup = Setup::default();
        let workload = workloads::load(Path::new("builtin"), 512, 1.0, setup.engine.request_tokens_max(512)).unwrap();
        let cell = Cell { setup, workload, seeds: 24 };
        let ratio = cell.mean_s("weft").unwrap() / cell.mean_s("llmd").unwrap();
        assert!(ratio <= 1.0, "the mean is {ratio:.2} of llmd's");
    }
}
