//! The blocks that a sampled holder lists besides its landmarks: of each kind the newest, as far as there is room.

use weft_types::IndexKey;

use super::newest::Newest;

/// Why a block is listed although it may be no landmark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Extra {
    /// It is of a value, which has no chain of blocks to be found by.
    Value,
    /// It is an [opening](super::Openings).
    Opening,
}

/// The extras of one holder.
#[derive(Debug, Default)]
pub(super) struct Extras {
    pub(super) values: Newest,
    pub(super) openings: Newest,
    /// Blocks of values that had to make room. Prompts that lose their opening are still found by landmarks.
    pub(super) dropped_values: u64,
}

impl Extras {
    /// Adds a key as the newest of its kind.
    pub(super) fn insert(&mut self, key: IndexKey, extra: Extra) {
        self.remove(&key);
        match extra {
            Extra::Value => self.values.insert(key),
            Extra::Opening => self.openings.insert(key),
        }
    }

    /// Removes a key; `false` if it was not here.
    pub(super) fn remove(&mut self, key: &IndexKey) -> bool {
        self.values.remove(key) || self.openings.remove(key)
    }

    /// Drops the oldest keys if there are too many, and returns them.
    pub(super) fn trim(&mut self) -> Vec<IndexKey> {
        let mut dropped = self.values.trim();
        self.dropped_values += dropped.len() as u64;
        dropped.extend(self.openings.trim());
        dropped
    }

    pub(super) fn clear(&mut self) {
        self.values.clear();
        self.openings.clear();
    }

    pub(super) fn contains(&self, key: &IndexKey) -> bool {
        self.values.contains(key) || self.openings.contains(key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = IndexKey> {
        self.values.keys().chain(self.openings.keys())
    }
}
