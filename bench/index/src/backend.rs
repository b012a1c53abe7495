//! The indexes to compare, and their common interface.

use crate::backends::{chain::Chain, crtc::Crtc, radix::Radix, weft::Weft};
use crate::workload::{Block, Workload};

/// An index to compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// `weft-index`.
    Weft,
    /// `kv-index` 3.2: `ChainIndex`.
    Chain,
    /// `dynamo-kv-router` 1.6: `ConcurrentRadixTreeCompressed`.
    Crtc,
    /// `dynamo-kv-router` 1.6: `RadixTree`.
    Radix,
}

/// One index under test.
pub trait Backend {
    /// Applies the workload's events, once.
    fn apply(&mut self);

    /// Converts a request to the index's own types. This is not measured.
    fn prepare(&mut self, request: &[Block]);

    /// Looks up how many leading blocks of the prepared request each holder has.
    fn lookup(&mut self) -> LookupChecksum;
}

/// A checksum of a lookup's answer, to compare backends. It does not depend on the order of holders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LookupChecksum {
    /// Sum over hashes of (holder, blocks).
    pub sum: u64,
}

impl LookupChecksum {
    /// Adds one holder with its leading blocks.
    pub fn add(&mut self, holder: u32, blocks: u32) {
        let pair = u64::from(holder) << 32 | u64::from(blocks);
        self.sum = self.sum.wrapping_add((pair + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29));
    }
}

impl Kind {
    /// Creates an empty index, and converts the workload's events to its types.
    #[must_use]
    pub fn backend(self, workload: &Workload, holders: u32) -> Box<dyn Backend> {
        match self {
            Self::Weft => Box::new(Weft::new(workload)),
            Self::Chain => Box::new(Chain::new(workload, holders)),
            Self::Crtc => Box::new(Crtc::new(workload)),
            Self::Radix => Box::new(Radix::new(workload)),
        }
    }
}
