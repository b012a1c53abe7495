//! A part of the table that grows independently: buckets in the order of the hashes.
//!
//! An entry is in the first bucket from its home on that had room when it was added. Each bucket counts how many
//! entries *passed* it, so a search ends at the first bucket that none passed. Entries do not move until their
//! sub-table grows. Readers may then still search the old sub-table, which lacks later entries. The effect is the same
//! as if they had searched earlier.

use std::sync::Arc;

use prefetch_index::prefetch_index;

use super::bucket::{Bucket, Draft, Entry, HASH_BITS, KEPT_BITS, LANES};
use crate::slab::{SLOT_BITS, Slot};

/// Number of buckets of an empty sub-table.
const BUCKETS_MIN: usize = 8;
/// Maximum load before a sub-table grows: three in four lanes. After many insertions and removals, entries are far from
/// home, since they never move. Just before the sub-table grows, a search for a missing block then visits 3 buckets;
/// with a maximum load of seven eighths, it would visit 32.
pub(super) const FULL: (usize, usize) = (3, 4);
/// Number of buckets of the largest sub-table that counts as small.
const SMALL: usize = 32;
/// Number of buckets to try, from home on, before the sub-table should grow.
const PROBES: usize = 32;
/// Bytes that an [`Arc`] allocates for its two counts, padded to the alignment of its contents.
const ARC_COUNTS: usize = align_of::<Bucket>();

#[derive(Clone)]
pub(super) struct SubTable(Arc<[Bucket]>);

/// Why an entry was not added.
#[derive(Debug)]
pub(crate) enum Refused {
    /// The sub-table must grow first.
    Crowded,
    /// There is already an entry for the key.
    Known,
}

/// Two slots have the same key.
#[derive(Debug)]
pub(crate) struct DuplicateKey(pub(crate) Slot);

/// An entry with 36 bits of its key instead of the hash's 19, and ordered by them. In a large index, most hashes occur
/// several times, and comparing all those keys would take longer than building the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LongEntry(u64);

impl LongEntry {
    /// The entry for a slot whose key has this first half.
    #[inline]
    pub(crate) fn new(high: u64, slot: Slot) -> Self {
        Self(high.swap_bytes() << u8::BITS >> SLOT_BITS << SLOT_BITS | u64::from(slot))
    }

    fn key_bits(self) -> u64 {
        self.0 >> SLOT_BITS
    }

    fn entry(self) -> Entry {
        Entry { hash: (self.0 >> (u64::BITS - HASH_BITS)) as u32, slot: self.0 as Slot & ((1 << SLOT_BITS) - 1) }
    }
}

impl SubTable {
    /// Creates a sub-table for about this many entries.
    pub(super) fn with_room(entries: usize) -> Self {
        Self((0..buckets_for(entries)).map(|_| Bucket::new()).collect())
    }

    /// Creates a sub-table with these entries. `same` returns whether two slots have the same key.
    pub(super) fn of(mut entries: Vec<LongEntry>, same: impl Fn(Slot, Slot) -> bool) -> Result<Self, DuplicateKey> {
        entries.sort_unstable();
        let mut drafts = vec![Draft::default(); buckets_for(entries.len())];
        for alike in entries.chunk_by(|one, next| one.key_bits() == next.key_bits()) {
            for (at, entry) in alike.iter().map(|long| long.entry()).enumerate() {
                if alike[..at].iter().any(|other| same(other.entry().slot, entry.slot)) {
                    return Err(DuplicateKey(entry.slot));
                }
                add(&mut drafts, entry);
            }
        }
        Ok(Self::from(drafts))
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + ARC_COUNTS + size_of_val(&*self.0)
    }

    /// Number of lanes.
    pub(super) fn room(&self) -> usize {
        self.0.len() * LANES
    }

    /// Passes slots that may have a key with this hash to `check`, until it returns `Some`.
    #[inline]
    pub(super) fn find<T>(&self, hash: u32, mut check: impl FnMut(Slot) -> Option<T>) -> Option<T> {
        let mut at = home(self.0.len(), hash);
        for _ in 0..self.0.len() {
            let bucket = &self.0[at];
            let state = bucket.state();
            if let Some(found) = bucket.find(state, hash, &mut check) {
                return Some(found);
            }
            if !state.is_passed() {
                return None;
            }
            at = next(self.0.len(), at);
        }
        None
    }

    /// Prefetches the home bucket, and the next one, which many searches need too.
    #[inline]
    pub(super) fn prefetch(&self, hash: u32) {
        let home = home(self.0.len(), hash);
        prefetch_index(&self.0, home);
        // After the last bucket this index is out of range, which is harmless.
        prefetch_index(&self.0, home + 1);
    }

    /// Adds an entry, unless `same` returns that another slot has the same key. `entries` is the current number of
    /// entries. For the writer.
    #[inline]
    pub(super) fn insert(&self, entry: Entry, entries: usize, same: impl FnMut(Slot) -> bool) -> Result<(), Refused> {
        let bucket = &self.0[home(self.0.len(), entry.hash)];
        let state = bucket.state();
        // Fast path: the home bucket mostly has room, and no entry with this hash.
        if state.ends_search() && entries * FULL.1 < self.room() * FULL.0 && !bucket.may_have(state, entry.hash) {
            bucket.put(state, entry);
            return Ok(());
        }
        self.insert_beyond(entry, entries, same)
    }

    /// Like [`SubTable::insert`], in any bucket with room.
    #[inline(never)]
    fn insert_beyond(&self, entry: Entry, entries: usize, mut same: impl FnMut(Slot) -> bool) -> Result<(), Refused> {
        let room = self.room();
        // A mostly empty sub-table accepts any keys, even far from home. So made-up keys cannot make it grow.
        let sparse = entries < room / 4;
        let probes = if sparse { self.0.len() } else { PROBES.min(self.0.len()) };
        let mut free = None;
        let mut at = home(self.0.len(), entry.hash);
        for step in 0..self.0.len() {
            let bucket = &self.0[at];
            let state = bucket.state();
            if bucket.find(state, entry.hash, &mut |slot| same(slot).then_some(())).is_some() {
                return Err(Refused::Known);
            }
            if free.is_none() && !state.is_full() && step < probes {
                free = Some((step, bucket, state));
            }
            if !state.is_passed() && (free.is_some() || step >= probes) {
                break;
            }
            at = next(self.0.len(), at);
        }
        let crowded = entries >= room * FULL.0 / FULL.1 && !sparse;
        let Some((step, bucket, state)) = free.filter(|_| !crowded) else { return Err(Refused::Crowded) };
        bucket.put(state, entry);
        self.count_passed(entry.hash, step, true);
        Ok(())
    }

    /// Removes an entry. For the writer.
    #[inline]
    pub(super) fn remove(&self, entry: Entry) {
        let mut at = home(self.0.len(), entry.hash);
        for step in 0..self.0.len() {
            if self.0[at].remove(entry) {
                return self.count_passed(entry.hash, step, false);
            }
            at = next(self.0.len(), at);
        }
        unreachable!("every block has an entry");
    }

    /// Increments or decrements the count of passed entries in this many buckets, from home on.
    #[inline]
    fn count_passed(&self, hash: u32, buckets: usize, more: bool) {
        let mut at = home(self.0.len(), hash);
        for _ in 0..buckets {
            self.0[at].count_passed(more);
            at = next(self.0.len(), at);
        }
    }

    /// Additional bytes that are needed while the sub-table with this number grows.
    pub(super) fn growth_bytes(&self, number: usize) -> usize {
        let unknown = self.room() * size_of::<Entry>();
        grown(number, self.0.len()) * (size_of::<Draft>() + size_of::<Bucket>()) + unknown
    }

    /// Returns a larger sub-table with the same entries. `hash_of` returns the hash of a slot's key, for entries whose
    /// stored bits are not sufficient.
    pub(super) fn grow(&self, number: usize, hash_of: impl Fn(Slot) -> u32) -> Self {
        const KEPT: u32 = (1 << KEPT_BITS) - 1;
        let buckets = self.0.len();
        let mut drafts = vec![Draft::default(); grown(number, buckets)];
        let mut unknown = Vec::new();
        // The lowest hash that an entry of the current bucket may have; `None` if unknown. Entries that passed the last
        // bucket continue in the first one.
        let mut lowest = (!self.0[buckets - 1].state().is_passed()).then_some(0);
        for (at, bucket) in self.0.iter().enumerate() {
            let end = first_hash(buckets, at + 1);
            match lowest.filter(|lowest| end - lowest <= KEPT + 1) {
                Some(lowest) => bucket.entries().for_each(|Entry { hash, slot }| {
                    add(&mut drafts, Entry { hash: lowest + (hash.wrapping_sub(lowest) & KEPT), slot });
                }),
                None => unknown.extend(bucket.entries()),
            }
            if !bucket.state().is_passed() {
                lowest = Some(end);
            }
        }
        // In a separate loop, so that the loads from memory overlap.
        unknown.iter_mut().for_each(|entry| entry.hash = hash_of(entry.slot));
        unknown.into_iter().for_each(|entry| add(&mut drafts, entry));
        Self::from(drafts)
    }

    /// All entries whose home is in this part of the sub-table, out of `parts` equal ones, and some others. For the
    /// writer.
    pub(super) fn part(&self, part: usize, parts: usize) -> impl Iterator<Item = Slot> + '_ {
        let buckets = self.0.len();
        let first = part * buckets / parts;
        let mut end = ((part + 1) * buckets).div_ceil(parts);
        // Entries that passed the last bucket are in the buckets after it, up to the first one that none passed.
        while end < first + buckets && self.0[(end - 1) % buckets].state().is_passed() {
            end += 1;
        }
        (first..end).flat_map(move |at| self.0[at % buckets].entries()).map(|entry| entry.slot)
    }

    /// For each home bucket, the number of buckets that a search for a missing block visits.
    #[cfg(test)]
    pub(super) fn searched(&self) -> impl Iterator<Item = usize> {
        let buckets = self.0.len();
        let is_passed = move |at: usize| self.0[at % buckets].state().is_passed();
        (0..buckets).map(move |home| 1 + (home..home + buckets).take_while(|at| is_passed(*at)).count())
    }
}

/// Adds an entry whose key is known to be new.
#[inline]
fn add(drafts: &mut [Draft], entry: Entry) {
    let mut at = home(drafts.len(), entry.hash);
    while !drafts[at].put(entry) {
        at = next(drafts.len(), at);
    }
}

impl From<Vec<Draft>> for SubTable {
    fn from(drafts: Vec<Draft>) -> Self {
        Self(drafts.iter().map(Bucket::from).collect())
    }
}

/// Number of buckets for this many entries on average, with room for deviations: in a small table, some sub-tables get
/// many more entries than their share.
fn buckets_for(entries: usize) -> usize {
    let lanes = (entries + 4 * entries.isqrt()).saturating_mul(FULL.1) / FULL.0;
    (lanes / LANES + 1).max(BUCKETS_MIN)
}

/// The bucket where a search begins.
#[inline]
fn home(buckets: usize, hash: u32) -> usize {
    ((u64::from(hash) * buckets as u64) >> HASH_BITS) as usize
}

/// The lowest hash with this home.
fn first_hash(buckets: usize, home: usize) -> u32 {
    (home << HASH_BITS).div_ceil(buckets) as u32
}

/// The next bucket of a search. Avoids a modulo, since a division would take as long as everything else here.
#[inline]
fn next(buckets: usize, at: usize) -> usize {
    if at + 1 == buckets { 0 } else { at + 1 }
}

/// Number of buckets to which a sub-table grows. Small ones grow by a factor of four, since growing them requires
/// access to the keys. Large ones grow by half, so that on the way from small to any size, each entry is moved twice on
/// average. Each sub-table becomes large at a size of its own, so that they do not all grow at the same time: whatever
/// the number of blocks, a fifth of the table is room from recent growth.
fn grown(number: usize, buckets: usize) -> usize {
    match buckets {
        ..SMALL => 4 * buckets,
        SMALL => 4 * SMALL + number * 2 * SMALL / super::SUBS,
        _ => buckets + buckets / 2,
    }
}
