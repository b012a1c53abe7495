//! Tells nodes which prompts will be needed again, and which their clients asked to have kept.

mod ledger;

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use tracing::debug;
use weft_types::{BlockHash, ContractId, HitRule, Keep, KeepRequest, Kept, NodeId, Owner, by_label};

use self::ledger::Ledger;
use crate::nodes::Nodes;
use crate::promise::{Promise, Promised};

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

/// Sends these requests.
#[derive(Debug)]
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
        self.spawn(|nodes, _| async move { nodes.call::<Keep>(&node, &request).await.map(|_| ()) });
    }

    /// Asks the node to keep parts of a prompt because the client asked for it. Does not wait for the answer, which
    /// [`Promise::answer`] then has.
    pub fn promise(&self, prompt: StoredPrompt, promise: Arc<Promise>) {
        self.spawn(|nodes, ledger| async move {
            let elsewhere = ledger.elsewhere(&nodes, &prompt).await;
            let mut kept = Vec::new();
            let mut last = Kept::default();
            for part in &promise.parts {
                let mut blocks = prompt.needed_for(part.usable.clone());
                let needed = count(blocks.len());
                // Blocks after the checkpoint show the next prompt where it branches, so that it stores a tail there.
                blocks.extend(&prompt.blocks[*part.usable.end()..part.blocks]);
                let request = request(&prompt, &blocks, part.for_at_least, Some(elsewhere));
                last = nodes.call::<Keep>(&prompt.node, &request).await?;
                let lacks_tail = prompt.rule.has_tails() && last.blocks < needed;
                kept.push(if lacks_tail { 0 } else { last.blocks.min(count(*part.usable.start())) });
            }
            ledger.note(prompt.owner, &prompt.node, last.promised);
            let promised = last.promised.saturating_add(elsewhere);
            _ = promise.answer.set(Promised { kept, promised, budget: last.budget });
            Ok(())
        });
    }

    /// Runs a task that asks nodes, unless there are too many.
    fn spawn<F>(&self, ask: impl FnOnce(Arc<Nodes>, Arc<Ledger>) -> F)
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        let Some(permit) = self.nodes.begin() else { return self.counts.skipped.inc() };
        let counts = self.counts.clone();
        let asking = ask(Arc::clone(&self.nodes), Arc::clone(&self.ledger));
        tokio::spawn(async move {
            let _permit = permit;
            match asking.await {
                Ok(()) => counts.told.inc(),
                Err(reason) => {
                    counts.failed.inc();
                    debug!("cannot ask a node to keep a prompt: {reason}");
                }
            }
        });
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
