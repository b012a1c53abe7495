//! What a client asks to have kept of its prompt, and what came of it.

use std::ops::RangeInclusive;
use std::time::Duration;

use weft_types::BlockSize;

/// Parts of a prompt that a client asks to have kept, and what became of it.
#[derive(Debug)]
pub struct Promise {
    /// The longest time first; each following part is longer.
    pub parts: Vec<PromisedPart>,
    /// Size of the blocks.
    pub block_size: BlockSize,
    /// Tokens of the longest hit. That ends inside the last block if the engine has announced an inner end.
    pub hit_tokens_max: u32,
    /// What the node has answered.
    pub answer: Promised,
}

impl Promise {
    /// Tokens of so many leading blocks.
    #[must_use]
    pub fn tokens(&self, blocks: usize) -> u32 {
        u32::try_from(blocks * self.block_size.tokens()).unwrap_or(u32::MAX).min(self.hit_tokens_max)
    }
}

/// The beginning of a prompt, up to a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PromisedPart {
    /// Number of blocks.
    pub blocks: usize,
    /// Number of those blocks of which a hit can be made, from the fewest to the most: without tails, all.
    pub usable: RangeInclusive<usize>,
    /// From the last request that uses them.
    pub for_at_least: Duration,
}

/// What a node keeps of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Promised {
    /// Number of usable blocks for each part.
    pub kept: Vec<u32>,
    /// Whether some blocks are not kept because the engine has not stored them.
    pub lacks_blocks: bool,
    /// Blocks that are kept for the tenant by now, at any node.
    pub promised: u32,
    /// Blocks that the tenant may have.
    pub budget: u32,
}
