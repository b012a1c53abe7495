//! The *horizon*: the age beyond which engines hardly ever load a block. Older blocks are *cold*.
//!
//! Keeping one in place of a [mirror](super::spare) would cost write-backs, and gain no hits. A block's age is the number
//! of prompts since it was used, or since it left a device.
//!
//! # Invariants
//! - no block is hot or cold before engines have loaded as much as their devices hold;
//! - a request for a block that was evicted lately counts like a load, so a horizon that is too near moves out again.

use std::ops::Range;

use weft_attach::SlotIndex;
use weft_types::BlockHash;

use super::HostTier;
use super::shortage::{Demand, SEVERE_SHARE, Shortage};
use crate::recent::{GENERATION_MAX, Recent};

/// At most one in so many loaded blocks is as old as a cold one. This bounds the hits that cold blocks take with them.
const COLD_SHARE: u64 = 128;

/// More than one in so many are about as old as a *hot* block, or older.
const HOT_SHARE: u64 = SEVERE_SHARE;

/// Ages are counted in so many steps for each doubling.
const STEPS_PER_DOUBLING: usize = 4;
const STEPS: usize = STEPS_PER_DOUBLING * u32::BITS as usize + 1;

/// Both bounds lie 1.4 to 1.7 times as far as the loads show: ages grow as sessions are added.
const MARGIN_STEPS: usize = 3;

/// Counts are halved when they add up to so many times what memory and devices hold, so that old loads fade.
const FADES_AFTER: usize = 8;

/// Slots from which the number of hot blocks is estimated, to within a few per cent of all.
const SAMPLED_SLOTS: usize = 256;

/// The ages of blocks, and those at which they were loaded.
#[derive(Debug)]
pub(super) struct Horizon {
    /// The clock, which wraps around.
    prompts: u32,
    /// For each slot.
    used_at: Vec<u32>,
    /// The same for a sample of the evicted blocks, each with the number of its eviction.
    evicted: Recent<(u32, u64)>,
    /// Blocks by the step of their age.
    loaded: [u64; STEPS],
    /// The steps between those of hot blocks and those of cold ones.
    warm: Range<usize>,
    demand: Demand,
    pub(super) shortage: Shortage,
}

impl Horizon {
    pub(super) fn new(slots: u32) -> Self {
        Self {
            prompts: 0,
            used_at: vec![0; slots as usize],
            evicted: Recent::default(),
            loaded: [0; STEPS],
            warm: 0..STEPS,
            demand: Demand::default(),
            shortage: Shortage::None,
        }
    }

    /// The age of the block in this slot begins anew.
    pub(super) fn touch(&mut self, slot: SlotIndex) {
        self.used_at[slot.index()] = self.prompts;
    }

    pub(super) fn is_cold(&self, slot: SlotIndex) -> bool {
        self.step(self.used_at[slot.index()]) >= self.warm.end
    }

    fn is_hot(&self, slot: SlotIndex) -> bool {
        self.step(self.used_at[slot.index()]) < self.warm.start
    }

    fn step(&self, used_at: u32) -> usize {
        let age = self.prompts.wrapping_sub(used_at).max(1);
        (f64::from(age).log2() * STEPS_PER_DOUBLING as f64) as usize
    }

    fn count(&mut self, used_at: u32, blocks: u64) {
        self.loaded[self.step(used_at)] += blocks;
    }

    fn review(&mut self, device_blocks: usize) {
        let all: u64 = self.loaded.iter().sum();
        let is_known = all >= device_blocks.max(1) as u64;
        self.warm = if is_known { self.bound(all / HOT_SHARE)..self.bound(all / COLD_SHARE) } else { 0..STEPS };
        if all >= (FADES_AFTER * (self.used_at.len() + device_blocks)) as u64 {
            self.loaded = self.loaded.map(|blocks| blocks / 2);
        }
    }

    /// The step beyond all loads but the `oldest` ones.
    fn bound(&self, oldest: u64) -> usize {
        let mut passed = 0;
        let last = self.loaded.iter().rposition(|blocks| {
            passed += blocks;
            passed > oldest
        });
        last.unwrap_or(0) + MARGIN_STEPS
    }
}

impl HostTier {
    /// An engine is about to look up the blocks of a prompt that its device lacks.
    pub fn note_prompt(&mut self, lacking: &[BlockHash]) {
        let device_blocks = self.device_capacity();
        self.horizon.prompts = self.horizon.prompts.wrapping_add(1);
        let mut demand = Demand { requested: lacking.len() as u64, ..Demand::default() };
        for block in lacking {
            if let Some(slot) = self.find_complete(block) {
                self.horizon.count(self.horizon.used_at[slot.index()], 1);
                demand.hits += 1;
            } else if let Some((used_at, eviction)) = self.horizon.evicted.take(block.name())
                // An earlier one would be gone even if all mirrors had made room.
                && self.held.evicted - eviction <= device_blocks.saturating_sub(self.held.on_device) as u64
            {
                self.horizon.count(used_at, sample_stride(device_blocks));
                demand.near_misses += sample_stride(device_blocks);
            }
        }
        self.horizon.review(device_blocks);
        self.review_shortage(demand, (self.slots.len() + device_blocks) as u64);
    }

    fn review_shortage(&mut self, prompt: Demand, room: u64) {
        self.horizon.demand.add(prompt, room);
        let lasting = match self.horizon.shortage {
            Shortage::Severe if self.lacks_room_for_hot() => Shortage::Severe,
            // No mirror makes room while there are cold blocks.
            Shortage::Severe | Shortage::Mild if self.held.on_device > 0 => Shortage::Mild,
            _ => Shortage::None,
        };
        self.horizon.shortage = self.horizon.demand.shortage(lasting, room);
    }

    /// Whether hot blocks would have to make room, if those that only devices have took slots, too.
    fn lacks_room_for_hot(&self) -> bool {
        let stride = self.slots.len().div_ceil(SAMPLED_SLOTS).max(1);
        let sample = (0..self.ready).step_by(stride).map(SlotIndex);
        let others = sample.filter(|slot| !self.horizon.is_hot(*slot)).count() * stride;
        self.horizon.warm.start > 0 && others + self.room() <= self.held.on_device
    }

    /// Remembers the age of a block that is evicted.
    pub(super) fn note_eviction(&mut self, slot: SlotIndex) {
        let name = self.slots[slot.index()].block.name();
        let device_blocks = self.device_capacity();
        if device_blocks > 0 && name.is_multiple_of(sample_stride(device_blocks)) {
            self.horizon.evicted.insert(name, (self.horizon.used_at[slot.index()], self.held.evicted));
        }
    }
}

/// One in so many evicted blocks is remembered, so that the table reaches back as far as the devices are large.
fn sample_stride(device_blocks: usize) -> u64 {
    device_blocks.div_ceil(GENERATION_MAX) as u64
}

#[cfg(test)]
mod tests;
