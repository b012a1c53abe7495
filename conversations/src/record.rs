//! A conversation as a table keeps it. It can be read without the table's lock.

use weft_types::{BlockHash, Conversation};

use crate::cues::{self, NodeNumber};
use crate::pages::List;

/// A conversation whose lists share pages with others.
#[derive(Debug)]
pub struct Record {
    /// Without chunks and blocks.
    pub(crate) summary: Conversation,
    pub(crate) chunks: List<u64>,
    pub(crate) blocks: List<BlockHash>,
    /// Number of chunks up to the first one that was new to the table.
    pub(crate) opening: usize,
    /// The node whose engine has answered it.
    pub node: NodeNumber,
}

impl Record {
    /// The whole conversation.
    #[must_use]
    pub fn conversation(&self) -> Conversation {
        Conversation { chunks: self.chunks.to_vec(), blocks: self.blocks.to_vec(), ..self.summary.clone() }
    }

    /// Number of its chunks.
    #[must_use]
    pub fn chunks(&self) -> usize {
        self.chunks.len
    }

    /// Number of leading chunks that it has in common with other content.
    #[must_use]
    pub fn common_chunks(&self, chunks: &[u64]) -> usize {
        let mut end = self.chunks.len;
        // A fingerprint also stands for all chunks before it, so the search ends at the last one that is the same.
        for part in std::iter::once(&self.chunks.rest[..]).chain(self.chunks.pages().map(|page| &page.hashes[..])) {
            let start = end.saturating_sub(part.len());
            let theirs = chunks.get(start..).unwrap_or_default();
            if let same @ 1.. = part.iter().zip(theirs).take_while(|(ours, theirs)| ours == theirs).count() {
                return start + same;
            }
            end = start;
        }
        0
    }

    /// What leads to it.
    #[must_use]
    pub fn cues(&self) -> Vec<u64> {
        cues::of(self.summary.key, self.summary.end, &self.chunks.to_vec())
    }

    /// Memory that it takes besides pages, with its entries in maps.
    pub(crate) fn bytes(&self) -> usize {
        let lists = size_of_val(&*self.chunks.rest) + size_of_val(&*self.blocks.rest);
        size_of::<Self>() + 128 + lists + size_of_val(&*self.summary.anchors)
    }

    /// About the length of the message with the whole conversation.
    pub(crate) fn message_bytes(&self) -> usize {
        self.bytes() + self.chunks.len * size_of::<u64>() + self.blocks.len * BlockHash::LEN
    }
}
