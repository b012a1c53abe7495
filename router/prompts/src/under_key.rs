//! A prompt under one model key: its blocks, and who can make a hit of how many.

use std::ops::RangeInclusive;
use std::sync::Arc;

use weft_engines::residency::{Holdings, Residency};
use weft_types::{BlockHash, BlockHasher, BlockSize, HitRule, ModelKey, NodeId};

/// A prompt, hashed under one of the model's keys.
#[derive(Debug)]
pub(crate) struct UnderKey {
    /// With tails, only the blocks before the last token: an engine computes that, and cannot go back from a later state.
    pub(crate) blocks: Vec<BlockHash>,
    pub(crate) rule: HitRule,
    pub(crate) holdings: Holdings,
    /// The blocks of the router's own tokens, if they are known to be wrong, and `blocks` are an engine's.
    pub(crate) refuted: Option<Arc<[BlockHash]>>,
    block_size: BlockSize,
}

impl UnderKey {
    /// Hashes a prompt, and looks it up.
    pub(crate) fn new(key: &ModelKey, tokens: &[u32], residency: &dyn Residency) -> Self {
        let count = u32::try_from(tokens.len()).unwrap_or(u32::MAX);
        Self::of_blocks(key, BlockHasher::new(key).prefix(tokens), count, residency)
    }

    /// Looks up the leading blocks of a prompt of so many `tokens`.
    pub(crate) fn of_blocks(
        key: &ModelKey,
        mut blocks: Vec<BlockHash>,
        tokens: u32,
        residency: &dyn Residency,
    ) -> Self {
        let rule = key.hit_rule();
        // An engine announces the inner end of its prompt as a last block.
        if rule.has_tails() && rule.unit().is_none() {
            blocks.truncate(tokens.saturating_sub(1) as usize / key.block_tokens.tokens());
        }
        let mut under =
            Self { blocks, rule, holdings: Holdings::default(), refuted: None, block_size: key.block_tokens };
        under.look_up(residency);
        under
    }

    /// Tokens of its blocks.
    pub(crate) fn tokens(&self) -> u32 {
        u32::try_from(self.blocks.len() * self.block_size.tokens()).unwrap_or(u32::MAX)
    }

    /// Looks up how much of the prompt is cached where.
    pub(crate) fn look_up(&mut self, residency: &dyn Residency) {
        self.holdings = self.holdings_of(&self.blocks, residency);
    }

    /// Tokens of which an engine can make a hit if it has the blocks of so many. It keeps tails where it stores them, so
    /// that nodes show where it has none.
    pub(crate) fn usable_on_device(&self, tokens: u32) -> u32 {
        let without_tail = self.holdings.without_tail();
        let blocks = self.blocks_of(tokens).min(self.blocks.len());
        match without_tail.end > 0 && blocks <= self.blocks_of(without_tail.end) {
            true => tokens.min(without_tail.start),
            false => tokens,
        }
    }

    /// Where a node will have the last checkpoint among so many leading blocks, once its engine has computed the prompt.
    pub(crate) fn checkpoint(&self, blocks: usize, node: &NodeId, residency: &dyn Residency) -> RangeInclusive<usize> {
        if !self.rule.has_tails() {
            return blocks..=blocks;
        }
        let listed = self.blocks_of(self.holdings_of(&self.blocks[..blocks], residency).node(node));
        let branch = self.blocks_of(self.holdings.without_tail().end);
        match [self.blocks.len(), branch].into_iter().find(|end| (listed + 1..=blocks).contains(end)) {
            Some(end) => self.rule.checkpoints_for(end),
            None => listed..=listed,
        }
    }

    fn holdings_of(&self, blocks: &[BlockHash], residency: &dyn Residency) -> Holdings {
        let prefix: Vec<_> = blocks.iter().map(BlockHash::index_key).collect();
        let (matches, roster) = residency.lookup(&prefix);
        let mut holdings = Holdings::new(&matches, &roster, self.block_size);
        if self.rule.has_tails() {
            holdings.keep_usable(residency, &self.rule, blocks, self.block_size);
        }
        holdings
    }

    fn blocks_of(&self, tokens: u32) -> usize {
        (tokens / self.block_size.get()) as usize
    }
}
