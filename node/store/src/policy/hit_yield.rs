//! Evicts what yields the fewest hits for its room; a chain is evicted from its end.
//!
//! Blocks are in one list for each number of times they were used, least recently used first. Only the oldest of a list
//! may be evicted, and only if no block that was used less often is older still. Using a block also uses all blocks in
//! front of it in its chain, so these are never older and never in a lower list than the block itself: a block is
//! evicted before those in front of it, and what remains of a chain is a prefix.
//!
//! Among these candidates, the oldest is evicted, as with LRU, unless another yields clearly less ([`Odds`]). So blocks
//! that were used once leave before those that were used again, and a load far too large for the tier does not flush
//! everything.

use weft_attach::SlotIndex;
use weft_types::BlockHash;

use super::departed::{Departed, Trace};
use super::lists::Lists;
use super::odds::{CLASSES, Odds, USES};
use super::{EvictionPolicy, Standing};

/// A candidate is evicted in place of the oldest if it yields less than half as much: counts are noisy, and LRU is
/// seldom far wrong.
const CLEARLY: f32 = 0.5;

/// Evicts blocks by their expected hits, learned from earlier ones. Takes some 50 bytes a slot, and as much for each
/// evicted block that it remembers.
#[derive(Debug)]
pub struct HitYield {
    lists: Lists,
    slots: Vec<Known>,
    departed: Departed,
    odds: Odds,
    /// Number of evictions: the clock in which ages are counted. A batch evicts all that it has to before any of it is
    /// stored, so that the blocks of a chain have the same age.
    evicted: u64,
    /// Counts whenever a slot is put at the recent end of a list, to order slots of different lists.
    moves: u64,
}

/// What is known of a slot's block.
#[derive(Clone, Copy, Debug, Default)]
struct Known {
    name: u64,
    /// [`HitYield::evicted`] when it was last used.
    since: u64,
    /// [`HitYield::evicted`] when a use last counted. Measured from the last use instead, a block in constant use would
    /// never count one.
    counted: u64,
    /// [`HitYield::moves`] when it was last used.
    moved: u64,
    /// Uses that counted, after the first.
    uses: u8,
    /// A session that uses it is, or was, expected to go on. Never taken back: then a block would have to be in a lower
    /// list than those behind it.
    expected: bool,
}

/// The oldest slot of each list that is still a candidate.
type Oldest = [Option<SlotIndex>; CLASSES];

impl HitYield {
    /// An empty order over a tier of `slots` slots.
    #[must_use]
    pub fn new(slots: u32) -> Self {
        Self {
            lists: Lists::new(slots, CLASSES as u32),
            slots: vec![Known::default(); slots as usize],
            departed: Departed::new(slots as usize),
            odds: Odds::new(slots),
            evicted: 0,
            moves: 0,
        }
    }

    /// Adds a slot that is in no list to the recent end of its own.
    fn push(&mut self, slot: SlotIndex) {
        self.moves += 1;
        let known = &mut self.slots[slot.index()];
        (known.since, known.moved) = (self.evicted, self.moves);
        self.lists.push(known.class(), slot);
    }

    /// Counts a use of a block, and learns from it, unless it belongs to the use before: a request touches its blocks
    /// several times.
    fn count(&mut self, slot: SlotIndex) {
        let known = &mut self.slots[slot.index()];
        if self.odds.is_one_use(self.evicted - known.counted) {
            return;
        }
        self.odds.returned(known.class(), self.evicted - known.since);
        known.counted = self.evicted;
        known.uses = known.uses.saturating_add(1);
    }

    fn oldest(&self) -> Oldest {
        std::array::from_fn(|class| self.lists.oldest(class))
    }

    /// The class whose oldest block is evicted.
    fn choose(&self, oldest: &Oldest) -> Option<usize> {
        let mut first = None;
        let mut least = None;
        let mut lower = u64::MAX;
        for (class, slot) in oldest.iter().enumerate() {
            let Some(known) = slot.map(|slot| &self.slots[slot.index()]) else { continue };
            if known.moved > lower {
                continue;
            }
            lower = known.moved;
            let yields = self.odds.of(class, self.evicted - known.since);
            // Each candidate is older than those before it: the last one is the oldest of all.
            first = Some((class, yields));
            if least.is_none_or(|(_, other)| yields < other) {
                least = first;
            }
        }
        let (first, yields) = first?;
        let (least, fewer) = least?;
        Some(if fewer < CLEARLY * yields { least } else { first })
    }
}

impl EvictionPolicy for HitYield {
    fn insert(&mut self, slot: SlotIndex, block: &BlockHash) {
        let name = block.name();
        match self.departed.take(name) {
            // Had the block been kept, this would have been a use of it.
            Some(Trace { since, counted, uses, expected }) => {
                self.slots[slot.index()] = Known { name, since, counted, uses, expected, ..Known::default() };
                self.count(slot);
                self.slots[slot.index()].expected = false;
            }
            None => self.slots[slot.index()] = Known { name, counted: self.evicted, ..Known::default() },
        }
        self.push(slot);
    }

    fn touch(&mut self, slot: SlotIndex) {
        self.lists.unlink(slot);
        self.count(slot);
        self.push(slot);
    }

    fn expect(&mut self, slot: SlotIndex) {
        self.lists.unlink(slot);
        self.slots[slot.index()].expected = true;
        self.push(slot);
    }

    fn standing(&self, slot: SlotIndex) -> Standing {
        let Known { uses, expected, .. } = self.slots[slot.index()];
        Standing { uses, expected }
    }

    fn restore(&mut self, slot: SlotIndex, Standing { uses, expected }: Standing) {
        self.lists.unlink(slot);
        let known = &mut self.slots[slot.index()];
        *known = Known { uses, expected, counted: self.evicted, ..*known };
        self.push(slot);
    }

    fn evict(&mut self, slot: SlotIndex) {
        self.remove(slot);
        self.evicted += 1;
        let Known { name, since, counted, uses, expected, .. } = self.slots[slot.index()];
        if let Some(lost) = self.departed.push(name, Trace { since, counted, uses, expected }) {
            self.odds.lost(class(lost.uses, lost.expected), self.evicted - lost.since);
        }
    }

    fn remove(&mut self, slot: SlotIndex) {
        self.lists.unlink(slot);
    }

    fn victim(&mut self, evictable: &dyn Fn(SlotIndex) -> bool) -> Option<SlotIndex> {
        let mut oldest = self.oldest();
        let before = self.moves;
        loop {
            let class = self.choose(&oldest)?;
            let slot = oldest[class]?;
            if evictable(slot) {
                return Some(slot);
            }
            // Pinned or leased: it moves to the recent end, and is not looked at again in this call. Otherwise the
            // slots kept in one list would hide the other lists.
            oldest[class] = self.lists.newer(slot).filter(|next| self.slots[next.index()].moved <= before);
            self.lists.unlink(slot);
            self.push(slot);
        }
    }

    fn coldest(&self, max: usize, each: &mut dyn FnMut(SlotIndex)) {
        let mut oldest = self.oldest();
        for _ in 0..max {
            let Some(class) = self.choose(&oldest) else { return };
            let Some(slot) = oldest[class] else { return };
            each(slot);
            oldest[class] = self.lists.newer(slot);
        }
    }
}

impl Known {
    fn class(&self) -> usize {
        class(self.uses, self.expected)
    }
}

/// The list of a block that was used so many times.
fn class(uses: u8, expected: bool) -> usize {
    usize::from(uses).min(USES - 1) + if expected { USES } else { 0 }
}

#[cfg(test)]
mod tests;
