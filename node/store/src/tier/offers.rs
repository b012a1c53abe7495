//! Blocks that the host tier offers to the tier below: those that were used or leased, at once, so that they outlive
//! this process; those that are about to be evicted; and all others when this process ends.

use std::collections::VecDeque;

use weft_attach::{SlotIndex, SlotRef};

use super::{HostTier, Pinned, Slot, State};
use crate::disk::Candidate;

/// One in so many slots counts as about to be evicted: an eighth, which leaves enough time to write them.
const WINDOW_SHARE: u32 = 8;

/// Most blocks that count as about to be evicted: 4,096, or 8 GiB in blocks of 2 MiB. Finding them takes some 0.1 ms,
/// while the tier is locked.
const WINDOW_MAX: u32 = 4_096;

/// Blocks that are about to be evicted are searched for again once one in so many of them may be new: an eighth. So
/// each new block costs a look at some eight slots, which takes 0.1 µs, however often offers are requested.
const NEW_SHARE: usize = 8;

/// One in so many slots may be pinned for the tier below at a time: an eighth. So stores find room however slow that
/// tier is.
const OFFERED_SHARE: usize = 8;

/// A block for the tier below, pinned for the caller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Offer {
    /// What is known of it.
    pub candidate: Candidate,
    /// Its slot and checksum.
    pub pinned: Pinned,
}

impl HostTier {
    /// Begins to queue blocks for a tier below.
    pub fn make_offers(&mut self) {
        self.to_offer.get_or_insert_default();
    }

    /// Pins up to `max` blocks that the tier below should store, and at most an eighth of all. Each is offered once
    /// after its first use, and once before it is evicted (again if it was used meanwhile). Empty before
    /// [`HostTier::make_offers`].
    pub fn offers(&mut self, max: usize) -> Vec<Offer> {
        let max = max.min((self.slots.len() / OFFERED_SHARE).max(1));
        let mut offers = Vec::new();
        while offers.len() < max {
            match self.to_offer.as_mut().and_then(VecDeque::pop_front) {
                // Blocks that left meanwhile are skipped.
                Some(at) => offers.extend(self.current(at).is_ok().then(|| self.offer(at.slot)).flatten()),
                None if self.look_ahead() => {}
                None => break,
            }
        }
        offers
    }

    /// Queues all blocks that leave this tier when its memory goes: each that was not offered yet, or was used; with
    /// `again`, those that the tier below did not take, too. Leased ones come first, then those that were requested,
    /// each from the latest on. Does nothing before [`HostTier::make_offers`].
    pub fn offer_rest(&mut self, again: bool) {
        if self.to_offer.is_none() {
            return;
        }
        self.to_offer = Some(VecDeque::new());
        for candidate in self.by_worth() {
            let Some(slot) = self.find(&candidate.block) else { continue };
            if again || candidate.used || self.slots[slot.index()].kept().is_some_and(|kept| !kept.shown) {
                self.offer_before_eviction(slot);
            }
        }
    }

    /// Notes that a complete block was requested, or that an engine tried to store it again.
    pub(super) fn note_use(&mut self, slot: SlotIndex) {
        let was_used = self.slots[slot.index()].kept().is_some_and(|kept| kept.used);
        self.change_kept(slot, |kept| {
            kept.used = true;
            kept.offered = false;
        });
        if !was_used {
            self.queue_offer(slot.index());
        }
    }

    /// Queues a complete block for the tier below because it is about to leave this one.
    pub(super) fn offer_before_eviction(&mut self, slot: SlotIndex) {
        if let State::Complete(kept) = &mut self.slots[slot.index()].state {
            kept.offered = true;
            self.queue_offer(slot.index());
        }
    }

    /// Queues the block in this slot for the tier below. If the queue is full, nothing is lost: the block is found
    /// again when it is about to be evicted.
    pub(super) fn queue_offer(&mut self, slot: usize) {
        let at = SlotRef {
            slot: SlotIndex(u32::try_from(slot).unwrap_or(u32::MAX)),
            generation: self.slots[slot].generation,
        };
        if let Some(to_offer) = self.to_offer.as_mut().filter(|to_offer| to_offer.len() < self.slots.len()) {
            to_offer.push_back(at);
        }
    }

    /// Queues the blocks that are about to be evicted and were not offered yet. `false` if there are none, or if it is
    /// too early to search again.
    fn look_ahead(&mut self) -> bool {
        let slots = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        let window = (slots / WINDOW_SHARE).clamp(1, WINDOW_MAX) as usize;
        let room = self.room();
        if self.to_offer.is_none() || room >= window || self.new_since_look < (window / NEW_SHARE).max(1) {
            return false;
        }
        self.new_since_look = 0;
        let mut new = Vec::new();
        self.policy.coldest(window - room, &mut |slot| {
            if self.slots[slot.index()].kept().is_some_and(|kept| !kept.offered) {
                new.push(slot);
            }
        });
        for slot in &new {
            self.offer_before_eviction(*slot);
        }
        !new.is_empty()
    }

    fn offer(&mut self, slot: SlotIndex) -> Option<Offer> {
        let pinned = self.pin_slot(slot)?;
        let Slot { block, owner, state, .. } = &mut self.slots[slot.index()];
        let State::Complete(kept) = state else { return None };
        kept.shown = true;
        let candidate = Candidate { block: *block, owner: *owner, used: kept.used, leased: false };
        Some(Offer { candidate: Candidate { leased: self.claim_on(&candidate.block).is_some(), ..candidate }, pinned })
    }
}
