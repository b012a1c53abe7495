//! Builds an index from the runs of a snapshot. This is faster than storing the blocks one by one, since the table is
//! built last, one sub-table after the other, each of which fits a core's cache.

use std::ops::Range;
use std::sync::Arc;

use weft_types::{HolderId, IndexKey};

use super::{PrefixIndex, number};
use crate::key::Key;
use crate::slab::{SEGMENT_SLOTS, STRETCH_SLOTS, Slab, Slot};
use crate::table::{DuplicateKey, KeyPlace, LongEntry, Table};

/// Most bytes that the table takes for a block while it is built: up to 9 for itself, and the entries of some sub-tables.
const TABLE_BYTES: usize = 13;

/// Builds an index, which has no readers until it is finished.
#[derive(Debug, Default)]
pub struct Builder {
    /// The index without its table.
    index: PrefixIndex,
}

/// A block was added twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("block {0:?} is listed twice")]
pub struct Duplicate(pub IndexKey);

impl Builder {
    /// Builds an index like that of [`PrefixIndex::with_budget`].
    #[must_use]
    pub fn with_budget(bytes: usize) -> Self {
        Self { index: PrefixIndex::with_budget(bytes) }
    }

    /// Number of blocks so far.
    #[must_use]
    pub fn blocks(&self) -> usize {
        self.index.len
    }

    /// Whether a run of so many blocks fits. A builder evicts nothing: the finished index does, in
    /// [`PrefixIndex::load`].
    #[must_use]
    pub fn has_room_for(&self, blocks: usize) -> bool {
        let all = self.index.len + blocks;
        let slab = Slab::bytes(2 * blocks.div_ceil(SEGMENT_SLOTS));
        all <= PrefixIndex::BLOCKS_MAX && self.index.has_budget_for(slab + all * TABLE_BYTES)
    }

    /// Adds blocks that all have these holders, which must be ascending.
    ///
    /// # Panics
    /// If a holder's number is not below [`PrefixIndex::HOLDERS_MAX`]. May also without [room](Builder::has_room_for).
    pub fn run(&mut self, holders: &[HolderId], keys: &[IndexKey]) {
        let index = &mut self.index;
        let numbers: Vec<u16> = holders.iter().map(|holder| number(*holder)).collect();
        let Some(last) = numbers.last().copied() else { return };
        index.grow_counts_to(last);
        let set = index.sets.of(&index.shared.sets, &numbers, true).expect("sets may grow");
        let mut left = keys;
        while !left.is_empty() {
            let slots = index.take_slots(left.len());
            let slots = slots.unwrap_or_else(|| panic!("blocks are at most {}", PrefixIndex::BLOCKS_MAX));
            index.fill(slots.clone(), set, left.iter().map(|key| Key::from(*key)));
            left = &left[slots.len()..];
        }
        for key in keys {
            index.entries[KeyPlace::of(Key::from(*key)).sub] += 1;
        }
        numbers.iter().for_each(|number| index.blocks[usize::from(*number)] += keys.len() as u64);
    }

    /// Finishes the index. Takes about a second for 15 million blocks.
    ///
    /// # Errors
    /// A block was added twice.
    pub fn finish(self) -> Result<PrefixIndex, Duplicate> {
        let slab = &self.index.shared.slab;
        let table = Table::of(|subs| self.entries_of(subs), |slot, other| slab.has(slot, slab.key_of(other)));
        let table = table.map_err(|DuplicateKey(slot)| Duplicate(slab.key_of(slot).into()))?;
        let mut index = self.index;
        index.use_table(Arc::new(table));
        Ok(index)
    }

    /// The entries of some sub-tables, from a pass over the slab. Those of all would take more memory than the table.
    fn entries_of(&self, subs: Range<usize>) -> Vec<Vec<LongEntry>> {
        let PrefixIndex { shared, room, entries, .. } = &self.index;
        let mut lists: Vec<_> = entries[subs.clone()].iter().map(|count| Vec::with_capacity(*count as usize)).collect();
        for stretch in 0..room.slots() / STRETCH_SLOTS {
            let first = (stretch * STRETCH_SLOTS) as Slot;
            let (segment, at) = shared.slab.locate(first);
            let sub = |bit: usize| KeyPlace::of_high(segment.high(at + bit)).sub.wrapping_sub(subs.start);
            // A bitmap, since a branch for each slot could not be predicted. No block was removed, so each taken slot
            // has one.
            let mut wanted = (0..STRETCH_SLOTS).fold(0, |bits, bit| bits | u64::from(sub(bit) < subs.len()) << bit);
            wanted &= room.taken(stretch);
            while wanted != 0 {
                let bit = wanted.trailing_zeros() as usize;
                lists[sub(bit)].push(LongEntry::new(segment.high(at + bit), first + bit as Slot));
                wanted &= wanted - 1;
            }
        }
        lists
    }
}
