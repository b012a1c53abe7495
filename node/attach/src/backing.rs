//! Messages by which host memory adds to an engine's device. The engine *backs* blocks that its device has, so that the node
//! may drop its copies; it writes them back before the device evicts them, or when the node recalls them.

use serde::{Deserialize, Serialize};
use weft_types::{BlockHash, Owner};

use crate::hashes;

/// The engine backs these blocks from now on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Back {
    /// In the order of the prefix.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
    /// Owner of the blocks.
    pub owner: Owner,
}

/// The engine no longer backs these blocks: it has written them back, or cannot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Withdraw {
    /// In the order of the prefix.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
}

/// The node asks the engine to write these blocks back, and to withdraw them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recall {
    /// In the order of the prefix.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
}
