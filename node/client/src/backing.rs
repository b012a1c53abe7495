//! The blocks that the engine [backs](weft_attach::Back), and those of them that the node has recalled.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_attach::{BLOCKS_PER_MESSAGE_MAX, Back, ToNode, Withdraw};
use weft_types::{BlockHash, Owner};

use crate::NodeClient;
use crate::link::Link;

/// Recalled blocks that wait for the engine: 1 Mi, more than a device holds. The node gives up on further ones.
const RECALLED_MAX: usize = 1 << 20;

/// What outlives the link to a daemon.
#[derive(Debug, Default)]
pub(crate) struct Backing {
    /// No more than the device holds. Locked while they are sent, so that the node gets changes in their order.
    blocks: Mutex<HashMap<BlockHash, Owner>>,
    recalled: Mutex<Vec<BlockHash>>,
    has_recalled: Notify,
    pub(crate) is_wanted: AtomicBool,
    pub(crate) is_needed: AtomicBool,
}

impl Backing {
    /// Tells a new daemon.
    pub(crate) fn report(&self, link: &Link) {
        let blocks = self.blocks.lock();
        let mut by_owner = HashMap::<Owner, Vec<BlockHash>>::new();
        for (block, owner) in blocks.iter() {
            by_owner.entry(*owner).or_default().push(*block);
        }
        for (owner, blocks) in by_owner {
            send(link, &blocks, |blocks| ToNode::Back(Back { blocks, owner }));
        }
    }

    /// The next daemon is not told of these blocks any more, since they may be recalled because of a clear.
    pub(crate) fn recall(&self, blocks: Vec<BlockHash>) {
        let mut backed = self.blocks.lock();
        for block in &blocks {
            backed.remove(block);
        }
        drop(backed);
        let mut recalled = self.recalled.lock();
        let room = RECALLED_MAX - recalled.len();
        recalled.extend(blocks.into_iter().take(room));
        self.has_recalled.notify_one();
    }
}

impl NodeClient {
    /// Whether the node's last answer to [`Self::load_after`] has asked the engine to back blocks.
    #[must_use]
    pub fn wants_backing(&self) -> bool {
        self.state.backing.is_wanted.load(Ordering::Relaxed)
    }

    /// Whether, by that answer, backing gains so many hits that it is worth waiting for write-backs.
    #[must_use]
    pub fn needs_backing(&self) -> bool {
        self.state.backing.is_needed.load(Ordering::Relaxed)
    }

    /// Promises to [write](Self::writing_back) these blocks of a prefix back before the device evicts them, and when they
    /// are [recalled](Self::recalled). Never blocks.
    pub fn back(&self, blocks: &[BlockHash]) {
        let mut backed = self.state.backing.blocks.lock();
        backed.extend(blocks.iter().map(|block| (*block, self.owner)));
        if let Some(link) = self.link() {
            send(&link, blocks, |blocks| ToNode::Back(Back { blocks, owner: self.owner }));
        }
    }

    /// Ends that promise, whether it was kept or not. Never blocks.
    pub fn withdraw(&self, blocks: &[BlockHash]) {
        let mut backed = self.state.backing.blocks.lock();
        for block in blocks {
            backed.remove(block);
        }
        if let Some(link) = self.link() {
            send(&link, blocks, |blocks| ToNode::Withdraw(Withdraw { blocks }));
        }
    }

    /// Waits until the node recalls blocks. Cancellation-safe.
    pub async fn recalled(&self) -> Vec<BlockHash> {
        self.state.backing.has_recalled.notified().await;
        std::mem::take(&mut self.state.backing.recalled.lock())
    }
}

fn send(link: &Link, blocks: &[BlockHash], message: impl Fn(Vec<BlockHash>) -> ToNode) {
    if link.takes_profile() {
        for some in blocks.rchunks(BLOCKS_PER_MESSAGE_MAX) {
            link.send(&message(some.to_vec()));
        }
    }
}
