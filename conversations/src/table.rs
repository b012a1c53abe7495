//! Conversations, by the fingerprints of their ends and of some of their chunks, in the order in which they make room.
//!
//! A chunk leads to the latest conversation that has it. That is also the last of them to be dropped, or it is replaced by one
//! with the same chunks.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use hashbrown::HashMap;
use weft_types::{BlockHash, Conversation};

use crate::cues::NodeNumber;
use crate::journal::{Change, Snapshot};
use crate::pages::Pages;
use crate::record::Record;

/// A conversation is found by every so many of its chunks.
pub const STRIDE: usize = 8;

/// Most blocks of a conversation that a journal may add: more than an engine announces.
const BLOCKS_MAX: usize = 1 << 15;

/// A table. Its owner bounds it, by [`Table::bytes`] and [`Table::oldest`].
#[derive(Debug, Default)]
pub struct Table {
    /// Each conversation's key in `order`, by its id.
    by_id: HashMap<u64, u64>,
    /// The same by the id of a chunk.
    by_chunk: HashMap<u64, u64>,
    order: BTreeMap<u64, Row>,
    next: u64,
    chunks: Pages<u64>,
    blocks: Pages<BlockHash>,
    record_bytes: usize,
}

#[derive(Debug)]
struct Row {
    record: Arc<Record>,
    /// It is older than its place in the order.
    is_renewed: bool,
}

impl Table {
    /// Memory that it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.record_bytes + self.chunks.bytes() + self.blocks.bytes() + self.by_chunk.len() * 32
    }

    /// The conversation with this id.
    #[must_use]
    pub fn get(&self, id: u64) -> Option<&Arc<Record>> {
        Some(&self.order.get(self.by_id.get(&id)?)?.record)
    }

    /// A conversation that has about the most leading chunks in common with these.
    #[must_use]
    pub fn most_alike(&self, key: u64, chunks: &[u64]) -> Option<&Arc<Record>> {
        let with = |chunk: &u64| self.by_chunk.get(&Conversation::id_of(key, *chunk));
        let least = STRIDE * chunks.as_chunks::<STRIDE>().0.partition_point(|[.., last]| with(last).is_some());
        let number =
            chunks[least.saturating_sub(1)..chunks.len().min(least + STRIDE - 1)].iter().rev().find_map(with)?;
        Some(&self.order.get(number)?.record)
    }

    /// Adds a conversation in place of any with its id, and of the one that it replaces. `note` gets the changes.
    pub fn add(&mut self, conversation: Conversation, node: NodeNumber, mut note: impl FnMut(Change)) {
        let replaced = conversation.replaces.filter(|end| *end != conversation.end);
        let replaced = replaced.map(|end| Conversation::id_of(conversation.key, end));
        note(self.insert(conversation, node));
        if let Some(id) = replaced.filter(|id| self.remove(*id).is_some()) {
            note(Change::Removed(id));
        }
    }

    /// Repeats a change of another table. One that does not fit this table is left out.
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Added { chunks_after, blocks_after, mut conversation } => {
                if let Some(chunks) = self.chunks.complete(chunks_after, take(&mut conversation.chunks))
                    && let Some(blocks) = self.blocks.complete(blocks_after, take(&mut conversation.blocks))
                    && chunks.len() <= Conversation::CHUNKS_MAX
                    && blocks.len() <= BLOCKS_MAX
                {
                    self.insert(Conversation { chunks, blocks, ..*conversation }, NodeNumber::default());
                }
            }
            Change::Removed(id) => drop(self.remove(id)),
            Change::Renewed(id) => {
                if let Some(record) = self.unlist(id) {
                    self.list(&record.chunks.to_vec(), Row { record, is_renewed: true });
                }
            }
        }
    }

    /// Removes the conversation with this id.
    pub fn remove(&mut self, id: u64) -> Option<Arc<Record>> {
        let record = self.unlist(id)?;
        self.release(&record);
        Some(record)
    }

    /// Id of the next conversation to make room, and an early block of those that no other one leads to.
    #[must_use]
    pub fn oldest(&self) -> Option<(u64, Option<BlockHash>)> {
        let (_, Row { record, .. }) = self.order.first_key_value()?;
        Some((record.summary.id(), self.blocks.own(&record.blocks)))
    }

    /// The first conversation that was added with this number or a later one, and its number.
    #[must_use]
    pub fn added_from(&self, number: u64) -> Option<(u64, Arc<Record>)> {
        let (number, row) = self.order.range(number..).find(|(_, row)| !row.is_renewed)?;
        Some((*number, Arc::clone(&row.record)))
    }

    /// The number from which on the added conversations fill messages of at most so many bytes, and whether there are no others.
    #[must_use]
    pub fn latest(&self, bytes: u64) -> (u64, bool) {
        let mut sum = 0;
        let mut are_all = true;
        for (number, row) in self.order.iter().rev() {
            are_all &= !row.is_renewed;
            sum += row.record.message_bytes() as u64;
            if sum > bytes {
                return (number + 1, false);
            }
        }
        (0, are_all)
    }

    /// All conversations.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot(self.order.values().map(|row| Arc::clone(&row.record)).collect())
    }

    fn insert(&mut self, mut summary: Conversation, node: NodeNumber) -> Change {
        let fingerprints = take(&mut summary.chunks);
        let opening = match self.most_alike(summary.key, &fingerprints) {
            Some(alike) => match alike.common_chunks(&fingerprints) {
                common if common == alike.chunks() => alike.opening,
                common => common + 1,
            },
            None => 1,
        };
        let (chunks, known_chunks) = self.chunks.share(&fingerprints);
        let (blocks, known_blocks) = self.blocks.share(&take(&mut summary.blocks));
        self.remove(summary.id());
        let record = Arc::new(Record { summary, chunks, blocks, opening, node });
        self.record_bytes += record.bytes();
        let change = Change::added(&record, |id| Some(id) == known_chunks, |id| Some(id) == known_blocks);
        self.list(&fingerprints, Row { record, is_renewed: false });
        change
    }

    fn list(&mut self, chunks: &[u64], row: Row) {
        let number = self.next;
        self.next += 1;
        self.by_chunk.extend(listed_chunks(&row.record, chunks).map(|chunk| (chunk, number)));
        self.by_id.insert(row.record.summary.id(), number);
        self.order.insert(number, row);
    }

    fn unlist(&mut self, id: u64) -> Option<Arc<Record>> {
        let number = self.by_id.remove(&id)?;
        let Row { record, .. } = self.order.remove(&number)?;
        for chunk in listed_chunks(&record, &record.chunks.to_vec()) {
            if self.by_chunk.get(&chunk) == Some(&number) {
                self.by_chunk.remove(&chunk);
            }
        }
        Some(record)
    }

    fn release(&mut self, record: &Record) {
        self.record_bytes -= record.bytes();
        self.chunks.release(&record.chunks);
        self.blocks.release(&record.blocks);
    }
}

/// Ids of the chunks by which a conversation is found: the first few, the first of its own, the last, and one in each stride.
fn listed_chunks(record: &Record, chunks: &[u64]) -> impl Iterator<Item = u64> {
    let counts = [1, 2, 4, record.opening, chunks.len()].into_iter().chain((STRIDE..chunks.len()).step_by(STRIDE));
    let listed = counts.filter_map(|count| chunks.get(count.checked_sub(1)?));
    listed.map(|chunk| Conversation::id_of(record.summary.key, *chunk))
}

#[cfg(test)]
mod tests;
