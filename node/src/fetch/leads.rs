//! Finds the peers that have a span of a prompt. Of a tier that lists only a sample, the directory knows the last
//! landmark: the nodes that it names as leads are asked how far they go on.

use futures_util::future::join_all;
use tokio::time::Instant;
use weft_metadata_client::{Lead, LocateRequest};
use weft_types::{BlockHash, IndexKey};

use super::{Fetcher, Remote};
use crate::directory::{Located, PeerHolder};
use crate::holds::Presence;

/// Blocks before a span that are searched for landmarks: 1,024, which have some of every level in common use.
const TRAIL_BLOCKS: usize = 1024;

/// The landmarks by which the directory finds who has the blocks before a span: those of an `earlier` trail, and then
/// of these `blocks`.
pub(super) fn trail(earlier: &[IndexKey], blocks: &[BlockHash]) -> Vec<IndexKey> {
    let last = &blocks[blocks.len().saturating_sub(TRAIL_BLOCKS)..];
    LocateRequest::trail(earlier.iter().copied().chain(last.iter().map(BlockHash::index_key)))
}

impl Fetcher {
    /// Peers that have leading blocks of the span, according to the directory and to its leads.
    pub(super) async fn find_holders(
        &self,
        remote: &Remote,
        trail: &[IndexKey],
        span: &[BlockHash],
        deadline: Instant,
    ) -> Vec<PeerHolder> {
        let Located { mut holders, leads } = self.locate(remote, trail, span, deadline).await;
        if holders.iter().any(|holder| holder.blocks == span.len()) {
            return holders;
        }
        for (lead, answer) in self.ask_leads(remote, &leads, span, deadline).await {
            holders.retain(|holder| holder.node != lead.node);
            let blocks = answer.iter().take_while(|block| block.is_held()).count();
            let in_memory = answer.iter().take_while(|block| block.host).count();
            if blocks > 0 {
                let holder = PeerHolder::new(lead.node.clone(), lead.bulk, blocks);
                holders.push(PeerHolder { in_memory, was_asked: true, ..holder });
            }
        }
        holders
    }

    /// What the directory knows of a span.
    pub(super) async fn locate(
        &self,
        remote: &Remote,
        trail: &[IndexKey],
        span: &[BlockHash],
        deadline: Instant,
    ) -> Located {
        if span.is_empty() {
            return Located::default();
        }
        let request = LocateRequest { before: trail.to_vec(), span: span.iter().map(BlockHash::index_key).collect() };
        self.ask_directory(remote, deadline, |patience| remote.directory.locate(&request, patience)).await
    }

    /// Asks all leads at once which of these blocks they have. Leaves out those that fail, or did a moment ago.
    pub(super) async fn ask_leads<'a>(
        &self,
        remote: &Remote,
        leads: &'a [Lead],
        blocks: &[BlockHash],
        deadline: Instant,
    ) -> Vec<(&'a Lead, Vec<Presence>)> {
        let fair = self.timeouts.lookup;
        // A lead that hangs must leave time to fetch from the others.
        let patience = fair.min(deadline.saturating_duration_since(Instant::now()) / 2);
        let ask = |lead: &'a Lead| async move {
            let answer = remote.directory.ask(lead, blocks, patience).await;
            if answer.is_none() {
                self.metrics.fetch_failures.peer.inc();
                remote.peers.record_timeout(&lead.node, patience, fair);
            }
            Some((lead, answer?))
        };
        let allowed = leads.iter().filter(|lead| !blocks.is_empty() && remote.peers.allows(&lead.node));
        join_all(allowed.map(ask)).await.into_iter().flatten().collect()
    }
}
