//! Slots whose blocks are worth less than their age says. They make room in this order:
//!
//! 1. blocks that are *ceded* to the node which has fetched them;
//! 2. [outdated](super::turns) checkpoints;
//! 3. [guests](super::guests);
//! 4. after [cold](super::horizon) blocks, and before all others: *mirrors* of [backed](super::backed) blocks.
//!
//! Only a source cedes, and only until its own engines use the block again. So one copy stays, and one more for each
//! further host that keeps using it.

use weft_attach::SlotIndex;
use weft_types::{BlockHash, IndexKey};

use super::HostTier;
use crate::Account;
use crate::policy::Lists;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    /// A guest that is ceded. Unlike other ceded blocks, it also makes room for guests.
    DepartedGuest,
    Ceded,
    Outdated,
    Guest,
    Mirror,
}

const KINDS: u32 = Kind::Mirror as u32 + 1;

/// The spare slots that can be evicted now, the oldest of each kind first.
#[derive(Debug)]
pub(super) struct Spares {
    lists: Lists,
    kinds: Vec<Option<Kind>>,
    mirrors: usize,
}

impl Spares {
    pub(super) fn new(slots: u32) -> Self {
        Self { lists: Lists::new(slots, KINDS), kinds: vec![None; slots as usize], mirrors: 0 }
    }

    pub(super) fn contains(&self, slot: SlotIndex) -> bool {
        self.kinds[slot.index()].is_some()
    }

    /// The slot that makes room before any that the policy would choose.
    pub(super) fn next(&self) -> Option<SlotIndex> {
        self.oldest_of(&[Kind::DepartedGuest, Kind::Ceded, Kind::Outdated, Kind::Guest])
    }

    /// The one that makes room for a guest.
    pub(super) fn next_guest(&self) -> Option<SlotIndex> {
        self.oldest_of(&[Kind::DepartedGuest, Kind::Guest])
    }

    pub(super) fn has_departed_guest(&self) -> bool {
        self.oldest_of(&[Kind::DepartedGuest]).is_some()
    }

    /// The other guests, the oldest first.
    pub(super) fn staying_guests(&self) -> impl Iterator<Item = SlotIndex> {
        std::iter::successors(self.oldest_of(&[Kind::Guest]), |slot| self.lists.newer(*slot))
    }

    fn oldest_of(&self, kinds: &[Kind]) -> Option<SlotIndex> {
        kinds.iter().find_map(|kind| self.lists.oldest(*kind as usize))
    }
}

impl Kind {
    fn is_guest(self) -> bool {
        matches!(self, Self::DepartedGuest | Self::Guest)
    }
}

impl HostTier {
    /// Another node has this block from now on.
    pub fn cede(&mut self, block: &IndexKey) {
        if let Some(notes) = self.notes_mut(block).filter(|notes| !notes.is_lodged) {
            notes.is_ceded = !notes.is_pushed;
            notes.is_shared = true;
        }
        if let Some(slot) = self.find_key(block) {
            self.review_spare(slot);
        }
    }

    /// Another node fetches a prompt from its block `next` on, and has the `front` already. Cedes that too, except for what
    /// other prompts here have used since, such as a system prompt.
    pub fn cede_front(&mut self, front: &[IndexKey], next: &IndexKey) {
        let now = self.loads;
        let Some(mut age) = self.notes_mut(next).map(|notes| now.wrapping_sub(notes.last_load)) else { return };
        for block in front.iter().rev() {
            let Some(notes) = self.notes_mut(block) else { continue };
            if now.wrapping_sub(notes.last_load) < age {
                return;
            }
            age = now.wrapping_sub(notes.last_load);
            self.cede(block);
        }
    }

    /// The mirror that makes room for the block which the policy would evict, if that is worth a write-back. The newest
    /// one stays on its device longest, and so gives the most room for it.
    pub(super) fn mirror_in_place_of(&self, victim: SlotIndex) -> Option<SlotIndex> {
        if self.spares.contains(victim) {
            return Some(victim);
        }
        let newest = self.spares.lists.newest(Kind::Mirror as usize)?;
        (self.spares.mirrors > self.mirrors_kept() && !self.horizon.is_cold(victim)).then_some(newest)
    }

    /// The guest of a tenant that makes room for another, if it is among the oldest guests.
    pub(super) fn oldest_guest_of(&self, account: Account) -> Option<SlotIndex> {
        /// Guests that are looked at: 0.1 ms.
        const SEARCHED_MAX: usize = 4096;
        let is_guest = |slot: &SlotIndex| self.spares.kinds[slot.index()].is_some_and(Kind::is_guest);
        let mut oldest = self.spares.staying_guests().take(SEARCHED_MAX);
        let own = oldest.find(|slot| self.slots[slot.index()].account == account);
        own.or_else(|| self.owned.by_age(account).next().filter(is_guest))
    }

    /// If this block is a guest, makes it the newest one.
    pub(super) fn renew_guest(&mut self, block: &BlockHash) {
        let Some(slot) = self.find(block).filter(|slot| self.spares.kinds[slot.index()] == Some(Kind::Guest)) else {
            return;
        };
        self.spares.lists.unlink(slot);
        self.spares.lists.push(Kind::Guest as usize, slot);
        let now = self.now;
        self.change_kept(slot, |kept| kept.stored_at = now);
    }

    /// Counts a spare block that makes room.
    pub(super) fn count_dropped(&mut self, slot: SlotIndex) {
        match self.spares.kinds[slot.index()] {
            Some(Kind::Outdated) => self.held.dropped_outdated += 1,
            Some(Kind::Guest) => self.held.dropped_guests += 1,
            _ => self.held.dropped_spares += 1,
        }
    }

    pub(super) fn review_spare_of(&mut self, block: &BlockHash) {
        if let Some(slot) = self.find(block) {
            self.review_spare(slot);
        }
    }

    /// To be called after each change that may make a slot spare, or end that.
    pub(super) fn review_spare(&mut self, at: SlotIndex) {
        let kind = self.spare_kind(at);
        let spares = &mut self.spares;
        let before = std::mem::replace(&mut spares.kinds[at.index()], kind);
        if before == kind {
            return;
        }
        spares.mirrors += usize::from(kind == Some(Kind::Mirror));
        spares.mirrors -= usize::from(before == Some(Kind::Mirror));
        self.held.guests += usize::from(kind.is_some_and(Kind::is_guest));
        self.held.guests -= usize::from(before.is_some_and(Kind::is_guest));
        spares.lists.unlink(at);
        if let Some(kind) = kind {
            spares.lists.push(kind as usize, at);
            self.owned.make_coldest(self.slots[at.index()].account, at);
        }
    }

    fn spare_kind(&self, at: SlotIndex) -> Option<Kind> {
        let slot = &self.slots[at.index()];
        if slot.kept()?.open_offers > 0 || !slot.is_evictable() {
            return None;
        }
        match self.devices.get(&slot.block) {
            Some(backed) if backed.is_returning => None,
            _ if slot.notes.is_ceded && slot.notes.is_guest => Some(Kind::DepartedGuest),
            _ if slot.notes.is_ceded => Some(Kind::Ceded),
            _ if slot.notes.is_outdated => Some(Kind::Outdated),
            _ if slot.notes.is_guest => Some(Kind::Guest),
            backed => backed.map(|_| Kind::Mirror),
        }
    }
}
