//! How a router reaches nodes, to tell them about prompts. It is best effort: nobody waits for these messages.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use weft_service::run::chain;
use weft_transport::{Fabric, Subscription, Target};
use weft_types::rpc::Method;
use weft_types::{NodeId, Role, Roster};

/// Maximum number of messages in flight; more are not sent. Each has some kilobytes, and is answered within a round trip.
const IN_FLIGHT_MAX: usize = 64;
/// Timeout for an answer.
const WITHIN: Duration = Duration::from_secs(1);

/// The nodes of the roster, for one kind of messages.
#[derive(Debug)]
pub struct Nodes {
    fabric: Fabric,
    rosters: watch::Receiver<Arc<Roster>>,
    permits: Arc<Semaphore>,
}

impl Nodes {
    /// Reaches the nodes of the roster through this fabric.
    pub fn new(fabric: Fabric, rosters: watch::Receiver<Arc<Roster>>) -> Self {
        Self { fabric, rosters, permits: Arc::new(Semaphore::new(IN_FLIGHT_MAX)) }
    }

    /// The same, with at most so many messages in flight.
    #[must_use]
    pub fn with_limit(self, in_flight: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(in_flight)), ..self }
    }

    pub(crate) fn rosters(&self) -> watch::Receiver<Arc<Roster>> {
        self.rosters.clone()
    }

    /// The latest roster.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.rosters.borrow())
    }

    /// Permission to send messages, until it is dropped; `None`: there are too many already.
    pub(crate) fn begin(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.permits).try_acquire_owned().ok()
    }

    pub(crate) async fn call<M: Method>(&self, node: &NodeId, request: &M::Request) -> Result<M::Response, String> {
        self.call_waiting::<M>(node, request, Duration::ZERO).await
    }

    /// Calls a node that may `wait` before it answers.
    pub async fn call_waiting<M: Method>(
        &self,
        node: &NodeId,
        request: &M::Request,
        wait: Duration,
    ) -> Result<M::Response, String> {
        let answer = self.fabric.call::<M>(&self.target(node)?, request, WITHIN + wait).await;
        answer.map_err(|error| format!("{node}: {}", chain(&error)))
    }

    pub(crate) async fn subscribe<M: Method>(
        &self,
        node: &NodeId,
        request: &M::Request,
    ) -> Result<Subscription<M::Response>, String> {
        let subscription = self.fabric.subscribe::<M>(&self.target(node)?, request, WITHIN).await;
        subscription.map_err(|error| format!("{node}: {}", chain(&error)))
    }

    fn target(&self, node: &NodeId) -> Result<Target, String> {
        let addr = self.roster().nodes.get(node).map(|spec| spec.fabric);
        let addr = addr.ok_or_else(|| format!("node {node} is gone"))?;
        Ok(Target { addr, role: Role::Node, name: Some(node.name().clone()) })
    }
}
