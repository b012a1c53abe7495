//! Blocks from one host to another, over all threads and rails as a node fetches them, in turns with plain TCP over the same
//! links.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZero;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures_util::future::try_join_all;
use prometheus::Registry;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};
use serde_json::json;
use weft_rdma::{Rdma, RdmaConfig};
use weft_service::certs::Ca;
use weft_store::Arena;
use weft_transport::{
    BlockSource, Carrier, Credentials, FetchRequest, Identity, Lanes, Metrics, PathCheck, Profile, RailMetrics,
    RailSpec, Rails, Routes, Target,
};
use weft_types::Role;

use super::side::{DEADLINE, Filling, Serving, facing, hash};
use super::{MEDIUM, plain_tcp};
use crate::bench::measure::Effort;
use crate::bench::outcome::Bar;
use crate::bench::{Measured, engine, params};

/// Blocks of one fetch: 8 MiB, a node's smallest share.
const SHARE_BLOCKS: usize = 4;
/// Longer than a node's, so that a slow link is measured rather than left.
const RAIL_TIMEOUT: Duration = Duration::from_secs(2);

/// Arguments for a measurement between two hosts.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Between two hosts")]
#[command(group = clap::ArgGroup::new("end").args(["listen", "from"]).conflicts_with("peers"))]
pub(super) struct HostsArgs {
    /// Serve generated blocks at this address of this host, such as 10.0.0.1:7432, and plain TCP at the next port, until
    /// Ctrl-C. Anybody who reaches it can fetch them.
    #[arg(long, value_name = "IP:PORT")]
    pub(super) listen: Option<SocketAddr>,
    /// Fetch from the host that listens at this address, in turns with plain TCP over the same links.
    #[arg(long, value_name = "IP:PORT")]
    pub(super) from: Option<SocketAddr>,
    /// A network card to use, as in a node's `rails`: an interface, a network or an address. May be repeated.
    #[arg(long, value_name = "RAIL", requires = "end")]
    rail: Vec<RailSpec>,
    /// Use RDMA, over all active ports or these devices.
    #[arg(long, value_name = "DEVICE", num_args = 0.., value_delimiter = ',', requires = "end")]
    rdma: Option<Vec<String>>,
    /// Index of the GID, as in a node's `rdma.gid_index`.
    #[arg(long, value_name = "INDEX", requires = "rdma")]
    gid_index: Option<u8>,
    /// Threads, as in a node's `bulk_threads`. Default: one for each processor, up to 8.
    #[arg(long, value_name = "N", requires = "end", value_parser = clap::value_parser!(u8).range(1..=64))]
    threads: Option<u8>,
}

/// The certificate that the listener gives to the other host. Its CA lasts as long as the listener.
#[derive(Serialize, Deserialize)]
struct Greeting {
    cert: String,
    key: String,
    ca: String,
}

/// One host's end.
struct End {
    rails: Rails,
    rdma: Option<Rdma>,
    registry: Registry,
}

impl Greeting {
    fn issue(ca: &Ca, name: &str) -> anyhow::Result<Self> {
        let issued = ca.issue(Role::Node.as_str(), name, 30)?;
        Ok(Self { cert: issued.cert, key: issued.key, ca: ca.cert_pem().to_owned() })
    }
}

impl End {
    fn open(addr: SocketAddr, args: &HostsArgs, me: &Greeting) -> anyhow::Result<Self> {
        let credentials = Credentials::from(&Identity::from_pem(&me.cert, &me.key, &me.ca)?);
        let registry = Registry::new();
        let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
        let threads = NonZero::new(args.threads.map_or(processors.min(8), usize::from)).context("no threads")?;
        let lanes = Arc::new(Lanes::bind(addr, threads, Profile::Bulk, &credentials, &Metrics::register(&registry))?);
        let config =
            args.rdma.clone().map(|devices| RdmaConfig { devices, gid_index: args.gid_index, ..RdmaConfig::default() });
        let rdma = config.map(|config| Rdma::open(&config, &lanes, (MEDIUM.source * MEDIUM.block_bytes) as u64));
        let direct = rdma.as_ref().map(Rdma::rails).unwrap_or_default();
        let rails = Rails::bind(lanes, &args.rail, direct, RAIL_TIMEOUT, &RailMetrics::register(&registry))?;
        Ok(Self { rails, rdma, registry })
    }

    /// Registers the memory, and fails if any rail that was asked for is of no use.
    fn prepare(&self, arena: &Arena) -> anyhow::Result<()> {
        let mut problems = self.rails.problems().to_vec();
        if let Some(rdma) = &self.rdma {
            let regions = [(Arc::clone(arena.region()), arena.tier().ready())];
            while rdma.maintain(&regions) {}
            problems.extend(rdma.problems());
        }
        ensure!(problems.is_empty(), "{}", problems.join("; "));
        Ok(())
    }

    /// Bytes a second while each stream fetches one share after another.
    async fn bytes_per_s(&self, to: &Target, arena: &Arc<Arena>, time: Duration) -> anyhow::Result<f64> {
        arena.clear(|_| false);
        let shares = AtomicUsize::new(0);
        let began = Instant::now();
        let stream = async || {
            let mut bytes = 0;
            while began.elapsed() < time {
                let first = shares.fetch_add(1, Ordering::Relaxed) * SHARE_BLOCKS;
                let blocks: Vec<_> = (first..first + SHARE_BLOCKS).map(hash).collect();
                let sink = Box::new(Filling::reserve(arena, &blocks)?);
                let request = FetchRequest { blocks, block_bytes: MEDIUM.block_bytes as u64, silence_max: DEADLINE };
                let fetched = self.rails.fetch(to.clone(), request, sink, DEADLINE).await?;
                ensure!(fetched.blocks == SHARE_BLOCKS, "{} of {SHARE_BLOCKS} blocks arrived intact", fetched.blocks);
                bytes += fetched.bytes;
            }
            // Streams end at different times, so each counts by its own.
            Ok(bytes as f64 / began.elapsed().as_secs_f64())
        };
        Ok(try_join_all((0..self.rails.streams()).map(|_| stream())).await?.into_iter().sum())
    }

    /// The share of the bytes that each way has carried.
    fn shares(&self) -> Vec<Bar> {
        let families = self.registry.gather();
        let family = families.iter().filter(|family| family.name() == "weft_transport_rail_bytes_total");
        let rails: Vec<_> = family.flat_map(|family| family.get_metric()).collect();
        let all: f64 = rails.iter().map(|rail| rail.get_counter().get_value()).sum();
        let share = |rail: &&prometheus::proto::Metric| {
            Bar::value(
                format!("over_{}", rail.get_label()[0].value()),
                100.0 * rail.get_counter().get_value() / all,
                "%",
            )
        };
        rails.iter().map(share).collect()
    }
}

/// The address of plain TCP beside one for blocks.
fn plain(addr: SocketAddr) -> anyhow::Result<SocketAddr> {
    let port = addr.port().checked_add(1).filter(|port| *port > 1 && !addr.ip().is_unspecified());
    let port = port
        .with_context(|| format!("{addr}: expected an address of the listening host, with a port from 1 to 65534"))?;
    Ok(SocketAddr::new(addr.ip(), port))
}

/// Serves until Ctrl-C.
pub(super) async fn listen(addr: SocketAddr, args: &HostsArgs) -> anyhow::Result<()> {
    plain(addr)?;
    let ca = Ca::create("bench")?;
    let end = End::open(addr, args, &Greeting::issue(&ca, "sender")?)?;
    // Random, so that a slow link gains nothing from compression.
    let serving = Serving::new(MEDIUM, |number, bytes| ChaCha8Rng::seed_from_u64(number as u64).fill_bytes(bytes))?;
    end.prepare(&serving.arena)?;
    let source: Arc<dyn BlockSource> = Arc::new(serving);
    end.rails
        .serve(&[Role::Node], &source, &|| end.rdma.as_ref().map_or_else(Routes::new, |rdma| rdma.routes(&source)));
    let greeting: Arc<[u8]> = serde_json::to_vec(&Greeting::issue(&ca, "receiver")?)?.into();
    for addr in end.rails.addresses().into_iter().filter(|rail| *rail != addr).chain([addr]) {
        plain_tcp::serve(plain(addr)?, Arc::clone(&greeting))?;
    }
    println!(
        "Serving until Ctrl-C. On the other host, with the same --rail and --rdma: weft bench transfer --from {addr}"
    );
    Ok(tokio::signal::ctrl_c().await?)
}

/// Measures both ways in turns.
pub(super) async fn fetch(addr: SocketAddr, args: &HostsArgs, effort: Effort) -> anyhow::Result<Measured> {
    let control = plain(addr)?;
    let here = facing(addr).with_context(|| format!("this host has no route to {addr}"))?;
    let greeting = plain_tcp::greeting(here, control).await?;
    let greeting = serde_json::from_slice(&greeting)
        .with_context(|| format!("{control} is not `weft bench transfer --listen`"))?;
    let end = End::open((here, 0).into(), args, &greeting)?;
    let streams = end.rails.streams();
    let arena = engine::arena(MEDIUM.block_bytes, MEDIUM.slots.max(2 * streams * SHARE_BLOCKS))?;
    end.prepare(&arena)?;
    let to = Target { addr, role: Role::Node, name: None };
    let mut links = Vec::new();
    for PathCheck { rail, far } in end.rails.check(&to).await {
        let far = match far {
            Ok(far) => far,
            Err(why) => bail!("the rail {rail} does not reach the other host: {why}"),
        };
        // Ports with RDMA have no addresses.
        if let (Ok(near), Ok(far)) = (rail.parse::<IpAddr>(), far.parse()) {
            links.push((near, SocketAddr::new(far, control.port())));
        }
    }
    if links.is_empty() {
        links.push((here, control));
    }
    let connections = links.repeat(streams.div_ceil(links.len()));
    let time = Duration::from_secs(if effort.quick { 1 } else { 3 });
    let mut ours = Vec::new();
    let mut limits = Vec::new();
    for round in 0..=Effort::ROUNDS {
        eprintln!("round {} of {}", round + 1, Effort::ROUNDS + 1);
        ours.push(end.bytes_per_s(&to, &arena, time).await? / 1e9);
        limits.push(plain_tcp::bytes_per_s(&connections, time).await? / 1e9);
    }
    end.rails.close().await;
    // The first pair only warms up.
    let bars =
        [Bar::paired("fetch_beside_plain_tcp", &ours[1..], &limits[1..], "GB/s")].into_iter().chain(end.shares());
    let described =
        json!({"from": addr.to_string(), "block_bytes": MEDIUM.block_bytes, "streams": streams, "links": links.len()});
    Ok(Measured { params: params(described), bars: bars.collect() })
}
