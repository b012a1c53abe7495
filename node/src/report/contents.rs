//! The source of truth for a holder's blocks: the arenas, the disk tier, or an engine's statements about its device
//! memory.

use std::sync::Arc;

use parking_lot::Mutex;
use weft_index::Change;
use weft_store::disk::format::Space;
use weft_store::{Arena, TierChange};
use weft_types::{BlockHash, Checksum, IndexKey};

use super::extras::Extra;
use super::{DeviceHeld, Openings};
use crate::arenas::{Arenas, beside_the_worker};
use crate::disk::Disk;

/// A change, and whether it stores an extra.
pub(super) type Changed = (Change, Option<Extra>);

/// The blocks that a holder has, and their changes. Extras are told apart only `with_extras`.
pub(super) trait Contents: Send + Sync {
    /// Changes since the last call; `None` if there were too many to keep. Then only [`Contents::cut`] shows the state.
    fn take_changes(&self, with_extras: bool) -> Option<Vec<Changed>>;

    /// Passes all blocks to `each`, and takes the changes since the last call. For each block, both are consistent with
    /// each other. `None` if there were too many changes to keep.
    fn cut(&self, with_extras: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>>;

    /// Passes the extras to `each`, the oldest first as far as that is known.
    fn extras(&self, _each: &mut dyn FnMut(IndexKey, Extra)) {}

    /// A number that grows whenever more of the blocks that were here already are known to be those of values.
    fn value_contracts(&self) -> usize {
        0
    }
}

/// The disk tier. It stores only a checksum of each block's contract: the arenas show which are those of values.
pub(super) struct DiskContents {
    disk: Arc<Disk>,
    arenas: Arc<Arenas>,
    openings: Arc<Openings>,
    /// Contracts of all arenas of values since the start.
    of_values: Mutex<Vec<Checksum>>,
}

/// Host memory.
pub(super) struct HostContents {
    pub(super) arenas: Arc<Arenas>,
    pub(super) openings: Arc<Openings>,
}

impl HostContents {
    fn classify(&self, changes: Vec<TierChange>, with_extras: bool) -> Vec<Changed> {
        let of_values = if with_extras { value_arenas(&self.arenas) } else { Vec::new() };
        classify(changes, |block| match of_values.iter().any(|arena| arena.tier().contains(block)) {
            true => Some(Extra::Value),
            false => (with_extras && self.openings.contains(block)).then_some(Extra::Opening),
        })
    }
}

impl Contents for HostContents {
    fn take_changes(&self, with_extras: bool) -> Option<Vec<Changed>> {
        Some(self.classify(self.arenas.changes(|_| {})?, with_extras))
    }

    fn cut(&self, with_extras: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        // Takes a few nanoseconds per slot, during which the arena is locked.
        let changes = self.arenas.changes(|tier| tier.listed().for_each(|block| each(block.index_key())))?;
        Some(self.classify(changes, with_extras))
    }

    fn extras(&self, each: &mut dyn FnMut(IndexKey, Extra)) {
        for arena in self.arenas.all() {
            let is_of_values = weft_values::is_of_values(arena.contract());
            for block in arena.tier().listed() {
                if is_of_values {
                    each(block.index_key(), Extra::Value);
                } else if self.openings.contains(&block) {
                    each(block.index_key(), Extra::Opening);
                }
            }
        }
    }
}

impl DiskContents {
    pub(super) fn new(disk: Arc<Disk>, arenas: Arc<Arenas>, openings: Arc<Openings>) -> Self {
        Self { disk, arenas, openings, of_values: Mutex::default() }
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

    fn classify(&self, changes: Vec<TierChange>, with_extras: bool) -> Vec<Changed> {
        let contracts = if with_extras { self.of_values() } else { Vec::new() };
        let drives = self.disk.tier().filter(|_| !contracts.is_empty());
        let tiers = drives.as_ref().map_or(&[][..], |drives| drives.each());
        classify(changes, |block| match tiers.iter().any(|tier| tier.is_of(block, &contracts)) {
            true => Some(Extra::Value),
            false => (with_extras && self.openings.contains(block)).then_some(Extra::Opening),
        })
    }
}

impl Contents for DiskContents {
    fn take_changes(&self, with_extras: bool) -> Option<Vec<Changed>> {
        Some(self.classify(self.disk.take_changes()?, with_extras))
    }

    fn cut(&self, with_extras: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        // Iterating over millions of blocks takes long.
        let changes = beside_the_worker(|| self.disk.cut(|block| each(block.index_key())))?;
        Some(self.classify(changes, with_extras))
    }

    fn extras(&self, each: &mut dyn FnMut(IndexKey, Extra)) {
        let contracts = self.of_values();
        let Some(drives) = self.disk.tier() else { return };
        let mut visit = |block: &BlockHash, contract: Checksum| {
            if contracts.contains(&contract) {
                each(block.index_key(), Extra::Value);
            } else if self.openings.contains(block) {
                each(block.index_key(), Extra::Opening);
            }
        };
        for tier in drives.each() {
            beside_the_worker(|| tier.for_each(&mut visit));
        }
    }

    fn value_contracts(&self) -> usize {
        self.of_values().len()
    }
}

impl Contents for Mutex<DeviceHeld> {
    fn take_changes(&self, _with_extras: bool) -> Option<Vec<Changed>> {
        Some(self.lock().take_changes()?.into_iter().map(|change| (change, None)).collect())
    }

    fn cut(&self, _with_extras: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        let mut device = self.lock();
        device.blocks().for_each(each);
        Some(device.take_changes()?.into_iter().map(|change| (change, None)).collect())
    }
}

fn value_arenas(arenas: &Arenas) -> Vec<Arc<Arena>> {
    arenas.all().into_iter().filter(|arena| weft_values::is_of_values(arena.contract())).collect()
}

fn classify(changes: Vec<TierChange>, extra: impl Fn(&BlockHash) -> Option<Extra>) -> Vec<Changed> {
    let changed = |change| match change {
        TierChange::Stored(block) => (Change::Stored(block.index_key()), extra(&block)),
        TierChange::Removed(block) => (Change::Removed(block.index_key()), None),
    };
    changes.into_iter().map(changed).collect()
}
