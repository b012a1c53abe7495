//! Finds out whether a client has changed what it sent before (docs/report.md).
//!
//! The turn before a request had all messages up to the last response. It is looked for by
//!
//! 1. the fingerprint of these messages: then nothing has changed;
//! 2. one of the last of them, whatever comes before it.
//!
//! A request without such a turn is compared with the application's last one whose head is nearly the same.
//!
//! Only what was sent before can be lost. Retrieved documents, a summary and the task of a subagent are new, wherever they stand.

mod ring;
mod tool_loop;
mod turn;

use std::ops::Range;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use weft_types::{PrefixChange, control_message};

use self::ring::Ring;
pub use self::tool_loop::ToolLoop;
pub use self::turn::Origin;
use self::turn::{Turn, start};
use crate::content::{BYTES_A_TOKEN, Outline, Role};
use crate::fingerprints::Fingerprints;

/// Most messages before the last response by which an earlier turn is looked for.
const SEARCHED_MAX: usize = 16;
/// Most turns in a [`TurnList`]: 2 MB.
const LISTED_MAX: u64 = 8192;

/// The latest requests of all routers.
#[derive(Debug, Default)]
pub struct Turns(Mutex<Ring>);

/// The requests of one router, for the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TurnList {
    turns: Vec<Turn>,
    /// Number to ask with next.
    pub next: u64,
}

control_message!(TurnList);

/// What a request has of earlier ones. Lengths are those of its content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    /// The beginning that an earlier request had.
    pub sent_bytes: u32,
    /// The same with the response to that, if it follows.
    pub answered_bytes: u32,
    /// What the client has changed.
    pub changed: Option<Changed>,
    /// If nothing has changed: calls of tools that were sent before, after which the user speaks again.
    pub tool_loop: Option<ToolLoop>,
}

/// A change of what was sent before.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changed {
    /// Its kind.
    pub change: PrefixChange,
    /// Number of the first changed message, from 1; 0: the change is before all messages.
    pub message: u32,
    /// The content after it that was sent before.
    pub bytes: Range<u32>,
}

impl Turns {
    /// Compares a request with earlier ones, and keeps it for later ones. `seen`: the beginning that the history has, in its
    /// measure.
    pub fn add(&self, outline: &Outline, origin: &Origin, seen: u32) -> Lineage {
        let Some(turn) = Turn::of(outline, origin) else { return Lineage::default() };
        let mut ring = self.0.lock();
        let seen_bytes = seen.saturating_mul(BYTES_A_TOKEN as u32);
        let search = Search { ring: &ring, outline, origin, turn: &turn, seen_bytes };
        let lineage = search.after_response().or_else(|| search.in_family());
        ring.add(turn, true);
        lineage.unwrap_or_default()
    }

    /// For another router, which has had those before this number.
    pub fn list(&self, number: u64) -> TurnList {
        let (turns, next) = self.0.lock().own_from(number, LISTED_MAX);
        TurnList { turns, next }
    }

    /// Adds those of another router.
    pub fn add_remote(&self, list: TurnList) {
        let mut ring = self.0.lock();
        for turn in list.turns {
            ring.add(turn, false);
        }
    }
}

struct Search<'a> {
    ring: &'a Ring,
    outline: &'a Outline,
    origin: &'a Origin,
    turn: &'a Turn,
    seen_bytes: u32,
}

impl Search<'_> {
    fn after_response(&self) -> Option<Lineage> {
        let Self { ring, outline, origin, turn, .. } = *self;
        let ends = &outline.ends;
        let response = ends.iter().rposition(|end| end.role == Role::Assistant)?;
        let asked = ends[..response].iter().rposition(|end| end.role != Role::Assistant).map_or(0, |at| at + 1);
        let with = |at| ring.get(origin.end_key(outline, at)).or_else(|| ring.get(origin.message_key(outline, at)));
        let before = (0..asked).rev().take(SEARCHED_MAX).find_map(with)?;
        let is_shorter = outline.skipped_ends + asked < before.messages as usize;
        let differs_at = before.first_difference(outline, asked);
        let answered_bytes = ends[response].bytes;
        // A changed message is new. What follows it is not.
        let (change, sent_bytes, kept_from) = match (before.head_change(turn), differs_at) {
            (None | Some(PrefixChange::SystemPrompt), Some(at)) if is_shorter => {
                (PrefixChange::Compaction, at.checked_sub(1).map_or(0, |at| ends[at].bytes), ends[at].bytes)
            }
            (Some(PrefixChange::SystemPrompt), _) => {
                (PrefixChange::SystemPrompt, 0, turn.head.bytes - self.kept_of_system_prompt(before))
            }
            (Some(change), _) => (change, 0, 0),
            (None, Some(at)) => (PrefixChange::Message, start(outline, at), ends[at].bytes),
            (None, None) => {
                let tool_loop = ToolLoop::before(outline, asked);
                return Some(Lineage { sent_bytes: start(outline, asked), answered_bytes, changed: None, tool_loop });
            }
        };
        Some(self.changed(change, before, sent_bytes, kept_from..answered_bytes))
    }

    fn in_family(&self) -> Option<Lineage> {
        let head = &self.turn.head;
        let before = self.ring.get(self.turn.keys.family)?;
        let change = before.head_change(self.turn)?;
        let same = match change {
            PrefixChange::ToolOrder | PrefixChange::SchemaOrder => head.bytes,
            PrefixChange::SystemPrompt => self.kept_of_system_prompt(before),
            _ => 0,
        };
        (same as usize >= Fingerprints::CHUNK_BYTES)
            .then(|| self.changed(change, before, 0, head.bytes - same..head.bytes))
    }

    /// Bytes of a changed system prompt that follow the change, and that the turn before had.
    fn kept_of_system_prompt(&self, before: &Turn) -> u32 {
        let head = &self.turn.head;
        let after_change = self.outline.system_text_end.saturating_sub(self.seen_bytes);
        before.head.common_end(head).min(after_change).min(head.bytes)
    }

    fn changed(&self, change: PrefixChange, before: &Turn, sent_bytes: u32, bytes: Range<u32>) -> Lineage {
        let Outline { ends, skipped_ends, head, .. } = self.outline;
        let first = before.first_difference(self.outline, ends.len());
        let at = match change {
            PrefixChange::Message | PrefixChange::Compaction => first,
            PrefixChange::SystemPrompt => {
                ends.iter().rposition(|end| end.bytes <= head.bytes).map(|last| first.unwrap_or(last).min(last))
            }
            _ => None,
        };
        let message = at.map_or(0, |at| (skipped_ends + at + 1) as u32);
        let changed = Some(Changed { change, message, bytes });
        Lineage { sent_bytes, answered_bytes: sent_bytes, changed, tool_loop: None }
    }
}

#[cfg(test)]
mod tests;
