//! What the router keeps of a conversation's content: fingerprints, sizes, and where its messages and marks are.

use std::borrow::Cow;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{BYTES_A_TOKEN, CacheMark, Digest, Head, Order, Role, Visitor};
use crate::fingerprints::{Fingerprinter, Fingerprints};
use crate::retention::{self, Retention};
use crate::scan::Scan;
use crate::walk::string::canonical;

/// What a template prints between two messages, about.
const ROLE_BYTES: usize = 4 * BYTES_A_TOKEN;

/// Most bytes by which content may be longer than its body: a million tokens. Otherwise, a short list of URLs would take as
/// much time and memory as gigabytes of text. Further files count only by their digests.
const SURPLUS_BYTES_MAX: usize = 4 << 20;

/// Bytes at each end of a text by which its message is recognised in another place.
const SKETCHED_BYTES: usize = 64;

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
    /// Number of messages before those.
    pub skipped_ends: usize,
    /// What comes before the user's first message.
    pub head: Head,
    /// Where the longest text of the system prompt ends.
    pub(crate) system_text_end: u32,
    /// The system prompt alone, if there are tools. Fingerprints begin with those, but many templates do not.
    pub system: Option<Box<Self>>,
    /// What its client asks to have kept, the longest time first; each following part is longer.
    pub retentions: Vec<Retention>,
}

/// The end of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageEnd {
    /// Fingerprint of all content up to here.
    pub fingerprint: u64,
    /// Length of that content.
    pub bytes: u32,
    /// Hash of the lengths and ends of this message's parts, whatever is before it.
    pub(crate) sketch: u64,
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
            system: (!scan.prompt()[0].is_empty()).then(|| Box::new(Fingerprinter::new(!seed, 0))),
            seed,
            is_in_head: true,
            sketch: 0,
            outline: Self::default(),
            role: Role::User,
            has_reasoning: false,
            ended_at: 0,
            padded_max: scan.text_bytes + SURPLUS_BYTES_MAX,
            marks: Vec::new(),
            default_ttl: retention::default_ttl(scan),
        };
        super::read(scan, Order::ToolsFirst, &mut outliner);
        let Outliner { fingerprinter, mut outline, marks, .. } = outliner;
        outline.bytes = fingerprinter.bytes();
        outline.fingerprints = fingerprinter.finish();
        outline.retentions = retention::asked(scan, &marks, outline.bytes);
        outline
    }

    /// Length of all that an engine may make tokens of.
    pub fn size(&self) -> usize {
        self.bytes + self.reasoning_bytes
    }
}

struct Outliner {
    fingerprinter: Fingerprinter,
    /// For [`Outline::system`], until the head has ended.
    system: Option<Box<Fingerprinter>>,
    seed: u64,
    is_in_head: bool,
    /// That of the message so far.
    sketch: u64,
    outline: Outline,
    role: Role,
    /// Whether reasoning came since the last end.
    has_reasoning: bool,
    /// Length of the content at the last end.
    ended_at: usize,
    /// Length up to which digests count with their sizes.
    padded_max: usize,
    /// The last mark for each time, with the length of what is before it.
    marks: Vec<(usize, Duration)>,
    default_ttl: Duration,
}

impl Outliner {
    fn push(&mut self, bytes: &[u8], zeros: usize) {
        let zeros = zeros.min(self.padded_max.saturating_sub(self.fingerprinter.bytes() + bytes.len()));
        for fingerprinter in std::iter::once(&mut self.fingerprinter).chain(self.system.as_deref_mut()) {
            fingerprinter.push(bytes);
            if zeros > 0 {
                fingerprinter.pad(zeros);
            }
        }
    }

    fn end_head(&mut self) {
        self.is_in_head = false;
        self.sketch = 0;
        self.outline.head.bytes = self.fingerprinter.bytes() as u32;
        self.outline.head.fingerprint = self.fingerprinter.so_far();
        let Some(system) = self.system.take().filter(|system| system.bytes() >= Fingerprints::CHUNK_BYTES) else {
            return;
        };
        let bytes = system.bytes();
        let end = MessageEnd {
            fingerprint: system.so_far(),
            bytes: bytes as u32,
            sketch: 0,
            role: Role::System,
            has_reasoning: false,
        };
        self.outline.system =
            Some(Box::new(Outline { fingerprints: system.finish(), bytes, ends: vec![end], ..Outline::default() }));
    }
}

impl Visitor for Outliner {
    fn decode(raw: &[u8]) -> Cow<'_, [u8]> {
        canonical(raw)
    }

    fn role(&mut self, role: Role) {
        if self.is_in_head && role != Role::System {
            self.end_head();
        }
        self.role = role;
        self.push(&[0xf8 | role as u8; ROLE_BYTES], 0);
    }

    fn text(&mut self, text: &[u8]) {
        self.push(text, 0);
        if !self.is_in_head {
            let sketched = text.len().min(SKETCHED_BYTES);
            let first = xxh3_64_with_seed(&text[..sketched], self.sketch ^ text.len() as u64);
            self.sketch = xxh3_64_with_seed(&text[text.len() - sketched..], first);
        } else if self.role == Role::System && self.outline.head.add_text(self.seed, text) {
            self.outline.system_text_end = self.fingerprinter.bytes() as u32;
        }
    }

    fn digest(&mut self, digest: Digest) {
        let hash = digest.hash.to_le_bytes();
        self.push(&hash, digest.bytes.saturating_sub(hash.len()));
        self.sketch = xxh3_64_with_seed(&hash, self.sketch);
    }

    fn setting(&mut self, digest: Digest) {
        self.outline.head.settings ^= xxh3_64_with_seed(&digest.hash.to_le_bytes(), self.seed);
        self.digest(digest);
    }

    fn tool(&mut self, digest: Digest) {
        self.outline.head.add_tool(xxh3_64_with_seed(&digest.hash.to_le_bytes(), self.seed));
        let system = self.system.take();
        self.digest(digest);
        self.system = system;
    }

    fn reasoning(&mut self, bytes: usize) {
        self.outline.reasoning_bytes += bytes;
        self.has_reasoning = true;
    }

    fn mark(&mut self, mark: CacheMark<'_>) {
        if let Some(ttl) = retention::ttl(mark, self.default_ttl) {
            self.marks.retain(|(_, other)| *other != ttl);
            self.marks.push((self.fingerprinter.bytes(), ttl));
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
            self.outline.skipped_ends += Outline::ENDS_MAX;
        }
        let has_reasoning = std::mem::take(&mut self.has_reasoning);
        let sketch = std::mem::take(&mut self.sketch);
        ends.push(MessageEnd {
            fingerprint: self.fingerprinter.so_far(),
            bytes: bytes as u32,
            sketch,
            role: self.role,
            has_reasoning,
        });
    }
}
