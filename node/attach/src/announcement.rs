//! What an engine says of its requests: the blocks that it makes of them (docs/adr/0049), and their hits (docs/adr/0065).

use serde::{Deserialize, Serialize};
use weft_types::{BlockHash, Owner, PrefillCounts, RequestTag};

use crate::hashes;

/// The engine has taken a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnnouncePrompt {
    /// The router's tag.
    pub tag: RequestTag,
    /// Tokens of the prompt.
    pub tokens: u32,
    /// Whether the engine stores the blocks as soon as it has computed them.
    pub is_stored: bool,
    /// Full blocks of the prompt.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
}

/// The engine has finished a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnnounceResponse {
    /// The router's tag.
    pub tag: RequestTag,
    /// The blocks after those of the prompt.
    #[serde(with = "hashes")]
    pub blocks: Vec<BlockHash>,
}

/// The engine begins to compute a prompt, with or without a tag. Sent only to nodes of [`crate::VERSION`] 8 or later.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnnouncePrefill {
    /// The router's tag.
    pub tag: Option<RequestTag>,
    /// Owner of its blocks.
    pub owner: Owner,
    /// Where its tokens come from.
    pub counts: PrefillCounts,
}
