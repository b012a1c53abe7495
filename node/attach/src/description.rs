//! Messages by which engines learn which blocks their node has, in the words of their own KV-cache events.
//!
//! A node knows blocks only by hash. Routers such as Dynamo's and llm-d's know them by their tokens, and by the engine's
//! names for them. So an engine describes the blocks that it stores or loads. The node keeps the descriptions in a table
//! for as long as it has the blocks, and all engines of a scope follow that table.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use weft_types::BlockHash;

/// What an engine's events say about a block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    /// The block.
    pub block: BlockHash,
    /// The block before it; `None` if it begins a prompt.
    pub parent: Option<BlockHash>,
    /// Number of blocks before it.
    pub position: u32,
    /// In a format of the engine's choice. The node does not read it.
    pub content: Bytes,
}

impl Description {
    /// Memory of all descriptions in a node, and of those that an engine has not sent yet: 128 MiB, which is enough for
    /// some 12 million tokens.
    pub const MEMORY_MAX: usize = 128 << 20;

    /// Largest [`Self::size`]: 256 KiB, for a block of 32,768 tokens. Larger descriptions are dropped.
    pub const SIZE_MAX: usize = 256 << 10;

    /// A message takes no further description once it has this much: with the last one, it stays below 1 MiB.
    pub const MESSAGE_SIZE: usize = 512 << 10;

    /// Bytes that a description takes in addition to its content, with its entries in maps.
    pub const OVERHEAD: usize = 384;

    /// Bytes that it takes in memory.
    #[must_use]
    pub fn size(&self) -> usize {
        Self::OVERHEAD + self.content.len()
    }
}

/// The tiers of a node that have a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct InTiers {
    /// Host memory has it.
    pub host: bool,
    /// The node's disk has it.
    pub disk: bool,
}

impl InTiers {
    /// Whether the node has the block.
    #[must_use]
    pub fn any(self) -> bool {
        self.host || self.disk
    }
}

/// Adds descriptions to a table, and asks for its changes. Sent only to nodes of [`crate::VERSION`] 4 or later.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Describe {
    /// Names the table: a digest of all that engines must have in common to publish each other's descriptions. Each user
    /// has tables of its own.
    pub scope: [u8; 32],
    /// [`Described::version`] of the last answer for this scope on this connection; 0 if there was none.
    pub after: u64,
    /// Blocks that the node has, or is about to get.
    pub blocks: Vec<Description>,
}

/// Answer to [`Describe`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Described {
    /// Rows that have changed, each as it is now.
    pub rows: Vec<DescribedRow>,
    /// Version of the table up to which changes have been sent.
    pub version: u64,
    /// Whether these are all changes. Until then, a block may seem to be in two rows.
    pub is_complete: bool,
}

/// A row of a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DescribedRow {
    /// Its number. Rows are reused.
    pub row: u32,
    /// Its block, which is in one tier at least; `None` if the row is vacant.
    pub block: Option<(Description, InTiers)>,
}
