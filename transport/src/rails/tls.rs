//! Rails with TLS: sockets at further addresses of the host, which peers learn by asking.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_transport_proto::{BlockRefusal, RefusalCode};
use weft_types::{BlockHash, Checksum, control_message, methods};

use super::address::counterpart;
use super::rail::{Connecting, Path, Rail};
use crate::{BlockSink, CallError, Carrier, FetchRequest, Lanes, Target};

/// Longest wait for a peer's addresses, and for its first answer at one of them: enough to try TCP, and then QUIC.
const WITHIN: Duration = Duration::from_secs(2);

methods! {
    /// Returns the further addresses at which a node serves blocks. For nodes. Those of commit f29358a9 refuse it.
    pub(super) AskRails = 91, "rails": () => RailAddresses;
}

/// In the order of the node's configuration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RailAddresses(pub(super) Vec<SocketAddr>);

control_message!(RailAddresses);

/// The sockets at one further address.
#[derive(Debug)]
pub(super) struct TlsRail {
    pub(super) network: IpNet,
    /// Its place among the host's rails with TLS.
    pub(super) position: usize,
    pub(super) lanes: Arc<Lanes>,
    /// Those at the announced address.
    pub(super) main: Arc<Lanes>,
}

impl TlsRail {
    async fn find_path(&self, peer: Target) -> Result<Path, String> {
        let asked = peer.clone();
        let asking = self.main.run(peer.addr, async move |fabric| fabric.call::<AskRails>(&asked, &(), WITHIN).await);
        let mut theirs = match asking.await.flatten() {
            Ok(RailAddresses(theirs)) => theirs,
            Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::UnknownMethod => Vec::new(),
            Err(error) => return Err(error.to_string()),
        };
        theirs.retain(|addr| addr.is_ipv4() == self.network.addr().is_ipv4());
        let far = counterpart(self.position, theirs.len(), |far| self.network.contains(&theirs[far].ip()));
        let to = Target { addr: theirs[far.ok_or("the peer has no rails")?], ..peer };
        self.lanes.redial(&to);
        // Nobody has this block: any answer shows that the way is open.
        let blocks = vec![BlockHash::from_bytes([0; BlockHash::LEN])];
        let request = FetchRequest { blocks, block_bytes: 1, silence_max: WITHIN };
        self.lanes.fetch(to.clone(), request, Box::new(Discard), WITHIN).await.map_err(|error| error.to_string())?;
        Ok(Path { far: to.addr.ip().to_string(), carrier: Arc::<Lanes>::clone(&self.lanes), to })
    }
}

impl Rail for TlsRail {
    fn name(&self) -> String {
        self.network.addr().to_string()
    }

    fn connect(self: Arc<Self>, peer: Target) -> Connecting {
        Box::pin(async move { self.find_path(peer).await })
    }
}

struct Discard;

impl BlockSink for Discard {
    fn chunk(&mut self, _: usize, _: u64, _: &[u8]) {}
    fn complete(&mut self, _: usize, _: Checksum) {}
    fn refused(&mut self, _: usize, _: BlockRefusal) {}
}
