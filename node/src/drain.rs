//! Draining: before a node leaves for good, it hands the blocks that would be lost with it to other nodes, within a
//! budget of time and bytes, and then leaves the roster. Started by a signal, or by an operator, who can watch the
//! progress.
//!
//! ```text
//!   every block in host memory ─► which does no other node hold? (metadata) ─► leased, requested, the rest ─► Giver ─► peers
//! ```
//! Leased blocks come first, also from the disk tier. Its other blocks stay there, where the next start finds them; if
//! they are in host memory too, they are handed over last. Whatever fails here (metadata cannot be reached, peers are full or hang) uses up its part of the budget,
//! and blocks that were not handed over have to be computed again.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use rand::seq::SliceRandom;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;
use weft_metadata_client::{MetadataClient, MetadataError};
use weft_transport::{Peer, Publisher, Refusal, RefusalCode};
use weft_types::{
    BlockHash, ByteSize, Contract, ContractId, NodeId, NodeSpec, Owner, Roster, control_message, methods,
};

use crate::config::DrainConfig;
use crate::handover::{Budget, Giver, HandoverBatch};
use crate::tiers::Tiers;

/// Longest time for handing blocks over: a day. An operator may request more than can be added to the current time.
const WITHIN_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Default for the bytes that are handed over while engines keep the memory. The daemon may only be restarted, and more would
/// displace the blocks of other nodes for nothing.
const BYTES_BESIDE_ENGINES: ByteSize = ByteSize::from_mib(16 << 10);

/// Longest wait until operators who watch were told that the node has left.
const FAREWELL: Duration = Duration::from_secs(1);

// Procedures 60 to 79 are the node's.
methods! {
    /// Drains the node. A subscription to its progress; the last item says that the node has left. For operators.
    pub Drain = 63, "drain": DrainRequest => DrainProgress;
}

/// Request of [`Drain`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DrainRequest {
    /// Longest time for handing blocks over; `None`: as configured.
    pub within: Option<Duration>,
    /// Most bytes to hand over; `None`: as configured.
    pub bytes: Option<ByteSize>,
}

/// Progress of a drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DrainProgress {
    /// What the node is doing.
    pub phase: DrainPhase,
    /// Blocks in host memory when it began, and leased ones on disk.
    pub held: u64,
    /// Of those, blocks that no other node held.
    pub last_copies: u64,
    /// Of those, blocks that another node holds now.
    pub handed_over: u64,
}

/// Phases of a drain. Append, never renumber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum DrainPhase {
    /// The node is not draining.
    #[default]
    Serving,
    /// It hands blocks over, and accepts none.
    HandingOver,
    /// It tells metadata that it leaves.
    Leaving,
    /// It is no longer in the roster, and its process ends.
    Left,
}

control_message!(DrainRequest, DrainProgress);

/// Drains a node, and reports the progress.
#[derive(Debug)]
pub(crate) struct Drainer {
    node: NodeId,
    tiers: Tiers,
    metadata: MetadataClient,
    giver: Giver,
    config: DrainConfig,
    /// Longest wait for an answer of metadata.
    patience: Duration,
    asked: watch::Sender<Option<DrainRequest>>,
    progress: watch::Sender<DrainProgress>,
    watching: TaskTracker,
}

impl Drainer {
    /// A drainer for `node`.
    pub(crate) fn new(
        node: NodeId,
        tiers: Tiers,
        metadata: MetadataClient,
        patience: Duration,
        giver: Giver,
        config: DrainConfig,
    ) -> Self {
        let asked = watch::Sender::new(None);
        let progress = watch::Sender::new(DrainProgress::default());
        Self { node, tiers, metadata, giver, config, patience, asked, progress, watching: TaskTracker::new() }
    }

    /// Resolves when an operator requests a drain.
    pub(crate) async fn asked(&self) {
        // Never closed: the sender is in `self`.
        drop(self.asked.subscribe().wait_for(Option::is_some).await);
    }

    /// Serves a request of an operator: starts a drain, and publishes its progress. If a drain was requested before,
    /// its parameters stay.
    pub(crate) async fn serve(
        &self,
        peer: Peer,
        request: DrainRequest,
        mut publisher: Publisher<DrainProgress>,
    ) -> Result<(), Refusal> {
        let _watching = self.watching.token();
        let first = self.asked.send_if_modified(|asked| asked.is_none().then(|| *asked = Some(request)).is_some());
        tracing::info!(by = %peer.name, ?request, first, "an operator requested to drain this node");
        let mut progress = self.progress.subscribe();
        loop {
            let now = *progress.borrow_and_update();
            if let Err(error) = publisher.publish(&now).await {
                return Err(Refusal::new(RefusalCode::Failed, error.to_string()));
            }
            // The operator ends the subscription after the last item.
            if now.phase == DrainPhase::Left || progress.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Hands over the blocks that would be lost, within the budget. If an operator requested the drain, these blocks
    /// are counted even if none may be handed over. Returns what is left of the budget.
    pub(crate) async fn hand_over(&self) -> Budget {
        let asked = *self.asked.borrow();
        let DrainRequest { within, bytes } = asked.unwrap_or_default();
        let within = within.unwrap_or(self.config.within);
        let bytes = bytes.or(self.config.bytes).unwrap_or_else(|| self.usual_bytes());
        let now = Instant::now();
        let mut budget = Budget { until: now + within.min(WITHIN_MAX), bytes: bytes.bytes() };
        let counted = if asked.is_some() { budget.until.max(now + self.patience) } else { budget.until };
        self.enter(DrainPhase::HandingOver);
        if (asked.is_some() || !within.is_zero() && budget.bytes > 0)
            && let Err(error) = self.give(&mut budget, counted).await
        {
            tracing::warn!(%error,
                "cannot find out from metadata which blocks only this node has: handing over no more");
        }
        let DrainProgress { held, last_copies, handed_over, .. } = *self.progress.borrow();
        let bytes = ByteSize::from_bytes(bytes.bytes() - budget.bytes);
        tracing::info!(held, last_copies, handed_over, %bytes, "handed over the blocks that only this node had");
        self.enter(DrainPhase::Leaving);
        budget
    }

    fn usual_bytes(&self) -> ByteSize {
        let ending = self.tiers.arenas.ending();
        let is_kept = |arena| !ending.iter().any(|other| Arc::ptr_eq(arena, other));
        if self.tiers.arenas.all().iter().any(is_kept) { BYTES_BESIDE_ENGINES } else { ByteSize::from_bytes(u64::MAX) }
    }

    /// Reports that the node has left. Returns when the operators who watch were told.
    pub(crate) async fn left(&self) {
        self.enter(DrainPhase::Left);
        self.watching.close();
        if timeout(FAREWELL, self.watching.wait()).await.is_err() {
            tracing::debug!("could not report to the operator that the node left");
        }
    }

    /// `until` is the deadline for metadata to answer which blocks would be lost.
    async fn give(&self, budget: &mut Budget, until: Instant) -> Result<(), MetadataError> {
        self.progress.send_modify(|progress| progress.held = self.tiers.host_blocks());
        let roster = self.metadata.roster(self.answer_within(until)).await?;
        // Counts the blocks of all batches first, since handing over may use up all of the time.
        let mut batches = self.candidates(&roster);
        for batch in &mut batches {
            batch.blocks = self.last_copies(&batch.blocks, until).await?;
            self.progress.send_modify(|progress| progress.last_copies += batch.blocks.len() as u64);
        }
        let count = |blocks| self.progress.send_modify(|progress| progress.handed_over += blocks);
        for batch in batches {
            self.giver.give(&batch, peers(&roster, &self.node, batch.contract), budget, &count).await;
        }
        Ok(())
    }

    /// What is worth handing over, most valuable first.
    fn candidates(&self, roster: &Roster) -> Vec<HandoverBatch> {
        let mut leased = Vec::new();
        let mut others = Vec::new();
        let disk = self.tiers.disk_tier();
        for arena in self.tiers.arenas.all() {
            let mut candidates = arena.tier().on_devices();
            candidates.extend(arena.tier().by_worth());
            // The sort is stable: within each group, blocks stay ordered by value.
            let is_on_disk = |block: &BlockHash| disk.as_ref().is_some_and(|disk| disk.contains(block));
            candidates.sort_by_cached_key(|candidate| (is_on_disk(&candidate.block), !candidate.used));
            for (batches, is_leased) in [(&mut leased, true), (&mut others, false)] {
                let blocks: Vec<_> =
                    candidates.iter().filter(|one| one.leased == is_leased).map(|one| one.block).collect();
                let owners = arena.tier().owners(&blocks);
                batches.push(batch_of(arena.contract(), blocks, owners));
            }
        }
        let in_memory: HashSet<_> = leased.iter().flat_map(|batch| &batch.blocks).copied().collect();
        let mut on_disk = self.tiers.disk.as_ref().map(|disk| disk.leased_blocks()).unwrap_or_default();
        on_disk.retain(|(block, ..)| !in_memory.contains(block));
        self.progress.send_modify(|progress| progress.held += on_disk.len() as u64);
        // A peer only takes blocks of a contract that it has an arena for.
        let arenas = self.tiers.arenas.all();
        for contract in roster.contracts.iter().chain(arenas.iter().map(|arena| arena.contract())) {
            let id = contract.id().checksum();
            let owned: Vec<_> =
                on_disk.extract_if(.., |(_, of, _)| *of == id).map(|(block, _, owner)| (block, owner)).collect();
            leased.push(batch_of(
                contract,
                owned.iter().map(|(block, _)| *block).collect(),
                owned.into_iter().collect(),
            ));
        }
        if !on_disk.is_empty() {
            self.progress.send_modify(|progress| progress.last_copies += on_disk.len() as u64);
            tracing::warn!(
                blocks = on_disk.len(),
                "pinned blocks stay on this node's disk: no engine serves their model"
            );
        }
        leased.extend(others);
        leased
    }

    /// Those of these blocks that no other node holds.
    async fn last_copies(&self, blocks: &[BlockHash], until: Instant) -> Result<Vec<BlockHash>, MetadataError> {
        let mut last = Vec::new();
        // A large node sends hundreds of requests, and each has a timeout of its own.
        for some in blocks.chunks(MetadataClient::LAST_COPIES_MAX) {
            let keys: Vec<_> = some.iter().map(BlockHash::index_key).collect();
            let positions = self.metadata.last_copies(&self.node, &keys, self.answer_within(until)).await?;
            last.extend(positions.into_iter().filter_map(|at| some.get(at as usize)));
        }
        Ok(last)
    }

    fn answer_within(&self, until: Instant) -> Duration {
        until.saturating_duration_since(Instant::now()).min(self.patience)
    }

    fn enter(&self, phase: DrainPhase) {
        self.progress.send_modify(|progress| progress.phase = phase);
    }
}

fn batch_of(contract: &Contract, blocks: Vec<BlockHash>, owners: HashMap<BlockHash, Owner>) -> HandoverBatch {
    HandoverBatch { contract: contract.id(), block_bytes: contract.block_bytes(), blocks, owners }
}

/// Whether a node has an engine of this contract.
fn has_engine(roster: &Roster, node: &NodeId, contract: ContractId) -> bool {
    let mut engines = roster.endpoints.values().filter(|endpoint| endpoint.node.as_ref() == Some(node));
    engines.any(|engine| engine.contracts.iter().any(|known| known.id() == contract))
}

/// Nodes to offer blocks of a contract to: first those with an engine of that contract, each group in random order.
fn peers(roster: &Roster, me: &NodeId, contract: ContractId) -> Vec<NodeSpec> {
    let others = roster.nodes.values().filter(|node| node.id != *me).cloned();
    let (mut first, mut rest): (Vec<_>, Vec<_>) = others.partition(|node| has_engine(roster, &node.id, contract));
    // Nodes that drain at the same time should not all start with the same peer.
    first.shuffle(&mut rand::rng());
    rest.shuffle(&mut rand::rng());
    first.extend(rest);
    first
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let request = DrainRequest { within: Some(Duration::from_secs(5)), bytes: None };
        // Some duration: five seconds, no nanoseconds; then no bytes.
        assert_eq!(encode(&request), [1, 5, 0, 0]);
        let progress = DrainProgress { phase: DrainPhase::Left, held: 9, last_copies: 7, handed_over: 6 };
        assert_eq!(encode(&progress), [3, 9, 7, 6]);
    }
}
