//! What it takes to move the blocks of a tier whose memory was given up: to the tier that replaces it, or to the one
//! below.

use weft_attach::SlotIndex;
use weft_types::{BlockHash, Owner};

use super::{HostTier, Reservation};

impl HostTier {
    /// Number of slots that can be given out without evicting a block.
    #[must_use]
    pub fn room(&self) -> usize {
        self.free.len() + (self.ready - self.fresh) as usize
    }

    /// Reserves a slot for a block that comes from the tier which this one replaces. That is no [use](HostTier::traffic).
    pub fn reserve_moved(&mut self, owner: Owner, block: &BlockHash) -> Reservation {
        match self.find(block) {
            Some(_) => Reservation::Present,
            None => self.reserve_new(owner, block, false),
        }
    }

    /// The slot of a complete block, and how many pins it has.
    #[must_use]
    pub fn pins_of(&self, block: &BlockHash) -> Option<(SlotIndex, u32)> {
        let slot = self.find(block)?;
        Some((slot, self.slots[slot.index()].kept()?.pins))
    }

    /// Queues a block for the tier below, as if it were about to be evicted.
    pub fn offer_leaving(&mut self, block: &BlockHash) {
        if let Some(slot) = self.find(block)
            && self.slots[slot.index()].kept().is_some_and(|kept| !kept.offered)
        {
            self.offer_before_eviction(slot);
        }
    }

    /// Number of blocks that the tier below has neither pinned nor declined yet.
    #[must_use]
    pub fn queued_offers(&self) -> usize {
        self.waiting
    }

    /// Blocks that were stored or requested since the start.
    #[must_use]
    pub fn traffic(&self) -> u64 {
        self.traffic
    }
}
