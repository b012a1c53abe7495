//! Hits against memory and against drives, within the drives' budget of writes.
//!
//! The replay only says by how much the misses would differ: at the present sizes, the curve is what engines have counted.
//! So it does not matter whether the few blocks that all prompts begin with are in the sample.

use serde::{Deserialize, Serialize};

use crate::conditions::WriteLimit;
use crate::replay::{Replay, Room};
use crate::sample::{Sample, Use};
use crate::tally::sum;
use crate::words::share;

/// Sizes that are compared, as multiples of the present one.
const MEMORY: [f64; 7] = [0.0, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0];
const DRIVES: [f64; 5] = [0.0, 0.5, 1.0, 2.0, 4.0];
/// The same for hosts without drives, as multiples of their memory.
const NEW_DRIVES: [f64; 5] = [0.0, 2.0, 4.0, 8.0, 32.0];
/// Nodes refuse a smaller `disk.size`.
const DRIVE_BYTES_MIN: f64 = (16 << 20) as f64;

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
    /// With the present sizes and no budget of writes, if that is less than the drives would write.
    #[serde(default)]
    pub unlimited_writes: Option<Point>,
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
    /// How many times a day the drives would be written without a budget.
    #[serde(default)]
    pub dwpd: f64,
    /// The drives write more than their budget, from what it has saved. The hits will be fewer once that is spent.
    #[serde(default)]
    pub is_temporary: bool,
}

/// A node's sample, with what its drives may write of these blocks.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) sample: Sample,
    pub(crate) writes: WriteLimit,
    pub(crate) uptime_seconds: u64,
}

impl Curve {
    /// That of samples with the same model and size of blocks; `None`: engines have counted no prompts.
    pub(crate) fn of(hosts: &[Host]) -> Option<Self> {
        let samples: Vec<_> = hosts.iter().map(|host| &host.sample).collect();
        let tokens = sum(samples.iter().map(|sample| sample.tokens));
        let Sample { model, block_tokens, .. } = samples.first().filter(|_| tokens > 0)?;
        let hit_rate = share(sum(samples.iter().map(|sample| sample.hit_tokens)), tokens);
        let rate = |blocks: f64| blocks * f64::from(*block_tokens) / tokens as f64;
        let mean = |of: fn(&Host) -> f64| hosts.iter().map(of).sum::<f64>() / hosts.len() as f64;
        let mut replay =
            Replay::of(&samples, mean(|it| it.writes.first_balance_days), mean(|it| it.uptime_seconds as f64))?;

        let has_drives = samples.iter().any(|sample| sample.capacity.drive_blocks > 0);
        let drives_now = if has_drives { 1.0 } else { 0.0 };
        let room = |memory: f64, drives: f64| room(hosts, has_drives, memory, drives);
        let present = room(1.0, drives_now);
        replay.calibrate(present);
        let now = replay.with(present);
        let point = |room: Room, bytes: f64| {
            let outcome = if room == present { now } else { replay.with(room) };
            let hit_rate = (hit_rate + rate(now.lost - outcome.lost)).clamp(0.0, 1.0);
            Point {
                bytes: bytes as u64,
                is_present: room == present,
                hit_rate,
                drive_rate: rate(outcome.from_drives).min(hit_rate),
                dwpd: outcome.writes_per_day / room.drive.max(1.0),
                is_temporary: outcome.is_temporary,
            }
        };
        let memory_bytes = mean(|it| it.sample.capacity.memory_bytes as f64);
        let drive_bytes = mean(|it| it.sample.capacity.drive_bytes as f64);
        let drives = match has_drives {
            true => DRIVES.map(|times| point(room(1.0, times), times * drive_bytes)),
            false => {
                let scale = (DRIVE_BYTES_MIN / (NEW_DRIVES[1] * memory_bytes.max(1.0))).max(1.0);
                NEW_DRIVES.map(|times| point(room(1.0, scale * times), scale * times * memory_bytes))
            }
        };
        let is_limited = now.writes_per_day > present.writes_per_day;
        Some(Self {
            model: model.clone(),
            hosts: hosts.len() as u64,
            sampled_one_in: replay.one_in,
            observed_seconds: replay.observed_ms / 1000,
            memory: MEMORY.map(|times| point(room(times, drives_now), times * memory_bytes)).into(),
            drives: drives.into(),
            unlimited_writes: is_limited.then(|| point(Room { writes_per_day: f64::MAX, ..present }, drive_bytes)),
            evicted_share: rate(replay.measured(Use::Missed)),
            late_share: rate(replay.measured(Use::Late)),
        })
    }
}

/// The room with so many times the memory, and the drives. Without any drives, that is times the memory, too.
fn room(hosts: &[Host], has_drives: bool, memory: f64, drives: f64) -> Room {
    let mut room = Room { device: 0.0, memory: 0.0, drive: 0.0, writes_per_day: 0.0 };
    for Host { sample: Sample { capacity, .. }, writes, .. } in hosts {
        let [blocks, bytes] = match has_drives {
            true => [capacity.drive_blocks, capacity.drive_bytes],
            false => [capacity.memory_blocks, capacity.memory_bytes],
        };
        room.device += capacity.device_blocks as f64;
        room.memory += memory * capacity.memory_blocks as f64;
        room.drive += drives * blocks as f64;
        room.writes_per_day += writes.bytes_per_day_at(drives * bytes as f64) * share(blocks, bytes);
    }
    room
}

#[cfg(test)]
mod tests;
