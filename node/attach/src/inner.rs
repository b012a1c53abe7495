//! Messages for hits that may end inside a block ([`weft_types::HitRule::unit`]).

use serde::{Deserialize, Serialize};
use weft_types::BlockHash;

use crate::{LoadAfter, LoadedAfter};

/// Most inner ends in a message: half a million tokens in units of 128. Of a longer prompt, the last ones are sent.
pub const INNER_ENDS_MAX: usize = 4096;

/// A place inside a block at which a hit may end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InnerEnd {
    /// Tokens before it, from token 0.
    pub tokens: u32,
    /// Its hash.
    pub hash: BlockHash,
}

/// As [`LoadAfter`], for a hit that may have an inner end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadWithin {
    /// The full blocks.
    pub after: LoadAfter,
    /// In the order of the prompt, also those in the skipped blocks.
    pub ends: Vec<InnerEnd>,
    /// Tokens that the engine has, of which the last may be inside a block.
    pub had_tokens: u32,
}

/// Answer to [`LoadWithin`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LoadedWithin {
    /// The hit's inner end, if it has one. That is the last of its blocks.
    pub end: Option<InnerEnd>,
    /// The hit.
    pub after: LoadedAfter,
}
