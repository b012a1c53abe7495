//! The longest usable prefix of a prompt in host memory, for contracts with tails ([`HitRule`]).
//!
//! Only what a hit finally consists of counts as used. So its tails are as recent as its blocks, and those of earlier
//! checkpoints are evicted before them.

use std::collections::HashMap;
use std::sync::Arc;

use weft_attach::Source;
use weft_store::{Arena, PinnedBlock};
use weft_types::{BlockHash, HitRule};

/// A search for a hit. What it has found stays pinned until it ends.
#[derive(Debug)]
pub(crate) struct HitSearch {
    pub(crate) arena: Arc<Arena>,
    pub(crate) rule: HitRule,
    /// The prompt, from the first block that the engine lacks.
    pub(crate) blocks: Vec<BlockHash>,
    /// Number of leading blocks that are known to exist, here or elsewhere.
    pub(crate) matched: usize,
    /// Length of the longest usable prefix that is pinned.
    pub(crate) usable: usize,
    pinned: HashMap<BlockHash, (PinnedBlock, Source)>,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Hit {
    pub(crate) blocks: Vec<(PinnedBlock, Source)>,
    pub(crate) tails: Vec<(PinnedBlock, Source)>,
    pub(crate) matched: usize,
}

impl HitSearch {
    /// Begins with what is in host memory.
    pub(crate) fn new(arena: Arc<Arena>, blocks: Vec<BlockHash>) -> Self {
        let rule = arena.contract().model_key.hit_rule();
        let mut search = Self { arena, rule, blocks, matched: 0, usable: 0, pinned: HashMap::new() };
        search.pin_usable();
        search
    }

    /// Pins what is in host memory of a hit of `end` blocks, and returns the rest. Tails come first: if one cannot be
    /// had, there is no use in waiting for the blocks.
    pub(crate) fn pin(&mut self, end: usize) -> Vec<BlockHash> {
        let mut missing = Vec::new();
        for hash in self.rule.slots(&self.blocks, end..=end).iter().chain(&self.blocks[..end]) {
            if self.pinned.contains_key(hash) {
                continue;
            }
            match self.arena.pin(hash) {
                Some(pinned) => drop(self.pinned.insert(*hash, (pinned, Source::Host))),
                None => missing.push(*hash),
            }
        }
        missing
    }

    /// Adds a fetched run of these blocks.
    pub(crate) fn add(&mut self, hashes: &[BlockHash], run: Vec<(PinnedBlock, Source)>) {
        self.pinned.extend(hashes.iter().copied().zip(run));
        self.pin_usable();
    }

    /// Ends the search, and counts the hit as used.
    pub(crate) fn finish(self) -> Hit {
        let Self { arena, rule, blocks, matched, usable, pinned } = self;
        if matched > usable {
            let at_branch = rule.slots(&blocks, rule.checkpoints_for(matched));
            arena.tier().await_blocks(&at_branch);
        }
        let needed = [&blocks[..usable], &rule.slots(&blocks, usable..=usable)].concat();
        let sources = needed.iter().map(|hash| pinned.get(hash).map_or(Source::Host, |(_, source)| *source));
        let mut blocks: Vec<_> = arena.pin_leading(&needed).into_iter().zip(sources).collect();
        // Pins do not keep blocks from being cleared.
        if blocks.len() < needed.len() {
            return Hit::default();
        }
        Hit { tails: blocks.split_off(usable), blocks, matched }
    }

    fn pin_usable(&mut self) {
        let is_here = |hash: &BlockHash| self.arena.tier().contains(hash);
        let leading = self.blocks.iter().take_while(|block| is_here(block)).count();
        let end = self.rule.usable(leading, |at, tail| tail.slots(&self.blocks[at]).all(|slot| is_here(&slot)));
        self.matched = self.matched.max(leading);
        if self.pin(end).is_empty() {
            self.usable = end;
        }
    }
}
