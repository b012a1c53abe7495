//! The slots of the [checkpoints](super::checkpoints) that the turns of a chat leave behind. A state can be many times as
//! large as a turn's blocks, and is of no use once the chat has gone on. So it is *outdated*: it makes room first, and is
//! not written to the tier below. An outdated block that an engine loads is like any other again.

use std::collections::HashSet;

use weft_types::BlockHash;

use super::HostTier;
use super::checkpoints::{PromptEnds, Step, Turn};

impl HostTier {
    /// Notes a prompt of a model with tails. `slots_of`: those that only the checkpoint at a position needs.
    pub fn note_turn(&mut self, prompt: &PromptEnds<'_>, slots_of: impl Fn(usize) -> Vec<BlockHash>) {
        let mut kept = HashSet::new();
        let mut outdated = Vec::new();
        let mut is_chat = false;
        for Step { at, before, after, is_new } in self.checkpoints.follow(prompt) {
            match after {
                Turn::Outdated(_) if after == before => {}
                Turn::Outdated(_) => outdated.extend(slots_of(at)),
                Turn::Open | Turn::Continued(_) | Turn::Branch => {
                    let slots = slots_of(at);
                    kept.extend(slots.iter().copied());
                    if after == Turn::Branch {
                        self.offer_provisional(&slots);
                    } else if is_chat && is_new && self.to_offer.is_some() {
                        self.checkpoints.begin_provisional(&prompt.ends[at], slots, self.now);
                    }
                }
            }
            is_chat |= matches!(after, Turn::Continued(_) | Turn::Outdated(_));
        }
        // The windows of neighbouring checkpoints overlap.
        for block in outdated.iter().chain(&kept) {
            if let Some(notes) = self.notes_mut(&block.index_key()) {
                notes.is_outdated = !kept.contains(block);
                self.review_spare_of(block);
            }
        }
    }

    /// Offers the checkpoints of chats that have paused.
    pub(super) fn offer_paused(&mut self) {
        let paused = self.checkpoints.take_paused(self.now);
        self.offer_provisional(&paused);
    }

    fn offer_provisional(&mut self, slots: &[BlockHash]) {
        for block in slots {
            if self.checkpoints.end_provisional(block)
                && let Some(slot) = self.find_complete(block)
            {
                self.queue_offer(slot.index());
                self.note_new_offers();
            }
        }
    }
}

#[cfg(test)]
mod tests;
