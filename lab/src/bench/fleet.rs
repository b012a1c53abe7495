//! `weft bench fleet`: how long people wait, under weft's policy and under those of other routers, for many kinds of
//! traffic on many fleets.
//!
//! ```text
//!   traffic × fleets × loads ──► cells ──► each policy, in virtual time ──► first token, whole answer: mean and p95
//!                                                                             │
//!                                            ratio to the best of the others ◄┘
//! ```
//!
//! The best of the others is another policy in each cell, and for each of the four figures. No policy knows in advance
//! which one it will be.

mod picture;
mod processes;
mod running;
mod waits;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::ensure;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde_json::json;
use weft_policy::Weights;
use weft_route_sim::{NAMES, RandomFleet, Setup, Traffic, Variation, Workload, fleets};

use self::waits::{NEAR, Waits};
use super::outcome::Bar;
use super::route::runs::Runs;
use super::{CommonArgs, Measured, Outcome, finish_with, on_a_thread, params, scratch};
use crate::replay::progress_bar;
use crate::table::Table;

/// Light load, 70 % of what a fleet can serve in theory, and more than that.
const LOADS: [f64; 3] = [0.3, 0.7, 1.1];
/// Least time over which requests arrive, in seconds: large fleets have enough of them soon, but their memory takes
/// several answers to fill.
const SPAN_MIN_S: f64 = 60.0;
/// Number of requests that are enough.
const REQUESTS: f64 = 3000.0;
/// A run with fewer than half of them is repeated up to so many times. The lowest of several means is too low if they are
/// uncertain, so weft would seem to be behind by chance.
const REPEATED_MAX: f64 = 20.0;
/// The runs of a cell are doubled while it is in doubt, until they have had so many requests.
const REQUESTS_IN_DOUBT: f64 = 100_000.0;
/// A cell is lost if a figure is more than so many times the best other policy's.
const LOST: f64 = 1.15;
/// The figures of each cell.
const FIGURES: [&str; 4] = ["ttft_mean", "ttft_p95", "answer_mean", "answer_p95"];

/// Arguments of `weft bench fleet`.
#[derive(Debug, clap::Args)]
pub(crate) struct FleetArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Only cells whose name contains one of these texts, such as `growing chats`, or `3 L4: growing chats at 70 %` for a
    /// single cell.
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Instead of the grid, so many random fleets, each with its own traffic and a load between 3 and 100 %. They are
    /// numbered, and always the same: `--only '#12 '` picks one.
    #[arg(long, value_name = "FLEETS", conflicts_with = "plot", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    random: Option<u64>,
    /// Number of the first random fleet.
    #[arg(long, value_name = "NUMBER", default_value_t = 0, requires = "random", value_parser = clap::value_parser!(u64).range(..=1_000_000))]
    from: u64,
    /// Leave a term out of weft's cost, and compare with the whole policy instead of others: the ratios are what the term
    /// earns.
    #[arg(long, value_name = "TERM", value_parser = terms(), conflicts_with_all = ["policy", "processes"])]
    without: Option<Weights>,
    /// Change every cell: sessions begin in bursts, every 15 s; all answers are equally long; the way to an engine and
    /// back takes 20 ms; half of the load is another kind of traffic; or the engines have the speeds 0.5, 1.5 and 1.
    #[arg(long, value_name = "VARIATION", value_parser = variations())]
    with: Option<Variation>,
    /// Run the cells with real processes instead, in front of simulated engines: some minutes each. weft's policy is
    /// compared with `round-robin` and `least-requests`. An answer that is not streamed has its first token with the last.
    #[arg(long, requires = "only")]
    processes: bool,
    /// Most runs with real processes that are under way at the same time. There are fewer if their tokens would keep more
    /// than half of the cores busy.
    #[arg(long, default_value_t = 1, requires = "processes", value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Folder with the virtual environments `sglang-router` and `vllm-router` (`make peers`), to compare with them, too.
    #[arg(long, value_name = "FOLDER", requires = "processes")]
    peers: Option<PathBuf>,
    /// Policies to compare weft's with, in virtual time.
    #[arg(
        long,
        value_delimiter = ',',
        default_values = ["round-robin", "least-requests", "sglang", "gie", "llmd", "dynamo"]
    )]
    policy: Vec<String>,
    /// Number of runs of each cell, each with another random seed. In virtual time, cells with few requests get up to
    /// 20 times as many, and further ones are added while chance may decide whether weft is within 5 % of the best.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// Most seconds over which the requests of a run arrive. Runs begin with idle engines and empty caches, so short
    /// ones mostly show how a fleet starts. [default: 600; with `--processes`, 60]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    seconds: Option<u32>,
    /// Setting `admission.reserve_within` of weft's routers, in seconds; 0 for its default.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    reserve_within: u64,
}

fn variations() -> impl TypedValueParser<Value = Variation> {
    let named = |name: String| Variation::ALL.into_iter().find(|(known, _)| *known == name).ok_or("there is none");
    PossibleValuesParser::new(Variation::ALL.map(|(name, _)| name)).try_map(named).map(|(_, variation)| variation)
}

fn terms() -> impl TypedValueParser<Value = Weights> {
    let named = |name: String| Weights::WITHOUT.into_iter().find(|(known, _)| *known == name).ok_or("there is none");
    PossibleValuesParser::new(Weights::WITHOUT.map(|(name, _)| name)).try_map(named).map(|(_, weights)| weights)
}

/// One kind of traffic on one fleet.
#[derive(Clone)]
struct Cell {
    fleet: String,
    setup: Setup,
    traffic: Traffic,
    variation: Option<Variation>,
    load: f64,
    span_max_s: f64,
    /// Large fleets run for a third of the time, and no runs are added.
    is_quick: bool,
}

/// Runs all cells.
pub(crate) async fn run(args: FleetArgs) -> anyhow::Result<()> {
    for name in &args.policy {
        ensure!(NAMES.contains(&name.as_str()), "there is no policy '{name}': expected some of {}", NAMES.join(", "));
    }
    ensure!(
        !(args.processes && args.with == Some(Variation::Latency)),
        "real processes have only the latency of this machine: leave out `--with latency` or `--processes`"
    );
    let seconds = args.seconds.unwrap_or(if args.processes { 60 } else { 600 });
    let mut cells =
        cells(args.random.map(|count| args.from..args.from + count), args.common.quick, &args.only, seconds.into());
    ensure_each_is_found(&args.only, &cells)?;
    for cell in &mut cells {
        cell.variation = args.with;
        cell.setup = args.with.map_or(cell.setup, |variation| variation.setup(cell.setup));
        cell.setup.reserve_within = Duration::from_secs(args.reserve_within);
        cell.setup.weights = args.without.unwrap_or(Weights::DEFAULT);
    }
    let FleetArgs { common, processes, jobs, peers, policy, seeds, without, .. } = args;
    let policy = if without.is_some() { vec!["weft".to_owned()] } else { policy };
    let seeds = if common.quick { 1 } else { seeds };
    let results = if processes {
        scratch::with(None, processes::compare(&cells, seeds, jobs.into(), peers.as_deref())).await?
    } else {
        let cells = cells.clone();
        on_a_thread(move || Ok(simulate(&cells, &policy, seeds))).await?
    };
    report(cells.into_iter().zip(results), &common, processes)
}

/// Reports the cells that have a result, and then fails if any has none.
fn report(
    results: impl Iterator<Item = (Cell, anyhow::Result<Waits>)>,
    common: &CommonArgs,
    processes: bool,
) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    let done = results.filter_map(|(cell, result)| {
        let waits = result.inspect_err(|error| failures.push(format!("{}: {error:#}", cell.name()))).ok()?;
        Some((cell, waits))
    });
    let (cells, waits): (Vec<_>, Vec<_>) = done.unzip();
    ensure!(!cells.is_empty(), "{}", failures.join("\n"));
    if !common.json {
        println!("{}", table(&cells, &waits));
    }
    let outcome = Outcome::new("fleet", measured(&cells, &waits, processes));
    let finished = finish_with(outcome, common, |_, path| picture::draw(&cells, &waits, path));
    ensure!(failures.is_empty(), "these cells are missing from the results:\n{}", failures.join("\n"));
    finished
}

/// The `random` cells with these numbers, or those of the grid: with `is_quick`, only at the middle one of the loads.
fn cells(random: Option<Range<u64>>, is_quick: bool, only: &[String], span_max_s: f64) -> Vec<Cell> {
    let cell =
        |fleet, setup, traffic, load| Cell { fleet, setup, traffic, variation: None, load, span_max_s, is_quick };
    let mut cells = Vec::new();
    if let Some(numbers) = random {
        let fleets = numbers.map(RandomFleet::numbered);
        cells.extend(fleets.map(|fleet| cell(fleet.name, fleet.setup, fleet.traffic, fleet.load)));
    } else {
        let loads = if is_quick { &LOADS[1..2] } else { &LOADS[..] };
        for (fleet, setup) in fleets() {
            for traffic in Traffic::ALL {
                cells.extend(loads.iter().map(|load| cell(fleet.to_owned(), setup, traffic, *load)));
            }
        }
    }
    cells.retain(|cell| only.is_empty() || only.iter().any(|part| cell.name().contains(part)));
    cells
}

/// Fails if one of the texts is in no cell's name: otherwise, a cell would be missing from the results without a word.
fn ensure_each_is_found(only: &[String], cells: &[Cell]) -> anyhow::Result<()> {
    for part in only {
        ensure!(
            cells.iter().any(|cell| cell.name().contains(part)),
            "no cell to run is named '{part}': expected a part of a name such as {}",
            Traffic::ALL.map(|traffic| format!("'{}'", traffic.name)).join(", ")
        );
    }
    Ok(())
}

/// Simulates the cells on all cores, and returns their results in order.
fn simulate(cells: &[Cell], others: &[String], seeds: u64) -> Vec<anyhow::Result<Waits>> {
    let bar = progress_bar(cells.len() as u64, "simulating");
    let next = AtomicUsize::new(0);
    let done = Mutex::new(BTreeMap::new());
    let work = || {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let Some(cell) = cells.get(number) else { return };
            let waits = cell.waits(others, seeds);
            done.lock().expect("no thread panics while it has it").insert(number, waits);
            bar.inc(1);
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
    bar.finish_and_clear();
    done.into_inner().expect("no thread panicked").into_values().collect()
}

impl Cell {
    fn name(&self) -> String {
        format!("{}: {} at {:.0} %", self.fleet, self.traffic.name, 100.0 * self.load)
    }

    fn requests_per_s(&self) -> f64 {
        self.load * self.traffic.capacity(&self.setup.engine) * self.setup.replicas as f64
    }

    /// Time over which its requests arrive, in seconds.
    fn span_s(&self) -> f64 {
        let least_s = if self.is_quick { SPAN_MIN_S / 3.0 } else { SPAN_MIN_S };
        (REQUESTS / self.requests_per_s()).max(least_s).min(self.span_max_s)
    }

    fn workload(&self, seed: u64) -> Workload {
        let Self { traffic, setup, load, .. } = self;
        match self.variation {
            Some(variation) => variation.workload(traffic, setup, *load, self.span_s(), seed),
            None => traffic.workload(setup, *load, self.span_s(), seed),
        }
    }

    fn waits(&self, others: &[String], seeds: u64) -> anyhow::Result<Waits> {
        let requests = self.requests_per_s() * self.span_s();
        let repeated = (REQUESTS / 2.0 / requests).ceil().clamp(1.0, REPEATED_MAX);
        let others = others.iter().map(String::as_str);
        let whole = Setup { weights: Weights::DEFAULT, ..self.setup };
        let mut runs = Vec::new();
        let mut wanted = seeds * repeated as u64;
        loop {
            for seed in runs.len() as u64..wanted {
                let workload = self.workload(seed);
                let figures = |(name, setup)| Ok(Runs::one(name, setup, &workload, seed)?.waits_s());
                let all = std::iter::once(("weft", &self.setup)).chain(others.clone().map(|name| (name, &whole)));
                runs.push(all.map(figures).collect::<anyhow::Result<_>>()?);
            }
            let waits = Waits::mean(others.clone(), &runs);
            if self.is_quick || !waits.is_in_doubt() || wanted as f64 * requests >= REQUESTS_IN_DOUBT {
                return Ok(waits);
            }
            wanted *= 2;
        }
    }
}

fn table(cells: &[Cell], waits: &[Waits]) -> Table {
    let heads = ["fleet", "traffic", "load", "ttft", "p95", "answer", "p95", "to the best other:", "", "", "", "runs"];
    let mut table = Table::new(&heads);
    for (cell, waits) in cells.iter().zip(waits) {
        let names = [cell.fleet.clone(), cell.traffic.name.to_owned(), format!("{:.0} %", 100.0 * cell.load)];
        let seconds = waits.ours_s.map(|seconds| format!("{seconds:.2} s"));
        table.row(names.into_iter().chain(seconds).chain(waits.ratio_texts()).chain([waits.runs.to_string()]));
    }
    table
}

/// For each figure, the mean ratio to the best other policy, and in how many cells weft's is near it; then, in how many
/// cells all four are, beside the best other policy.
fn measured(cells: &[Cell], waits: &[Waits], processes: bool) -> Measured {
    // A policy without one of its terms has no goals.
    let is_whole = cells[0].setup.weights == Weights::DEFAULT;
    let mut bars = Vec::new();
    for (figure, name) in FIGURES.iter().enumerate() {
        let ratios = || waits.iter().map(|waits| waits.ratios()[figure]);
        let count = waits.len() as f64;
        // Of ratios, the geometric mean counts: half and twice as long cancel out.
        let mean = (ratios().map(f64::ln).sum::<f64>() / count).exp();
        let near = ratios().filter(|ratio| *ratio <= NEAR).count() as f64 / count;
        let bar = Bar::value(format!("{name}_to_best_other"), mean, "ratio");
        bars.push(if is_whole { bar.at_most(NEAR) } else { bar });
        bars.push(Bar::value(format!("{name}_worst"), ratios().fold(0.0, f64::max), "ratio"));
        bars.push(Bar::value(format!("{name}_near_best"), near, "of cells"));
    }
    // A policy can be the best in one figure at the cost of the others.
    let near_all = |figures: &dyn Fn(&Waits) -> [f64; 4]| {
        waits.iter().filter(|waits| waits.is_near_best(&figures(waits))).count() as f64 / waits.len() as f64
    };
    let everywhere = waits[0].others_s.keys().filter(|name| waits.iter().all(|one| one.others_s.contains_key(*name)));
    let others = everywhere.map(|name| near_all(&|waits| waits.others_s[name]));
    let best_other = others.fold(0.0, f64::max);
    bars.push(Bar::value("all_near_best", near_all(&|waits| waits.ours_s), "of cells").against(best_other));
    let not_lost = waits.iter().filter(|waits| waits.ratios().iter().all(|ratio| *ratio <= LOST)).count();
    bars.push(Bar::value("all_within_15_percent", not_lost as f64 / waits.len() as f64, "of cells"));
    let cells: Vec<_> = cells
        .iter()
        .zip(waits)
        .map(|(cell, waits)| {
            json!({
                "fleet": cell.fleet, "traffic": cell.traffic.name, "load": cell.load, "span_seconds": cell.span_s(),
                "seconds": waits.ours_s, "best_other_seconds": waits.best_s(), "other_seconds": waits.others_s,
                "runs": waits.runs, "ratio_errors": waits.errors,
            })
        })
        .collect();
    let engines = if processes { "simulated, real time" } else { "simulated, virtual time" };
    let values = json!({ "engines": engines, "figures": FIGURES, "cells": cells });
    Measured { params: params(values), bars }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_name_is_refused_beside_one_that_is_found() {
        let only = ["growing chats", "agnets"].map(str::to_owned);
        let cells = cells(None, true, &only, 60.0);
        assert!(ensure_each_is_found(&only[..1], &cells).is_ok());
        let error = ensure_each_is_found(&only, &cells).unwrap_err().to_string();
        assert!(error.starts_with("no cell to run is named 'agnets'"), "{error}");
    }

    /// Each of the others is far behind in one of these cells.
    #[test]
    fn the_policy_is_near_the_best_where_others_fail() {
        let others = ["least-requests", "sglang", "llmd"].map(str::to_owned);
        for (fleet, traffic) in [
            ("3 L4", "one system prompt"),
            ("8 H100", "growing chats"),
            ("8 H100, 3 routers", "growing chats"),
            ("8 H100, 3 routers", "documents"),
            ("16 H100, 2 routers alone", "one system prompt"),
            ("3 L4, speeds 0.5 1 1.5", "three applications"),
        ] {
            let cells = cells(None, true, &[format!("{fleet}: {traffic}")], 60.0);
            let [.., answer, _] = cells[0].waits(&others, 1).unwrap().ratios();
            assert!(answer < 1.05, "{traffic} on {fleet}: {answer}");
        }
    }
}
