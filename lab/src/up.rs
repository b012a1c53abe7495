//! `weft up`: runs a complete cluster on one host, as child processes on loopback, and shows what weft saves on a
//! realistic workload.
//!
//! ```text
//!   plan ──► start the cluster ──► replay with round-robin, the router alone, all of weft ──► table, picture
//!                                                                                 └──► serve until Ctrl-C
//! ```
//!
//! Every child is stopped before [`run`] returns, even after an error. If this process is killed, the kernel signals
//! the children (`--parent`).

pub(crate) mod child;
mod claim;
mod plan;
mod show;
mod supervisor;
mod traffic;

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use weft_command::up::registry;
use weft_engine_model::Speeds;
use weft_engine_sim::Pace;
use weft_route_sim::Engine;
use weft_service::shutdown;
use weft_store::disk::FolderLock;
use weft_types::ByteSize;

use self::child::Process;
pub(crate) use self::plan::{ENGINES, NODES, Sizing, write_model};
use self::plan::{Plan, Stack};
use self::supervisor::{Restart, Supervisor};
use crate::replay;

/// Arguments of `weft up`.
#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    /// Folder for configuration, logs and data. It must be empty or left by an earlier `weft up`, whose files are
    /// deleted.
    #[arg(long, default_value = "run")]
    pub(crate) state: PathBuf,
    /// First three octets of the loopback subnet that the processes take their addresses from.
    #[arg(long, default_value = "127.0.0", value_parser = subnet)]
    pub(crate) subnet: [u8; 3],
    /// Port of the router's OpenAI API. The router also uses ports 7420 (fabric) and 7421 (admin).
    #[arg(long, default_value_t = Plan::CLIENTS_PORT, value_parser = port)]
    pub(crate) port: u16,
    /// Replay this trace (Mooncake-format JSONL, plain or zstd) instead of the built-in workload.
    #[arg(long)]
    pub(crate) trace: Option<PathBuf>,
    /// Tokens in a block of the trace.
    #[arg(long, default_value_t = 512, value_parser = at_least_one::<u32>)]
    pub(crate) trace_block_tokens: u32,
    /// Number of requests to replay, starting with the earliest. Requests too large for an engine's device tier are
    /// skipped.
    #[arg(long, default_value_t = 300, value_parser = at_least_one::<usize>)]
    pub(crate) requests: usize,
    /// Speed-up of the arrival times: at 2, requests arrive twice as fast as recorded.
    #[arg(long, default_value_t = 1.0, value_parser = replay::speed)]
    pub(crate) speed: f64,
    /// Start the cluster without replaying a workload.
    #[arg(long)]
    pub(crate) no_replay: bool,
    /// Start no simulated engines, and replay nothing: for real engines, which attach to the nodes' sockets.
    #[arg(long, conflicts_with_all = ["once", "trace", "prefill_engines"])]
    pub(crate) no_engines: bool,
    /// Stop after the replay instead of serving until Ctrl-C.
    #[arg(long, conflicts_with = "no_replay")]
    pub(crate) once: bool,
    /// What to do when a process exits on its own.
    #[arg(long, value_enum, default_value_t = Restart::Always)]
    pub(crate) restart: Restart,
    /// Prefill speed of each simulated engine, in tokens per second.
    #[arg(long, default_value_t = 20_000, value_parser = at_least_one::<u32>)]
    pub(crate) prefill: u32,
    /// Size of each simulated engine's device tier, in tokens.
    #[arg(long, default_value_t = 25_000)]
    pub(crate) device_tokens: u64,
    /// Size of the KV cache per token, in bytes. These bytes are really stored, transferred and compared.
    #[arg(long, default_value_t = 256, value_parser = at_least_one::<u32>)]
    pub(crate) kv_bytes: u32,
    /// Host memory of each node.
    #[arg(long, default_value = "1GiB")]
    pub(crate) host_memory: ByteSize,
    /// Most host memory of a node for one contract, that is, for engines with the same model and block layout. By
    /// default, the simulated engines may use all of it.
    #[arg(long)]
    pub(crate) contract_memory: Option<ByteSize>,
    /// Size of a disk tier for each node, in the state folder. By default, there is none.
    #[arg(long)]
    pub(crate) disk: Option<ByteSize>,
    /// Number of engines that only prefill prompts for the other engines.
    #[arg(long, default_value_t = 0)]
    pub(crate) prefill_engines: u8,
}

/// The engines that it starts, for simulations in virtual time.
pub(crate) fn engine(prefill_tokens_per_s: u32, device_tokens: u64, kv_bytes: u32) -> Engine {
    /// The default of simulated engines.
    const STEP_TOKENS: u32 = 2048;
    let pace = Pace::default();
    let speeds = Speeds {
        step_s: pace.decode_step.as_secs_f64(),
        request_s: pace.decode_slowdown.as_secs_f64(),
        context_s: 0.0,
        token_s: 1.0 / f64::from(prefill_tokens_per_s),
        pair_s: 0.0,
    };
    Engine { speeds, step_tokens: STEP_TOKENS, device_tokens, kv_bytes: kv_bytes.into(), ..Engine::default() }
}

fn subnet(text: &str) -> Result<[u8; 3], String> {
    let wrong = || format!("'{text}' is not a loopback subnet: expected 127.x.y, such as 127.0.0");
    let address: Ipv4Addr = format!("{text}.1").parse().map_err(|_| wrong())?;
    let [a, b, c, _] = address.octets();
    if a == 127 { Ok([a, b, c]) } else { Err(wrong()) }
}

fn port(text: &str) -> Result<u16, String> {
    match text.parse::<u16>() {
        Ok(port) if port != 0 && !Plan::ROUTER_PORTS.contains(&port) => Ok(port),
        _ => {
            let [fabric, admin] = Plan::ROUTER_PORTS;
            Err(format!("'{text}' is not a valid port: expected 1 to 65535, without {fabric} and {admin}"))
        }
    }
}

fn at_least_one<T: std::str::FromStr + Default + PartialEq>(text: &str) -> Result<T, String> {
    match text.parse() {
        Ok(number) if number != T::default() => Ok(number),
        _ => Err(format!("'{text}' is not a valid number: expected at least 1")),
    }
}

/// Runs the cluster until Ctrl-C or, with `--once`, until the replay is over.
pub(crate) async fn run(args: UpArgs) -> anyhow::Result<()> {
    // Children get absolute paths: they must not depend on where they are started.
    std::fs::create_dir_all(&args.state)
        .with_context(|| format!("cannot make {}: choose another folder with --state", args.state.display()))?;
    let state = args.state.canonicalize().with_context(|| format!("cannot find {}", args.state.display()))?;
    let sizing = Sizing {
        nodes: NODES,
        prefill_tokens_per_s: args.prefill,
        device_tokens: args.device_tokens,
        kv_bytes_per_token: args.kv_bytes,
        host_memory: args.host_memory,
        contract_memory: args.contract_memory,
        disk: args.disk,
        prefill_engines: args.prefill_engines,
    };
    let plan = Plan::new(state.clone(), args.subnet, args.port, sizing);
    plan.check_sockets()?;
    claim::claim(&state)?;
    let _lock = lock(&state)?;
    let mut fleet = Supervisor::new(registry(&state), args.restart);
    // The signal handlers are installed before the first child starts, so that Ctrl-C never leaves a child behind.
    let signal = shutdown::signal();
    let outcome = tokio::select! {
        biased;
        signal = signal => signal.context("cannot wait for signals").and_then(|()| {
            ensure!(!args.once, "interrupted before the end of the replay");
            Ok(())
        }),
        driven = drive(&args, &plan, &mut fleet) => driven,
    };
    // If no process was started, the data may still be that of an earlier run: leave it alone.
    if !fleet.names().is_empty() {
        stop(&mut fleet).await;
        let emptied = std::fs::remove_dir_all(plan.data());
        if let Err(error) = emptied
            && plan.data().exists()
        {
            show::print_line(&format!("cannot empty {}: {error}", plan.data().display()));
        }
    }
    outcome
}

/// Stops all processes in order. A second interrupt kills those that are left.
async fn stop(fleet: &mut Supervisor) {
    // This must not contain "Ctrl-C": scripts that follow the output take that for the last line of a successful start.
    show::print_line(&format!(
        "Stopping {} ... (interrupt again to kill the remaining processes)",
        fleet.names().join(", ")
    ));
    let at_once = fleet.at_once();
    let stopped = fleet.stop_all();
    tokio::pin!(stopped);
    tokio::select! {
        () = &mut stopped => return,
        Ok(()) = tokio::signal::ctrl_c() => at_once.cancel(),
    }
    show::print_line("Killing the remaining processes");
    stopped.await;
}

async fn drive(args: &UpArgs, plan: &Plan, fleet: &mut Supervisor) -> anyhow::Result<()> {
    write_model(&plan.model())?;
    // Prepare the workload first: if the trace cannot be read, no cluster is started and the last run's files are kept.
    let workload = if args.no_replay || args.no_engines { None } else { Some(show::prepare(args, plan).await?) };
    for addr in plan.listening() {
        supervisor::wait_until_free(addr).await?;
    }
    let taken = || format!("port {} is not available: choose another with --port", args.port);
    supervisor::wait_until_free(plan.clients(true)).await.with_context(taken)?;
    plan.prepare()?;
    let engines = if args.no_engines { Vec::new() } else { plan.engines(true)? };
    show::step(&format!("starting 3 metadata members, 2 nodes, {} simulated engines and a router", engines.len()));
    start(plan, fleet, &engines).await?;
    if let Some(workload) = workload {
        show::replay(args, plan, fleet, &workload).await?;
    }
    if args.once {
        return Ok(());
    }
    show::urls(plan, args);
    std::future::pending().await
}

async fn start(plan: &Plan, fleet: &mut Supervisor, engines: &[Process]) -> anyhow::Result<()> {
    fleet.start(&plan.metadata()?).await?;
    fleet.start(&plan.nodes()?).await?;
    fleet.start(engines).await?;
    let mut router = plan.router(Stack::Whole)?;
    if engines.is_empty() {
        // It will only be ready once an engine has attached.
        router.path = "/live";
    }
    fleet.start(&[router]).await
}

/// Starts a cluster in `state`, a folder of its own, passes the URL of its router to `work`, and stops the cluster when
/// `work` is done.
pub(crate) async fn with<T>(
    state: PathBuf,
    subnet: [u8; 3],
    sizing: Sizing,
    work: impl AsyncFnOnce(String) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let mut fleet = Supervisor::new(registry(&state), Restart::Never);
    let plan = Plan::new(state, subnet, Plan::CLIENTS_PORT, sizing);
    write_model(&plan.model())?;
    plan.prepare()?;
    let done = match start(&plan, &mut fleet, &plan.engines(true)?).await {
        Ok(()) => work(plan.router_url(true)).await,
        Err(error) => Err(error),
    };
    fleet.stop_all().await;
    done
}

/// Locks the state folder: two runs in one folder would delete each other's data.
fn lock(state: &std::path::Path) -> anyhow::Result<FolderLock> {
    let taken = FolderLock::take(state).with_context(|| format!("cannot write in {}", state.display()))?;
    taken.with_context(|| {
        format!("another `weft up` runs in {}: stop it, or choose another folder with --state", state.display())
    })
}
