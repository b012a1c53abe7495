//! Blocks that were asked for before they were stored, and that count as requested once they are.
//!
//! Where a prompt leaves an earlier one, the shared blocks are seen for the second time, but their tails for the first.
//! Lower tiers would admit only the blocks, of which no hit can be made.

use hashbrown::HashSet;
use weft_types::BlockHash;

use super::HostTier;

/// Blocks in a generation: 32,768, the tails of hundreds of requests. At this limit, the older generation is forgotten.
const GENERATION_MAX: usize = 1 << 15;

/// [Names](BlockHash::name) of awaited blocks.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    newer: HashSet<u64>,
    older: HashSet<u64>,
}

impl Awaited {
    fn insert(&mut self, block: &BlockHash) {
        if self.newer.len() >= GENERATION_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(block.name());
    }

    /// Forgets a block, and returns whether it was awaited.
    pub(super) fn take(&mut self, block: &BlockHash) -> bool {
        let is_empty = self.newer.is_empty() && self.older.is_empty();
        !is_empty && (self.newer.remove(&block.name()) | self.older.remove(&block.name()))
    }
}

impl HostTier {
    /// Has these blocks count as requested when they are stored.
    pub fn await_blocks(&mut self, blocks: &[BlockHash]) {
        for block in blocks {
            self.awaited.insert(block);
        }
    }
}
