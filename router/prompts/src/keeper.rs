//! Tells nodes which prompts will be needed again, and which their clients asked to have kept.

mod ledger;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;
use weft_types::{
    AskStored, BlockHash, ContractId, HitRule, Keep, KeepRequest, Kept, NodeId, Owner, StoredRequest, by_label,
};

use self::ledger::Ledger;
use crate::nodes::Nodes;
use crate::promise::{Promised, PromisedPart};

by_label! {
    /// Messages to nodes about prompts that will be needed again, or that their clients asked to have kept. told: the
    /// node got it; failed: the node did not answer, or is older than this router; skipped: it was not sent.
    pub struct KeepCounts("weft_router_keep_requests_total"; "outcome") {
        told,
        failed,
        skipped,
    }
}

/// The blocks of a prompt, as the node of the endpoint that got it stores them.
#[derive(Clone, Debug)]
pub struct StoredPrompt {
    /// The endpoint's node.
    pub node: NodeId,
    /// Contract of the blocks.
    pub contract: ContractId,
    /// Owner of the blocks.
    pub owner: Owner,
    /// In the order of the prompt.
    pub blocks: Arc<[BlockHash]>,
    /// What a hit needs besides them.
    pub rule: HitRule,
}

impl StoredPrompt {
    /// All blocks, and the tails at their end.
    pub(crate) fn whole(&self) -> Vec<BlockHash> {
        self.needed_for(self.rule.checkpoints_for(self.blocks.len()))
    }

    /// The blocks of hits of these lengths, then their tails.
    fn needed_for(&self, ends: RangeInclusive<usize>) -> Vec<BlockHash> {
        [&self.blocks[..*ends.end()], &self.rule.slots(&self.blocks, ends)].concat()
    }
}

/// Why a block counts as stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Evidence {
    /// The engine has announced that it stores it.
    Announced,
    /// The node has to have it in memory.
    InMemory,
}

/// Sends these requests. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Keeper {
    nodes: Arc<Nodes>,
    counts: KeepCounts,
    ledger: Arc<Ledger>,
}

impl Keeper {
    /// Sends requests to these nodes.
    pub fn new(nodes: Nodes, counts: KeepCounts) -> Self {
        Self { nodes: Arc::new(nodes), counts, ledger: Arc::default() }
    }

    /// Tells the node `within` which time the session of a prompt is expected to go on. Does not wait for the answer.
    pub fn expect(&self, prompt: &StoredPrompt, within: Duration) {
        let request = request(prompt, &prompt.whole(), within, None);
        let node = prompt.node.clone();
        let keeper = self.clone();
        tokio::spawn(async move { keeper.counted(keeper.nodes.call::<Keep>(&node, &request)).await });
    }

    /// Asks the node to keep parts of a prompt because the client asked for it; `None`: it is not known what it keeps.
    pub(crate) async fn promise(
        &self,
        prompt: &StoredPrompt,
        parts: &[PromisedPart],
        evidence: Evidence,
    ) -> Option<Promised> {
        self.counted(self.ask_to_keep(prompt, parts, evidence)).await.flatten()
    }

    async fn ask_to_keep(
        &self,
        prompt: &StoredPrompt,
        parts: &[PromisedPart],
        evidence: Evidence,
    ) -> Result<Option<Promised>, String> {
        let elsewhere = self.ledger.elsewhere(&self.nodes, prompt).await;
        let mut kept = Vec::new();
        let mut last = Kept::default();
        let mut lacks_blocks = false;
        let mut is_certain = true;
        for part in parts {
            let mut blocks = prompt.needed_for(part.usable.clone());
            let needed = count(blocks.len());
            // Blocks after the checkpoint show the next prompt where it branches, so that it stores a tail there.
            blocks.extend(&prompt.blocks[*part.usable.end()..part.blocks]);
            blocks.truncate(KeepRequest::BLOCKS_MAX);
            if evidence == Evidence::InMemory {
                // A node of an older release does not say. It is asked to keep the blocks nevertheless.
                match self.stored(prompt, &blocks).await {
                    Some(stored) => {
                        lacks_blocks |= stored < blocks.len();
                        blocks.truncate(stored);
                    }
                    None => is_certain = false,
                }
            }
            let request = request(prompt, &blocks, part.for_at_least, Some(elsewhere));
            last = self.nodes.call::<Keep>(&prompt.node, &request).await?;
            let lacks_tail = prompt.rule.has_tails() && last.blocks < needed;
            kept.push(if lacks_tail { 0 } else { last.blocks.min(count(*part.usable.start())) });
        }
        self.ledger.note(prompt.owner, &prompt.node, last.promised);
        let promised = last.promised.saturating_add(elsewhere);
        Ok(is_certain.then_some(Promised { kept, lacks_blocks, promised, budget: last.budget }))
    }

    /// How many of these leading blocks the prompt's node has in memory.
    async fn stored(&self, prompt: &StoredPrompt, blocks: &[BlockHash]) -> Option<usize> {
        let request = StoredRequest { contract: prompt.contract, blocks: blocks.to_vec() };
        Some(self.nodes.call::<AskStored>(&prompt.node, &request).await.ok()?.0 as usize)
    }

    /// Asks nodes, unless too many requests are in flight.
    async fn counted<T>(&self, asking: impl Future<Output = Result<T, String>>) -> Option<T> {
        let Some(_permit) = self.nodes.begin() else {
            self.counts.skipped.inc();
            return None;
        };
        let answer = asking.await;
        match &answer {
            Ok(_) => self.counts.told.inc(),
            Err(reason) => {
                self.counts.failed.inc();
                debug!("cannot ask a node to keep a prompt: {reason}");
            }
        }
        answer.ok()
    }
}

/// A request for these blocks of a prompt.
fn request(
    prompt: &StoredPrompt,
    blocks: &[BlockHash],
    time: Duration,
    promised_elsewhere: Option<u32>,
) -> KeepRequest {
    KeepRequest {
        contract: prompt.contract,
        owner: prompt.owner,
        blocks: blocks.iter().take(KeepRequest::BLOCKS_MAX).map(BlockHash::index_key).collect(),
        seconds: u32::try_from(time.as_secs()).unwrap_or(u32::MAX).min(KeepRequest::SECONDS_MAX),
        promised_elsewhere,
    }
}

fn count(blocks: usize) -> u32 {
    u32::try_from(blocks).unwrap_or(u32::MAX)
}
