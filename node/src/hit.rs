//! The longest usable prefix of a prompt in host memory, for contracts with tails ([`HitRule`]).
//!
//! Only what a hit finally consists of counts as used. So its tails are as recent as its blocks, and those of earlier
//! checkpoints are evicted before them.

use std::collections::HashMap;
use std::sync::Arc;

use weft_attach::{InnerEnd, Source};
use weft_store::{Arena, PinnedBlock};
use weft_types::{BlockHash, HitRule, Tail};

/// A search for a hit. What it has found stays pinned until it ends.
#[derive(Debug)]
pub(crate) struct HitSearch {
    pub(crate) arena: Arc<Arena>,
    pub(crate) rule: HitRule,
    /// The prompt, from the first block that the engine lacks.
    pub(crate) blocks: Vec<BlockHash>,
    /// Its inner ends that the engine lacks, in order.
    pub(crate) inner_ends: Vec<End>,
    /// Number of leading blocks that are known to exist, here or elsewhere.
    pub(crate) matched: usize,
    /// The end of the longest usable prefix that is pinned.
    pub(crate) usable: End,
    pinned: HashMap<BlockHash, (PinnedBlock, Source)>,
}

/// Where a hit may end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct End {
    /// Full blocks of the search before it.
    pub(crate) blocks: usize,
    /// Set if it is inside the next one.
    pub(crate) inner: Option<InnerEnd>,
}

/// The result of a search.
#[derive(Debug, Default)]
pub(crate) struct Hit {
    /// The last one is that of the inner end, if there is one.
    pub(crate) blocks: Vec<(PinnedBlock, Source)>,
    pub(crate) tails: Vec<(PinnedBlock, Source)>,
    pub(crate) matched: usize,
    pub(crate) inner_end: Option<InnerEnd>,
}

impl Hit {
    /// Number of its blocks without that of an inner end.
    pub(crate) fn full_blocks(&self) -> usize {
        self.blocks.len() - usize::from(self.inner_end.is_some())
    }
}

impl HitSearch {
    /// Begins with what is in host memory.
    pub(crate) fn new(arena: Arc<Arena>, blocks: Vec<BlockHash>, inner_ends: Vec<End>) -> Self {
        let rule = arena.contract().model_key.hit_rule();
        let mut search =
            Self { arena, rule, blocks, inner_ends, matched: 0, usable: End::default(), pinned: HashMap::new() };
        search.pin_usable();
        search
    }

    /// The end of the longest hit that the prompt allows.
    pub(crate) fn last_end(&self) -> End {
        let inner = self.inner_ends.last().filter(|end| end.blocks == self.blocks.len());
        inner.copied().unwrap_or(End { blocks: self.blocks.len(), inner: None })
    }

    /// Blocks by which a hit up to this end is longer than the one that is pinned, with fractions.
    pub(crate) fn gain(&self, end: End) -> f64 {
        let size = self.arena.contract().model_key.block_tokens.get();
        let rest = |end: End| end.inner.map_or(0.0, |inner| f64::from(inner.tokens % size) / f64::from(size));
        (end.blocks as f64 + rest(end) - self.usable.blocks as f64 - rest(self.usable)).max(0.0)
    }

    /// The last end within so many `leading` blocks and the one after them. `has_block`: whether the block of an inner end
    /// counts; `has_tail`: whether a tail of a block does.
    pub(crate) fn best_end(
        &self,
        leading: usize,
        has_block: impl Fn(&BlockHash) -> bool,
        has_tail: impl Fn(&BlockHash, &Tail) -> bool,
    ) -> End {
        let blocks = self.rule.usable(leading, |at, tail| has_tail(&self.blocks[at], tail));
        let is_whole = |hash: &BlockHash| has_block(hash) && self.rule.tails().iter().all(|tail| has_tail(hash, tail));
        let mut later = self.inner_ends.iter().rev().filter(|end| (blocks..=leading).contains(&end.blocks));
        let inner = later.find(|end| end.inner.is_some_and(|inner| is_whole(&inner.hash)));
        inner.copied().unwrap_or(End { blocks, inner: None })
    }

    /// Pins what is in host memory of a hit, and returns the rest. Tails come first: if one cannot be had, there is no use
    /// in waiting for the blocks.
    pub(crate) fn pin(&mut self, end: End) -> Vec<BlockHash> {
        let mut missing = Vec::new();
        for hash in self.slots_at(end).iter().chain(&self.blocks[..end.blocks]) {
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
        let needed = [&self.blocks[..self.usable.blocks], &self.slots_at(self.usable)].concat();
        let Self { arena, rule, blocks, matched, usable, pinned, .. } = self;
        if matched > usable.blocks {
            let at_branch = rule.slots(&blocks, rule.checkpoints_for(matched));
            arena.tier().await_blocks(&at_branch);
        }
        let sources = needed.iter().map(|hash| pinned.get(hash).map_or(Source::Host, |(_, source)| *source));
        let mut blocks: Vec<_> = arena.pin_leading(&needed).into_iter().zip(sources).collect();
        // Pins do not keep blocks from being cleared.
        if blocks.len() < needed.len() {
            return Hit::default();
        }
        let tails = blocks.split_off(usable.blocks + usize::from(usable.inner.is_some()));
        Hit { blocks, tails, matched, inner_end: usable.inner }
    }

    /// What a hit needs besides its full blocks.
    fn slots_at(&self, end: End) -> Vec<BlockHash> {
        match end.inner {
            Some(inner) => self.rule.inner_slots(&inner.hash),
            None => self.rule.slots(&self.blocks, end.blocks..=end.blocks),
        }
    }

    fn pin_usable(&mut self) {
        let is_here = |hash: &BlockHash| self.arena.tier().contains(hash);
        let leading = self.blocks.iter().take_while(|block| is_here(block)).count();
        let end = self.best_end(leading, is_here, |block, tail| tail.slots(block).all(|slot| is_here(&slot)));
        self.matched = self.matched.max(leading);
        if self.pin(end).is_empty() {
            self.usable = end;
        }
    }
}
