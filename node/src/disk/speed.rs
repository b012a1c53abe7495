//! Tells a slow drive from the others by its last reads and writes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Measurements that are kept, and how many are needed.
const KEPT: usize = 32;
const NEEDED: usize = 8;

/// Time after which a measurement is forgotten, so that a drive which has recovered gets its share again.
const COUNTS_FOR: Duration = Duration::from_secs(3600);

/// A drive is slow if it takes so many times as long as the others. Healthy ones of two generations differ by less.
const SLOW_FROM: f64 = 4.0;

/// Calls that are shorter than this are never slow: they say more about the scheduler than about the drive.
const CALL_MIN: Duration = Duration::from_millis(2);

/// Recent calls of one kind to a drive: when each ended, and its seconds for a byte.
#[derive(Debug, Default)]
pub(super) struct Speed(Mutex<VecDeque<(Instant, Duration, f64)>>);

impl Speed {
    pub(super) fn add(&self, took: Duration, bytes: u64) {
        let mut calls = self.0.lock();
        calls.truncate(KEPT - 1);
        calls.push_front((Instant::now(), took, took.as_secs_f64() / bytes.max(1) as f64));
    }

    /// The call at the lower quartile: any drive stalls now and then, and small writes are slow on all.
    fn typical(&self) -> Option<(Duration, f64)> {
        let mut calls: Vec<_> = self.0.lock().iter().copied().filter(|(at, ..)| at.elapsed() < COUNTS_FOR).collect();
        calls.sort_by(|one, other| one.2.total_cmp(&other.2));
        (calls.len() >= NEEDED).then(|| calls[calls.len() / 4]).map(|(_, took, per_byte)| (took, per_byte))
    }
}

/// For each drive, how many times as long it takes as the median one if it is slow, and else 1.
pub(super) fn slowdowns<'a>(drives: impl Iterator<Item = &'a Speed>) -> Vec<f64> {
    let typical: Vec<_> = drives.map(Speed::typical).collect();
    let mut known: Vec<_> = typical.iter().flatten().map(|(_, per_byte)| *per_byte).collect();
    known.sort_by(f64::total_cmp);
    let slowdown = |(took, per_byte): (Duration, f64)| {
        Some(per_byte / known[(known.len() - 1) / 2]).filter(|times| took >= CALL_MIN && *times >= SLOW_FROM)
    };
    typical.into_iter().map(|one| one.and_then(slowdown).unwrap_or(1.0)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drive_is_slow_if_most_of_its_calls_are() {
        let drive = |seconds: &[u64]| {
            let speed = Speed::default();
            for seconds in seconds {
                speed.add(Duration::from_secs(*seconds), 1 << 20);
            }
            speed
        };
        let stalling = drive(&[1, 90, 1, 90, 1, 90, 1, 90]);
        let all = [drive(&[1; 8]), drive(&[3; 8]), stalling, drive(&[10; 8]), drive(&[90; 2])];
        assert_eq!(slowdowns(all.iter()), [1.0, 1.0, 1.0, 10.0, 1.0]);
    }
}
