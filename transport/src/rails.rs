//! Fetches over all network cards of a host.
//!
//! ```text
//!   fetch ─► the least busy direct rail (RDMA) ─► the least busy rail with TLS ─► the announced address
//!            what fails, or cannot come one way, goes on over the next
//! ```
//! A fetch uses one path at a time: callers divide a prefix into as many as [`Carrier::streams`] says. Each rail has one
//! counterpart at each peer, which it finds and probes when that peer is first fetched from.

mod address;
mod paths;
mod progress;
mod rail;
mod tls;

use std::collections::HashMap;
use std::future::ready;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntCounterVec, IntGauge};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use weft_types::{Role, metrics};

pub use self::address::{NotARail, RailSpec, counterpart};
use self::paths::{LocalRail, Paths};
use self::progress::Progress;
pub use self::rail::{Connecting, Path, Rail};
pub use self::tls::RailAddresses;
use self::tls::{AskRails, TlsRail};
use crate::dial::NoConnection;
use crate::{
    BindError, BlockSink, BlockSource, Carrier, FetchError, FetchRequest, FetchSummary, Fetching, Lanes, Routes, Target,
};

/// Most rails with TLS: twice the network cards of the largest hosts.
const TLS_RAILS_MAX: usize = 16;
/// Most peers whose paths are known: as many as a cluster has nodes. Beyond that, all are probed anew.
const PEERS_MAX: usize = 4096;
/// Rails on which a fetch fails before it takes the announced address. More would only delay the news that the peer is gone.
const FAILURES_MAX: usize = 2;
/// Label of the announced address in metrics.
const MAIN: &str = "bulk";

metrics! {
    /// Metrics `weft_transport_rail_*`, of a node.
    pub struct RailMetrics {
        /// Bytes of blocks that were fetched, by rail: an address with TLS, a port with RDMA, or `bulk` for the announced
        /// address, which takes what the others cannot.
        bytes: IntCounterVec("weft_transport_rail_bytes_total"; "rail"),
        /// Times that a rail did not reach a peer, in a fetch or a probe. The blocks took another way.
        failures: IntCounterVec("weft_transport_rail_failures_total"; "rail"),
        /// Rails that are configured, but of no use: missing, down, or without registered memory. `weft doctor` says why.
        problems: IntGauge("weft_transport_rail_problems"),
    }
}

impl RailMetrics {
    /// Sets the number of problems, of rails of all kinds.
    pub fn set_problems(&self, problems: usize) {
        self.problems.set(i64::try_from(problems).unwrap_or(i64::MAX));
    }
}

/// Whether a rail reaches a peer.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PathCheck {
    /// Name of the rail.
    pub rail: String,
    /// Name of the peer's rail that it reaches, or why it reaches none.
    pub far: Result<String, String>,
}

/// All ways to peers. Clone is cheap.
#[derive(Clone, Debug)]
pub struct Rails(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    main: Arc<Lanes>,
    tls: Vec<Arc<TlsRail>>,
    rails: Arc<[LocalRail]>,
    peers: Mutex<HashMap<Target, Arc<Paths>>>,
    silence_max: Duration,
    problems: Vec<String>,
    main_bytes: IntCounter,
}

impl Rails {
    /// Binds sockets at the addresses that `specs` name, beside those of `main`. A fetch leaves a rail on which nothing
    /// arrives for `silence_max`. A rail that this host lacks is one of the [`Rails::problems`].
    ///
    /// # Errors
    /// The port of `main` is taken at one of the addresses.
    pub fn bind(
        main: Arc<Lanes>,
        specs: &[RailSpec],
        direct: Vec<Arc<dyn Rail>>,
        silence_max: Duration,
        metrics: &RailMetrics,
    ) -> Result<Self, BindError> {
        let (networks, problems) = find(specs);
        let mut tls = Vec::new();
        for (position, network) in networks.iter().copied().enumerate() {
            let is_main = network.addr() == main.local_addr().ip();
            let lanes = if is_main {
                Arc::clone(&main)
            } else {
                Arc::new(main.beside(network.addr(), position, networks.len())?)
            };
            tls.push(Arc::new(TlsRail { network, position, lanes, main: Arc::clone(&main) }));
        }
        let counters =
            |name: &str| [&metrics.bytes, &metrics.failures].map(|counter| counter.with_label_values(&[name]));
        let local = |rail: Arc<dyn Rail>| {
            let [bytes, failures] = counters(&rail.name());
            LocalRail { rail, busy: Arc::default(), bytes, failures }
        };
        let rails =
            direct.into_iter().chain(tls.iter().map(|rail| Arc::<TlsRail>::clone(rail) as _)).map(local).collect();
        let [main_bytes, _] = counters(MAIN);
        Ok(Self(Arc::new(Inner { main, tls, rails, peers: Mutex::default(), silence_max, problems, main_bytes })))
    }

    /// The sockets at the announced address.
    #[must_use]
    pub fn main(&self) -> &Arc<Lanes> {
        &self.0.main
    }

    /// The addresses of the rails with TLS.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.0.tls.iter().map(|rail| rail.lanes.local_addr()).collect()
    }

    /// What is wrong with the rails that were asked for, each with its remedy.
    #[must_use]
    pub fn problems(&self) -> &[String] {
        &self.0.problems
    }

    /// A network that several rails with TLS are on. Linux sends over one card only then, unless it routes by source.
    #[must_use]
    pub fn shared_network(&self) -> Option<String> {
        let networks: Vec<_> = self.0.tls.iter().map(|rail| rail.network.trunc()).collect();
        let is_shared = |network: &&IpNet| networks.iter().filter(|other| other == network).count() > 1;
        networks.iter().filter(|network| !network.addr().is_loopback()).find(is_shared).map(IpNet::to_string)
    }

    /// Serves blocks to peers of these roles at all addresses, and `others` at the announced one.
    ///
    /// # Panics
    /// If they already serve.
    pub fn serve(&self, roles: &'static [Role], source: &Arc<dyn BlockSource>, others: &dyn Fn() -> Routes) {
        let addresses = RailAddresses(self.addresses());
        self.0.main.serve_beside(roles, source, &|| {
            let addresses = addresses.clone();
            others().rpc::<AskRails, _, _>(roles, move |_, ()| ready(Ok(addresses.clone())))
        });
        for lanes in self.further() {
            lanes.serve(roles, source);
        }
    }

    /// Probes each rail to a peer now.
    pub async fn check(&self, peer: &Target) -> Vec<PathCheck> {
        let probe =
            |LocalRail { rail, .. }: &LocalRail| (rail.name(), tokio::spawn(Arc::clone(rail).connect(peer.clone())));
        let mut checks = Vec::new();
        for (rail, probing) in self.0.rails.iter().map(probe).collect::<Vec<_>>() {
            let far = probing.await.map_err(|error| error.to_string()).flatten().map(|path| path.far);
            checks.push(PathCheck { rail, far });
        }
        checks
    }

    /// Closes all sockets, as [`Lanes::close`] does.
    pub async fn close(&self) {
        for lanes in self.further().chain([&self.0.main]) {
            lanes.close().await;
        }
    }

    fn further(&self) -> impl Iterator<Item = &Arc<Lanes>> {
        self.0.tls.iter().map(|rail| &rail.lanes).filter(|lanes| !Arc::ptr_eq(lanes, &self.0.main))
    }
}

impl Carrier for Rails {
    fn streams(&self) -> usize {
        let Inner { main, tls, rails, .. } = &*self.0;
        main.streams().max(tls.len()).max(rails.len() - tls.len())
    }

    fn fetch(&self, to: Target, request: FetchRequest, sink: Box<dyn BlockSink>, deadline: Duration) -> Fetching {
        let inner = Arc::clone(&self.0);
        Box::pin(async move { inner.fetch(to, request, sink, deadline).await })
    }
}

impl Inner {
    async fn fetch(
        &self,
        to: Target,
        request: FetchRequest,
        sink: Box<dyn BlockSink>,
        deadline: Duration,
    ) -> Result<FetchSummary, FetchError> {
        let began = Instant::now();
        let left = || deadline.saturating_sub(began.elapsed());
        let paths = self.paths(&to);
        if let Some(paths) = &paths {
            paths.tried(self.silence_max.min(deadline / 4)).await;
        }
        let mut progress = Progress { sink, answered: 0, complete: 0 };
        let mut failures = 0;
        let mut may_be_direct = true;
        loop {
            let rails = paths.as_ref().filter(|_| failures < FAILURES_MAX);
            let memory = progress.sink.memory(progress.answered).filter(|_| may_be_direct).map(|memory| &*memory);
            let chosen = rails.and_then(|paths| paths.best(memory));
            let complete = progress.complete;
            let rest = FetchRequest { blocks: request.blocks[progress.answered..].to_vec(), ..request };
            let (attempt, returned) = progress.attempt();
            let outcome = match &chosen {
                Some((_, Path { carrier, to, .. }, _)) => {
                    let rest = FetchRequest { silence_max: rest.silence_max.min(self.silence_max), ..rest };
                    carrier.fetch(to.clone(), rest, Box::new(attempt), left()).await
                }
                None => self.main.fetch(to.clone(), rest, Box::new(attempt), left()).await,
            };
            progress = returned.await.map_err(|_| NoConnection::from("the lane is closed".to_owned()).to(to.addr))?;
            let bytes = chosen.as_ref().map_or(&self.main_bytes, |(number, ..)| &self.rails[*number].bytes);
            bytes.inc_by((progress.complete - complete) as u64 * request.block_bytes);
            let is_done = progress.answered == request.blocks.len();
            let summary =
                FetchSummary { blocks: progress.complete, bytes: progress.complete as u64 * request.block_bytes };
            let (Some((number, ..)), Some(paths)) = (chosen, rails) else { return outcome.map(|_| summary) };
            match outcome {
                Ok(_) => {
                    paths.carried(number);
                    may_be_direct = false;
                }
                Err(FetchError::Call(error)) if !left().is_zero() => {
                    paths.broke(number, &error.to_string());
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
            if is_done {
                return Ok(summary);
            }
        }
    }

    /// `None` without rails.
    fn paths(&self, to: &Target) -> Option<Arc<Paths>> {
        if self.rails.is_empty() {
            return None;
        }
        let mut peers = self.peers.lock();
        if peers.len() >= PEERS_MAX && !peers.contains_key(to) {
            peers.clear();
        }
        let paths = peers.entry(to.clone()).or_insert_with(|| Paths::find(to.clone(), Arc::clone(&self.rails)));
        Some(Arc::clone(paths))
    }
}

/// The addresses of this host that these name, each once, and what is wrong with them.
fn find(specs: &[RailSpec]) -> (Vec<IpNet>, Vec<String>) {
    let host = if specs.is_empty() { Vec::new() } else { address::of_this_host() };
    let mut networks: Vec<IpNet> = Vec::new();
    let mut problems = Vec::new();
    for spec in specs {
        let found = spec.find(&host);
        if found.is_empty() {
            let has: Vec<_> = host.iter().map(|(name, network)| format!("{name} {network}")).collect();
            problems.push(format!(
                "the rail {spec} is none of this host's addresses ({}): correct `rails`",
                has.join(", ")
            ));
        }
        for network in found {
            if !networks.contains(&network) {
                networks.push(network);
            }
        }
    }
    if networks.len() > TLS_RAILS_MAX {
        problems
            .push(format!("`rails` names {} addresses, of which {TLS_RAILS_MAX} are used: name fewer", networks.len()));
        networks.truncate(TLS_RAILS_MAX);
    }
    (networks, problems)
}
