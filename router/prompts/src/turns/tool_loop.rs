//! The model's calls of tools between two messages of the user. Many templates print its reasoning only after the last message
//! of the user, so that the next one changes the tokens of all these calls, although the client sends them as before.

use super::turn::start;
use crate::content::{Outline, Role};

/// Calls of tools and their results, which a new message of the user follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ToolLoop {
    /// Number of the message with the first call, from 1.
    pub message: u32,
    /// Length of the content before it.
    pub start_bytes: u32,
    /// Whether reasoning comes with the calls. A client may also have dropped it itself.
    pub has_reasoning: bool,
}

impl ToolLoop {
    /// The loop with which so many messages end; `None`: there is none, or the user does not speak after them.
    pub(super) fn before(outline: &Outline, messages: usize) -> Option<Self> {
        let (sent, added) = outline.ends.split_at(messages);
        added.iter().find(|end| end.role == Role::User)?;
        let first = sent.iter().rposition(|end| end.role == Role::User).map_or(0, |at| at + 1);
        let first = first + sent[first..].iter().position(|end| end.role == Role::Assistant)?;
        Some(Self {
            message: (outline.skipped_ends + first + 1) as u32,
            start_bytes: start(outline, first),
            has_reasoning: sent[first..].iter().any(|end| end.has_reasoning),
        })
    }
}
