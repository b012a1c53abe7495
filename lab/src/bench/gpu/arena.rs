//! An arena as an engine maps it, all of it populated, with random bytes.

use std::cell::Cell;
use std::sync::Arc;

use anyhow::Context;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_attach::{Geometry, Region, SlotIndex, SlotReader, SlotWriter};
use weft_types::ByteSize;

use super::{BLOCK_BYTES, BLOCKS};

/// The region, and whose turn it is.
pub(super) struct Arena {
    pub(super) region: Arc<Region>,
    next: Cell<u32>,
}

impl Arena {
    pub(super) fn new(size: ByteSize) -> anyhow::Result<Self> {
        let geometry = Geometry::fit(BLOCK_BYTES as u64, size.bytes().max((BLOCKS * BLOCK_BYTES) as u64))?;
        let node = Region::create("weft-bench-gpu", geometry)?;
        node.populate(SlotIndex(0), geometry.slots)?;
        let writable = node.writable().context("the creator has the descriptor")?.try_clone_to_owned()?;
        let region = Region::open(geometry, &writable, &node.readable()?)?;
        let mut random = ChaCha8Rng::seed_from_u64(1);
        for slot in 0..geometry.slots {
            random.fill_bytes(&mut region.write(SlotIndex(slot))?);
        }
        Ok(Self { region, next: Cell::new(0) })
    }

    /// Number of transfers with which all slots have had their turn.
    pub(super) fn turns(&self) -> usize {
        self.region.geometry().slots as usize / BLOCKS
    }

    /// The slots of the next transfer.
    pub(super) fn turn(&self) -> Vec<SlotIndex> {
        let blocks = u32::try_from(BLOCKS).expect("few blocks");
        let first = if self.next.get() + blocks > self.region.geometry().slots { 0 } else { self.next.get() };
        self.next.set(first + blocks);
        (first..first + blocks).map(SlotIndex).collect()
    }

    pub(super) fn readers(&self, slots: &[SlotIndex]) -> anyhow::Result<Vec<SlotReader>> {
        slots.iter().map(|slot| Ok(self.region.read(*slot)?)).collect()
    }

    pub(super) fn writers(&self, slots: &[SlotIndex]) -> anyhow::Result<Vec<SlotWriter>> {
        slots.iter().map(|slot| Ok(self.region.write(*slot)?)).collect()
    }
}
