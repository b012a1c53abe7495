//! Messages by which wrong blocks leave the cache (docs/adr/0063). Engines report what they have checked, and their node
//! tells them which blocks to avoid. Blocks are given by their [names](BlockHash::name): a collision only costs a hit.

use serde::{Deserialize, Serialize};
use weft_types::BlockHash;

/// The engine has computed a block, and compared it with the stored one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checked {
    /// The block.
    pub block: BlockHash,
    /// What differed, for operators; `None` if nothing did.
    pub mismatch: Option<String>,
}

/// What follows from the checks of all engines. Sent before the answer to an identity, and whenever it changes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Verdicts {
    /// Blocks that are wrong. Prefixes take a [detour](BlockHash::detour) from them on.
    pub wrong: Vec<u64>,
    /// Blocks that another engine has found wrong. The engine checks each before it uses it.
    pub disputed: Vec<u64>,
    /// The first blocks of what a suspect engine has stored. The engine checks the first and the last of a prefix.
    pub doubted: Vec<u64>,
    /// What the engine may do.
    pub standing: Standing,
}

/// What an engine may do. Numbers are wire identity.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Standing {
    /// 0: load and store.
    #[default]
    Trusted,
    /// 1: only load, for this reason.
    LoadsOnly(String),
    /// 2: neither, for this reason.
    Apart(String),
}
