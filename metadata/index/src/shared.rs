//! State shared by the writer and the readers of an index.

use crate::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use crate::sets::{Sets, place};
use crate::slab::Slab;
use crate::table::Table;

pub(crate) struct Shared {
    pub(crate) slab: Slab,
    pub(crate) table: ArcSwap<Table>,
    pub(crate) sets: Sets,
    pub(crate) retired: Retired,
    /// Incremented whenever numbers of retired holders become free. A lookup that began before may mix two holders with
    /// the same number, so it has to start again.
    pub(crate) reuse_epoch: AtomicU64,
    pub(crate) recency: Recency,
}

/// Bitmap of retired holders, which are left out of answers although the sweep has not removed all their blocks yet.
pub(crate) struct Retired {
    any: AtomicBool,
    words: Box<[AtomicU64]>,
}

/// Whether recency is tracked, and the tick with which stored and matched blocks are stamped.
pub(crate) struct Recency {
    pub(crate) tracked: bool,
    pub(crate) tick: AtomicU32,
}

impl Retired {
    const WORDS: usize = (1 << 16) / 64;

    pub(crate) fn new() -> Self {
        Self { any: AtomicBool::new(false), words: (0..Self::WORDS).map(|_| AtomicU64::new(0)).collect() }
    }

    pub(crate) const fn bytes() -> usize {
        Self::WORDS * size_of::<u64>()
    }

    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Acquire)
    }

    #[inline]
    pub(crate) fn contains(&self, number: u16) -> bool {
        let (word, bit) = place(number);
        self.any() && self.words[word].load(Ordering::Relaxed) & bit != 0
    }

    /// Bits of 64 holder numbers. A reader that finds a bit cleared also sees the increment of [`Shared::reuse_epoch`]
    /// that came before it.
    pub(crate) fn word(&self, at: usize) -> u64 {
        self.words[at].load(Ordering::Acquire)
    }

    pub(crate) fn insert(&self, number: u16) {
        let (word, bit) = place(number);
        self.words[word].fetch_or(bit, Ordering::Relaxed);
        self.any.store(true, Ordering::Release);
    }

    pub(crate) fn remove(&self, number: u16) {
        let (word, bit) = place(number);
        self.words[word].fetch_and(!bit, Ordering::Release);
        let none = self.words.iter().all(|word| word.load(Ordering::Relaxed) == 0);
        self.any.store(!none, Ordering::Release);
    }

    /// Ascending.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        let words = if self.any() { &*self.words } else { &[] };
        words.iter().enumerate().flat_map(|(at, word)| {
            let bits = word.load(Ordering::Relaxed);
            let between = bits.trailing_zeros()..u64::BITS - bits.leading_zeros();
            between.filter(move |bit| bits >> bit & 1 == 1).map(move |bit| crate::sets::number(at, bit))
        })
    }
}
