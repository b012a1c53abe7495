//! The blocks that engines have made of earlier requests, by fingerprints of their content (docs/adr/0049). A prompt that
//! goes on from such a request, or begins like it, is looked up in the index by these blocks.
//!
//! Only the last request of each conversation is kept. It is found by the fingerprint of its end, and by those of some of its
//! chunks. All fingerprints depend on the caller's salt, so that no tenant finds another's.

mod follow;
mod reach;
mod recalled;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge, Registry};
use weft_types::{Conversation, ModelKey, metrics};
use xxhash_rust::xxh3::xxh3_64;

pub use self::follow::follow;
use self::reach::{Continuation, Reaches};
pub(crate) use self::recalled::describe;
pub use self::recalled::{Recalled, blocks_before, refutes};
use crate::content::Outline;

/// A conversation is found by every so many of its chunks.
const STRIDE: usize = 8;

metrics! {
    /// Metrics of the conversations that a router knows.
    struct Metrics {
        /// Memory for the blocks that engines have made of earlier requests, at most `conversation_bytes`.
        bytes: IntGauge("weft_router_conversation_bytes"),
        /// Requests whose blocks a node has passed on to this router, after their responses had ended.
        received: IntCounter("weft_router_conversations_received_total"),
        /// Conversations that were forgotten because `conversation_bytes` was reached, the oldest first.
        evicted: IntCounter("weft_router_conversations_evicted_total"),
    }
}

/// The last request of each conversation.
#[derive(Debug)]
pub struct Conversations {
    table: Mutex<Table>,
    bytes_max: usize,
    metrics: Metrics,
}

#[derive(Debug, Default)]
struct Table {
    /// By their ids, each with its key in `order`.
    by_id: HashMap<u64, (u64, Arc<Conversation>)>,
    /// Id of the last conversation with a chunk, by the chunk's id.
    by_chunk: HashMap<u64, u64>,
    /// Their ids, the oldest first.
    order: BTreeMap<u64, u64>,
    added: u64,
    bytes: usize,
    reaches: Reaches,
}

/// Number of a model key, as in [`Conversation::key`].
pub fn key_number(key: &ModelKey) -> u64 {
    xxh3_64(&key.canonical())
}

impl Conversations {
    /// An empty table that takes at most so much memory.
    pub fn new(bytes_max: usize, registry: &Registry) -> Self {
        Self { table: Mutex::default(), bytes_max, metrics: Metrics::register(registry) }
    }

    /// What is known of the blocks of some content under a model `key`. `is_text`: it is the prompt of a completion, which
    /// has no messages.
    pub fn recall(&self, key: u64, outline: &Outline, is_text: bool) -> Option<Recalled> {
        let chunks = outline.fingerprints.chunks();
        let table = self.table.lock();
        let alike = table.most_alike(key, chunks);
        let before = table.before(key, outline).or_else(|| {
            let is_grown = |text: &&Arc<Conversation>| {
                text.common_chunks(chunks) == text.chunks.len() && (text.bytes as usize) < outline.bytes
            };
            Some((alike.filter(|_| is_text).filter(is_grown)?, Continuation::TEXT))
        });
        let common = alike.map_or(0, |alike| alike.common_chunks(chunks));
        // Another continuation of the same request may have more in common with this one.
        match before.filter(|(before, _)| before.chunks.len() >= common) {
            Some((before, by)) => Some(Recalled::continued(before, by, table.reaches.of(key, by))),
            None => alike.map(|alike| Recalled::branched(alike, common)),
        }
    }

    /// Adds a request whose response has yet to end.
    pub(crate) fn add_running(&self, conversation: Conversation) {
        let mut table = self.table.lock();
        // Its node may have been faster, or have the response to an equal request.
        if !table.by_id.get(&conversation.id()).is_some_and(|(_, known)| known.blocks.starts_with(&conversation.blocks))
        {
            self.add(&mut table, conversation);
        }
    }

    /// Adds a request whose response has ended, and learns from it.
    pub fn add_ended(&self, conversation: Conversation) {
        let mut table = self.table.lock();
        if let Some(outcome) = conversation.outcome {
            table.reaches.learn(conversation.key, outcome);
        }
        self.add(&mut table, conversation);
        self.metrics.received.inc();
    }

    fn add(&self, table: &mut Table, conversation: Conversation) {
        for end in conversation.replaces.into_iter().chain([conversation.end]) {
            table.remove(Conversation::id_of(conversation.key, end));
        }
        table.insert(conversation);
        while let Some((_, &oldest)) = table.order.first_key_value().filter(|_| table.bytes > self.bytes_max) {
            table.remove(oldest);
            self.metrics.evicted.inc();
        }
        self.metrics.bytes.set(i64::try_from(table.bytes).unwrap_or(i64::MAX));
    }
}

impl Table {
    /// The last request that ended where a message of this content does, and what follows it here.
    fn before(&self, key: u64, outline: &Outline) -> Option<(&Arc<Conversation>, Continuation)> {
        outline.ends.iter().enumerate().rev().find_map(|(at, end)| {
            let (_, before) = self.by_id.get(&Conversation::id_of(key, end.fingerprint))?;
            Some((before, Continuation::of(&outline.ends[at + 1..])))
        })
    }

    /// A conversation that has about the most leading chunks in common with these.
    fn most_alike(&self, key: u64, chunks: &[u64]) -> Option<&Arc<Conversation>> {
        let with = |count: usize| self.by_chunk.get(&Conversation::id_of(key, chunks[count - 1]));
        let mut strides = 0..chunks.len() / STRIDE;
        while !strides.is_empty() {
            let middle = strides.start.midpoint(strides.end);
            strides =
                if with((middle + 1) * STRIDE).is_some() { middle + 1..strides.end } else { strides.start..middle };
        }
        let least = strides.start * STRIDE;
        let id = (least.max(1)..=chunks.len().min(least + STRIDE - 1)).rev().find_map(with)?;
        Some(&self.by_id.get(id)?.1)
    }

    fn insert(&mut self, conversation: Conversation) {
        let id = conversation.id();
        self.by_chunk.extend(listed_chunks(&conversation).map(|chunk| (chunk, id)));
        self.bytes += conversation.memory();
        self.added += 1;
        self.order.insert(self.added, id);
        self.by_id.insert(id, (self.added, Arc::new(conversation)));
    }

    fn remove(&mut self, id: u64) {
        let Some((number, conversation)) = self.by_id.remove(&id) else { return };
        self.order.remove(&number);
        self.bytes -= conversation.memory();
        for chunk in listed_chunks(&conversation) {
            if self.by_chunk.get(&chunk) == Some(&id) {
                self.by_chunk.remove(&chunk);
            }
        }
    }
}

/// Ids of the chunks by which a conversation is found: the first few, the last, and one in each stride.
fn listed_chunks(conversation: &Conversation) -> impl Iterator<Item = u64> {
    let all = conversation.chunks.len();
    let counts = [1, 2, 4, all].into_iter().chain((STRIDE..all).step_by(STRIDE));
    let chunks = counts.filter_map(|count| conversation.chunks.get(count.checked_sub(1)?));
    chunks.map(|chunk| Conversation::id_of(conversation.key, *chunk))
}

#[cfg(test)]
mod tests;
