//! The ways by which blocks come from peers: the announced address, further network cards, and ports with RDMA.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use prometheus::Registry;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use weft_rdma::Rdma;
use weft_transport::{
    BindError, BlockSource, Lanes, PathCheck, RailMetrics, Rails, Refusal, RefusalCode, Routes, Target,
};
use weft_types::{NodeId, Role, control_message, methods};

use crate::arenas::Arenas;
use crate::config::Config;
use crate::test_block::{self, TestFetch};

/// Interval at which the registered memory follows the arenas.
const REGISTER_EVERY: Duration = Duration::from_millis(250);

methods! {
    /// Returns the state of a node's rails, and tries each of them to some peers. For operators.
    pub CheckRails = 76, "check_rails": RailsRequest => RailsResponse;
}

/// Request of [`CheckRails`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RailsRequest {
    /// At most [`RailsRequest::PEERS_MAX`] nodes, each with its address `bulk`.
    pub peers: Vec<(NodeId, SocketAddr)>,
}

impl RailsRequest {
    /// Most peers of one request. Each costs a connection on every rail.
    pub const PEERS_MAX: usize = 8;
}

/// Response of [`CheckRails`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RailsResponse {
    /// What is wrong with the node's own rails, each with its remedy.
    pub problems: Vec<String>,
    /// A network that several rails with TLS are on.
    pub shared_network: Option<String>,
    /// Each port with RDMA, with its kind and GID, and its MTU in bytes.
    pub ports: Vec<(String, u32)>,
    /// Memory that is registered with these ports, in bytes.
    pub registered_bytes: u64,
    /// For each peer, the result of each rail.
    pub paths: Vec<Vec<PathCheck>>,
}

control_message!(RailsRequest, RailsResponse);

/// The rails of a node. Clone is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) rails: Rails,
    rdma: Option<Arc<Rdma>>,
    metrics: RailMetrics,
}

impl Network {
    /// Opens the configured rails beside `main`, and serves the blocks of `source` on all. One that does not work is logged.
    pub(crate) fn open(
        config: &Config,
        main: Arc<Lanes>,
        source: &Arc<dyn BlockSource>,
        registry: &Registry,
    ) -> Result<Self, BindError> {
        let metrics = RailMetrics::register(registry);
        let rdma = config.rdma.as_ref().map(|rdma| Arc::new(Rdma::open(rdma, &main, config.host_memory.bytes())));
        let direct = rdma.as_ref().map(|rdma| rdma.rails()).unwrap_or_default();
        let rails = Rails::bind(main, &config.rails, direct, config.rail_timeout, &metrics)?;
        rails.serve(&[Role::Node], source, &|| rdma.as_ref().map_or_else(Routes::new, |rdma| rdma.routes(source)));
        let network = Self { rails, rdma, metrics };
        for (port, mtu) in network.ports() {
            tracing::info!(port, mtu, "blocks are fetched by RDMA, which does not encrypt them");
        }
        network.note_problems(&[]);
        Ok(network)
    }

    /// Keeps the arenas registered with the ports. Returns at once without RDMA.
    pub(crate) async fn register(self, arenas: Arc<Arenas>) {
        let Some(rdma) = &self.rdma else { return };
        let mut known = self.problems();
        loop {
            let regions: Vec<_> =
                arenas.all().iter().map(|arena| (Arc::clone(arena.region()), arena.tier().ready())).collect();
            let rdma = Arc::clone(rdma);
            let has_more = spawn_blocking(move || rdma.maintain(&regions)).await.unwrap_or(false);
            known = self.note_problems(&known);
            if !has_more {
                tokio::time::sleep(REGISTER_EVERY).await;
            }
        }
    }

    /// Adds [`CheckRails`] and [`TestFetch`] to some routes.
    pub(crate) fn routes(&self, routes: Routes) -> Routes {
        let network = self.clone();
        let rails = self.rails.clone();
        let routes = routes.rpc::<TestFetch, _, _>(&[Role::Admin], move |_, request| {
            test_block::fetch(rails.clone(), request).map(Ok)
        });
        routes.rpc::<CheckRails, _, _>(&[Role::Admin], move |_, request| network.clone().check(request))
    }

    async fn check(self, RailsRequest { peers }: RailsRequest) -> Result<RailsResponse, Refusal> {
        if peers.len() > RailsRequest::PEERS_MAX {
            let message = format!("{} peers: expected {} at most", peers.len(), RailsRequest::PEERS_MAX);
            return Err(Refusal::new(RefusalCode::BadRequest, message));
        }
        let target =
            |(node, addr): (NodeId, SocketAddr)| Target { addr, role: Role::Node, name: Some(node.name().clone()) };
        let targets: Vec<_> = peers.into_iter().map(target).collect();
        Ok(RailsResponse {
            paths: join_all(targets.iter().map(|peer| self.rails.check(peer))).await,
            problems: self.problems(),
            shared_network: self.rails.shared_network(),
            ports: self.ports(),
            registered_bytes: self.rdma.as_ref().map_or(0, |rdma| rdma.registered_bytes()),
        })
    }

    fn ports(&self) -> Vec<(String, u32)> {
        self.rdma.iter().flat_map(|rdma| rdma.ports()).collect()
    }

    fn problems(&self) -> Vec<String> {
        self.rails.problems().iter().cloned().chain(self.rdma.iter().flat_map(|rdma| rdma.problems())).collect()
    }

    /// Counts the problems, logs those that are not `known`, and returns all.
    fn note_problems(&self, known: &[String]) -> Vec<String> {
        let problems = self.problems();
        self.metrics.set_problems(problems.len());
        for problem in problems.iter().filter(|problem| !known.contains(problem)) {
            tracing::warn!("blocks take a slower way, because {problem}");
        }
        problems
    }
}
