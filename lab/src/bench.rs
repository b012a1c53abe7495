//! `weft bench <name> [--quick] [--json] [--plot file.svg]`.
//!
//! Each bench also measures its limit, a peer or the hardware, in the same run: see `outcome`. With `--quick` it ends
//! within 40 seconds. One that misses a goal ends with an error: see [`Missed`]. A bench that is interrupted leaves
//! neither files nor processes behind: see `scratch`.

mod agents;
mod arena;
mod compress;
mod disk;
mod divergence;
mod engine;
mod evict;
mod failover;
mod fleet;
mod gpu;
mod hash;
mod holder;
mod index;
mod latencies;
mod limits;
mod machine;
mod measure;
mod members;
mod outcome;
mod peers;
mod placement;
mod plot;
mod route;
mod router;
mod scale;
mod scratch;
mod speeds;
mod trace;
mod transfer;
mod truth;
mod warm_start;
mod workload;

use std::fs;
use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::thread;

use anyhow::{Context, ensure};
use serde_json::{Map, Value};
use tokio::sync::oneshot;

use machine::Machine;
use measure::Effort;
pub(crate) use outcome::Missed;
use outcome::{Bar, Outcome};

/// Arguments of `weft bench`.
#[derive(Debug, clap::Args)]
#[command(arg_required_else_help = true)]
pub(crate) struct BenchArgs {
    #[command(subcommand)]
    bench: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Replay a workload against a running router, and report hit rates, latencies and failures.
    Trace(Box<trace::TraceArgs>),
    /// Speed of hashing prompts into blocks, compared with plain BLAKE3 of the same bytes.
    Hash(CommonArgs),
    /// Speed of the prefix index, compared with a hash map and memory latency and, with --peers, with the indexes of
    /// other routers.
    Index(index::IndexArgs),
    /// Speed of block transfers between nodes, compared with bare TLS over TCP and bare quinn, also over a network with
    /// delay and loss.
    Transfer(transfer::TransferArgs),
    /// Speed of storing and loading through a node daemon, compared with copying in memory.
    Arena(CommonArgs),
    /// Speed of the disk tier, compared with fio and plain direct I/O, and its start-up time with 100 GB of segments.
    Disk(disk::DiskArgs),
    /// How far the KV blocks of a real model shrink, and how fast, compared with zstd, LZ4 and a copy in memory.
    Compress(compress::CompressArgs),
    /// Run `arena`, then `disk`.
    Store(AllArgs),
    /// Speed of reports and lookups with three metadata members, compared with the disk alone.
    Placement(CommonArgs),
    /// Kill the leader of three metadata members repeatedly: time to the next write, and data lost.
    Failover(CommonArgs),
    /// Kill and restart a metadata member: time to its first correct lookup, compared with reading its files once.
    WarmStart(CommonArgs),
    /// Lose some of a node's reports: time and bytes until the directory is correct again, compared with reporting
    /// everything anew.
    Divergence(CommonArgs),
    /// Fill the directory from many full GPU hosts: memory of members and routers, a router's start, failover, and the
    /// share of reusable tokens that is found.
    Scale(scale::ScaleArgs),
    /// Simulate routing rules in virtual time: the router's own policy, those of other routers, and an upper bound.
    Route(Box<route::RouteArgs>),
    /// Time to first token after a tool has come back, if nodes know which agents wait for one, and if they do not.
    Agents(CommonArgs),
    /// Compare the time that people wait under the router's policy and under those of other routers, for many kinds of
    /// traffic and fleets in virtual time.
    Fleet(fleet::FleetArgs),
    /// Check the accuracy of `route`: hit rates of one workload with real processes and in virtual time.
    Truth(truth::TruthArgs),
    /// Measure the speeds of a running engine, and check how well the engine model predicts its times under a load.
    Speeds(speeds::SpeedsArgs),
    /// Hit rates of a full node with weft's eviction policy, with others, and with an optimum that knows the future.
    Evict(evict::EvictArgs),
    /// CPU time, latency and memory that the router costs, compared with haproxy and other routers.
    Router(router::RouterArgs),
    /// Speed of copying blocks between a GPU and a pinned arena, by size of their pieces, compared with plain copies.
    /// Needs a GPU.
    Gpu(gpu::GpuArgs),
    /// Run `hash`, `index`, `transfer`, `arena`, `disk`, `placement`, `failover`, `warm-start`, `divergence`, `route` and
    /// `router`.
    All(AllArgs),
    /// Generate a trace file with the statistics of real traces.
    Workload(workload::WorkloadArgs),
}

/// Arguments of every bench.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct CommonArgs {
    /// End within 40 seconds, with noisier results.
    #[arg(long)]
    pub(crate) quick: bool,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
    /// Plot the results to this file.
    #[arg(long, value_name = "FILE.svg")]
    pub(crate) plot: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
struct AllArgs {
    /// End each bench within 40 seconds, with noisier results.
    #[arg(long)]
    quick: bool,
    /// Write the results to this file as Markdown. Updated after each bench.
    #[arg(long, value_name = "FILE.md")]
    write: Option<PathBuf>,
}

/// What a bench measured. [`Outcome`] adds the machine and the commit.
#[derive(Debug, Default)]
pub(crate) struct Measured {
    pub(crate) params: Map<String, Value>,
    pub(crate) bars: Vec<Bar>,
}

type Measuring = Pin<Box<dyn Future<Output = anyhow::Result<Measured>> + Send>>;

/// A bench that needs nothing but this machine.
struct Bench {
    name: &'static str,
    run: fn(Effort) -> Measuring,
}

const HASH: Bench = Bench { name: "hash", run: |effort| Box::pin(on_a_thread(move || hash::measure(effort))) };
const INDEX: Bench = Bench { name: "index", run: |effort| Box::pin(on_a_thread(move || index::measure(effort))) };
const TRANSFER: Bench =
    Bench { name: "transfer", run: |effort| Box::pin(on_a_thread(move || transfer::measure(effort))) };
const ARENA: Bench = Bench { name: "arena", run: |effort| Box::pin(on_a_thread(move || arena::measure(effort))) };
const DISK: Bench = Bench { name: "disk", run: |effort| Box::pin(on_a_thread(move || disk::measure(effort))) };
const PLACEMENT: Bench = Bench { name: "placement", run: |effort| Box::pin(placement::measure(effort)) };
const FAILOVER: Bench = Bench { name: "failover", run: |effort| Box::pin(failover::measure(effort)) };
const WARM_START: Bench = Bench { name: "warm-start", run: |effort| Box::pin(warm_start::measure(effort)) };
const DIVERGENCE: Bench = Bench { name: "divergence", run: |effort| Box::pin(divergence::measure(effort)) };
const ROUTE: Bench = Bench { name: "route", run: |effort| Box::pin(on_a_thread(move || route::measure(effort))) };
const AGENTS: Bench = Bench { name: "agents", run: |effort| Box::pin(agents::measure(effort)) };
const ROUTER: Bench = Bench { name: "router", run: |effort| Box::pin(on_a_thread(move || router::measure(effort))) };

/// Benches of `weft bench all`, in the order of the report.
const ALL: &[Bench] = &[HASH, INDEX, TRANSFER, ARENA, DISK, PLACEMENT, FAILOVER, WARM_START, DIVERGENCE, ROUTE, ROUTER];

/// Runs the chosen bench.
pub(crate) async fn run(args: BenchArgs) -> anyhow::Result<()> {
    match args.bench {
        Command::Trace(args) => trace::run(*args).await,
        Command::Hash(common) => HASH.report(&common).await,
        Command::Index(args) => scratch::with(None, index::run(args)).await,
        Command::Transfer(args) => scratch::with(None, transfer::run(args)).await,
        Command::Arena(common) => scratch::with(None, ARENA.report(&common)).await,
        Command::Disk(args) => scratch::with(args.folder.as_deref(), DISK.report(&args.common)).await,
        Command::Compress(args) => compress::run(args).await,
        Command::Store(args) => scratch::with(None, all(&[ARENA, DISK], &args)).await,
        Command::Placement(common) => scratch::with(None, PLACEMENT.report(&common)).await,
        Command::Failover(common) => scratch::with(None, FAILOVER.report(&common)).await,
        Command::WarmStart(common) => scratch::with(None, WARM_START.report(&common)).await,
        Command::Divergence(common) => scratch::with(None, DIVERGENCE.report(&common)).await,
        Command::Scale(args) => scratch::with(None, scale::run(args)).await,
        Command::Route(args) => route::run(*args).await,
        Command::Agents(common) => scratch::with(None, AGENTS.report(&common)).await,
        Command::Fleet(args) => fleet::run(args).await,
        Command::Truth(args) => scratch::with(None, truth::run(args)).await,
        Command::Speeds(args) => speeds::run(args).await,
        Command::Evict(args) => evict::run(args).await,
        Command::Router(args) => scratch::with(None, router::run(args)).await,
        Command::Gpu(args) => gpu::run(args).await,
        Command::All(args) => scratch::with(None, all(ALL, &args)).await,
        Command::Workload(args) => workload::run(&args),
    }
}

impl Bench {
    async fn report(&self, common: &CommonArgs) -> anyhow::Result<()> {
        finish(self.name, self.measured(common.quick).await?, common)
    }

    async fn measured(&self, quick: bool) -> anyhow::Result<Measured> {
        (self.run)(Effort { quick }).await.with_context(|| format!("bench {} failed", self.name))
    }
}

/// Prints a bench's outcome, and plots its bars if asked to. Fails if a goal was missed.
fn finish(name: &str, measured: Measured, common: &CommonArgs) -> anyhow::Result<()> {
    finish_with(Outcome::new(name, measured), common, plot::bars)
}

/// The same with another plot. Printing comes first, so that the figures are not lost if the plot cannot be written.
fn finish_with(
    outcome: Outcome,
    common: &CommonArgs,
    draw: impl FnOnce(&Outcome, &Path) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    print(&outcome, common.json)?;
    if let Some(path) = &common.plot {
        draw(&outcome, path)?;
    }
    Ok(Missed::check(&[outcome])?)
}

impl Outcome {
    /// Adds this machine and the current commit to what was measured.
    pub(crate) fn new(name: &str, measured: Measured) -> Self {
        let Measured { params, bars } = measured;
        Self { name: name.to_owned(), machine: Machine::here(), commit: machine::commit(), params, bars }
    }
}

/// Prints an outcome.
pub(crate) fn print(outcome: &Outcome, json: bool) -> anyhow::Result<()> {
    if json {
        println!("{}", serde_json::to_string(outcome)?);
    } else {
        print!("{}", outcome.table());
    }
    Ok(())
}

/// Runs the benches one after the other. The results are written after each one, and a bench that fails or misses a
/// goal does not stop the others.
async fn all(benches: &[Bench], args: &AllArgs) -> anyhow::Result<()> {
    let mut sections = Vec::new();
    let mut outcomes = Vec::new();
    let mut failed = Vec::new();
    for bench in benches {
        match bench.measured(args.quick).await {
            Ok(measured) => {
                let outcome = Outcome::new(bench.name, measured);
                print(&outcome, false)?;
                sections.push(outcome.markdown(args.quick));
                outcomes.push(outcome);
            }
            Err(error) => {
                eprintln!("{error:#}");
                sections.push(format!("## {}\n\n**Failed**: {error:#}\n", bench.name));
                failed.push(bench.name);
            }
        }
        if let Some(path) = &args.write {
            fs::write(path, sections.join("\n")).with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    ensure!(failed.is_empty(), "{} of {} benches failed: {}", failed.len(), benches.len(), failed.join(", "));
    Ok(Missed::check(&outcomes)?)
}

/// So many free addresses. Should somebody take one before it is used, the process that needs it says so.
fn free_addrs(count: usize) -> anyhow::Result<Vec<SocketAddr>> {
    let listeners: Vec<_> =
        (0..count).map(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0))).collect::<Result<_, _>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<Result<_, _>>()?)
}

/// Runs blocking work on a thread of its own, which ends with the process. A thread of the runtime's pool would delay
/// the runtime's shutdown until the work is done.
pub(crate) async fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let (done, result) = oneshot::channel();
    thread::spawn(move || done.send(work()).is_ok());
    result.await.context("the bench panicked")?
}

/// The parameters of a bench, from a JSON object.
fn params(object: Value) -> Map<String, Value> {
    match object {
        Value::Object(params) => params,
        _ => Map::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_bench_that_fails_is_named_and_the_others_are_written() {
        let well = |name| Bench { name, run: |_| Box::pin(async { Ok(Measured::default()) }) };
        let broken = Bench { name: "broken", run: |_| Box::pin(async { anyhow::bail!("no disk") }) };
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("all.md");
        let args = AllArgs { quick: true, write: Some(path.clone()) };
        let error = all(&[well("first"), broken, well("last")], &args).await.unwrap_err();
        assert_eq!(error.to_string(), "1 of 3 benches failed: broken");
        let written = fs::read_to_string(path).unwrap();
        let heads: Vec<_> = written.lines().filter(|line| line.starts_with("## ")).collect();
        assert_eq!(heads, ["## first", "## broken", "## last"]);
        assert!(written.contains("**Failed**: bench broken failed: no disk"), "{written}");
    }

    #[tokio::test]
    async fn missed_goals_are_an_error_that_names_them() {
        fn measured() -> Measured {
            let bars = vec![Bar::value("speed", 1.0, "GB/s").at_least(2.0), Bar::value("cpu", 1.0, "us").at_most(2.0)];
            Measured { bars, ..Measured::default() }
        }
        let slow = Bench { name: "slow", run: |_| Box::pin(async { Ok(measured()) }) };
        let error = slow.report(&CommonArgs::default()).await.unwrap_err();
        assert_eq!(error.downcast::<Missed>().unwrap().to_string(), "missed goals: speed of slow");
        let error = all(&[slow], &AllArgs { quick: true, write: None }).await.unwrap_err();
        assert_eq!(error.to_string(), "missed goals: speed of slow");
    }
}
