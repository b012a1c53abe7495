//! The conversations that this node's engines have answered. Those whose blocks are gone make room first.

use std::sync::Arc;

use weft_conversations::{Change, NodeNumber, Record, Snapshot, Table};
use weft_types::{BlockHash, Conversation, FindRequest};

/// Most conversations that are passed over for each new one, because their blocks are still here.
const RENEWALS_MAX: usize = 8;

/// Most memory of changes that wait for the file: those of ten million new tokens. Beyond that, it is written anew.
const UNSAVED_BYTES_MAX: usize = 8 << 20;

/// The table, and what its file lacks.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) table: Table,
    bytes_max: usize,
    unsaved: Vec<Change>,
    unsaved_bytes: usize,
}

/// What has to be written.
pub(super) enum Unsaved {
    Changes(Vec<Change>),
    All(Snapshot),
}

impl Log {
    /// Goes on from a table that was saved.
    pub(super) fn new(table: Table, bytes_max: usize) -> Self {
        Self { table, bytes_max, unsaved: Vec::new(), unsaved_bytes: 0 }
    }

    /// Adds a conversation. Returns how many had to make room although the node `has` their blocks.
    pub(super) fn add(&mut self, conversation: Conversation, has: impl Fn(&BlockHash) -> bool) -> u64 {
        let mut changes = Vec::new();
        self.table.add(conversation, NodeNumber::default(), |change| changes.push(change));
        let mut renewals = 0..RENEWALS_MAX;
        let mut dropped_early = 0;
        while self.table.bytes() > self.bytes_max
            && let Some((id, own_block)) = self.table.oldest()
        {
            let is_cached = own_block.is_some_and(|block| has(&block));
            let stays = is_cached && renewals.next().is_some();
            dropped_early += u64::from(is_cached && !stays);
            let change = if stays { Change::Renewed(id) } else { Change::Removed(id) };
            self.table.apply(change.clone());
            changes.push(change);
        }
        self.unsaved_bytes += changes.iter().map(Change::bytes).sum::<usize>();
        if self.unsaved_bytes <= UNSAVED_BYTES_MAX {
            self.unsaved.extend(changes);
        }
        dropped_early
    }

    /// The conversation with this content, or else the last of those that have about the most of it.
    pub(super) fn most_like(&self, FindRequest { key, end, chunks }: &FindRequest) -> Option<Arc<Record>> {
        self.table.get(Conversation::id_of(*key, *end)).or_else(|| self.table.most_alike(*key, chunks)).cloned()
    }

    /// What the file lacks, if anything has changed. `wants_all`: it is to be written anew.
    pub(super) fn take_unsaved(&mut self, wants_all: bool) -> Option<Unsaved> {
        let changes = std::mem::take(&mut self.unsaved);
        match std::mem::take(&mut self.unsaved_bytes) {
            0 => None,
            ..=UNSAVED_BYTES_MAX if !wants_all => Some(Unsaved::Changes(changes)),
            _ => Some(Unsaved::All(self.table.snapshot())),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::conversations) fn conversation(number: u8) -> Conversation {
        let blocks = vec![BlockHash::from_bytes([number; 32]); 20];
        Conversation { end: number.into(), chunks: vec![number.into(); 20], blocks, ..Conversation::default() }
    }

    #[test]
    fn a_conversation_stays_as_long_as_its_blocks_if_others_can_make_room() {
        let mut log = Log::new(Table::default(), 30_000);
        let pinned = conversation(0).blocks[0];
        for number in 0..200 {
            assert_eq!(log.add(conversation(number), |block| *block == pinned), 0);
        }
        assert_eq!([0, 1, 199].map(|id| log.table.get(id).is_some()), [true, false, true]);
        assert_eq!(log.add(conversation(200), |_| true), 1);
        assert!(log.table.bytes() <= 30_000);
    }

    #[test]
    fn changes_that_nobody_saves_are_dropped_for_a_snapshot() {
        let mut log = Log::new(Table::default(), 30_000);
        for number in (0..200).cycle().take(10_000) {
            log.add(conversation(number), |_| false);
        }
        assert!(log.unsaved.iter().map(Change::bytes).sum::<usize>() <= UNSAVED_BYTES_MAX);
        assert!(matches!(log.take_unsaved(false), Some(Unsaved::All(_))) && log.take_unsaved(true).is_none());
    }
}
