//! Blocks that the host tier offers to the tier below: those that were used, leased or backed, at once, so that they outlive
//! a crash; those that are about to be evicted, also for a tenant's quota or share; and all others when this process ends.
//! A block that is ceded to another node is offered there. A checkpoint that the next turns will [outdate](super::turns) is
//! not offered at once.

use std::collections::VecDeque;

use weft_attach::{SlotIndex, SlotRef};
use weft_types::{BlockHash, Owner};

use super::{HostTier, Notes, Pinned, Slot, State};
use crate::disk::Candidate;

/// One in so many slots counts as about to be evicted: an eighth, which leaves enough time to write them.
const WINDOW_SHARE: usize = 8;

/// Most blocks that count as about to be evicted: 4,096, or 8 GiB in blocks of 2 MiB. Finding them takes some 0.1 ms,
/// while the tier is locked.
const WINDOW_MAX: usize = 4_096;

/// Blocks that are about to be evicted are searched for again once one in so many of them may be new: an eighth. So
/// each new block costs a look at some eight slots, which takes 0.1 µs, however often offers are requested.
pub(super) const NEW_SHARE: usize = 8;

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

    /// Takes up to `max` blocks that the tier below should store, each to be [settled](HostTier::settle_offer). A block is
    /// offered once after its first use, and once before it is evicted (again if it was used meanwhile). Empty before
    /// [`HostTier::make_offers`].
    pub fn open_offers(&mut self, max: usize) -> Vec<(Candidate, SlotRef)> {
        let mut offers = Vec::new();
        while offers.len() < max {
            match self.to_offer.as_mut().and_then(VecDeque::pop_front) {
                Some(at) if self.is_complete(at) => offers.extend(self.candidate_in(at.slot).map(|one| (one, at))),
                Some(_) => {}
                None if self.look_ahead() => {}
                None => break,
            }
        }
        offers
    }

    /// The tier below has pinned a block, or declined it.
    pub fn settle_offer(&mut self, at: SlotRef) {
        self.settled_at = self.now;
        self.new_since_lodging += 1;
        if self.is_complete(at) {
            self.change_kept(at.slot, |kept| {
                kept.shown = true;
                kept.open_offers = kept.open_offers.saturating_sub(1);
            });
        }
    }

    /// As [`HostTier::open_offers`], but pins and settles them at once, and so takes at most an eighth of all blocks.
    pub fn offers(&mut self, max: usize) -> Vec<Offer> {
        let mut offers = Vec::new();
        for (candidate, at) in self.open_offers(max.min((self.slots.len() / OFFERED_SHARE).max(1))) {
            offers.extend(self.pin_slot(at.slot).map(|pinned| Offer { candidate, pinned }));
            self.settle_offer(at);
        }
        offers
    }

    /// Wakes the tier below, where no change is logged that would.
    pub(super) fn note_new_offers(&mut self) {
        if self.to_offer.is_some() {
            self.changes.notify();
        }
    }

    /// Queues all blocks that leave this tier when its memory goes: each that was not offered yet, or was used; with
    /// `again`, those that the tier below did not take, too. Leased ones come first, then those that were requested,
    /// each from the latest on. Does nothing before [`HostTier::make_offers`].
    pub fn offer_rest(&mut self, again: bool) {
        let Some(queued) = self.to_offer.as_mut().map(std::mem::take) else { return };
        for at in queued {
            if self.is_complete(at) {
                self.change_kept(at.slot, |kept| kept.open_offers = kept.open_offers.saturating_sub(1));
            }
        }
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
        self.slots[slot.index()].notes.note_use();
        self.change_kept(slot, |kept| {
            kept.used = true;
            kept.offered = false;
        });
        if !was_used {
            self.offer_ahead(slot);
        }
    }

    /// Queues a complete block for the tier below, so that it outlives a crash.
    pub(super) fn offer_ahead(&mut self, slot: SlotIndex) {
        if !self.checkpoints.is_provisional(&self.slots[slot.index()].block) {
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
            if self.waiting == 0 {
                self.settled_at = self.now;
            }
            self.change_kept(at.slot, |kept| kept.open_offers = kept.open_offers.saturating_add(1));
        }
    }

    /// Queues the blocks that are about to be evicted and were not offered yet. `false` if there are none, or if it is
    /// too early to search again.
    fn look_ahead(&mut self) -> bool {
        if self.to_offer.is_none() {
            return false;
        }
        let all = window(self.slots.len());
        let lacking = self.lacking_room();
        let tenants = self.pressed_tenants(lacking > 0, window);
        let least = tenants.iter().map(|(_, blocks)| *blocks).fold(all, usize::min);
        if (lacking == 0 && tenants.is_empty()) || self.new_since_look < (least / NEW_SHARE).max(1) {
            return false;
        }
        self.new_since_look = 0;
        let mut coldest = Vec::new();
        self.policy.coldest(lacking, &mut |slot| coldest.push(slot));
        for (account, blocks) in tenants {
            let own = self.owned.by_age(account).take(WINDOW_MAX);
            coldest.extend(own.filter(|slot| !self.spares.contains(*slot)).take(blocks));
        }
        self.offer_coldest(&coldest)
    }

    /// Queues those of these blocks that would be lost, and were not offered yet. Returns whether there are any.
    pub(super) fn offer_coldest(&mut self, coldest: &[SlotIndex]) -> bool {
        let mut is_any = false;
        for slot in coldest {
            if !self.spares.contains(*slot) && self.slots[slot.index()].kept().is_some_and(|kept| !kept.offered) {
                self.offer_before_eviction(*slot);
                is_any = true;
            }
        }
        is_any
    }

    pub(super) fn candidate_in(&self, at: SlotIndex) -> Option<Candidate> {
        let slot @ Slot { block, owner, notes, .. } = self.slots[at.index()];
        let kept = slot.kept()?;
        Some(Candidate { is_leaving: kept.offered, ..self.candidate(block, owner, kept.used, notes) })
    }

    pub(super) fn candidate(&self, block: BlockHash, owner: Owner, used: bool, notes: Notes) -> Candidate {
        let parent = Some(notes.parent).filter(|name| *name != 0);
        let leased = self.claim_on(&block).is_some();
        Candidate { block, owner, parent, used, leased, is_leaving: false, is_shared: notes.is_shared }
    }

    /// Slots that this host's blocks can get without any of them being lost.
    pub(super) fn own_room(&self) -> usize {
        self.room() + self.held.guests
    }

    /// How many of the blocks that are evicted next count as about to be.
    pub(super) fn lacking_room(&self) -> usize {
        window(self.slots.len()).saturating_sub(self.own_room())
    }
}

/// How many of so many blocks count as about to be evicted.
pub(super) fn window(blocks: usize) -> usize {
    (blocks / WINDOW_SHARE).clamp(1, WINDOW_MAX)
}
