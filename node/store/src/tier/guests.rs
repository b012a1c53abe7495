//! Memory that nodes lend to each other (docs/adr/0069). A tier *lodges* the blocks that it is about to evict at a peer
//! with room, where they are *guests*.
//!
//! # Invariants
//! - lodging changes nothing of what a tier keeps, or in which order it evicts;
//! - a guest takes only a free slot or that of another guest, and makes room before any block of this host;
//! - a guest is offered neither to a peer nor to the tier below, until an engine here has used it. So no block circles.

use weft_attach::SlotIndex;
use weft_types::{BlockHash, Owner};

use super::offers::{NEW_SHARE, window};
use super::{HostTier, Reservation, Vacancy};
use crate::disk::Candidate;

impl HostTier {
    /// Whether it is nearly full of this host's own blocks.
    #[must_use]
    pub fn is_about_to_evict(&self) -> bool {
        self.lacking_room() > 0 && self.ready as usize == self.slots.len()
    }

    /// Whether so many blocks have come since the last search that [`HostTier::to_lodge`] may find further ones.
    #[must_use]
    pub fn is_lodging_due(&self) -> bool {
        self.is_about_to_evict() && self.new_since_lodging >= (window(self.slots.len()) / NEW_SHARE).max(1)
    }

    /// The blocks that are about to be lost, in the order of their eviction. The tier below has declined them, or taken them.
    pub fn to_lodge(&mut self) -> Vec<Candidate> {
        self.new_since_lodging = 0;
        let mut coldest = Vec::new();
        self.policy.coldest(self.lacking_room(), &mut |slot| coldest.push(slot));
        let is_lost = |at: &SlotIndex| {
            let slot = &self.slots[at.index()];
            let is_settled = |kept: &super::Kept| self.to_offer.is_none() || kept.offered && kept.open_offers == 0;
            let has_no_copy = !self.spares.contains(*at) && !slot.notes.is_lodged;
            has_no_copy && slot.is_evictable() && slot.kept().is_some_and(is_settled)
        };
        coldest.into_iter().filter(is_lost).filter_map(|slot| self.candidate_in(slot)).collect()
    }

    /// Notes whether a peer has these blocks as its guests, or is about to fetch them. That does not cede them.
    pub fn note_lodged(&mut self, blocks: &[BlockHash], is_lodged: bool) {
        if !is_lodged {
            self.new_since_lodging += blocks.len();
        }
        for block in blocks {
            if let Some(notes) = self.notes_mut(&block.index_key()) {
                notes.is_lodged = is_lodged;
            }
        }
    }

    /// What further guests would get.
    #[must_use]
    pub fn vacancy(&self) -> Vacancy {
        if !self.free.is_empty() || (self.fresh as usize) < self.slots.len() || self.spares.has_departed_guest() {
            return Vacancy::Free;
        }
        let oldest = self.spares.next_guest().and_then(|slot| self.slots[slot.index()].kept());
        oldest.map_or(Vacancy::None, |kept| Vacancy::AfterGuests(self.now - kept.stored_at))
    }

    /// Reserves a slot for a guest. A block that is here already is no longer spare for the peer's sake, and counts
    /// as new: else a prompt that has grown since would lose its beginning first.
    pub fn reserve_guest(&mut self, owner: Owner, block: &BlockHash) -> Reservation {
        if let Some(notes) = self.notes_mut(&block.index_key()) {
            notes.is_ceded = false;
            self.review_spare_of(block);
            self.renew_guest(block);
            return if self.lists(block) { Reservation::Present } else { Reservation::Pending };
        }
        let account = self.owned.tenants.account(owner);
        let victim = if self.must_make_room(account) {
            self.oldest_guest_of(account)
        } else if self.room() == 0 {
            self.spares.next_guest()
        } else {
            return self.reserve_vacant(owner, block);
        };
        let Some(victim) = victim else { return Reservation::Full };
        self.evict(victim);
        // Above its quota, the tenant's next block to go may be one of this host.
        if self.must_make_room(account) { Reservation::Full } else { self.reserve_vacant(owner, block) }
    }

    fn reserve_vacant(&mut self, owner: Owner, block: &BlockHash) -> Reservation {
        let reservation = self.reserve_new(owner, block, false);
        if let Reservation::Granted(at) = reservation {
            self.slots[at.slot.index()].notes.is_guest = true;
            self.traffic += 1;
        }
        reservation
    }

    /// Makes guests of all blocks, since their engines are gone. The tier below is offered those that it has not seen.
    pub fn disown(&mut self) {
        let mut coldest = Vec::new();
        self.policy.coldest(self.slots.len(), &mut |slot| coldest.push(slot));
        self.offer_coldest(&coldest);
        self.note_new_offers();
        for slot in coldest {
            self.slots[slot.index()].notes.is_guest = true;
            self.review_spare(slot);
        }
    }

    /// The guests that no other node has fetched since, the newest first.
    #[must_use]
    pub fn guests(&self) -> Vec<Candidate> {
        let mut guests: Vec<_> = self.spares.staying_guests().filter_map(|slot| self.candidate_in(slot)).collect();
        guests.reverse();
        guests
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
