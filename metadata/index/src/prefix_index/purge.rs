//! Removes the entries of retired holders from a follower's index, in memory order.
//!
//! A [sweep](PrefixIndex::sweep) goes by partitions, so that all members take the same steps, and loads each slot from
//! another place. A follower's copy has to agree with no other, and reads its slots one after the other.

use std::ops::Range;

use super::PrefixIndex;
use crate::sets::SetId;
use crate::slab::{SEGMENT_SLOTS, Slot};

/// Blocks that a pass visits, at most, for each entry that it removes.
const VISITS_PER_ENTRY: u64 = 64;

/// An index of so many blocks is purged in any case, which takes milliseconds.
const FEW_BLOCKS: u64 = 1 << 20;

impl PrefixIndex {
    /// Whether to call [`PrefixIndex::purge`]: a pass is under way, or the entries of retired holders are worth one.
    /// So a lost holder costs work in proportion to its own entries.
    #[must_use]
    pub fn purge_due(&self) -> bool {
        let is_worth_it = || self.len as u64 <= FEW_BLOCKS + VISITS_PER_ENTRY * self.unswept();
        self.shared.retired.any() && (self.purge_left > 0 || is_worth_it())
    }

    /// Removes the entries of retired holders from the next segment. The numbers of those that have none left can be
    /// reused.
    pub fn purge(&mut self) {
        let segments = self.room.slots() / SEGMENT_SLOTS;
        if self.unswept() > 0 {
            self.purge_left = self.purge_left.checked_sub(1).unwrap_or(segments - 1);
            self.purge_segment(self.purge_left);
        }
        self.free_swept_numbers();
        if !self.shared.retired.any() {
            self.purge_left = 0;
        }
    }

    fn purge_segment(&mut self, number: usize) {
        let first = (number * SEGMENT_SLOTS) as Slot;
        let mut at = 0;
        while at < SEGMENT_SLOTS {
            let (segment, _) = self.shared.slab.locate(first);
            let set = segment.set(at);
            let end = (at + 1..SEGMENT_SLOTS).find(|next| segment.set(*next) != set).unwrap_or(SEGMENT_SLOTS);
            if set != SetId::FREE && self.has_retired(set) {
                self.purge_slots(first + at as Slot..first + end as Slot, set);
            }
            at = end;
        }
    }

    /// Takes the retired holders out of the set that these slots have.
    fn purge_slots(&mut self, slots: Range<Slot>, set: SetId) {
        let shared = &self.shared;
        shared.sets.content(set).for_each(|number| {
            if shared.retired.contains(number) {
                self.blocks[usize::from(number)] -= slots.len() as u64;
            }
        });
        let to = self.sets.without(&shared.sets, set, |word| shared.retired.word(word), true).expect("sets may grow");
        if to != SetId::FREE {
            return self.change_set(slots, set, to);
        }
        for slot in slots.clone() {
            self.remove_entry(self.shared.slab.key_of(slot), slot);
        }
        self.vacate(slots, set);
    }
}
