//! Prefetch hints: they tell the node of the picked engine which blocks the engine will ask it for.
//!
//! An engine asks its node for blocks when it schedules a request: after the request has waited in its queue, and has
//! been rendered and tokenised once more. The router knows the blocks earlier, and where they are cheapest to have, and
//! sends both. So blocks of a peer or a disk are already being loaded while the request is on its way, and the engine's
//! own request joins that load.
//!
//! Hints are best effort. Nothing waits for them, and if a node does not answer, its engines load blocks as they do
//! without hints.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::debug;
use weft_engines::models::Served;
use weft_types::{
    AskFetchSpeed, BlockHash, ContractId, FetchSpeedRequest, NodeId, Owner, Prefetch, PrefetchRequest, by_label,
};

use crate::nodes::Nodes;

by_label! {
    /// Hints to nodes about blocks that their engine will request and that are not in the node's memory. told: the node
    /// got it; failed: the node did not answer; skipped: it was not sent.
    pub struct HintCounts("weft_router_prefetch_hints_total"; "outcome") {
        told,
        failed,
        skipped,
    }
}

/// Blocks that an engine will ask its node for.
#[derive(Debug)]
pub struct Hint {
    /// The engine's node.
    pub node: NodeId,
    /// Contract of the blocks.
    pub contract: ContractId,
    /// In the order in which they are to be fetched.
    pub blocks: Vec<BlockHash>,
    /// Owner of the blocks.
    pub owner: Owner,
    /// Nodes to fetch them from; empty: the node looks for them, first on its disk.
    pub peers: Vec<NodeId>,
}

/// Sends hints to nodes.
#[derive(Debug)]
pub struct Hints {
    nodes: Arc<Nodes>,
    counts: HintCounts,
}

impl Hints {
    /// Sends hints to these nodes.
    pub fn new(nodes: Nodes, counts: HintCounts) -> Self {
        Self { nodes: Arc::new(nodes), counts }
    }

    /// An endpoint gets a request whose prefix is at another node: asks its node, after a while, how fast it fetches.
    pub fn ask_fetch_speed(&self, served: &Served, now: Instant) {
        /// By then, most fetches are over.
        const AFTER: Duration = Duration::from_secs(2);
        let (Some(node), Some(contract)) = (served.node.clone(), served.contract) else { return };
        if !served.endpoint.fetch_speed.take_due(now) {
            return;
        }
        let nodes = Arc::clone(&self.nodes);
        let endpoint = Arc::clone(&served.endpoint);
        tokio::spawn(async move {
            tokio::time::sleep(AFTER).await;
            let told = nodes.call::<AskFetchSpeed>(&node, &FetchSpeedRequest { contract }).await;
            if let Some(tokens_per_second) = told.ok().and_then(|told| told.tokens_per_second) {
                endpoint.fetch_speed.set(tokens_per_second);
            }
        });
    }

    /// Sends a hint to its node, without waiting for the answer.
    pub fn send(&self, hint: Hint) {
        let Hint { node, contract, mut blocks, owner, peers } = hint;
        let roster = self.nodes.roster();
        let permit = self.nodes.begin().filter(|_| roster.nodes.contains_key(&node));
        let Some(permit) = permit else { return self.counts.skipped.inc() };
        blocks.truncate(PrefetchRequest::BLOCKS_MAX);
        let serves_at = |peer: NodeId| roster.nodes.get(&peer).map(|spec| (peer, spec.bulk));
        let peers = peers.into_iter().filter_map(serves_at).collect();
        let request = PrefetchRequest { contract, blocks, owner, peers };
        let nodes = Arc::clone(&self.nodes);
        let counts = self.counts.clone();
        tokio::spawn(async move {
            let _permit = permit;
            match nodes.call::<Prefetch>(&node, &request).await {
                Ok(()) => counts.told.inc(),
                Err(reason) => {
                    counts.failed.inc();
                    debug!("cannot send a prefetch hint: {reason}");
                }
            }
        });
    }
}
