//! The checkpoints that the turns of a chat leave behind, with [tails](weft_types::HitRule). A state can be many times as
//! large as a turn's blocks, and is of no use once the chat has gone on. So it is *outdated*: it makes room first, and is
//! not written to the tier below.
//!
//! ```text
//!   Open ── a prompt goes on ─► Continued ── two further turns ─► Outdated
//!                                   └──────── another prompt goes on differently ───┴─► Branch
//! ```
//!
//! # Invariants
//! - a prompt's own end, its hit, the last turn before its end, and branches are never outdated by it;
//! - a checkpoint that no prompt has ended at or hit, such as one of a retention interval, is left alone;
//! - an outdated block that an engine loads is like any other again.

use std::collections::{BTreeMap, HashSet, VecDeque};

use weft_types::BlockHash;

use super::HostTier;
use crate::recent::Recent;

/// Seconds after which a chat counts as paused, so that its checkpoint is worth a write to outlive a crash. Nine in ten
/// turns of an agent follow sooner.
const PAUSED_AFTER: u32 = 60;

/// Checkpoints that wait for that. Further ones are written only when they leave.
const WAITING_MAX: usize = 8192;

/// What has followed a checkpoint. The number is the [name](BlockHash::name) of the next possible end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Turn {
    #[default]
    Open,
    Continued(u64),
    Outdated(u64),
    Branch,
}

/// What a tier knows of the prompts that engines have looked up.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// By the block at whose end they are.
    checkpoints: Recent<Turn>,
    /// Slots of checkpoints that the next turns will probably outdate.
    provisional: Recent<()>,
    /// When each of these checkpoints counts as paused, its block, and its slots.
    waiting: VecDeque<(u32, u64, Vec<BlockHash>)>,
}

/// A prompt that an engine has looked up.
#[derive(Debug)]
pub struct PromptEnds<'a> {
    /// The blocks at whose ends it may have checkpoints, in its order.
    pub ends: &'a [BlockHash],
    /// Position of the one that it hits.
    pub hit: Option<usize>,
    /// Position of a later one, at which it leaves an earlier prompt.
    pub junction: Option<usize>,
}

impl Turn {
    fn followed_by(self, next: u64) -> Self {
        match self {
            Self::Open => Self::Continued(next),
            Self::Continued(earlier) | Self::Outdated(earlier) if earlier != next => Self::Branch,
            _ => self,
        }
    }
}

impl Turns {
    pub(super) fn is_provisional(&self, block: &BlockHash) -> bool {
        self.provisional.get(block.name()).is_some()
    }

    /// The checkpoints of a prompt by their positions, as they were before it.
    fn of(&self, prompt: &PromptEnds<'_>, last: usize) -> BTreeMap<usize, Turn> {
        let known = |(at, end): (usize, &BlockHash)| Some((at, self.checkpoints.get(end.name())?));
        let mut turns: BTreeMap<_, _> = prompt.ends.iter().enumerate().filter_map(known).collect();
        // A next turn leaves the last one after its response, which no other prompt has.
        let is_next_turn = turns.range(..last).any(|(_, turn)| *turn == Turn::Open);
        if let Some(junction) = prompt.junction {
            turns.entry(junction).or_insert(if is_next_turn { Turn::Open } else { Turn::Branch });
        }
        for at in prompt.hit.into_iter().chain([last]) {
            turns.entry(at).or_default();
        }
        turns
    }
}

impl HostTier {
    /// Notes a prompt of a model with tails. `slots_of`: those that only the checkpoint at a position needs.
    pub fn note_turn(&mut self, prompt: &PromptEnds<'_>, slots_of: impl Fn(usize) -> Vec<BlockHash>) {
        let Some(last) = prompt.ends.len().checked_sub(1) else { return };
        let turns = self.turns.of(prompt, last);
        let previous = turns.range(..last).next_back().map(|(at, _)| *at);
        let mut kept = HashSet::new();
        let mut outdated = Vec::new();
        let mut is_chat = false;
        for (at, before) in turns {
            let name = prompt.ends[at].name();
            let is_latest = [Some(last), previous, prompt.hit].contains(&Some(at));
            let turn = match prompt.ends.get(at + 1).map_or(before, |next| before.followed_by(next.name())) {
                Turn::Continued(next) if !is_latest => Turn::Outdated(next),
                Turn::Outdated(next) if is_latest => Turn::Continued(next),
                turn => turn,
            };
            let is_new = self.turns.checkpoints.get(name).is_none();
            self.turns.checkpoints.insert(name, turn);
            match turn {
                Turn::Outdated(_) if turn == before => {}
                Turn::Outdated(_) => outdated.extend(slots_of(at)),
                Turn::Open | Turn::Continued(_) | Turn::Branch => {
                    let slots = slots_of(at);
                    kept.extend(slots.iter().copied());
                    if turn == Turn::Branch {
                        self.end_provisional(&slots);
                    } else if is_chat && is_new {
                        self.begin_provisional(name, slots);
                    }
                }
            }
            is_chat |= matches!(turn, Turn::Continued(_) | Turn::Outdated(_));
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
        let now = self.now;
        while let Some((_, name, slots)) = self.turns.waiting.pop_front_if(|(due, ..)| *due <= now) {
            if self.turns.checkpoints.get(name) == Some(Turn::Open) {
                self.end_provisional(&slots);
            }
        }
    }

    fn begin_provisional(&mut self, name: u64, slots: Vec<BlockHash>) {
        if self.to_offer.is_none() {
            return;
        }
        for slot in &slots {
            self.turns.provisional.insert(slot.name(), ());
        }
        if self.turns.waiting.len() < WAITING_MAX {
            self.turns.waiting.push_back((self.now + PAUSED_AFTER, name, slots));
        }
    }

    fn end_provisional(&mut self, slots: &[BlockHash]) {
        for block in slots {
            if self.turns.provisional.take(block.name()).is_some()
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
