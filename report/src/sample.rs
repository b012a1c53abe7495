//! A node's record of what happens to some blocks. They are chosen by their hashes, so that all nodes follow the same ones, and
//! each through all its uses (Waldspurger et al., *Efficient MRC Construction with SHARDS*, FAST 2015).

use std::collections::VecDeque;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use weft_types::BlockHash;

/// At least so many of the blocks that fit into a node's memory are sampled, and fewer than twice as many.
const SAMPLED_SLOTS: u64 = 512;

/// What an engine did with a block. Numbers are wire identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Use {
    /// 0: it needed the block, and had it or got it.
    Found,
    /// 1: it needed it in vain.
    Missed,
    /// 2: the same, although the node had it.
    Late,
    /// 3: it stored it.
    Stored,
}

/// A use of a sampled block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) name: u64,
    /// In a sampler, its time in milliseconds; in a sample, its age.
    pub(crate) ms: u64,
    pub(crate) kind: Use,
    /// It follows the one before it in a prompt.
    pub(crate) follows: bool,
}

/// The room that a model has on some hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Capacity {
    /// In the engines' own caches, as far as it adds to that of memory.
    pub device_blocks: u64,
    /// In host memory.
    pub memory_blocks: u64,
    /// The same in bytes.
    pub memory_bytes: u64,
    /// On drives.
    pub drive_blocks: u64,
    /// The same in bytes.
    pub drive_bytes: u64,
}

/// What a node knows of the blocks of one KV format.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Sample {
    /// Name of the model in requests.
    pub model: String,
    /// Tokens of a block.
    pub block_tokens: u32,
    /// The room for them.
    pub capacity: Capacity,
    /// One block in 2 to this power is sampled.
    pub(crate) level: u32,
    /// The oldest first.
    pub(crate) references: Vec<Reference>,
    /// Ages of those that count. Older ones fill the caches.
    pub(crate) counted_ms: Range<u64>,
    /// Tokens of the prompts in that time, by the engines' counts.
    pub tokens: u64,
    /// Those of them that were not computed.
    pub hit_tokens: u64,
}

/// The latest uses of sampled blocks.
#[derive(Debug)]
pub struct Sampler {
    level: u32,
    references: VecDeque<Reference>,
}

impl Sampler {
    /// Most references, in 6 MB: for 256 times as many blocks as fit into memory, or more.
    pub const REFERENCES_MAX: usize = 1 << 18;

    /// For a node whose memory could hold so many of these blocks.
    #[must_use]
    pub fn new(slots: u64) -> Self {
        Self { level: (slots / SAMPLED_SLOTS).max(1).ilog2(), references: VecDeque::new() }
    }

    /// Notes consecutive blocks of a prompt. `use_at` gets their positions.
    pub fn note(&mut self, now_ms: u64, blocks: &[BlockHash], use_at: impl Fn(usize) -> Use) {
        let level = self.level;
        let sampled = blocks.iter().map(BlockHash::name).enumerate().filter(|(_, name)| is_sampled(*name, level));
        for (number, (at, name)) in sampled.enumerate() {
            if self.references.len() == Self::REFERENCES_MAX {
                self.references.pop_front();
            }
            self.references.push_back(Reference { name, ms: now_ms, kind: use_at(at), follows: number > 0 });
        }
    }

    /// The second from which on references may count. Once some were dropped, half of the others have to stand for them.
    #[must_use]
    pub fn counts_from(&self) -> u64 {
        match self.references.len() {
            Self::REFERENCES_MAX => self.references[Self::REFERENCES_MAX / 2].ms / 1000,
            _ => 0,
        }
    }

    /// At most so many references, of fewer blocks if need be. Those of the `counted` seconds count.
    #[must_use]
    pub fn sample(&self, now_ms: u64, counted: &Range<u64>, references_max: usize) -> Sample {
        let thinned = self.references.len().div_ceil(references_max.max(1)).next_power_of_two();
        let level = self.level + thinned.ilog2();
        let aged = self.references.iter().map(|one| Reference { ms: now_ms.saturating_sub(one.ms), ..*one });
        let mut references: Vec<_> = thin(aged, level).collect();
        references.drain(..references.len().saturating_sub(references_max));
        let age = |second: u64| (now_ms + 1).saturating_sub(second * 1000);
        Sample { level, references, counted_ms: age(counted.end)..age(counted.start), ..Sample::default() }
    }
}

/// Hash tables go by the lowest bits of a name, and by the highest.
fn is_sampled(name: u64, level: u32) -> bool {
    (name >> 24).trailing_zeros() >= level
}

/// Those references that a sample of this level has.
pub(crate) fn thin(references: impl Iterator<Item = Reference>, level: u32) -> impl Iterator<Item = Reference> {
    let mut follows = false;
    references.filter_map(move |one| {
        follows &= one.follows;
        is_sampled(one.name, level).then(|| Reference { follows: std::mem::replace(&mut follows, true), ..one })
    })
}
