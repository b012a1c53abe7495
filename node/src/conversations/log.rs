//! The last request of each conversation that this node's engines have answered, in the order of their ends.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use weft_types::{Conversation, FindRequest};

/// Most memory: for some 80 million tokens, ten times what a TiB holds of a small model. Then the oldest are dropped.
pub(super) const BYTES_MAX: usize = 64 << 20;

/// The conversations, by ascending numbers.
#[derive(Debug, Default)]
pub(super) struct Log {
    entries: BTreeMap<u64, Arc<Conversation>>,
    /// Number of each conversation, by its id.
    numbers: HashMap<u64, u64>,
    next: u64,
    bytes: usize,
}

impl Log {
    pub(super) fn add(&mut self, conversation: Conversation) {
        for end in conversation.replaces.into_iter().chain([conversation.end]) {
            self.remove(Conversation::id_of(conversation.key, end));
        }
        self.bytes += conversation.memory();
        self.numbers.insert(conversation.id(), self.next);
        self.entries.insert(self.next, Arc::new(conversation));
        self.next += 1;
        while let Some((_, oldest)) = self.entries.first_key_value().filter(|_| self.bytes > BYTES_MAX) {
            self.remove(oldest.id());
        }
    }

    /// The first conversation with this number or a later one.
    pub(super) fn from(&self, number: u64) -> Option<(u64, Arc<Conversation>)> {
        self.entries.range(number..).next().map(|(number, conversation)| (*number, Arc::clone(conversation)))
    }

    /// The number from which on conversations take at most so much memory.
    pub(super) fn first_within(&self, bytes: u64) -> u64 {
        let mut sum = 0;
        let beyond = self.entries.iter().rev().find(|(_, conversation)| {
            sum += conversation.memory() as u64;
            sum > bytes
        });
        beyond.map_or(0, |(number, _)| number + 1)
    }

    /// The conversation with this content, or else the last of those that have the most of it.
    pub(super) fn most_like(&self, content: &FindRequest) -> Option<Arc<Conversation>> {
        let likeness = |one: &Conversation| (one.end == content.end, one.common_chunks(&content.chunks));
        let best = self.entries.values().filter(|one| one.key == content.key).max_by_key(|one| likeness(one));
        best.filter(|one| likeness(one) > (false, 0)).cloned()
    }

    fn remove(&mut self, id: u64) {
        if let Some(conversation) = self.numbers.remove(&id).and_then(|number| self.entries.remove(&number)) {
            self.bytes -= conversation.memory();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conversation(end: u64, chunks: &[u64], replaces: Option<u64>) -> Conversation {
        Conversation { end, chunks: chunks.to_vec(), replaces, ..Conversation::default() }
    }

    fn ends(log: &Log, first: u64) -> Vec<u64> {
        std::iter::successors(log.from(first), |(number, _)| log.from(number + 1)).map(|(_, one)| one.end).collect()
    }

    #[test]
    fn a_turn_replaces_the_one_before_and_a_router_gets_the_last() {
        let mut log = Log::default();
        for (end, replaces) in [(1, None), (2, None), (3, Some(1)), (2, None)] {
            log.add(conversation(end, &[], replaces));
        }
        assert_eq!(ends(&log, log.first_within(u64::MAX)), [3, 2]);
        assert_eq!(ends(&log, log.first_within(Conversation::default().memory() as u64)), [2]);
    }

    #[test]
    fn the_oldest_make_room() {
        let mut log = Log::default();
        let chunks = vec![0; Conversation::CHUNKS_MAX];
        for end in 0..200 {
            log.add(conversation(end, &chunks, None));
        }
        let left = ends(&log, 0);
        assert!(log.bytes <= BYTES_MAX && left.len() > 100 && left.last() == Some(&199));
    }

    #[test]
    fn an_operator_finds_the_conversation_that_is_most_alike() {
        let mut log = Log::default();
        log.add(conversation(1, &[7, 8], None));
        log.add(conversation(2, &[7, 8, 9], None));
        let found =
            |key, end, chunks: &[u64]| Some(log.most_like(&FindRequest { key, end, chunks: chunks.to_vec() })?.end);
        assert_eq!([found(0, 1, &[7, 8]), found(0, 5, &[7, 8, 9, 1])], [Some(1), Some(2)]);
        assert_eq!([found(0, 5, &[6]), found(4, 1, &[7, 8])], [None, None]);
    }
}
