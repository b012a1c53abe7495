//! A rail: one way to peers beside the address that they announce.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use crate::{Carrier, Target};

/// A network card with TLS, or a port with RDMA.
pub trait Rail: fmt::Debug + Send + Sync + 'static {
    /// Its name in logs and metrics.
    fn name(&self) -> String;

    /// Whether its device writes blocks into [their memory](crate::BlockSink::memory). Such rails are preferred. Their
    /// fetches may end early without an error, at the first block that cannot come that way.
    fn is_direct(&self) -> bool {
        false
    }

    /// Whether its device is attached to the processor that has this memory, or that is unknown.
    fn is_near(&self, _memory: &[u8]) -> bool {
        true
    }

    /// Finds its counterpart at the peer with this announced address, and proves that blocks can come from there.
    fn connect(self: Arc<Self>, peer: Target) -> Connecting;
}

/// The search for a path. The error says why there is none.
pub type Connecting = Pin<Box<dyn Future<Output = Result<Path, String>> + Send>>;

/// The way to one peer over one rail.
#[derive(Clone, Debug)]
pub struct Path {
    /// Name of the peer's rail.
    pub far: String,
    /// What fetches over it, and from which target.
    pub carrier: Arc<dyn Carrier>,
    /// That target.
    pub to: Target,
}
