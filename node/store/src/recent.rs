//! A table of hints about blocks that forgets the oldest ones.

use std::collections::HashMap;

/// Entries in a generation: 32,768, the blocks of twenty long prompts. At this limit, the older generation is forgotten.
pub(crate) const GENERATION_MAX: usize = 1 << 15;

/// Values by the [names](weft_types::BlockHash::name) of blocks.
#[derive(Debug, Default)]
pub(crate) struct Recent<V> {
    newer: HashMap<u64, V>,
    older: HashMap<u64, V>,
}

impl<V: Copy> Recent<V> {
    pub(crate) fn insert(&mut self, name: u64, value: V) {
        if self.newer.len() >= GENERATION_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(name, value);
    }

    pub(crate) fn get(&self, name: u64) -> Option<V> {
        self.newer.get(&name).or_else(|| self.older.get(&name)).copied()
    }

    pub(crate) fn take(&mut self, name: u64) -> Option<V> {
        let value = self.get(name)?;
        self.newer.remove(&name);
        self.older.remove(&name);
        Some(value)
    }
}
