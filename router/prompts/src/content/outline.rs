//! What the router keeps of a conversation's content: fingerprints, sizes, and where its messages and marks are.

use std::borrow::Cow;
use std::time::Duration;

use super::{BYTES_A_TOKEN, CacheMark, Digest, Role, Visitor};
use crate::fingerprints::{Fingerprinter, Fingerprints};
use crate::retention::{self, Retention};
use crate::scan::Scan;
use crate::walk::string::canonical;

/// What a template prints between two messages, about.
const ROLE_BYTES: usize = 4 * BYTES_A_TOKEN;

/// Most bytes by which content may be longer than its body: a million tokens. Otherwise, a short list of URLs would take as
/// much time and memory as gigabytes of text. Further files count only by their digests.
const SURPLUS_BYTES_MAX: usize = 4 << 20;

/// A conversation without its text.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Outline {
    /// Fingerprints of its full chunks.
    pub fingerprints: Fingerprints,
    /// Length of its content.
    pub bytes: usize,
    /// Length of its reasoning, which is no part of that.
    pub reasoning_bytes: usize,
    /// In order. The last one is the end of all content.
    pub ends: Vec<MessageEnd>,
    /// What its client asks to have kept, the longest time first; each following part is longer.
    pub retentions: Vec<Retention>,
}

/// The end of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageEnd {
    /// Fingerprint of all content up to here.
    pub fingerprint: u64,
    /// Who spoke last.
    pub role: Role,
    /// Whether reasoning came with the message.
    pub has_reasoning: bool,
}

impl Outline {
    /// Most ends that are kept, the last ones: more than there are messages between two requests of an agent.
    const ENDS_MAX: usize = 256;

    /// Reads a request. Only outlines with the same `seed` can be compared.
    pub fn of(seed: u64, scan: &Scan<'_>) -> Self {
        let mut outliner = Outliner {
            fingerprinter: Fingerprinter::new(seed, scan.text_bytes),
            outline: Self::default(),
            role: Role::User,
            has_reasoning: false,
            ended_at: 0,
            padded_max: scan.text_bytes + SURPLUS_BYTES_MAX,
            marks: Vec::new(),
            default_ttl: retention::default_ttl(scan),
        };
        super::read(scan, &mut outliner);
        let Outliner { fingerprinter, mut outline, marks, .. } = outliner;
        outline.bytes = fingerprinter.bytes();
        outline.fingerprints = fingerprinter.finish();
        outline.retentions = retention::asked(scan, &marks, outline.size());
        outline
    }

    /// Length of all that an engine may make tokens of.
    pub fn size(&self) -> usize {
        self.bytes + self.reasoning_bytes
    }
}

struct Outliner {
    fingerprinter: Fingerprinter,
    outline: Outline,
    role: Role,
    /// Whether reasoning came since the last end.
    has_reasoning: bool,
    /// Length of the content at the last end.
    ended_at: usize,
    /// Length up to which digests count with their sizes.
    padded_max: usize,
    /// The last mark for each time, with the size of what is before it.
    marks: Vec<(usize, Duration)>,
    default_ttl: Duration,
}

impl Visitor for Outliner {
    fn decode(raw: &[u8]) -> Cow<'_, [u8]> {
        canonical(raw)
    }

    fn role(&mut self, role: Role) {
        self.role = role;
        self.fingerprinter.push(&[0xf8 | role as u8; ROLE_BYTES]);
    }

    fn text(&mut self, text: &[u8]) {
        self.fingerprinter.push(text);
    }

    fn digest(&mut self, digest: Digest) {
        let hash = digest.hash.to_le_bytes();
        self.fingerprinter.push(&hash);
        let room = self.padded_max.saturating_sub(self.fingerprinter.bytes());
        self.fingerprinter.pad(digest.bytes.saturating_sub(hash.len()).min(room));
    }

    fn reasoning(&mut self, bytes: usize) {
        self.outline.reasoning_bytes += bytes;
        self.has_reasoning = true;
    }

    fn mark(&mut self, mark: CacheMark<'_>) {
        if let Some(ttl) = retention::ttl(mark, self.default_ttl) {
            self.marks.retain(|(_, other)| *other != ttl);
            self.marks.push((self.fingerprinter.bytes() + self.outline.reasoning_bytes, ttl));
        }
    }

    fn end(&mut self) {
        let bytes = self.fingerprinter.bytes();
        if std::mem::replace(&mut self.ended_at, bytes) == bytes {
            return;
        }
        let ends = &mut self.outline.ends;
        if ends.len() == 2 * Outline::ENDS_MAX {
            ends.drain(..Outline::ENDS_MAX);
        }
        let has_reasoning = std::mem::take(&mut self.has_reasoning);
        ends.push(MessageEnd { fingerprint: self.fingerprinter.so_far(), role: self.role, has_reasoning });
    }
}
