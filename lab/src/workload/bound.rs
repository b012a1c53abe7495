//! What an infinite cache would reach: the share of prompt tokens that lie in full blocks seen before, with the block
//! size and the hash that weft uses, on prompts as the engine tokenises them.
//!
//! The last token of a prompt is always computed, so a prompt seen before in full counts up to its last block.

use std::collections::HashSet;
use std::ops::AddAssign;

use serde::{Deserialize, Serialize};
use weft_types::{BlockHasher, BlockSize, IndexKey, ModelKey};

/// Tokens that an infinite cache would save, and all tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bound {
    pub(crate) prompt_tokens: u64,
    pub(crate) cached_tokens: u64,
}

/// Counts the bound of prompts in the order of their arrival.
#[derive(Debug)]
pub(crate) struct BoundCounter {
    hasher: BlockHasher,
    /// Takes 16 bytes per distinct block; a trace of 100 million distinct tokens needs 25 MB.
    seen: HashSet<IndexKey>,
}

impl Bound {
    /// Cached tokens as a share of all, 0 to 1.
    pub(crate) fn share(&self) -> f64 {
        self.cached_tokens as f64 / self.prompt_tokens.max(1) as f64
    }
}

impl AddAssign for Bound {
    fn add_assign(&mut self, other: Self) {
        self.prompt_tokens += other.prompt_tokens;
        self.cached_tokens += other.cached_tokens;
    }
}

impl BoundCounter {
    /// The model key is arbitrary: only the block size decides which prefixes are equal.
    pub(crate) fn new(block_tokens: BlockSize) -> Self {
        let none = String::new;
        let model = none();
        let revision = none();
        let adapter = none();
        let salt = none();
        let layout = none();
        let hasher = BlockHasher::new(&ModelKey { model, revision, adapter, salt, layout, block_tokens });
        Self { hasher, seen: HashSet::new() }
    }

    /// Adds the next prompt and returns its bound.
    pub(crate) fn add(&mut self, prompt: &[u32]) -> Bound {
        let blocks = self.hasher.prefix(prompt);
        let size = self.hasher.block_size().tokens();
        let reusable = prompt.len().saturating_sub(1) / size;
        let leading = blocks.iter().take(reusable).take_while(|block| self.seen.contains(&block.index_key())).count();
        self.seen.extend(blocks.iter().map(|block| block.index_key()));
        Bound { prompt_tokens: prompt.len() as u64, cached_tokens: (leading * size) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_leading_full_blocks_short_of_the_last_token_count() {
        let mut counter = BoundCounter::new(BlockSize::DEFAULT);
        let prompt: Vec<u32> = (0..200).collect();
        let mut all = Bound::default();
        let mut count = |prompt: &[u32]| {
            let bound = counter.add(prompt);
            all += bound;
            bound.cached_tokens
        };
        assert_eq!(count(&prompt), 0);
        assert_eq!(count(&prompt), 192);
        assert_eq!(count(&prompt[..192]), 128, "the last block is computed for its last token");
        assert_eq!(count(&prompt[1..]), 0, "another prefix");
        assert_eq!(all.share(), 320.0 / 791.0);
    }
}
