//! A block that waits for the tier below. It is not pinned meanwhile, so that stores find room however slow that tier is.

use std::sync::{Arc, Weak};

use weft_attach::SlotRef;

use crate::disk::Candidate;
use crate::{Arena, PinnedBlock};

/// An open offer. Dropping it settles it.
#[derive(Debug)]
pub struct OfferedBlock {
    /// What is known of it.
    pub candidate: Candidate,
    /// Its size.
    pub bytes: u64,
    arena: Weak<Arena>,
    slot: SlotRef,
}

impl OfferedBlock {
    /// Takes up to `max` offers of an arena: see [`crate::HostTier::open_offers`].
    #[must_use]
    pub fn take(arena: &Arc<Arena>, max: usize) -> Vec<Self> {
        let offers = arena.tier().open_offers(max);
        let bytes = arena.region().geometry().block_bytes;
        offers
            .into_iter()
            .map(|(candidate, slot)| Self { candidate, bytes, arena: Arc::downgrade(arena), slot })
            .collect()
    }

    /// Its arena, unless that is gone.
    #[must_use]
    pub fn arena(&self) -> Option<Arc<Arena>> {
        self.arena.upgrade()
    }

    /// Whether both are of one arena.
    #[must_use]
    pub fn is_beside(&self, other: &Self) -> bool {
        self.arena.ptr_eq(&other.arena)
    }

    /// Pins it, unless it has left its slot.
    #[must_use]
    pub fn pin(&self) -> Option<PinnedBlock> {
        self.arena()?.pin(&self.candidate.block).filter(|pinned| pinned.slot() == self.slot)
    }
}

impl Drop for OfferedBlock {
    fn drop(&mut self) {
        if let Some(arena) = self.arena() {
            arena.tier().settle_offer(self.slot);
        }
    }
}
