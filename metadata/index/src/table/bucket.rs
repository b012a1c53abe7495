//! A bucket of the table, which fills a cache line: twelve entries, and a count of those that had no room here.
//!
//! ```text
//!   64 bytes: │ 12 × tag: bits 0–7 of a hash │ state, u32 │ 12 × u32: slot, 28 bits; bits 8–11 of the hash │
//!   state:    │ 12 × bit 12 of a hash │ 12 × lane taken │ 8 bits: entries passed │
//! ```

use crate::atomic::{AtomicU32, AtomicU64, Ordering};
use crate::slab::{SLOT_BITS, Slot};

/// Number of entries in a bucket.
pub(super) const LANES: usize = 12;
/// Bits of a hash: those of the key that follow the number of the sub-table.
pub(super) const HASH_BITS: u32 = 19;
/// Bits of a hash that a search compares first.
const TAG_BITS: u32 = 8;
/// Number of low hash bits that an entry stores: its tag, those beside the slot, and one in the state.
pub(super) const KEPT_BITS: u32 = TAG_BITS + (u32::BITS - SLOT_BITS) + 1;
/// Number of tags in a word.
const TAGS_A_WORD: usize = 8;
/// Bits of [`Bucket::state`] that show which lanes are taken. The bits above them count the entries that passed.
const TAKEN: u32 = ((1 << LANES) - 1) << LANES;
/// Increment of the state for one passed entry.
const PASSED: u32 = 1 << (2 * LANES);
/// At this value the count saturates and no longer changes, since more entries may pass than it can represent.
const PASSED_MAX: u32 = u32::MAX / PASSED;
/// Bits of an entry's word that contain the slot.
const SLOT_MASK: u32 = (1 << SLOT_BITS) - 1;

/// An entry of the table, for one block.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Entry {
    /// Hash of the key, which has [`HASH_BITS`].
    pub(crate) hash: u32,
    pub(crate) slot: Slot,
}

#[repr(align(64))]
pub(super) struct Bucket {
    tags: AtomicU64,
    /// Tags of the last four lanes.
    more_tags: AtomicU32,
    state: AtomicU32,
    slots: [AtomicU32; LANES],
}

#[cfg(not(feature = "shuttle"))]
const _: () = assert!(size_of::<Bucket>() == 64, "a search begins with one load from memory");

/// Snapshot of which lanes of a bucket are taken, and how many entries passed it.
#[derive(Clone, Copy)]
pub(super) struct State(u32);

/// A bucket that is being built. Only the writer has access, and entries are only added.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
pub(super) struct Draft {
    slots: [u32; LANES],
    tags: [u8; LANES],
    last_bits: u16,
    taken: u8,
    passed: u8,
}

impl Entry {
    /// The word of a lane: the slot, and hash bits.
    #[inline]
    fn word(self) -> u32 {
        self.slot | self.hash >> TAG_BITS << SLOT_BITS
    }

    /// The highest hash bit that is stored.
    #[inline]
    fn last_bit(self) -> u32 {
        self.hash >> (KEPT_BITS - 1) & 1
    }
}

impl State {
    /// Whether all lanes are taken.
    #[inline]
    pub(super) fn is_full(self) -> bool {
        self.0 & TAKEN == TAKEN
    }

    /// Whether entries are in later buckets because this one was full.
    #[inline]
    pub(super) fn is_passed(self) -> bool {
        self.0 >= PASSED
    }

    /// Whether a lane is free and no entry passed. An entry that is not in this bucket is then not in the table, and
    /// can be added here.
    #[inline]
    pub(super) fn ends_search(self) -> bool {
        self.0 < TAKEN
    }
}

/// Marks each byte of `word` that equals `tag` by its highest bit. May also mark the byte above a matching one,
/// although it differs.
#[inline]
fn equal(word: u64, tag: u64) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    let differs = word ^ (tag * ONES);
    differs.wrapping_sub(ONES) & !differs & (ONES << 7)
}

/// Gathers the highest bits of all bytes into the low 8 bits.
#[inline]
fn gather(equal: u64) -> u32 {
    ((equal >> 7).wrapping_mul(0x0102_0408_1020_4080) >> 56) as u32
}

impl Bucket {
    pub(super) const fn new() -> Self {
        Self {
            tags: AtomicU64::new(0),
            more_tags: AtomicU32::new(0),
            state: AtomicU32::new(0),
            slots: [const { AtomicU32::new(0) }; LANES],
        }
    }

    /// Loads the state. Entries that were added before it are visible to later loads of the lanes.
    #[inline]
    pub(super) fn state(&self) -> State {
        State(self.state.load(Ordering::Acquire))
    }

    /// Bitmap of the lanes that may have an entry with this hash.
    #[inline]
    fn hits(&self, State(state): State, hash: u32) -> u32 {
        let tag = u64::from(hash as u8);
        let first = equal(self.tags.load(Ordering::Relaxed), tag);
        let more = equal(u64::from(self.more_tags.load(Ordering::Relaxed)), tag);
        // Mostly no tag matches.
        if first | more == 0 {
            return 0;
        }
        let hits = gather(first) | gather(more) << TAGS_A_WORD;
        hits & (state & TAKEN) >> LANES
    }

    /// Whether the bucket may have an entry with this hash.
    #[inline]
    pub(super) fn may_have(&self, state: State, hash: u32) -> bool {
        self.hits(state, hash) != 0
    }

    /// Passes slots that may have a key with this hash to `check`, until it returns `Some`.
    #[inline]
    pub(super) fn find<T>(&self, state: State, hash: u32, check: &mut impl FnMut(Slot) -> Option<T>) -> Option<T> {
        let mut hits = self.hits(state, hash);
        while hits != 0 {
            let word = self.slots[hits.trailing_zeros() as usize].load(Ordering::Relaxed);
            if word >> SLOT_BITS == hash >> TAG_BITS & 0xf
                && let Some(found) = check(word & SLOT_MASK)
            {
                return Some(found);
            }
            hits &= hits - 1;
        }
        None
    }

    /// Writes an entry to the first lane that is free in `state`. For the writer.
    #[inline]
    pub(super) fn put(&self, State(state): State, entry: Entry) {
        let lane = (state >> LANES).trailing_ones() as usize;
        self.slots[lane].store(entry.word(), Ordering::Relaxed);
        let shift = lane % TAGS_A_WORD * TAG_BITS as usize;
        let mask = 0xff << shift;
        let tag = u64::from(entry.hash as u8) << shift;
        if lane < TAGS_A_WORD {
            self.tags.store(self.tags.load(Ordering::Relaxed) & !mask | tag, Ordering::Relaxed);
        } else {
            let tags = u64::from(self.more_tags.load(Ordering::Relaxed)) & !mask | tag;
            self.more_tags.store(tags as u32, Ordering::Relaxed);
        }
        self.state.store(state | (1 << LANES | entry.last_bit()) << lane, Ordering::Release);
    }

    /// Removes an entry. Returns `false` if it is not in this bucket. For the writer.
    #[inline]
    pub(super) fn remove(&self, entry: Entry) -> bool {
        let state = self.state();
        let mut hits = self.hits(state, entry.hash);
        while hits != 0 {
            let lane = hits.trailing_zeros();
            if self.slots[lane as usize].load(Ordering::Relaxed) == entry.word() {
                self.state.store(state.0 & !((1 << LANES | 1) << lane), Ordering::Release);
                return true;
            }
            hits &= hits - 1;
        }
        false
    }

    /// Increments or decrements the count of passed entries. For the writer.
    pub(super) fn count_passed(&self, more: bool) {
        let state = self.state.load(Ordering::Relaxed);
        if state / PASSED < PASSED_MAX {
            self.state.store(if more { state + PASSED } else { state - PASSED }, Ordering::Release);
        }
    }

    /// All entries, with the lowest [`KEPT_BITS`] of their hashes. For the writer.
    #[inline]
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry> {
        let state = self.state.load(Ordering::Relaxed);
        let mut taken = (state & TAKEN) >> LANES;
        let mut tags = [0; 2 * TAGS_A_WORD];
        tags[..TAGS_A_WORD].copy_from_slice(&self.tags.load(Ordering::Relaxed).to_le_bytes());
        tags[TAGS_A_WORD..LANES].copy_from_slice(&self.more_tags.load(Ordering::Relaxed).to_le_bytes());
        std::iter::from_fn(move || {
            let lane = (taken != 0).then_some(taken.trailing_zeros() as usize)?;
            taken &= taken - 1;
            let word = self.slots[lane].load(Ordering::Relaxed);
            let hash = u32::from(tags[lane]) | word >> SLOT_BITS << TAG_BITS | (state >> lane & 1) << (KEPT_BITS - 1);
            Some(Entry { hash, slot: word & SLOT_MASK })
        })
    }
}

impl Draft {
    /// Adds an entry. If the bucket is full, counts it as passed and returns `false`.
    #[inline]
    pub(super) fn put(&mut self, entry: Entry) -> bool {
        let lane = usize::from(self.taken);
        let Some(free) = self.slots.get_mut(lane) else {
            self.passed = self.passed.saturating_add(1);
            return false;
        };
        *free = entry.word();
        self.tags[lane] = entry.hash as u8;
        self.last_bits |= (entry.last_bit() as u16) << lane;
        self.taken += 1;
        true
    }
}

impl From<&Draft> for Bucket {
    #[inline]
    fn from(draft: &Draft) -> Self {
        let word = |first: usize, count: usize| {
            (0..count).fold(0, |word, lane| word | u64::from(draft.tags[first + lane]) << (lane * TAG_BITS as usize))
        };
        let taken = (1 << draft.taken) - 1;
        Self {
            tags: word(0, TAGS_A_WORD).into(),
            more_tags: (word(TAGS_A_WORD, LANES - TAGS_A_WORD) as u32).into(),
            state: (u32::from(draft.passed) * PASSED + (taken << LANES) + u32::from(draft.last_bits)).into(),
            slots: draft.slots.map(AtomicU32::new),
        }
    }
}
