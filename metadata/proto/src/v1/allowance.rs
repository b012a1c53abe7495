//! How many of their blocks nodes may list in the directory.

use serde::{Deserialize, Serialize};
use weft_index::Level;
use weft_types::{IndexKey, NodeId, Tier};

use super::shard::control_request;

/// Request of [`super::method::Allowance`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AllowanceRequest {
    /// The node that asks.
    pub node: NodeId,
    /// Its host memory.
    pub host: Census,
    /// Its disk.
    pub disk: Census,
    /// The devices of all its engines.
    pub devices: Census,
}

/// The blocks of a holder, counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Census {
    /// Number of blocks by the highest level that lists them.
    pub by_level: [u64; Level::COUNT],
    /// Number of blocks of values that it lists although it is sampled.
    pub values: u64,
    /// Number of openings that it lists although it is sampled: blocks with which the new part of a prompt began.
    pub openings: u64,
}

/// The levels of a node's holders.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Levels {
    /// Of host memory and devices.
    pub memory: Level,
    /// Of the disk.
    pub disk: Level,
}

/// The leader's answer. A node keeps its levels while they are within both bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Allowance {
    /// At lower levels, the directory would be full.
    pub least: Levels,
    /// At these levels, the directory has room to spare.
    pub most: Levels,
    /// Most blocks of values that a sampled holder may list.
    pub values: u64,
    /// Most openings that a sampled tier may list.
    pub openings: u64,
}

impl Allowance {
    /// Most openings of a node: 512 Ki, one for 40 blocks of a full host.
    pub const OPENINGS_MAX: u64 = 1 << 19;
}

impl Census {
    /// Counts a block.
    pub fn add(&mut self, key: &IndexKey) {
        self.by_level[usize::from(Level::of(key).get())] += 1;
    }

    /// Takes a block out of the count.
    pub fn remove(&mut self, key: &IndexKey) {
        let count = &mut self.by_level[usize::from(Level::of(key).get())];
        *count = count.saturating_sub(1);
    }

    /// Both counts together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let by_level = std::array::from_fn(|level| self.by_level[level].saturating_add(other.by_level[level]));
        let values = self.values.saturating_add(other.values);
        Self { by_level, values, openings: self.openings.saturating_add(other.openings) }
    }

    /// Number of landmarks of a level.
    #[must_use]
    pub fn landmarks(&self, level: Level) -> u64 {
        self.by_level[usize::from(level.get())..].iter().copied().fold(0, u64::saturating_add)
    }
}

impl Levels {
    /// The level of a holder in this tier.
    #[must_use]
    pub fn of(self, tier: Tier) -> Level {
        match tier {
            Tier::Device | Tier::Host => self.memory,
            Tier::Disk | Tier::Object => self.disk,
        }
    }
}

control_request!(AllowanceRequest);
