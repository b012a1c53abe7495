//! The side that has the blocks: it creates queue pairs for readers, and lends them blocks. Its processors do not touch a
//! byte of these.

use std::sync::Arc;
use std::time::Duration;

use weft_transport::{BlockSource, Peer, Publisher, Refusal, RefusalCode, Routes, counterpart};
use weft_types::Role;

use crate::memory::RegisteredMemory;
use crate::messages::{Accepted, Connect, ConnectRequest, Lend, LendRequest, Loan, QueuePairAddress};
use crate::port::Port;
use crate::queue_pair::{End, QueuePair};
use crate::registration::Registration;

/// Queue pairs and loans on one thread. Readers fetch over TLS beyond that.
const SUBSCRIPTIONS_MAX: usize = 4096;
/// Longest loan. A reader that hangs must not keep blocks pinned.
const LENT_FOR: Duration = Duration::from_secs(10);

/// What readers are served from.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) ports: Vec<Arc<Port>>,
    /// For each port.
    pub(crate) probes: Vec<Registration>,
    pub(crate) memory: RegisteredMemory,
}

impl Holder {
    pub(crate) fn routes(self: &Arc<Self>, source: &Arc<dyn BlockSource>) -> Routes {
        let connecting = Arc::clone(self);
        let lending = Arc::clone(self);
        let source = Arc::clone(source);
        Routes::new()
            .subscriptions_max(SUBSCRIPTIONS_MAX)
            .subscription::<Connect, _, _>(&[Role::Node], move |_, request, to| {
                Arc::clone(&connecting).connect(request, to)
            })
            .subscription::<Lend, _, _>(&[Role::Node], move |peer, request, to| {
                Arc::clone(&lending).lend(Arc::clone(&source), peer, request, to)
            })
    }

    /// The queue pair is destroyed when the reader ends the subscription, is gone, or has its certificate revoked.
    async fn connect(self: Arc<Self>, request: ConnectRequest, mut to: Publisher<Accepted>) -> Result<(), Refusal> {
        let failed = |why: String| Refusal::new(RefusalCode::Failed, why);
        let position =
            self.counterpart(&request).ok_or_else(|| failed("it has no port of the same kind".to_owned()))?;
        let port = Arc::clone(&self.ports[position]);
        let connecting = tokio::task::spawn_blocking(move || {
            let mut queue_pair = QueuePair::new(&port, End::Holder)?;
            queue_pair.connect(&request.address).map(|()| queue_pair)
        });
        let queue_pair = connecting.await.map_err(|error| error.to_string()).flatten().map_err(failed)?;
        let probe = &self.probes[position];
        let accepted = Accepted {
            position: position as u32,
            name: self.ports[position].name.clone(),
            address: queue_pair.address(),
            probe: probe.location(probe.addresses().start),
        };
        if to.publish(&accepted).await.is_ok() {
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    /// The port for a reader's. A GID does not tell the size of its network: ports are taken to be on the same one if they
    /// differ only in the last byte of their IPv4 addresses, or in the last half of others.
    fn counterpart(&self, ConnectRequest { position, address }: &ConnectRequest) -> Option<usize> {
        let QueuePairAddress { is_roce, gid, .. } = address;
        let alike: Vec<_> = (0..self.ports.len()).filter(|at| self.ports[*at].is_roce == *is_roce).collect();
        let is_on_same_network = |far: usize| {
            let ours = self.ports[alike[far]].gid;
            let bytes = if ours.to_ipv4_mapped().is_some() { 15 } else { 8 };
            ours.octets()[..bytes] == gid[..bytes]
        };
        // The reader counts its ports of both kinds.
        let position = *position as usize;
        counterpart(alike.binary_search(&position).unwrap_or(position), alike.len(), is_on_same_network)
            .map(|far| alike[far])
    }

    async fn lend(
        self: Arc<Self>,
        source: Arc<dyn BlockSource>,
        peer: Peer,
        request: LendRequest,
        mut to: Publisher<Loan>,
    ) -> Result<(), Refusal> {
        let LendRequest { position, blocks, block_bytes } = request;
        let position = position as usize;
        let most = LendRequest::blocks_max(block_bytes);
        if position >= self.ports.len() || blocks.len() > most {
            let message = format!("expected one of {} ports, and at most {most} blocks", self.ports.len());
            return Err(Refusal::new(RefusalCode::BadRequest, message));
        }
        let mut lent = Vec::new();
        let mut pins = Vec::new();
        for block in &blocks {
            let Ok(block) = source.read(&peer, block, block_bytes) else { break };
            let Some(piece) = self.memory.piece_of(&block.bytes) else { break };
            lent.push((piece[position].location(block.bytes.as_ptr().addr()), block.checksum));
            pins.push((block, piece));
        }
        let lending = async {
            if to.publish(&Loan(lent)).await.is_ok() {
                std::future::pending::<()>().await;
            }
        };
        drop(tokio::time::timeout(LENT_FOR, lending).await);
        drop(pins);
        Ok(())
    }
}
