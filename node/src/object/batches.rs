//! The packs that wait to be written, and which of their blocks are still wanted.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use tokio::time::Instant;
use weft_store::disk::Admission;
use weft_store::disk::format::{FooterEntry, Space};
use weft_types::IndexKey;

use super::pack::{LINGER, PACK_BYTES, Pack};

/// Most bytes waiting or being written: four packs. Blocks offered beyond that are not taken.
pub(super) const WAITING_BYTES_MAX: u64 = 4 * PACK_BYTES;

/// Packs that are being filled or written.
#[derive(Debug)]
pub(super) struct Batches {
    pub(super) admission: Admission,
    packs: Vec<(Pack, Instant)>,
    /// Blocks of these packs and of the one being written, each with the name of the pack that has its latest copy.
    pub(super) waiting: HashMap<IndexKey, Arc<str>>,
    pub(super) waiting_bytes: u64,
    /// Number of times that all waiting packs were dropped.
    pub(super) drops: u64,
}

impl Batches {
    pub(super) fn new(admission: Admission) -> Self {
        Self { admission, packs: Vec::new(), waiting: HashMap::new(), waiting_bytes: 0, drops: 0 }
    }

    /// The pack that is being filled for this space; starts one if there is none.
    pub(super) fn open(&mut self, space: &Space) -> &mut Pack {
        let open = self.packs.iter().position(|(pack, _)| pack.space() == space && !pack.is_full());
        let at = open.unwrap_or_else(|| {
            self.packs.push((Pack::new(space.clone()), Instant::now()));
            self.packs.len() - 1
        });
        &mut self.packs[at].0
    }

    /// Takes a pack that is full or old enough, or just `any`.
    pub(super) fn take(&mut self, any: bool) -> Option<Pack> {
        let due = |(pack, since): &(Pack, Instant)| any || pack.is_full() || since.elapsed() >= LINGER;
        let at = self.packs.iter().position(due)?;
        Some(self.packs.remove(at).0)
    }

    /// Releases a pack that is no longer waiting. Returns the entries of blocks that were removed or replaced in the
    /// meantime.
    pub(super) fn done<'a>(&mut self, name: &Arc<str>, bytes: u64, entries: &'a [FooterEntry]) -> Vec<&'a FooterEntry> {
        self.waiting_bytes -= bytes;
        let waits = |entry: &&FooterEntry| self.waiting.get(&entry.block.index_key()) == Some(name);
        let (waited, removed): (Vec<&FooterEntry>, Vec<_>) = entries.iter().partition(waits);
        for entry in &waited {
            _ = self.waiting.remove(&entry.block.index_key());
        }
        removed
    }

    /// Keeps a block from being written; `false` if it did not wait.
    pub(super) fn remove(&mut self, key: &IndexKey) -> bool {
        self.waiting.remove(key).is_some()
    }

    /// Those of a pack's blocks that were removed or replaced since it took them.
    pub(super) fn removed(&self, pack: &Pack) -> HashSet<IndexKey> {
        let keys = pack.entries().iter().map(|entry| entry.block.index_key());
        keys.filter(|key| self.waiting.get(key) != Some(pack.name())).collect()
    }

    /// Keeps all blocks from being written.
    pub(super) fn drop_all(&mut self) {
        self.drops += 1;
        for (pack, _) in std::mem::take(&mut self.packs) {
            self.done(pack.name(), pack.bytes(), pack.entries());
        }
    }
}
