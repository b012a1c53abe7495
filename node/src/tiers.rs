//! The tiers of a node: host memory, its disk, and its access to the bucket.

use std::sync::Arc;

use weft_types::BlockHash;

use crate::arenas::Arenas;
use crate::disk::{Disk, OpenDrives};
use crate::object::Objects;

/// All tiers. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Tiers {
    pub(crate) arenas: Arc<Arenas>,
    pub(crate) disk: Option<Arc<Disk>>,
    /// Not reported to metadata, since all nodes share it.
    pub(crate) objects: Option<Arc<Objects>>,
}

impl Tiers {
    /// Blocks in host memory, and those that are listed there because an engine backs them.
    pub(crate) fn host_blocks(&self) -> u64 {
        self.arenas
            .all()
            .iter()
            .map(|arena| arena.tier().held())
            .map(|held| (held.complete + held.on_device) as u64)
            .sum()
    }

    /// Whether a block is in host memory, on a device that backs it, or on disk.
    pub(crate) fn has(&self, block: &BlockHash) -> bool {
        self.arenas.all().iter().any(|arena| arena.tier().lists(block))
            || self.disk_tier().is_some_and(|disk| disk.contains(block))
    }

    /// The drives of the disk tier that are in use.
    pub(crate) fn disk_tier(&self) -> Option<OpenDrives> {
        self.disk.as_ref()?.tier()
    }
}
