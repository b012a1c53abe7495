//! What a tier learns about a block from the prompts that it is in. It stays with a block that is only on a device.

use weft_types::{BlockHash, IndexKey};

use super::HostTier;

#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(super) struct Notes {
    /// [Name](BlockHash::name) of the block before it; 0 if that is unknown.
    pub(super) parent: u64,
    /// Number of the load that last used it, or after which it was stored.
    pub(super) last_load: u32,
    /// It has come from another node, or gone to one.
    pub(super) is_shared: bool,
    /// It has gone to another node since it was last used here.
    pub(super) is_ceded: bool,
    /// An operator wants it here, whichever other nodes have it.
    pub(super) is_pushed: bool,
    /// It is here for another node, and no engine here has used it.
    pub(super) is_guest: bool,
    /// Another node has taken it as a guest since it was last used here.
    pub(super) is_lodged: bool,
    /// It belongs to a checkpoint that later turns have replaced.
    pub(super) is_outdated: bool,
}

impl Notes {
    /// An engine of this host uses the block.
    pub(super) fn note_use(&mut self) {
        *self = Self { is_ceded: false, is_guest: false, is_lodged: false, is_outdated: false, ..*self };
    }

    /// Whether nothing is lost if its device does not write it back.
    pub(super) fn is_dispensable(&self) -> bool {
        self.is_ceded || self.is_outdated
    }
}

impl HostTier {
    pub(super) fn notes_mut(&mut self, block: &IndexKey) -> Option<&mut Notes> {
        match self.find_key(block) {
            Some(slot) => Some(&mut self.slots[slot.index()].notes),
            None => self.devices.get_mut(block).map(|backed| &mut backed.notes),
        }
    }

    /// The notes of a block that gets a slot.
    pub(super) fn first_notes(&mut self, block: &BlockHash) -> Notes {
        let new = Notes { last_load: self.loads, ..Notes::default() };
        let notes = self.devices.get(block).map_or(new, |backed| backed.notes);
        Notes { parent: self.parents.take(block.name()).unwrap_or(notes.parent), is_ceded: false, ..notes }
    }

    /// Notes that these blocks follow each other, also those that have yet to be stored. Drives keep them together.
    pub fn link(&mut self, chain: &[BlockHash]) {
        if self.to_offer.is_none() {
            return;
        }
        for (parent, block) in chain.iter().zip(chain.iter().skip(1)) {
            match self.notes_mut(&block.index_key()) {
                Some(notes) => notes.parent = parent.name(),
                None => self.parents.insert(block.name(), parent.name()),
            }
        }
    }

    /// Notes that these blocks come from another node.
    pub fn note_fetch(&mut self, blocks: &[BlockHash]) {
        for block in blocks {
            if let Some(notes) = self.notes_mut(&block.index_key()) {
                notes.is_shared = true;
            }
        }
    }

    /// Notes that an operator has pushed these blocks here: they are not ceded.
    pub fn note_push(&mut self, blocks: &[BlockHash]) {
        for block in blocks {
            if let Some(notes) = self.notes_mut(&block.index_key()) {
                notes.is_pushed = true;
                notes.note_use();
            }
            self.review_spare_of(block);
        }
    }

    /// Notes that an engine uses a prompt, of which it has `skipped` leading blocks itself. These count as used, and last,
    /// so that the prompt is evicted from its end.
    pub fn note_load(&mut self, prompt: &[BlockHash], skipped: usize) {
        self.loads = self.loads.wrapping_add(1);
        let load = self.loads;
        for (position, block) in prompt.iter().enumerate().rev() {
            let Some(notes) = self.notes_mut(&block.index_key()) else { continue };
            notes.last_load = load;
            notes.note_use();
            if let Some(backed) = self.devices.get_mut(&block.index_key()) {
                backed.used = true;
                backed.standing.uses = backed.standing.uses.saturating_add(1);
            }
            match self.find_complete(block) {
                Some(slot) if position < skipped => self.use_slot(slot),
                Some(slot) => self.review_spare(slot),
                None => self.traffic += 1,
            }
        }
    }

    /// Has these blocks count as requested when they are stored. Where a prompt leaves an earlier one, the shared blocks
    /// are seen for the second time, but their tails for the first: lower tiers would admit only the blocks.
    pub fn await_blocks(&mut self, blocks: &[BlockHash]) {
        for block in blocks {
            self.awaited.insert(block.name(), ());
        }
    }
}
