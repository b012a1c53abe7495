//! Chooses slots for new blocks: after the block that was stored last, or else where there is room for all blocks that
//! are stored together. The cost of a lookup mostly depends on the number of runs it has to find.

use std::ops::Range;

use super::PrefixIndex;
use crate::slab::{SEGMENT_SLOTS, SLOT_BITS, STRETCH_SLOTS, Slab, Slot};

/// Slots that an index can have, in whole segments.
pub(super) const SLOTS_MAX: usize = (1 << SLOT_BITS) / SEGMENT_SLOTS * SEGMENT_SLOTS;

/// One slot in this many should be free.
const SCARCE: usize = 32;

/// Maximum number of slots taken at a time. If further blocks begin a new run, lookups lose little.
const TAKEN_MAX: usize = STRETCH_SLOTS;

impl PrefixIndex {
    /// Takes up to `wanted` free slots: those after the last one, or the next range with room for all.
    pub(super) fn take_slots(&mut self, wanted: usize) -> Option<Range<Slot>> {
        // Filling the last free slots would split new blocks into many short runs.
        if self.room.free() * SCARCE <= self.room.slots() && self.can_add_segment() {
            self.add_segment();
        }
        // Evicting a block does not always free a slot, since the next block may still need its sum.
        while self.room.free() == 0 && self.evict_some() {}
        self.room.take(self.last_slot.wrapping_add(1), wanted.min(TAKEN_MAX))
    }

    #[cold]
    fn add_segment(&mut self) {
        self.shared.slab.add_segment(self.room.slots() / SEGMENT_SLOTS);
        self.room.add_segment();
        self.freezes.add_segment();
    }

    /// Whether another segment may be added.
    fn can_add_segment(&self) -> bool {
        self.room.slots() < SLOTS_MAX
            && self.has_budget_for(Slab::growth_bytes() + self.room.growth_bytes() + 2 * self.freezes.bytes() + 64)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;
    use weft_types::{HolderId, IndexKey};

    use super::*;
    use crate::sets::SetId;
    use crate::{Change, Run};

    /// Recounts everything slot by slot, and compares it with the index.
    fn check(index: &PrefixIndex) {
        let (mut blocks, mut free, mut held, mut sets) = (0, 0, vec![0; index.blocks.len()], HashSet::new());
        for slot in 0..Slot::try_from(index.room.slots()).unwrap() {
            let (segment, at) = index.shared.slab.locate(slot);
            let set = segment.set(at);
            let is_free = index.room.is_free(slot);
            if set == SetId::FREE {
                assert_ne!(is_free, segment.is_needed(at), "slot {slot} has no block: either it is needed or free");
                free += usize::from(is_free);
                continue;
            }
            assert!(!is_free, "slot {slot} has a block");
            assert_eq!(index.search(index.shared.slab.key_of(slot)), Some((slot, set)), "the table leads there");
            blocks += 1;
            index.shared.sets.content(set).for_each(|number| held[usize::from(number)] += 1);
            sets.extend(set.record());
        }
        let entries = index.entries.iter().sum::<u32>() as usize;
        assert_eq!((blocks, blocks, free), (index.len, entries, index.room.free()));
        assert_eq!((&held, sets.len()), (&index.blocks, index.sets.count()));
        let mut segments = (0..index.room.slots() / SEGMENT_SLOTS).filter_map(|at| index.shared.slab.segment(at));
        assert!(segments.all(|segment| segment.has_correct_boundaries()), "a run ends where it should not, or goes on");
    }

    /// Three holders store and remove parts of prompts, from either end, and one of them retires now and then. Four
    /// times, this checks the index, and the view that was frozen at the previous check.
    fn churn(mut index: PrefixIndex, prompts: u64, steps: u32) -> PrefixIndex {
        let mut dice = ChaCha8Rng::seed_from_u64(9);
        let mut view = (index.freeze(), Vec::<Run>::new());
        for step in 1..=steps {
            index.set_tick(step);
            let mut prompt = ChaCha8Rng::seed_from_u64(dice.random_range(0..prompts));
            let keys: Vec<IndexKey> = (0..100).map(|_| IndexKey::from_bytes(prompt.random())).collect();
            let from = dice.random_range(0..50);
            let until = dice.random_range(from..100) + 1;
            let change = if dice.random_bool(0.6) { Change::Stored } else { Change::Removed };
            let mut changes: Vec<Change> = keys[from..until].iter().copied().map(change).collect();
            if dice.random_bool(0.3) {
                changes.reverse();
            }
            index.apply_all(HolderId::new(dice.random_range(0..3)), &changes, usize::MAX, |_, _| ());
            if step.is_multiple_of(steps / 8) {
                index.retire(HolderId::new(2));
                let is_follower = dice.random_bool(0.5);
                while index.retired().next().is_some() {
                    match is_follower {
                        true => index.purge(),
                        false => drop(index.sweep(10_000)),
                    }
                }
            }
            if step.is_multiple_of(steps / 4) {
                check(&index);
                let runs = index.runs().collect();
                let (frozen, before) = std::mem::replace(&mut view, (index.freeze(), runs));
                assert!(frozen.eq(before), "a view must not change after it was frozen");
            }
        }
        index
    }

    #[test]
    fn every_slot_is_free_or_needed_or_has_a_block() {
        churn(PrefixIndex::new(), 60, 4_000);
    }

    #[test]
    fn every_slot_is_free_or_needed_or_has_a_block_where_blocks_are_evicted() {
        let index = churn(PrefixIndex::with_budget(PrefixIndex::BUDGET_MIN), 4_000, 16_000);
        assert!(index.stats().evicted > 0, "{:?}", index.stats());
    }
}
