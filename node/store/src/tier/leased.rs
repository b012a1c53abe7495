//! Blocks that leases keep from eviction: at most half of all slots, or other stores would find no room.
//!
//! If leases pin more than that, the blocks that come first are kept: a prompt is loaded from its front, and the rest
//! is worth nothing without it.

use hashbrown::HashMap;
use weft_types::IndexKey;

/// Blocks that leases pin, in the order of metadata: lease by lease, and each lease from the front of its prompt.
#[derive(Debug, Default)]
pub struct LeasedKeys(HashMap<IndexKey, u32>);

impl LeasedKeys {
    /// No leased blocks.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Number of pinned blocks.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether a lease pins this block.
    #[must_use]
    pub fn contains(&self, key: &IndexKey) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn in_order(&self) -> Vec<IndexKey> {
        let mut keys: Vec<_> = self.0.keys().copied().collect();
        keys.sort_by_cached_key(|key| self.0[key]);
        keys
    }

    /// Position of a block among them.
    pub(super) fn place(&self, key: &IndexKey) -> Option<u32> {
        self.0.get(key).copied()
    }
}

impl FromIterator<IndexKey> for LeasedKeys {
    fn from_iter<I: IntoIterator<Item = IndexKey>>(keys: I) -> Self {
        let mut places = HashMap::new();
        for (key, place) in keys.into_iter().zip(0..) {
            // If several leases pin a block, the first counts.
            places.entry(key).or_insert(place);
        }
        Self(places)
    }
}
