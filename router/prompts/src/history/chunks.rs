//! Hash table of the chunks of one generation, with the endpoints that were sent them.
//!
//! The table is larger than a processor's cache, so that most lookups wait for memory, a hundred nanoseconds or more.
//! Unlike the standard library's table, this one can prefetch the entries of later lookups, so that these waits
//! overlap. It uses open addressing with linear probing. Single chunks are never removed, but all of them at once,
//! without touching their slots: each slot says in which round of the table's use it was written.

use prefetch_index::prefetch_index;
use weft_engines::endpoint::Number;

use super::History;

/// The endpoints that were sent a chunk, the newest to it first; zero stands for none.
pub(super) type Holders = [Number; History::HOLDERS];

#[derive(Debug)]
pub(super) struct Chunks {
    /// Slots with the [label](Self::label) of a chunk and its holders, side by side so that one access to memory loads
    /// both. A slot with the label of another round is free.
    slots: Vec<(u64, Holders)>,
    len: usize,
    /// Never zero, which is the round of slots that were never written.
    round: u8,
    /// Random odd factor that fingerprints are multiplied by. Without it, callers who can compute fingerprints could
    /// have all of theirs collide.
    factor: u64,
}

impl Chunks {
    /// Twice as many slots as chunks, so that a free one is always near.
    const SLOTS: usize = 2 * History::GENERATION_CHUNKS;
    const SLOT_BITS: u32 = Self::SLOTS.ilog2();

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: u64) -> Option<&Holders> {
        self.slot(key).ok().map(|slot| &self.slots[slot].1)
    }

    pub(super) fn get_mut(&mut self, key: u64) -> Option<&mut Holders> {
        self.slot(key).ok().map(|slot| &mut self.slots[slot].1)
    }

    pub(super) fn get_or_insert_with(&mut self, key: u64, holders: impl FnOnce() -> Holders) -> &mut Holders {
        let slot = self.slot(key).unwrap_or_else(|free| {
            self.slots[free] = (self.label(key), holders());
            self.len += 1;
            free
        });
        &mut self.slots[slot].1
    }

    /// Removes all chunks.
    pub(super) fn clear(&mut self) {
        self.len = 0;
        self.round = self.round.checked_add(1).unwrap_or_else(|| {
            // Takes some milliseconds, once in millions of requests.
            self.slots.fill(Default::default());
            1
        });
    }

    /// Prefetches the slot of a chunk that will be looked up soon.
    pub(super) fn prefetch(&self, key: u64) {
        prefetch_index(&self.slots, self.first_slot(key));
    }

    /// The slot that a chunk is in, or `Err` with the one that it would be inserted into.
    fn slot(&self, key: u64) -> Result<usize, usize> {
        let mut slot = self.first_slot(key);
        loop {
            match self.slots[slot].0 {
                label if label == self.label(key) => return Ok(slot),
                label if label as u8 != self.round => return Err(slot),
                _ => slot = (slot + 1) % Self::SLOTS,
            }
        }
    }

    /// 56 bits of a chunk's fingerprint, and the round.
    fn label(&self, key: u64) -> u64 {
        key << u8::BITS | u64::from(self.round)
    }

    fn first_slot(&self, key: u64) -> usize {
        (key.wrapping_mul(self.factor) >> (u64::BITS - Self::SLOT_BITS)) as usize
    }
}

impl Default for Chunks {
    /// An empty table of its full size, since growing it would block all requests for milliseconds. Zeroed memory is
    /// not taken from the system until it is written.
    fn default() -> Self {
        Self { slots: vec![(0, Holders::default()); Self::SLOTS], len: 0, round: 1, factor: rand::random::<u64>() | 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_that_collide_are_in_the_next_free_slots() {
        let mut chunks = Chunks { factor: 1, ..Chunks::default() };
        let keys = [u64::MAX, u64::MAX - 1, 7, u64::MAX - 2];
        for (key, number) in keys.into_iter().zip(1..) {
            assert_eq!(chunks.get(key), None);
            chunks.get_or_insert_with(key, || [number; History::HOLDERS]);
            chunks.get_or_insert_with(key, || unreachable!("it is there"));
        }
        chunks.get_mut(7).unwrap()[0] = 9;
        assert_eq!(keys.map(|key| chunks.get(key).unwrap()[0]), [1, 2, 9, 4]);
        assert_eq!(chunks.len(), 4);
    }

    #[test]
    fn a_chunk_that_was_removed_does_not_come_back_in_a_later_round() {
        let mut chunks = Chunks::default();
        chunks.get_or_insert_with(7, Holders::default);
        for round in 0..600 {
            chunks.clear();
            assert_eq!((chunks.get(7), chunks.get(0), chunks.len()), (None, None, 0), "{round}");
        }
    }
}
