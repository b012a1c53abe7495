//! The blocks that engines have made of earlier requests, by fingerprints of their content (docs/adr/0049). A prompt that
//! goes on from such a request, or begins like it, is looked up in the index by these blocks.
//!
//! The latest conversations are here. For the others, there are cues: which node to ask. All fingerprints depend on the caller's
//! salt, so that no tenant finds another's.

mod anchors;
mod finder;
mod follow;
mod reach;
mod recalled;
mod recollection;

use std::num::NonZeroUsize;

use lru::LruCache;
use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge, Registry};
use weft_conversations::{Cues, NodeNumber, STRIDE, Table};
use weft_types::{Conversation, FindRequest, ModelKey, metrics};
use xxhash_rust::xxh3::xxh3_64;

pub use self::anchors::{blocks_before, blocks_covering};
pub(crate) use self::finder::Finder;
pub use self::follow::follow;
use self::reach::{Continuation, Reaches};
pub(crate) use self::recalled::describe;
pub use self::recalled::{Recalled, refutes};
pub(crate) use self::recollection::Recollection;
use crate::content::{Order, Outline};

/// Most model keys whose order of tools and system prompt is remembered.
const ORDERS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not 0");

metrics! {
    /// Metrics of the conversations that a router knows.
    struct Metrics {
        /// Memory for the blocks that engines have made of earlier requests, at most `conversation_bytes`.
        bytes: IntGauge("weft_router_conversation_bytes"),
        /// Requests whose blocks a node has passed on to this router, after their responses had ended.
        received: IntCounter("weft_router_conversations_received_total"),
        /// Conversations that made room because `conversation_bytes` was reached. Their nodes are asked when they go on.
        evicted: IntCounter("weft_router_conversations_evicted_total"),
    }
}

/// The conversations that a router knows.
#[derive(Debug)]
pub struct Conversations {
    state: Mutex<State>,
    /// Most memory of the table. Cues take as much again.
    table_bytes: usize,
    metrics: Metrics,
}

#[derive(Debug)]
struct State {
    table: Table,
    cues: Cues,
    reaches: Reaches,
    orders: LruCache<u64, Order>,
}

/// Number of a model key, as in [`Conversation::key`].
pub fn key_number(key: &ModelKey) -> u64 {
    xxh3_64(&key.canonical())
}

impl Conversations {
    /// An empty table that takes at most so much memory.
    pub fn new(bytes_max: usize, registry: &Registry) -> Self {
        let state = State {
            table: Table::default(),
            cues: Cues::new(bytes_max / 2),
            reaches: Reaches::default(),
            orders: LruCache::new(ORDERS_MAX),
        };
        Self { state: Mutex::new(state), table_bytes: bytes_max / 2, metrics: Metrics::register(registry) }
    }

    /// What is known of the blocks of some content under a model `key`. `is_text`: it is the prompt of a completion, which
    /// has no messages.
    pub(crate) fn recollect(&self, key: u64, outline: &Outline, is_text: bool) -> Recollection {
        Recollection::new(outline, self.recall(key, outline, is_text), |system| {
            let order = self.state.lock().orders.get(&key).copied();
            (self.recall(key, system, false), order)
        })
    }

    /// The earlier request that has the most in common with some content.
    fn recall(&self, key: u64, outline: &Outline, is_text: bool) -> Option<Recalled> {
        let chunks = outline.fingerprints.chunks();
        let state = self.state.lock();
        let alike = state.table.most_alike(key, chunks).cloned();
        let before = outline.ends.iter().enumerate().rev().find_map(|(at, end)| {
            let before = state.table.get(Conversation::id_of(key, end.fingerprint))?.clone();
            let by = Continuation::of(&outline.ends[at + 1..]);
            Some((before, by, state.reaches.of(key, by)))
        });
        let of_text = is_text.then(|| state.reaches.of(key, Continuation::TEXT));
        drop(state);
        let common = alike.as_ref().map_or(0, |alike| alike.common_chunks(chunks));
        // Another continuation of the same request may have more in common with this one.
        if let Some((before, by, reach)) = before.filter(|(before, ..)| before.chunks() >= common) {
            return Some(Recalled::continued(before.conversation(), by, reach));
        }
        let alike = alike?.conversation();
        let is_grown = common == alike.chunks.len() && (alike.bytes as usize) < outline.bytes;
        Some(match of_text.filter(|_| is_grown) {
            Some(reach) => Recalled::continued(alike, Continuation::TEXT, reach),
            None => Recalled::branched(alike, common),
        })
    }

    /// A node that knows more of some content than what was `recalled` here, and the question for it.
    fn cue(&self, key: u64, outline: &Outline, recalled: Option<&Recalled>) -> Option<(NodeNumber, FindRequest)> {
        let state = self.state.lock();
        if state.cues.bytes() == 0 {
            return None;
        }
        let cued = |fingerprint| state.cues.get(Conversation::id_of(key, fingerprint));
        let chunks = outline.fingerprints.chunks();
        let chunks = &chunks[..chunks.len().min(Conversation::CHUNKS_MAX)];
        let known_bytes = recalled.map_or(0, Recalled::bytes);
        let mut ends = outline.ends.iter().rev().take_while(|end| end.bytes as usize > known_bytes);
        let (node, end) = ends.find_map(|end| Some((cued(end.fingerprint)?, end.fingerprint))).or_else(|| {
            let strides = chunks.as_chunks::<STRIDE>().0.iter().skip(recalled.map_or(0, Recalled::chunks) / STRIDE);
            strides.rev().find_map(|[.., last]| Some((cued(*last)?, *last)))
        })?;
        Some((node, FindRequest { key, end, chunks: chunks.to_vec() }))
    }

    /// Adds a request whose response has yet to end, or has ended long ago.
    pub(crate) fn add(&self, conversation: Conversation, node: NodeNumber) {
        let mut state = self.state.lock();
        // Its node may have been faster, or have the response to an equal request.
        let known = state.table.get(conversation.id()).map(|known| known.conversation());
        let is_known = |known: Conversation| {
            known.prompt_blocks == conversation.prompt_blocks && known.blocks.starts_with(&conversation.blocks)
        };
        if !known.is_some_and(is_known) {
            self.insert(&mut state, conversation, node);
        }
    }

    /// Adds a request whose response has ended, and learns from it.
    fn add_ended(&self, conversation: Conversation, node: NodeNumber) {
        let mut state = self.state.lock();
        if let Some(outcome) = conversation.outcome {
            state.reaches.learn(conversation.key, outcome);
        }
        self.insert(&mut state, conversation, node);
        self.metrics.received.inc();
    }

    fn add_cues(&self, cues: &[u64], node: NodeNumber) {
        let mut state = self.state.lock();
        for cue in cues {
            state.cues.add(*cue, node);
        }
    }

    pub(crate) fn learn_order(&self, key: u64, order: Order) {
        self.state.lock().orders.put(key, order);
    }

    fn insert(&self, State { table, cues, .. }: &mut State, conversation: Conversation, node: NodeNumber) {
        let id = conversation.id();
        table.add(conversation, node, drop);
        while table.bytes() > self.table_bytes
            && let Some((oldest, _)) = table.oldest().filter(|(oldest, _)| *oldest != id)
            && let Some(record) = table.remove(oldest)
        {
            for cue in record.cues() {
                cues.add(cue, record.node);
            }
            self.metrics.evicted.inc();
        }
        self.metrics.bytes.set(i64::try_from(table.bytes() + cues.bytes()).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests;
