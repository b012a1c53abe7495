//! The other nodes of the cluster, for what has to be asked of all of them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};
use weft_metadata_client::MetadataClient;
use weft_transport::{CallError, Fabric, Target};
use weft_types::rpc::Method;
use weft_types::{NodeId, NodeSpec, Role};

/// Longest wait for the roster. Then the last one has to do.
const ROSTER_WITHIN: Duration = Duration::from_secs(1);

/// How long a starting node tries to get its first roster: longer than an election takes.
const LISTED_WITHIN: Duration = Duration::from_secs(5);

/// This node's way to the others.
#[derive(Debug)]
pub(crate) struct OtherNodes {
    pub(crate) me: NodeId,
    pub(crate) metadata: MetadataClient,
    control: Fabric,
    listed: Mutex<(Option<Instant>, Vec<NodeSpec>)>,
    started: Instant,
}

impl OtherNodes {
    pub(crate) fn new(me: NodeId, metadata: MetadataClient, control: Fabric) -> Self {
        Self { me, metadata, control, listed: Mutex::default(), started: Instant::now() }
    }

    /// Those of a roster of at most this age, if metadata answers.
    pub(crate) async fn list(&self, age_max: Duration) -> Vec<NodeSpec> {
        let is_fresh = self.listed.lock().0.is_some_and(|at| at.elapsed() < age_max);
        if !is_fresh && let Ok(mut roster) = self.metadata.roster(ROSTER_WITHIN).await {
            roster.nodes.remove(&self.me);
            *self.listed.lock() = (Some(Instant::now()), roster.nodes.into_values().collect());
        }
        self.listed.lock().1.clone()
    }

    /// Waits until metadata has listed them once, but only during the node's first seconds.
    pub(crate) async fn await_first_list(&self) {
        let asking = async {
            while self.list(Duration::MAX).await.is_empty() && !self.is_listed() {
                sleep(LISTED_WITHIN / 20).await;
            }
        };
        _ = timeout_at(self.started + LISTED_WITHIN, asking).await;
    }

    /// Whether metadata has ever listed them.
    pub(crate) fn is_listed(&self) -> bool {
        self.listed.lock().0.is_some()
    }

    /// Calls a procedure of one.
    pub(crate) async fn call<M: Method>(
        &self,
        node: &NodeSpec,
        request: &M::Request,
        within: Duration,
    ) -> Result<M::Response, CallError> {
        let target = Target { addr: node.fabric, role: Role::Node, name: Some(node.id.name().clone()) };
        self.control.call::<M>(&target, request, within).await
    }
}
