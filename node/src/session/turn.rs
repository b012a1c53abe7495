//! Tells an arena where a prompt ends and hits, by which it knows the checkpoints that later turns have outdated.

use weft_attach::InnerEnd;
use weft_store::{Arena, PromptEnds};
use weft_types::BlockHash;

/// A prompt of a contract with tails, and what was found of it. Lengths are in tokens.
pub(super) struct Turn<'a> {
    pub(super) blocks: &'a [BlockHash],
    pub(super) inner_ends: &'a [InnerEnd],
    /// On the engine's device and here together.
    pub(super) hit: usize,
    /// Of the blocks that exist, with or without tails.
    pub(super) matched: usize,
}

impl Turn<'_> {
    pub(super) fn note(&self, arena: &Arena) {
        let key = &arena.contract().model_key;
        let rule = key.hit_rule();
        let size = key.block_tokens.tokens();
        let full = (1..).map(|blocks| blocks * size).zip(self.blocks.iter().copied());
        let mut all: Vec<_> = full.chain(self.inner_ends.iter().map(|end| (end.tokens as usize, end.hash))).collect();
        all.sort_by_key(|(tokens, _)| *tokens);
        let (lengths, ends): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        let position = |tokens| lengths.binary_search(&tokens).ok();
        let junction = position(self.matched).filter(|_| self.matched > self.hit);
        let slots_of = |at: usize| match lengths[at] % size {
            // Engines also keep a checkpoint one block before a prompt's end, in case the next one differs there.
            0 => rule.slots(self.blocks, lengths[at] / size - 1..=lengths[at] / size),
            _ => rule.inner_slots(&ends[at]),
        };
        arena.tier().note_turn(&PromptEnds { ends: &ends, hit: position(self.hit), junction }, slots_of);
    }
}
