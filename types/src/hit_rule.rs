//! What a cache hit needs besides the blocks of its prefix, as the layout of a model key declares it.
//!
//! | component of the layout | meaning |
//! |---|---|
//! | `tails3x1+10x16` | two *tails*: a hit needs 3 further slots of its last block, and 10 of each of its last 16 |
//! | `next1` | the hash of a block also covers the token after it, from which a draft model computes the block's end |
//! | `inner128` | a hit may also end inside a block, at a multiple of 128 tokens |
//!
//! A tail is KV that a hit needs only near its end, such as a recurrent state or a sliding window. Its slots are stored
//! like blocks, under `SHA-256(block hash ‖ u32-LE slot number)`, and are numbered through all tails. Engines store tails
//! only where prompts end and branch. The end of a prefix that has all its tails is a *checkpoint*, and the prefix is
//! *usable*. `connectors/weft_kv/tails.py` is the engines' side.
//!
//! An *inner end* is stored like a last block that is partly filled, with its own tails, under the
//! [hash of its tokens](crate::BlockHasher::inner_ends). Only tails of one block allow that.

use std::ops::{Range, RangeInclusive};

use sha2::{Digest, Sha256};

use crate::BlockHash;

/// Most tails: 16. Models have one for their states, and one for each width of their windows.
const TAILS_MAX: usize = 16;

/// Most slots of tails that one hit needs: 32,768, which fit into one answer of a node beside the blocks.
const HIT_SLOTS_MAX: u64 = 32_768;

/// Most tokens after a block that its hash covers: 64. Draft models need one for each of their few layers.
const LOOKAHEAD_MAX: u16 = 64;

/// What a hit needs. By default, only its blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HitRule {
    /// The shortest span first, which is the cheapest to check.
    tails: Vec<Tail>,
    lookahead: usize,
    unit: Option<usize>,
}

/// A kind of KV that is stored only with some blocks.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Tail {
    /// Numbers of its slots; at least one.
    slots: Range<u32>,
    /// A hit needs it for so many of its last blocks.
    span: usize,
}

/// A layout declares a rule that is malformed, or beyond the limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseRuleError {
    /// In the component `tails`.
    #[error(
        "the layout has invalid tails: expected one component such as 'tails3x1+10x16', with at most {TAILS_MAX} \
         tails, no zero, and at most {HIT_SLOTS_MAX} slots for a hit. Larger blocks need fewer slots"
    )]
    Tails,
    /// In the component `next`.
    #[error("the layout has an invalid lookahead: expected one component from 'next1' to 'next{LOOKAHEAD_MAX}'")]
    Lookahead,
    /// In the component `inner`.
    #[error(
        "the layout has invalid inner ends: expected one component such as 'inner128', and only tails of one block"
    )]
    Inner,
}

impl HitRule {
    /// Reads the rule in a layout. Components in which no digit follows its name mean something else.
    ///
    /// # Errors
    /// A component is malformed, beyond the limits, or repeated.
    pub fn parse(layout: &str) -> Result<Self, ParseRuleError> {
        let mut rule = Self::default();
        for component in layout.split(':') {
            let after =
                |name| component.strip_prefix(name).filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
            if let Some(text) = after("tails") {
                rule.tails = parse_tails(text).filter(|_| !rule.has_tails()).ok_or(ParseRuleError::Tails)?;
            } else if let Some(text) = after("next") {
                let tokens = positive(text).filter(|tokens| *tokens <= LOOKAHEAD_MAX && rule.lookahead == 0);
                rule.lookahead = tokens.ok_or(ParseRuleError::Lookahead)?.into();
            } else if let Some(text) = after("inner") {
                rule.unit = Some(positive(text).filter(|_| rule.unit.is_none()).ok_or(ParseRuleError::Inner)?.into());
            }
        }
        if rule.unit.is_some() && (!rule.has_tails() || rule.tails.iter().any(|tail| tail.span > 1)) {
            return Err(ParseRuleError::Inner);
        }
        Ok(rule)
    }

    /// Whether a hit needs more than its blocks.
    #[must_use]
    pub fn has_tails(&self) -> bool {
        !self.tails.is_empty()
    }

    /// The tails.
    #[must_use]
    pub fn tails(&self) -> &[Tail] {
        &self.tails
    }

    /// Number of tokens after a block that its hash covers.
    #[must_use]
    pub fn lookahead(&self) -> usize {
        self.lookahead
    }

    /// Tokens between the inner ends of a block; `None` if hits end only with whole blocks.
    #[must_use]
    pub fn unit(&self) -> Option<usize> {
        self.unit
    }

    /// Hashes of all slots of an inner end: its own, then those of its tails.
    #[must_use]
    pub fn inner_slots(&self, end: &BlockHash) -> Vec<BlockHash> {
        std::iter::once(*end).chain(self.tails.iter().flat_map(|tail| tail.slots(end))).collect()
    }

    /// Number of slots of all tails of one block.
    #[must_use]
    pub fn slots_per_block(&self) -> usize {
        self.tails.iter().map(|tail| tail.slots.len()).sum()
    }

    /// Length of the longest usable prefix of so many `blocks`. `has`: whether the block at a position has a tail.
    pub fn usable<'a>(&'a self, blocks: usize, mut has: impl FnMut(usize, &'a Tail) -> bool) -> usize {
        let mut end = blocks;
        // Every end between a gap and this one needs the missing tail, too.
        while let Some(gap) = self.tails.iter().find_map(|tail| tail.needed_at(end).find(|at| !has(*at, tail))) {
            end = gap;
        }
        end
    }

    /// Hashes of the slots that hits of these lengths need besides their `blocks`, each once.
    #[must_use]
    pub fn slots(&self, blocks: &[BlockHash], ends: RangeInclusive<usize>) -> Vec<BlockHash> {
        let mut slots = Vec::new();
        for tail in &self.tails {
            for block in blocks.iter().take(*ends.end()).skip(tail.needed_at(*ends.start()).start) {
                slots.extend(tail.slots(block));
            }
        }
        slots
    }

    /// Where an engine may put the checkpoint for a prompt that ends or branches after so many blocks. With a draft
    /// model, some versions of vLLM put it one block earlier.
    #[must_use]
    pub fn checkpoints_for(&self, end: usize) -> RangeInclusive<usize> {
        end.saturating_sub(usize::from(self.has_tails() && self.lookahead > 0))..=end
    }
}

impl Tail {
    /// Hashes of its slots for a block.
    pub fn slots(&self, block: &BlockHash) -> impl Iterator<Item = BlockHash> {
        self.slots.clone().map(move |slot| slot_hash(block, slot))
    }

    /// Hash of its last slot for a block, which is the first to be evicted.
    #[must_use]
    pub fn last_slot(&self, block: &BlockHash) -> BlockHash {
        slot_hash(block, self.slots.end - 1)
    }

    /// Positions of the blocks for which a hit of `end` blocks needs it.
    #[must_use]
    pub fn needed_at(&self, end: usize) -> Range<usize> {
        end.saturating_sub(self.span)..end
    }
}

fn slot_hash(block: &BlockHash, slot: u32) -> BlockHash {
    BlockHash::from_bytes(Sha256::new_with_prefix(block.as_bytes()).chain_update(slot.to_le_bytes()).finalize().into())
}

fn parse_tails(text: &str) -> Option<Vec<Tail>> {
    let mut tails: Vec<Tail> = Vec::new();
    let mut hit_slots = 0;
    for tail in text.split('+') {
        let (slots, span) = tail.split_once('x')?;
        let slots = positive(slots)?;
        let span = positive(span)?;
        hit_slots += u64::from(slots) * u64::from(span);
        if tails.len() == TAILS_MAX || hit_slots > HIT_SLOTS_MAX {
            return None;
        }
        let first = tails.last().map_or(0, |last| last.slots.end);
        tails.push(Tail { slots: first..first + u32::from(slots), span: span.into() });
    }
    tails.sort_by_key(|tail| tail.span);
    Some(tails)
}

fn positive(text: &str) -> Option<u16> {
    text.parse().ok().filter(|number| *number > 0)
}
