//! Values by key, stored as blocks of two contracts: heads, which are found by key, and parts, which are listed in
//! heads.
//!
//! ```text
//!   key ── keyed hash ──► head block ── lists ──► part blocks, named by their content
//! ```
//! All writers of values use these names, whether through a node's Redis port or through its shared memory, and so find
//! each other's values.
//!
//! # Absent on purpose
//! - where the blocks are stored: they are handled like any other block.

mod head;

use weft_types::{BlockHash, BlockHasher, Contract, ModelKey, Owner};

pub use head::{HEAD_BYTES, Head, INSIDE_MAX, PARTS_MAX};

/// Derives block hashes from keys and contents. Each tenant has its own.
#[derive(Clone, Debug)]
pub struct Names {
    heads: [u8; 32],
    parts: [u8; 32],
    /// Owner of the values.
    pub owner: Owner,
}

impl Names {
    /// Names for values that are cut into parts of `part_bytes`, under a salt.
    #[must_use]
    pub fn new(part_bytes: u64, salt: &str) -> Self {
        let seed = |contract: Contract| *BlockHasher::new(&contract.model_key.with_salt(salt)).seed();
        Self { heads: seed(heads(part_bytes)), parts: seed(parts(part_bytes)), owner: Owner::NOBODY }
    }

    /// The same names, for values of this owner.
    #[must_use]
    pub fn of(self, owner: Owner) -> Self {
        Self { owner, ..self }
    }

    /// Hash of the head block of a key.
    #[must_use]
    pub fn head(&self, key: &[u8]) -> BlockHash {
        BlockHash::from_bytes(*blake3::keyed_hash(&self.heads, key).as_bytes())
    }

    /// Hash of the part with this content.
    #[must_use]
    pub fn part(&self, content: &[u8]) -> BlockHash {
        BlockHash::from_bytes(*blake3::keyed_hash(&self.parts, content).as_bytes())
    }
}

/// The contract of heads.
#[must_use]
pub fn heads(part_bytes: u64) -> Contract {
    contract("heads", part_bytes, HEAD_BYTES as u64)
}

/// The contract of parts.
#[must_use]
pub fn parts(part_bytes: u64) -> Contract {
    contract("parts", part_bytes, part_bytes)
}

/// Whether this is a contract of heads or of parts.
#[must_use]
pub fn is_of_values(contract: &Contract) -> bool {
    matches!(contract.model_key.model.as_str(), "weft-resp-heads" | "weft-resp-parts")
}

/// The part size is in both layouts, so that nodes with different part sizes share no values.
fn contract(kind: &str, part_bytes: u64, block_bytes: u64) -> Contract {
    let model_key = ModelKey {
        model: format!("weft-resp-{kind}"),
        revision: "1".to_owned(),
        layout: format!("parts of {part_bytes} bytes"),
        ..ModelKey::default()
    };
    Contract::of_one_rank(model_key, block_bytes)
}
