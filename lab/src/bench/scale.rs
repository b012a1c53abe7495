//! Scale: three members and a router as processes, with the reports of full GPU hosts. Measures their memory, how soon
//! the router has the index, how soon a lost leader is replaced, and how much of what workloads reuse is found.
//!
//! The hosts are generated: they ask the leader what they may list, as nodes do, and report that. Everything runs
//! with a tenth of the hosts and of the directory first, which is the limit for the cost of a host.

mod found;
mod host;

use std::collections::HashSet;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_index::PrefixIndex;
use weft_route_sim::Workload;
use weft_transport::Fabric;
use weft_types::{BlockSize, Role, Tier};

use self::host::{DISK_BLOCKS, HOST_BLOCKS, Host};
use super::latencies::Latencies;
use super::members::{Counters, MEMBERS, Members, tcp, udp};
use super::outcome::Bar;
use super::route::workloads::{self, Three};
use super::{CommonArgs, Measured, params};
use crate::up::child::Process;

/// Entries of the directory for each host, unless `--blocks-max` is given: as by default for 32 hosts.
const BLOCKS_PER_HOST: u64 = 1_000_000;
/// Longest wait for a router or a restarted member to have the directory.
const LOADED_WITHIN: Duration = Duration::from_secs(600);
/// Polling interval for that.
const PAUSE: Duration = Duration::from_millis(50);
/// Hosts that report at a time. Members that share a machine answer more of them too late, and get each report again.
const FILLING_MAX: usize = 4;
/// Leaders that are killed, with an empty and with a full directory.
const FAILOVERS: usize = 3;
/// Bytes in a GiB.
const GIB: f64 = (1 << 30) as f64;

/// Arguments of `weft bench scale`.
#[derive(Debug, clap::Args)]
pub(crate) struct ScaleArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Number of hosts, each with 1 TiB of memory and 30 TB of disk in blocks of 2 MiB. All processes together take
    /// about 150 MiB for each. Default: 32, or 2 with --quick.
    #[arg(long, value_parser = clap::value_parser!(u64).range(2..=1024))]
    hosts: Option<u64>,
    /// `blocks_max` of the members. Default: a million for each host, as far as a directory can have that.
    #[arg(long)]
    blocks_max: Option<u64>,
    /// Trace to replay instead of the generated workloads; can be given several times.
    #[arg(long, value_name = "FILE.jsonl")]
    trace: Vec<PathBuf>,
    /// Tokens in a block of the traces.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(64..))]
    trace_block_tokens: u32,
    /// Most requests of each workload. Default: 12,000, or 500 with --quick.
    #[arg(long)]
    requests: Option<usize>,
}

/// A group whose directory is filled by hosts.
struct Cluster {
    members: Members,
    operator: Fabric,
    hosts: Vec<Host>,
}

/// What a filled directory costs.
struct Cost {
    entries: u64,
    member_bytes: f64,
    router_bytes: f64,
    router_ready: Duration,
    /// Entries that the router had no room for.
    evicted: f64,
}

pub(crate) async fn run(args: ScaleArgs) -> anyhow::Result<()> {
    let hosts = args.hosts.unwrap_or(if args.common.quick { 2 } else { 32 });
    let blocks_max = args.blocks_max.unwrap_or((hosts * BLOCKS_PER_HOST).min(PrefixIndex::BLOCKS_MAX as u64));
    let workloads = args.workloads()?;

    let prompt_blocks = prompt_blocks(&workloads);

    let few = hosts.div_ceil(10);
    let mut small = Cluster::start(few, blocks_max * few / hosts, prompt_blocks).await?;
    let tenth = small.fill(blocks_max).await?;
    small.members.stop().await;

    let mut cluster = Cluster::start(hosts, blocks_max, prompt_blocks).await?;
    let empty = cluster.failover().await?;
    let cost = cluster.fill(blocks_max).await?;
    let times = hosts as f64 / few as f64;
    let mut bars = vec![
        Bar::value("member_memory", cost.member_bytes / GIB, "GiB").against(times * tenth.member_bytes / GIB),
        Bar::value("router_memory", cost.router_bytes / GIB, "GiB").against(times * tenth.router_bytes / GIB),
        Bar::value("router_ready", cost.router_ready.as_secs_f64(), "s").at_most(30.0),
        Bar::value("router_ready_of_a_tenth", tenth.router_ready.as_secs_f64(), "s"),
        Bar::value("router_evicted", cost.evicted, "blocks").at_most(0.0),
    ];
    let leader = cluster.members.leader(&cluster.operator).await?;
    let leader = cluster.members.addrs()[leader];
    for (number, (name, workload)) in workloads.iter().enumerate() {
        eprintln!("replaying {name}");
        let in_memory = found::share(&mut cluster.hosts, leader, workload, Tier::Host, 2 * number).await?;
        let on_disk = found::share(&mut cluster.hosts, leader, workload, Tier::Disk, 2 * number + 1).await?;
        bars.push(Bar::value(format!("found_in_memory_{name}"), 100.0 * in_memory, "%").at_least(97.0));
        bars.push(Bar::value(format!("found_on_disk_{name}"), 100.0 * on_disk, "%").at_least(97.0));
    }
    bars.push(Bar::value("failover_p50", cluster.failover().await?, "s").against(empty));
    let refused = cluster.members.settled(&cluster.operator).await?[0].refused_blocks;
    bars.push(Bar::value("refused", refused as f64, "blocks").at_most(0.0));
    let levels = cluster.hosts[0].levels;
    let listed_openings = cluster.hosts[0].listed_openings();
    cluster.members.stop().await;
    let params = params(json!({
        "hosts": hosts, "blocks": hosts * (HOST_BLOCKS + DISK_BLOCKS), "blocks_max": blocks_max, "entries": cost.entries,
        "memory_stride": levels.memory.stride(), "disk_stride": levels.disk.stride(), "hosts_of_a_tenth": few,
        "prompt_blocks": prompt_blocks, "listed_openings": listed_openings,
    }));
    super::finish("scale", Measured { params, bars }, &args.common)
}

impl ScaleArgs {
    fn workloads(&self) -> anyhow::Result<Vec<(String, Workload)>> {
        let mut all = Vec::new();
        for path in &self.trace {
            all.push((workloads::name(path), workloads::load(path, self.trace_block_tokens, 1.0, u64::MAX)?));
        }
        if all.is_empty() {
            let Three { chat, tool, agent } = Three::generated()?;
            let named = [("chat", chat), ("tool", tool), ("agent", agent)];
            all.extend(named.map(|(name, rows)| (name.to_owned(), rows.at(1.0, u64::MAX))));
        }
        for (_, workload) in &mut all {
            workload.requests.truncate(self.requests.unwrap_or(if self.common.quick { 500 } else { 12_000 }));
        }
        Ok(all)
    }
}

impl Cluster {
    /// Starts the members, and joins hosts that have not reported anything yet.
    async fn start(hosts: u64, blocks_max: u64, prompt_blocks: u64) -> anyhow::Result<Self> {
        let members = Members::start(&params(json!({"node_lease": "1h", "blocks_max": blocks_max}))).await?;
        let operator = members.caller(Role::Admin, "operator")?;
        let leader = members.leader(&operator).await?;
        while members.status(&operator, leader).await?.blocks_max != blocks_max {
            sleep(PAUSE).await;
        }
        let hosts = try_join_all((0..hosts).map(|number| Host::join(&members, number, prompt_blocks))).await?;
        Ok(Self { members, operator, hosts })
    }

    /// Has the hosts report their blocks, and then starts a router with room for `blocks_max`.
    async fn fill(&mut self, blocks_max: u64) -> anyhow::Result<Cost> {
        eprintln!("filling the directory from {} hosts", self.hosts.len());
        // In the second round, the leader has heard of all hosts.
        for _ in 0..2 {
            try_join_all(self.hosts.iter_mut().map(Host::ask_allowance)).await?;
        }
        for some in self.hosts.chunks_mut(FILLING_MAX) {
            try_join_all(some.iter_mut().map(Host::fill)).await?;
        }
        let entries = self.caught_up().await?;
        eprintln!("starting a router on {entries} entries");
        let process = self.router(blocks_max)?;
        let began = Instant::now();
        let router = process.start()?;
        let counters = loop {
            match Counters::of(process.probed).await {
                Ok(counters) if counters.get("weft_follower_snapshots_total") > 0.0 => break counters,
                _ => ensure!(began.elapsed() < LOADED_WITHIN, "the router gets no index:\n{}", process.log_tail(12)),
            }
            sleep(PAUSE).await;
        };
        let router_ready = began.elapsed();
        let router_bytes = peak_bytes(router.pid())?;
        router.stop().await;
        let mut member_bytes = 0.0_f64;
        for member in 0..MEMBERS {
            member_bytes = member_bytes.max(peak_bytes(self.members.pid(member))?);
        }
        let evicted = counters.get("weft_follower_evicted_blocks_total");
        Ok(Cost { entries, member_bytes, router_bytes, router_ready, evicted })
    }

    fn router(&self, blocks_max: u64) -> anyhow::Result<Process> {
        let ports = [tcp()?, tcp()?];
        let admin = ports[0].1;
        // As `docs/sizing.md` has it: the default of 2 GiB for each 32 million entries.
        let config = json!({
            "name": "router", "admin": admin, "http": ports[1].1, "fabric": udp()?.1, "metadata": self.members.addrs(),
            "identity": self.members.identity(Role::Router, "router")?,
            "index_bytes": format!("{}GiB", 2 * blocks_max.div_ceil(32_000_000)),
        });
        let file = self.members.folder().join("router.toml");
        fs::write(&file, toml::to_string_pretty(&config)?)?;
        let log = self.members.folder().join("router.log");
        Ok(Process { name: "router".to_owned(), role: "router", config: file, log, probed: admin, path: "/ready" })
    }

    /// Median time from the death of a leader until a report is acknowledged, in seconds.
    async fn failover(&mut self) -> anyhow::Result<f64> {
        eprintln!("killing {FAILOVERS} leaders");
        let mut times = Latencies::default();
        for _ in 0..FAILOVERS {
            let leader = self.members.leader(&self.operator).await?;
            self.members.kill(leader).await?;
            let began = Instant::now();
            self.hosts[0].report(Tier::Host, &[]).await?;
            times.add(began.elapsed());
            self.members.spawn(leader)?;
            self.caught_up().await?;
        }
        Ok(times.quantile(0.5))
    }

    /// Waits until all members have applied the same, and returns the number of entries.
    async fn caught_up(&self) -> anyhow::Result<u64> {
        let began = Instant::now();
        loop {
            match self.members.settled(&self.operator).await {
                Ok(statuses) => return Ok(statuses[0].blocks),
                Err(error) if began.elapsed() > LOADED_WITHIN => return Err(error),
                Err(_) => sleep(PAUSE).await,
            }
        }
    }
}

/// Number of new blocks that a request of these workloads brings, on average.
fn prompt_blocks(workloads: &[(String, Workload)]) -> u64 {
    let mut tokens = 0;
    let mut requests = 0;
    for (_, workload) in workloads {
        let blocks: HashSet<_> = workload.requests.iter().flat_map(|request| request.blocks.iter()).collect();
        tokens += blocks.len() as u64 * u64::from(workload.block_tokens);
        requests += workload.requests.len() as u64;
    }
    (tokens / u64::from(BlockSize::DEFAULT.get()) / requests.max(1)).clamp(1, DISK_BLOCKS)
}

/// The most memory that a process has had.
fn peak_bytes(pid: u32) -> anyhow::Result<f64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map(|kib: f64| kib * 1024.0).context("the process has ended")
}
