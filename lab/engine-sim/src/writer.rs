//! Stores computed blocks through the node in the background, so that no answer waits for it.

use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tracing::debug;
use weft_node_client::NodeClient;
use weft_types::{BlockHash, Owner};

use crate::kv;

/// Maximum number of prefixes that wait to be stored: a few seconds of a busy engine. If the queue is full, a prefix is
/// not stored, which only costs a later cache hit.
const QUEUE_MAX: usize = 256;

/// Queue of the task that stores blocks.
#[derive(Debug)]
pub(crate) struct Writer {
    queue: mpsc::Sender<(Owner, Vec<BlockHash>)>,
    task: JoinHandle<()>,
}

impl Writer {
    pub(crate) fn spawn(node: NodeClient) -> Self {
        let (queue, mut prefixes) = mpsc::channel::<(Owner, Vec<BlockHash>)>(QUEUE_MAX);
        let task = tokio::spawn(async move {
            while let Some((owner, blocks)) = prefixes.recv().await {
                let stored = node.of(owner).store(&blocks, |number, slot| kv::fill(&blocks[number], slot)).await;
                debug!(?stored, "stored a prefix");
            }
        });
        Self { queue, task }
    }

    /// Queues blocks of an owner. Returns `false` if the queue is full.
    pub(crate) fn store(&self, owner: Owner, blocks: &[BlockHash]) -> bool {
        blocks.is_empty() || self.queue.try_send((owner, blocks.to_vec())).is_ok()
    }

    /// Stores all queued blocks, then ends the task.
    pub(crate) async fn finish(self) {
        drop(self.queue);
        // In a process that runs roles, a panic of the task aborts the process. In tests, it has already been printed.
        let _ = self.task.await;
    }
}
