//! The newest of some blocks, as far as there is room.

use std::collections::HashMap;

use weft_types::IndexKey;

/// Most blocks of one holder: 1 Mi, which take up to 50 MiB here. Parts of values have megabytes.
const BLOCKS_MAX: usize = 1 << 20;

/// When there are too many, one in so many is dropped at once, since finding the oldest visits all.
const DROPPED_SHARE: usize = 16;

/// A bounded set that drops its oldest keys.
#[derive(Debug)]
pub(super) struct Newest {
    /// Each key with the number of its insertion.
    keys: HashMap<IndexKey, u64>,
    inserted: u64,
    max: usize,
}

impl Default for Newest {
    fn default() -> Self {
        Self { keys: HashMap::new(), inserted: 0, max: BLOCKS_MAX }
    }
}

impl Newest {
    /// Sets the bound, which the next [`Newest::trim`] applies.
    pub(super) fn allow(&mut self, max: u64) {
        self.max = usize::try_from(max).unwrap_or(usize::MAX).min(BLOCKS_MAX);
    }

    /// Adds a key as the newest.
    pub(super) fn insert(&mut self, key: IndexKey) {
        self.inserted += 1;
        self.keys.insert(key, self.inserted);
    }

    /// Removes a key; `false` if it was not here.
    pub(super) fn remove(&mut self, key: &IndexKey) -> bool {
        self.keys.remove(key).is_some()
    }

    /// Drops the oldest keys if there are too many, and returns them.
    pub(super) fn trim(&mut self) -> Vec<IndexKey> {
        if self.keys.len() <= self.max {
            return Vec::new();
        }
        let surplus = self.keys.len() - self.max + self.max / DROPPED_SHARE;
        let mut numbers: Vec<u64> = self.keys.values().copied().collect();
        let last = *numbers.select_nth_unstable(surplus - 1).1;
        self.keys.extract_if(|_, number| *number <= last).map(|(key, _)| key).collect()
    }

    pub(super) fn clear(&mut self) {
        self.keys = HashMap::new();
    }

    pub(super) fn contains(&self, key: &IndexKey) -> bool {
        self.keys.contains_key(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = IndexKey> {
        self.keys.keys().copied()
    }

    pub(super) fn len(&self) -> usize {
        self.keys.len()
    }
}
