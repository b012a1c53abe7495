//! What is kept of a request to compare the next one with: 240 bytes of hashes.

use serde::{Deserialize, Serialize};
use weft_types::PrefixChange;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::content::{Head, Outline, Role};
use crate::scan::Scan;

/// Messages in a row of tags.
const ROW: usize = 32;
/// Fewest bytes of a message that is unlikely to be in two conversations. A shorter one counts with the one before it.
const TELLING_BYTES: u32 = 96;

/// What a request says of itself besides its content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Origin {
    /// Key of the model and the caller, as in the history.
    space: u64,
    application: u64,
    spelling: Spelling,
}

/// Length and hash of the tools' JSON. Fingerprints do not depend on the order of its members, but templates print that.
type Spelling = (u32, u32);

impl Origin {
    /// That of an application's request.
    pub fn new(space: u64, application: &str, scan: &Scan<'_>) -> Self {
        let [tools, ..] = scan.prompt();
        Self {
            space,
            application: xxh3_64_with_seed(application.as_bytes(), space),
            spelling: (tools.len() as u32, xxh3_64_with_seed(tools, space) as u32),
        }
    }

    /// Finds a request that has ended with the message at this position, after the same content.
    pub(super) fn end_key(&self, outline: &Outline, at: usize) -> u64 {
        outline.ends[at].fingerprint ^ self.space
    }

    /// Finds one that had this message near its end, after any content; 0: it is too short.
    pub(super) fn message_key(&self, outline: &Outline, at: usize) -> u64 {
        let ends = &outline.ends;
        let length = |first: usize| ends[at].bytes.saturating_sub(start(outline, first));
        let first = [at, at.saturating_sub(1)].into_iter().find(|first| length(*first) >= TELLING_BYTES);
        first.map_or(0, |first| {
            ends[first..=at].iter().fold(self.application, |key, end| key.rotate_left(1) ^ end.sketch)
        })
    }
}

/// Where the message at this position begins, or else where the head ends.
pub(super) fn start(outline: &Outline, at: usize) -> u32 {
    at.checked_sub(1).map_or(0, |before| outline.ends[before].bytes).max(outline.head.bytes)
}

/// A request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Turn {
    pub(super) keys: Keys,
    pub(super) head: Head,
    spelling: Spelling,
    pub(super) bytes: u32,
    pub(super) messages: u32,
    /// 8 bits of the fingerprint after each of the first messages, and in two rows after each of the last; 0: not known.
    tags: [[u8; ROW]; 3],
}

/// What a turn is found by; 0 is no key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Keys {
    end: u64,
    last_message: u64,
    last_response: u64,
    /// Routers of 03f06e94 expect one more key.
    unused: u64,
    /// The same for an application's requests with these tools in any order, and a system prompt that ends alike.
    pub(super) family: u64,
}

impl Keys {
    pub(super) fn all(self) -> impl Iterator<Item = u64> {
        [self.end, self.last_message, self.last_response, self.family].into_iter().filter(|key| *key != 0)
    }
}

impl Turn {
    /// `None`: there is no content.
    pub(super) fn of(outline: &Outline, origin: &Origin) -> Option<Self> {
        let Outline { ends, head, skipped_ends, .. } = outline;
        let last = ends.len().checked_sub(1)?;
        let response = ends.iter().rposition(|end| end.role == Role::Assistant);
        let keys = Keys {
            end: origin.end_key(outline, last),
            last_message: origin.message_key(outline, last),
            last_response: response.map_or(0, |at| origin.message_key(outline, at)),
            unused: 0,
            family: if head.bytes == 0 {
                0
            } else {
                xxh3_64_with_seed(&head.windows[..4], origin.application ^ head.tool_set)
            },
        };
        let mut tags = [[0; ROW]; 3];
        for (message, end) in (*skipped_ends..).zip(ends) {
            tags.as_flattened_mut()[place(message)] = tag(end.fingerprint);
        }
        let messages = (skipped_ends + ends.len()) as u32;
        Some(Self { keys, head: *head, spelling: origin.spelling, bytes: outline.bytes as u32, messages, tags })
    }

    /// How a later turn's head differs from this one's.
    pub(super) fn head_change(&self, later: &Self) -> Option<PrefixChange> {
        let [ours, theirs] = [&self.head, &later.head];
        [
            (ours.settings != theirs.settings, PrefixChange::Settings),
            (ours.tool_set != theirs.tool_set, PrefixChange::Tools),
            (ours.tools != theirs.tools, PrefixChange::ToolOrder),
            (ours.fingerprint != theirs.fingerprint, PrefixChange::SystemPrompt),
            (self.spelling != later.spelling && self.spelling.0 == later.spelling.0, PrefixChange::SchemaOrder),
        ]
        .into_iter()
        .find_map(|(differs, change)| differs.then_some(change))
    }

    /// Position of the first of so many messages of later content after which that is known to differ.
    pub(super) fn first_difference(&self, later: &Outline, count: usize) -> Option<usize> {
        let messages = self.messages as usize;
        (later.skipped_ends..messages).zip(&later.ends[..count]).position(|(message, end)| {
            let ours = self.tags.as_flattened()[place(message)];
            (message < ROW || message + 2 * ROW >= messages) && ours != 0 && ours != tag(end.fingerprint)
        })
    }
}

fn place(message: usize) -> usize {
    if message < ROW { message } else { ROW + message % (2 * ROW) }
}

fn tag(fingerprint: u64) -> u8 {
    (fingerprint as u8).max(1)
}
