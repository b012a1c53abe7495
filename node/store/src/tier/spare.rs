//! Slots whose blocks the cluster has elsewhere. Blocks that are *ceded* to the node which has fetched them make room
//! first. *Mirrors* of [backed](super::backed) blocks do so after [cold](super::horizon) blocks, and before all others.
//!
//! Only a source cedes, and only until its own engines use the block again. So one copy stays, and one more for each
//! further host that keeps using it.

use weft_attach::SlotIndex;
use weft_types::{BlockHash, IndexKey};

use super::HostTier;
use crate::policy::Lists;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Ceded,
    Mirror,
}

/// The spare slots that can be evicted now, the oldest of each kind first.
#[derive(Debug)]
pub(super) struct Spares {
    lists: Lists,
    kinds: Vec<Option<Kind>>,
    mirrors: usize,
}

impl Spares {
    pub(super) fn new(slots: u32) -> Self {
        Self { lists: Lists::new(slots, 2), kinds: vec![None; slots as usize], mirrors: 0 }
    }

    pub(super) fn contains(&self, slot: SlotIndex) -> bool {
        self.kinds[slot.index()].is_some()
    }
}

impl HostTier {
    /// Another node has this block from now on.
    pub fn cede(&mut self, block: &IndexKey) {
        if let Some(notes) = self.notes_mut(block) {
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

    /// The ceded block that makes room next.
    pub(super) fn ceded_slot(&self) -> Option<SlotIndex> {
        self.spares.lists.oldest(Kind::Ceded as usize)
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
            _ if slot.notes.is_ceded => Some(Kind::Ceded),
            backed => backed.map(|_| Kind::Mirror),
        }
    }
}
