//! The source of truth for a holder's blocks: the arenas, the disk tier, or an engine's statements about its device
//! memory.

use std::sync::Arc;

use parking_lot::Mutex;
use weft_index::Change;
use weft_store::disk::format::Space;
use weft_store::{Arena, TierChange};
use weft_types::{BlockHash, Checksum, IndexKey};

use super::DeviceHeld;
use crate::arenas::{Arenas, beside_the_worker};
use crate::disk::Disk;

/// A change, and whether it stores a block of a value. Values have no chain of blocks, and so no landmarks.
pub(super) type Changed = (Change, bool);

/// The blocks that a holder has, and their changes. Blocks of values are told apart only `with_values`.
pub(super) trait Contents: Send + Sync {
    /// Changes since the last call; `None` if there were too many to keep. Then only [`Contents::cut`] shows the state.
    fn take_changes(&self, with_values: bool) -> Option<Vec<Changed>>;

    /// Passes all blocks to `each`, and takes the changes since the last call. For each block, both are consistent with
    /// each other. `None` if there were too many changes to keep.
    fn cut(&self, with_values: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>>;

    /// Passes the blocks of values to `each`, the oldest first as far as that is known.
    fn values(&self, _each: &mut dyn FnMut(IndexKey)) {}

    /// A number that grows whenever more of the blocks that were here already are known to be those of values.
    fn value_contracts(&self) -> usize {
        0
    }
}

/// The disk tier. It stores only a checksum of each block's contract: the arenas show which are those of values.
pub(super) struct DiskContents {
    disk: Arc<Disk>,
    arenas: Arc<Arenas>,
    /// Contracts of all arenas of values since the start.
    of_values: Mutex<Vec<Checksum>>,
}

impl Contents for Arenas {
    fn take_changes(&self, with_values: bool) -> Option<Vec<Changed>> {
        Some(in_arenas(self, self.changes(|_| {})?, with_values))
    }

    fn cut(&self, with_values: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        // Takes a few nanoseconds per slot, during which the arena is locked.
        let changes = self.changes(|tier| tier.blocks().for_each(|block| each(block.index_key())))?;
        Some(in_arenas(self, changes, with_values))
    }

    fn values(&self, each: &mut dyn FnMut(IndexKey)) {
        for arena in value_arenas(self) {
            for block in arena.tier().blocks() {
                each(block.index_key());
            }
        }
    }
}

impl DiskContents {
    pub(super) fn new(disk: Arc<Disk>, arenas: Arc<Arenas>) -> Self {
        Self { disk, arenas, of_values: Mutex::default() }
    }

    fn of_values(&self) -> Vec<Checksum> {
        let mut known = self.of_values.lock();
        for arena in value_arenas(&self.arenas) {
            let contract = Space::of(arena.contract()).contract;
            if !known.contains(&contract) {
                known.push(contract);
            }
        }
        known.clone()
    }

    fn classify(&self, changes: Vec<TierChange>, with_values: bool) -> Vec<Changed> {
        let contracts = if with_values { self.of_values() } else { Vec::new() };
        let drives = self.disk.tier().filter(|_| !contracts.is_empty());
        let tiers = drives.as_ref().map_or(&[][..], |drives| drives.each());
        classify(changes, |block| tiers.iter().any(|tier| tier.is_of(block, &contracts)))
    }
}

impl Contents for DiskContents {
    fn take_changes(&self, with_values: bool) -> Option<Vec<Changed>> {
        Some(self.classify(self.disk.take_changes()?, with_values))
    }

    fn cut(&self, with_values: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        // Iterating over millions of blocks takes long.
        let changes = beside_the_worker(|| self.disk.cut(|block| each(block.index_key())))?;
        Some(self.classify(changes, with_values))
    }

    fn values(&self, each: &mut dyn FnMut(IndexKey)) {
        let contracts = self.of_values();
        let Some(drives) = self.disk.tier().filter(|_| !contracts.is_empty()) else { return };
        for tier in drives.each() {
            beside_the_worker(|| tier.for_each_of(&contracts, &mut |block| each(block.index_key())));
        }
    }

    fn value_contracts(&self) -> usize {
        self.of_values().len()
    }
}

impl Contents for Mutex<DeviceHeld> {
    fn take_changes(&self, _with_values: bool) -> Option<Vec<Changed>> {
        Some(self.lock().take_changes()?.into_iter().map(|change| (change, false)).collect())
    }

    fn cut(&self, _with_values: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        let mut device = self.lock();
        device.blocks().for_each(each);
        Some(device.take_changes()?.into_iter().map(|change| (change, false)).collect())
    }
}

fn value_arenas(arenas: &Arenas) -> Vec<Arc<Arena>> {
    arenas.all().into_iter().filter(|arena| weft_values::is_of_values(arena.contract())).collect()
}

fn in_arenas(arenas: &Arenas, changes: Vec<TierChange>, with_values: bool) -> Vec<Changed> {
    let of_values = if with_values { value_arenas(arenas) } else { Vec::new() };
    classify(changes, |block| of_values.iter().any(|arena| arena.tier().contains(block)))
}

fn classify(changes: Vec<TierChange>, is_value: impl Fn(&BlockHash) -> bool) -> Vec<Changed> {
    let changed = |change| match change {
        TierChange::Stored(block) => (Change::Stored(block.index_key()), is_value(&block)),
        TierChange::Removed(block) => (Change::Removed(block.index_key()), false),
    };
    changes.into_iter().map(changed).collect()
}
