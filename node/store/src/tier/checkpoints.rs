//! What has followed each checkpoint of a model with [tails](weft_types::HitRule), according to the prompts of engines.
//!
//! ```text
//!   Open ── a prompt goes on ─► Continued ── two further turns ─► Outdated
//!                                   └──────── another prompt goes on differently ───┴─► Branch
//! ```
//!
//! # Invariants
//! - a prompt's own end, its hit, the last turn before its end, and branches are never outdated by it;
//! - a checkpoint that no prompt has ended at or hit, such as one of a retention interval, is left alone.

use std::collections::{BTreeMap, VecDeque};

use weft_types::BlockHash;

use crate::recent::Recent;

/// Seconds after which a chat counts as paused, so that its checkpoint is worth a write to outlive a crash. Nine in ten
/// turns of an agent follow sooner.
pub(super) const PAUSED_AFTER: u32 = 60;

/// Checkpoints that wait for that. Further ones are written only when they leave.
const WAITING_MAX: usize = 8192;

/// What has followed a checkpoint. The number is the [name](BlockHash::name) of the next possible end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Turn {
    #[default]
    Open,
    Continued(u64),
    Outdated(u64),
    Branch,
}

/// What a tier knows of the prompts that engines have looked up.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// By the block at whose end they are.
    turns: Recent<Turn>,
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

/// What a prompt has made of one of its checkpoints.
#[derive(Debug)]
pub(super) struct Step {
    /// Position among its ends.
    pub(super) at: usize,
    pub(super) before: Turn,
    pub(super) after: Turn,
    /// No earlier prompt had it.
    pub(super) is_new: bool,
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

impl Checkpoints {
    /// Notes a prompt, and returns its checkpoints in its order.
    pub(super) fn follow(&mut self, prompt: &PromptEnds<'_>) -> Vec<Step> {
        let Some(last) = prompt.ends.len().checked_sub(1) else { return Vec::new() };
        let turns = self.of(prompt, last);
        let previous = turns.range(..last).next_back().map(|(at, _)| *at);
        let step = |(at, before): (usize, Turn)| {
            let name = prompt.ends[at].name();
            let is_latest = [Some(last), previous, prompt.hit].contains(&Some(at));
            let after = match prompt.ends.get(at + 1).map_or(before, |next| before.followed_by(next.name())) {
                Turn::Continued(next) if !is_latest => Turn::Outdated(next),
                Turn::Outdated(next) if is_latest => Turn::Continued(next),
                turn => turn,
            };
            let is_new = self.turns.get(name).is_none();
            self.turns.insert(name, after);
            Step { at, before, after, is_new }
        };
        turns.into_iter().map(step).collect()
    }

    /// Notes that the next turns will probably outdate the checkpoint after the block `end`, which has these slots.
    pub(super) fn begin_provisional(&mut self, end: &BlockHash, slots: Vec<BlockHash>, now: u32) {
        for slot in &slots {
            self.provisional.insert(slot.name(), ());
        }
        if self.waiting.len() < WAITING_MAX {
            self.waiting.push_back((now + PAUSED_AFTER, end.name(), slots));
        }
    }

    pub(super) fn is_provisional(&self, slot: &BlockHash) -> bool {
        self.provisional.get(slot.name()).is_some()
    }

    /// Returns whether it was provisional.
    pub(super) fn end_provisional(&mut self, slot: &BlockHash) -> bool {
        self.provisional.take(slot.name()).is_some()
    }

    /// The slots of the checkpoints whose chats have paused since the last call.
    pub(super) fn take_paused(&mut self, now: u32) -> Vec<BlockHash> {
        let mut paused = Vec::new();
        while let Some((_, name, slots)) = self.waiting.pop_front_if(|(due, ..)| *due <= now) {
            if self.turns.get(name) == Some(Turn::Open) {
                paused.extend(slots);
            }
        }
        paused
    }

    /// The checkpoints of a prompt by their positions, as they were before it.
    fn of(&self, prompt: &PromptEnds<'_>, last: usize) -> BTreeMap<usize, Turn> {
        let known = |(at, end): (usize, &BlockHash)| Some((at, self.turns.get(end.name())?));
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
