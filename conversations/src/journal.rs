//! The changes of a table, from which it can be built again. Like the table, they have each page once.

use std::sync::Arc;

use hashbrown::HashSet;
use serde::{Deserialize, Serialize};
use weft_types::Conversation;

use crate::record::Record;

/// A change of a table. Numbers are stored: append, never renumber.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// 0: a conversation was added.
    Added {
        /// The page of chunks that its own follow.
        chunks_after: Option<u64>,
        /// The same for blocks.
        blocks_after: Option<u64>,
        /// With only those chunks and blocks.
        conversation: Box<Conversation>,
    },
    /// 1: the conversation with this id was removed.
    Removed(u64),
    /// 2: it has become the last one to make room.
    Renewed(u64),
}

impl Change {
    /// Adds a record to a table that has the pages of chunks, and of blocks, for which these functions say so.
    pub(crate) fn added(
        record: &Record,
        has_chunks: impl FnMut(u64) -> bool,
        has_blocks: impl FnMut(u64) -> bool,
    ) -> Self {
        let (chunks_after, chunks) = record.chunks.after(has_chunks);
        let (blocks_after, blocks) = record.blocks.after(has_blocks);
        let conversation = Box::new(Conversation { chunks, blocks, ..record.summary.clone() });
        Self::Added { chunks_after, blocks_after, conversation }
    }

    /// Memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Added { conversation, .. } => conversation.memory(),
            Self::Removed(_) | Self::Renewed(_) => size_of::<Self>(),
        }
    }
}

/// All records of a table, the oldest first.
#[derive(Debug)]
pub struct Snapshot(pub Vec<Arc<Record>>);

impl Snapshot {
    /// The changes that make such a table of an empty one.
    pub fn changes(self) -> impl Iterator<Item = Change> {
        let mut chunks = HashSet::new();
        let mut blocks = HashSet::new();
        let added = move |record: Arc<Record>| Change::added(&record, |id| !chunks.insert(id), |id| !blocks.insert(id));
        self.0.into_iter().map(added)
    }
}
