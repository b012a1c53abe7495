//! Hits against memory and against drives. The samples of all nodes are replayed together, since a chat that was evicted goes
//! on at any host.
//!
//! The replay only says by how much the misses would differ: at the present sizes, the curve is what engines have counted.
//! So it does not matter whether the few blocks that all prompts begin with are in the sample.

use std::cmp::Reverse;

use hashbrown::HashSet;
use serde::{Deserialize, Serialize};
use weft_types::Tier;

use crate::miniature::Miniature;
use crate::sample::{Capacity, Reference, Sample, Use, thin};
use crate::tally::sum;
use crate::words::share;

/// Sizes that are compared, as multiples of the present one.
const MEMORY: [f64; 7] = [0.0, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0];
const DRIVES: [f64; 5] = [0.0, 0.5, 1.0, 2.0, 4.0];
/// The same for hosts without drives, as multiples of their memory.
const NEW_DRIVES: [f64; 5] = [0.0, 2.0, 4.0, 8.0, 32.0];

/// What other sizes would do for a model.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Curve {
    /// Name of the model.
    pub model: String,
    /// Number of hosts that serve it.
    pub hosts: u64,
    /// One in so many blocks was sampled.
    pub sampled_one_in: u64,
    /// Age of the oldest use that was replayed. Blocks that return after a longer time are taken for new.
    pub observed_seconds: u64,
    /// With other sizes of memory, and the present drives.
    pub memory: Vec<Point>,
    /// With other sizes of drives, and the present memory.
    pub drives: Vec<Point>,
    /// Share of the prompts' tokens that were computed although they had been cached before.
    pub evicted_share: f64,
    /// The same for those that a node still had.
    pub late_share: f64,
}

/// One size.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Point {
    /// For each host.
    pub bytes: u64,
    /// It is the present size.
    pub is_present: bool,
    /// Share of the prompts' tokens that are not computed.
    pub hit_rate: f64,
    /// Share of them that come from drives.
    pub drive_rate: f64,
}

/// The references of all nodes in the order of time, each with whether it counts.
struct Replay {
    references: Vec<(Reference, bool)>,
    level: u32,
}

impl Curve {
    /// That of samples with the same model and size of blocks; `None`: engines have counted no prompts.
    pub(crate) fn of(samples: &[Sample]) -> Option<Self> {
        let tokens = sum(samples.iter().map(|sample| sample.tokens));
        let Sample { model, block_tokens, .. } = samples.first().filter(|_| tokens > 0)?;
        let hit_rate = share(sum(samples.iter().map(|sample| sample.hit_tokens)), tokens);
        let all = |part: fn(&Capacity) -> u64| sum(samples.iter().map(|sample| part(&sample.capacity))) as f64;
        let present = [all(|it| it.device_blocks), all(|it| it.memory_blocks), all(|it| it.drive_blocks)];
        let [device, memory, drive] = present;
        let replay = Replay::of(samples);
        let rate = |blocks: u64| share(blocks << replay.level, tokens) * f64::from(*block_tokens);
        let [present_misses, _] = replay.with(present);
        let point = |blocks: [f64; 3], bytes: f64| {
            let [misses, from_drives] = replay.with(blocks);
            let hit_rate = (hit_rate + (rate(present_misses) - rate(misses))).clamp(0.0, 1.0);
            let bytes = (bytes / samples.len() as f64) as u64;
            Point { bytes, is_present: blocks == present, hit_rate, drive_rate: rate(from_drives).min(hit_rate) }
        };
        let memory_bytes = all(|it| it.memory_bytes);
        let drives = match drive > 0.0 {
            true => DRIVES.map(|times| point([device, memory, times * drive], times * all(|it| it.drive_bytes))),
            false => NEW_DRIVES.map(|times| point([device, memory, times * memory], times * memory_bytes)),
        };
        let [evicted_share, late_share] = replay.lost().map(rate);
        Some(Self {
            model: model.clone(),
            hosts: samples.len() as u64,
            sampled_one_in: 1 << replay.level,
            observed_seconds: replay.references.first()?.0.ms / 1000,
            memory: MEMORY.map(|times| point([device, times * memory, drive], times * memory_bytes)).into(),
            drives: drives.into(),
            evicted_share,
            late_share,
        })
    }
}

impl Replay {
    fn of(samples: &[Sample]) -> Self {
        let level = samples.iter().map(|sample| sample.level.min(u32::BITS)).max().unwrap_or(0);
        let mut references = Vec::new();
        for sample in samples {
            references.extend(
                thin(sample.references.iter().copied(), level).map(|one| (one, sample.counted_ms.contains(&one.ms))),
            );
        }
        references.sort_by_key(|(one, _)| Reverse(one.ms));
        Self { references, level }
    }

    /// The counted misses, and hits on drives, if devices, memory and drives have room for so many blocks.
    fn with(&self, blocks: [f64; 3]) -> [u64; 2] {
        let slots =
            |blocks: f64| (blocks / (1_u64 << self.level) as f64).min(self.references.len() as f64).round() as u32;
        let mut caches = Miniature::new(blocks.map(slots));
        let mut misses = 0;
        let mut from_drives = 0;
        let mut names = Vec::new();
        for prompt in self.references.chunk_by(|_, (next, _)| next.follows) {
            names.clear();
            for &(Reference { name, kind, .. }, counts) in prompt {
                let tier = caches.tier_of(name);
                let is_needed = kind != Use::Stored;
                misses += u64::from(counts && is_needed && tier.is_none());
                from_drives += u64::from(counts && is_needed && tier == Some(Tier::Disk));
                // To store what was missed is no further use.
                names.extend((is_needed || tier.is_none()).then_some(name));
            }
            caches.compute(&names);
        }
        [misses, from_drives]
    }

    /// The counted blocks that were missed after they had been cached, and those that came too late.
    fn lost(&self) -> [u64; 2] {
        let mut cached = HashSet::new();
        let mut lost = [0; 2];
        for &(Reference { name, kind, .. }, counts) in &self.references {
            match kind {
                Use::Found | Use::Stored => _ = cached.insert(name),
                Use::Missed | Use::Late => {
                    lost[usize::from(kind == Use::Late)] += u64::from(cached.remove(&name) && counts)
                }
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests;
