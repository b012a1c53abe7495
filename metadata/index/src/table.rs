//! Key → slot: a hash table that uses the key itself as the hash, and keeps entries in key order.
//!
//! ```text
//!   key, high 8 bytes: │ 8 bits: sub-table │ 19 bits: hash; times buckets: home bucket │ … │
//! ```
//! An entry stores the low 13 bits of its hash; the others follow from its position. So a sub-table can grow by half in
//! one sequential pass over itself, with hardly any access to the keys, which are scattered over the slab. The keys are
//! needed only if a sub-table is small, or for entries that are far from their home bucket.
//!
//! The table only returns candidates; the slab shows whether a slot has the key. Two entries in a bucket have the same
//! hash in 1 of 100 cases at 10 million blocks, and in 1 of 5 at the maximum size of an index.
//!
//! # Bounds
//! Keys are block hashes, so they are distributed uniformly, unless a node makes them up. Made-up keys can crowd a part
//! of the table, where searches become long. But a sub-table that is three quarters empty does not grow for that
//! reason, so memory stays proportional to the number of blocks.

mod bucket;
mod sub_table;

use std::num::NonZero;
use std::ops::Range;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use crate::key::Key;
use crate::slab::Slot;
use bucket::{Entry, HASH_BITS};
use sub_table::SubTable;

pub(crate) use sub_table::{DuplicateKey, LongEntry, Refused};

/// Number of sub-tables. Each grows independently, so growing never takes longer than it does for 1/256 of the table.
const SUBS: usize = 256;
const GROUP: usize = SUBS.isqrt();

/// Sub-tables whose entries a thread collects at a time. These take a byte for each block of the table.
const BUILT_AT_ONCE: usize = SUBS / 8;

/// Most threads that build a table.
const THREADS_MAX: usize = 4;

/// The hash table. It is replaced as a whole when a sub-table grows.
#[derive(Clone)]
pub(crate) struct Table {
    /// Sub-tables in two levels, by the halves of their numbers, so that replacing one copies few references to others.
    subs: [Arc<[SubTable; GROUP]>; GROUP],
}

/// Position in the table where the search for a key begins.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeyPlace {
    /// Number of the sub-table.
    pub(crate) sub: usize,
    hash: u32,
}

impl KeyPlace {
    #[inline]
    pub(crate) fn of(key: Key) -> Self {
        Self::of_high(key.high)
    }

    /// The place of the key with this first half.
    #[inline]
    pub(crate) fn of_high(high: u64) -> Self {
        let first = high.swap_bytes();
        Self { sub: (first >> 56) as usize, hash: (first >> (56 - HASH_BITS)) as u32 & ((1 << HASH_BITS) - 1) }
    }

    /// The entry for a slot whose key has this place.
    #[inline]
    fn entry(self, slot: Slot) -> Entry {
        Entry { hash: self.hash, slot }
    }
}

impl Table {
    /// Creates a table with room for this many blocks.
    pub(crate) fn with_room(blocks: usize) -> Self {
        Self::from_fn(|| SubTable::with_room(blocks / SUBS))
    }

    /// Creates a table, part by part, on several threads. `entries_of` returns the entries of each sub-table in a
    /// range. `same` returns whether two slots have the same key.
    pub(crate) fn of(
        entries_of: impl Fn(Range<usize>) -> Vec<Vec<LongEntry>> + Sync,
        same: impl Fn(Slot, Slot) -> bool + Sync,
    ) -> Result<Self, DuplicateKey> {
        let threads = thread::available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX);
        let firsts: Vec<usize> = (0..SUBS).step_by(BUILT_AT_ONCE).collect();
        let build = |firsts: &[usize]| -> Vec<_> {
            let lists = firsts.iter().flat_map(|first| entries_of(*first..first + BUILT_AT_ONCE));
            lists.map(|entries| SubTable::of(entries, &same)).collect()
        };
        let subs: Result<Vec<_>, _> = thread::scope(|scope| {
            let parts = firsts.chunks(firsts.len().div_ceil(threads));
            let threads: Vec<_> = parts.map(|part| scope.spawn(|| build(part))).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic))).collect()
        });
        let mut subs = subs?.into_iter();
        Ok(Self::from_fn(|| subs.next().expect("each sub-table has its list of entries")))
    }

    fn from_fn(mut sub: impl FnMut() -> SubTable) -> Self {
        Self { subs: std::array::from_fn(|_| Arc::new(std::array::from_fn(|_| sub()))) }
    }

    pub(crate) fn bytes(&self) -> usize {
        let subs = self.subs.iter().flat_map(|group| group.iter());
        size_of::<Self>() + subs.map(SubTable::bytes).sum::<usize>()
    }

    #[inline]
    fn sub(&self, number: usize) -> &SubTable {
        &self.subs[number / GROUP][number % GROUP]
    }

    /// Passes slots that may have a key with this place to `check`, until it returns `Some`.
    #[inline]
    pub(crate) fn find<T>(&self, place: KeyPlace, check: impl FnMut(Slot) -> Option<T>) -> Option<T> {
        self.sub(place.sub).find(place.hash, check)
    }

    /// Prefetches the beginning of a search.
    #[inline]
    pub(crate) fn prefetch(&self, place: KeyPlace) {
        self.sub(place.sub).prefetch(place.hash);
    }

    /// Adds an entry, unless `same` returns that another slot has the same key. `entries` is the number of entries in
    /// the sub-table. For the writer.
    #[inline]
    pub(crate) fn insert(
        &self,
        place: KeyPlace,
        slot: Slot,
        entries: usize,
        same: impl FnMut(Slot) -> bool,
    ) -> Result<(), Refused> {
        self.sub(place.sub).insert(place.entry(slot), entries, same)
    }

    /// Removes the entry of a slot. For the writer.
    #[inline]
    pub(crate) fn remove(&self, place: KeyPlace, slot: Slot) {
        self.sub(place.sub).remove(place.entry(slot));
    }

    /// Number of sub-tables.
    pub(crate) const fn subs() -> usize {
        SUBS
    }

    /// Additional bytes that are needed while a sub-table grows.
    pub(crate) fn growth_bytes(&self, sub: usize) -> usize {
        self.sub(sub).growth_bytes(sub)
    }

    /// Returns a table in which one sub-table has grown. `place_of` returns the place of a slot's key.
    pub(crate) fn grow(&self, sub: usize, place_of: impl Fn(Slot) -> KeyPlace) -> Self {
        let mut table = self.clone();
        Arc::make_mut(&mut table.subs[sub / GROUP])[sub % GROUP] = self.sub(sub).grow(sub, |slot| place_of(slot).hash);
        table
    }

    /// All slots whose keys are in a partition, and some others. For the writer.
    pub(crate) fn partition(&self, partition: usize) -> impl Iterator<Item = Slot> + '_ {
        const PARTS: usize = 16;
        self.sub(partition / PARTS).part(partition % PARTS, PARTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Key {
        Key {
            high: number.wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes().wrapping_mul(0x9e37_79b9_7f4a_7c15),
            low: 0,
        }
    }

    #[test]
    fn searches_stay_short_where_blocks_come_and_go() {
        let table = Table::with_room(100_000);
        let subs = || table.subs.iter().flat_map(|group| group.iter());
        let blocks = subs().map(|sub| sub.room() * sub_table::FULL.0 / sub_table::FULL.1).sum::<usize>() as u64;
        let slot = |number: u64| (number % blocks) as Slot;
        let insert =
            |number| table.insert(KeyPlace::of(key(number)), slot(number), 0, |_| false).expect("it has more lanes");
        (0..blocks).for_each(insert);
        for number in blocks..6 * blocks {
            table.remove(KeyPlace::of(key(number - blocks)), slot(number));
            insert(number);
        }
        let searched: Vec<usize> = subs().flat_map(SubTable::searched).collect();
        let searched = searched.iter().sum::<usize>() as f64 / searched.len() as f64;
        assert!(searched < 2.0, "{searched} buckets a search");
    }
}
