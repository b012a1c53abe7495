//! An attached engine's device, as its arena knows it: until the session ends.

use std::sync::Arc;

use prometheus::IntCounter;
use tokio::sync::mpsc;
use weft_attach::{BLOCKS_PER_MESSAGE_MAX, Back, Frame, Recall, ToEngine, Withdraw};
use weft_store::{Arena, DeviceId};
use weft_types::BlockHash;

use crate::selection::Selection;

pub(super) struct SessionDevice {
    arena: Arc<Arena>,
    id: DeviceId,
}

impl SessionDevice {
    /// Adds a device with room for so many blocks. Its recalls go to `answers`, and are counted in `recalled`.
    pub(super) fn add(
        arena: &Arc<Arena>,
        blocks: u32,
        answers: &mpsc::Sender<Frame>,
        recalled: IntCounter,
    ) -> Option<Self> {
        let answers = answers.downgrade();
        let recall = move |blocks: Vec<BlockHash>| {
            let Some(answers) = answers.upgrade() else { return };
            recalled.inc_by(blocks.len() as u64);
            for some in blocks.chunks(BLOCKS_PER_MESSAGE_MAX) {
                // An engine that reads no answers would not write back either.
                drop(answers.try_send(ToEngine::Recall(Recall { blocks: some.to_vec() }).frame(0)));
            }
        };
        let id = arena.tier().add_device(blocks as usize, Box::new(recall))?;
        Some(Self { arena: Arc::clone(arena), id })
    }

    pub(super) fn back(&self, message: &Back) {
        self.arena.tier().back(self.id, message.owner, &message.blocks);
    }

    /// As [`Self::back`], for an engine that has been away. It is told to give up the blocks that were cleared meanwhile.
    pub(super) fn back_again(&self, message: Back, missed: &[Selection]) {
        let contract = self.arena.contract().id().checksum();
        let is_cleared = |block: &BlockHash| missed.iter().any(|selection| selection.drops(block, contract));
        let (cleared, blocks) = message.blocks.into_iter().partition(is_cleared);
        self.back(&Back { blocks, owner: message.owner });
        self.arena.tier().dismiss(self.id, cleared);
    }

    pub(super) fn withdraw(&self, message: &Withdraw) {
        self.arena.tier().withdraw(self.id, &message.blocks);
    }
}

impl Drop for SessionDevice {
    fn drop(&mut self) {
        self.arena.tier().remove_device(self.id);
    }
}
