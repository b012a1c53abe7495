//! Stores blocks through the node in the background, so that no answer waits for it. As vLLM's connector does, it backs them
//! while the device has them, and writes them back when they leave it or are recalled.

use std::collections::HashMap;

use tokio::sync::mpsc;
use tracing::debug;
use weft_node_client::NodeClient;
use weft_types::{BlockHash, Owner};

use crate::kv;

/// Maximum number of jobs that wait: a few seconds of a busy engine. If the queue is full, a prefix is not stored, which
/// only costs a later cache hit.
const QUEUE_MAX: usize = 1024;

/// What the writer does next.
#[derive(Debug)]
pub(crate) enum WriteJob {
    /// Stores blocks that the device has, except for so many leading ones.
    Store { owner: Owner, blocks: Vec<BlockHash>, skipped: usize },
    /// Writes back those of these blocks that are backed.
    WriteBack(Vec<BlockHash>),
    /// Writes all back, and ends.
    Finish,
}

/// Creates the queue of a writer.
pub(crate) fn queue() -> (mpsc::Sender<WriteJob>, mpsc::Receiver<WriteJob>) {
    mpsc::channel(QUEUE_MAX)
}

/// The task that stores blocks.
#[derive(Debug)]
pub(crate) struct Writer {
    node: NodeClient,
    /// With their owners, and in which order they were last used.
    backed: HashMap<BlockHash, (Owner, u64)>,
    uses: u64,
}

impl Writer {
    /// Does the jobs in their order. `may_back` says whether the device keeps a block for now.
    pub(crate) async fn run(
        node: NodeClient,
        mut jobs: mpsc::Receiver<WriteJob>,
        may_back: impl Fn(&BlockHash) -> bool,
    ) {
        let mut writer = Self { node, backed: HashMap::new(), uses: 0 };
        loop {
            let job = tokio::select! {
                job = jobs.recv() => job.unwrap_or(WriteJob::Finish),
                blocks = writer.node.recalled() => WriteJob::WriteBack(blocks),
            };
            match job {
                WriteJob::Store { owner, blocks, skipped } => {
                    writer.back(owner, &blocks[..skipped], &may_back);
                    if store(&writer.node.of(owner), &blocks[skipped..]).await {
                        writer.back(owner, &blocks[skipped..], &may_back);
                    }
                }
                WriteJob::WriteBack(blocks) => writer.write_back(&blocks).await,
                WriteJob::Finish => break,
            }
        }
        let mut rest: Vec<_> = writer.backed.keys().copied().collect();
        rest.sort_by_key(|block| std::cmp::Reverse(writer.backed[block].1));
        writer.write_back(&rest).await;
    }

    fn back(&mut self, owner: Owner, blocks: &[BlockHash], may_back: impl Fn(&BlockHash) -> bool) {
        let mut new = Vec::new();
        for block in blocks.iter().rev().filter(|block| self.node.wants_backing() && may_back(block)) {
            self.uses += 1;
            if self.backed.insert(*block, (owner, self.uses)).is_none() {
                new.push(*block);
            }
        }
        new.reverse();
        self.node.of(owner).back(&new);
    }

    async fn write_back(&mut self, blocks: &[BlockHash]) {
        let backed: Vec<_> = blocks.iter().filter_map(|block| Some((self.backed.remove(block)?.0, *block))).collect();
        for run in backed.chunk_by(|one, next| one.0 == next.0) {
            let blocks: Vec<_> = run.iter().map(|(_, block)| *block).collect();
            store(&self.node.of(run[0].0).writing_back(), &blocks).await;
            self.node.withdraw(&blocks);
        }
    }
}

/// Returns whether the node has all of the blocks.
async fn store(node: &NodeClient, blocks: &[BlockHash]) -> bool {
    let stored = node.store(blocks, |number, slot| kv::fill(&blocks[number], slot)).await;
    debug!(?stored, "stored a prefix");
    stored.refused == 0
}
