//! Measures how long blocks stay, and after how long they are requested again. If the two are about the same, many
//! blocks are requested just after their eviction: the tier is too small.
//!
//! A tier has no clock. It is told when seconds have passed, so that no clock is read for each block.

use weft_attach::SlotIndex;

use super::{HostTier, Kept, State};

/// Requests that are closer together than this, in seconds, count as one: all ranks of an engine request the same
/// blocks, and so does a caller that had a block fetched.
const SAME_USE_WITHIN: u32 = 2;

/// Upper bounds of the histogram's buckets, in seconds: from a second to a day.
const UP_TO: [u32; 12] = [1, 5, 15, 60, 300, 900, 1_800, 3_600, 7_200, 14_400, 43_200, 86_400];

/// Statistics of a tier's blocks since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Turnover {
    /// From when a block was stored until it was evicted.
    pub lifetimes: Durations,
    /// From when a block was stored or last requested until it was requested again.
    pub reuses: Durations,
}

/// A histogram of durations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Durations {
    /// One count for each bound in [`UP_TO`], and one for longer durations.
    counts: [u64; UP_TO.len() + 1],
    seconds: u64,
}

impl Turnover {
    /// Adds the statistics of another tier.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { lifetimes: self.lifetimes.and(other.lifetimes), reuses: self.reuses.and(other.reuses) }
    }
}

impl Durations {
    /// Number of durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Sum of all durations, in seconds.
    #[must_use]
    pub fn seconds(&self) -> u64 {
        self.seconds
    }

    /// The cumulative buckets: an upper bound in seconds, and how many durations are no longer than that.
    pub fn up_to(&self) -> impl Iterator<Item = (u32, u64)> {
        let mut shorter = 0;
        UP_TO.into_iter().zip(self.counts).map(move |(up_to, count)| {
            shorter += count;
            (up_to, shorter)
        })
    }

    fn add(&mut self, seconds: u32) {
        self.counts[UP_TO.partition_point(|up_to| *up_to < seconds)] += 1;
        self.seconds += u64::from(seconds);
    }

    fn and(mut self, other: Self) -> Self {
        for (count, more) in self.counts.iter_mut().zip(other.counts) {
            *count += more;
        }
        self.seconds += other.seconds;
        self
    }
}

impl HostTier {
    /// Advances the time of the tier.
    pub fn pass(&mut self, seconds: u32) {
        self.now += seconds;
        self.end_promises();
        self.offer_paused();
    }

    /// How long blocks stayed, and after how long they were requested again.
    #[must_use]
    pub fn turnover(&self) -> Turnover {
        self.turnover
    }

    /// Counts the lifetime of a block that is evicted.
    pub(super) fn count_lifetime(&mut self, kept: &Kept) {
        self.turnover.lifetimes.add(self.now - kept.stored_at);
    }

    /// Counts a request for the block in this slot.
    pub(super) fn count_reuse(&mut self, slot: SlotIndex) {
        let State::Complete(kept) = &mut self.slots[slot.index()].state else { return };
        let since = self.now - kept.asked_at;
        if since >= SAME_USE_WITHIN {
            kept.asked_at = self.now;
            self.turnover.reuses.add(since);
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::{BlockHash, Checksum};

    use super::*;
    use crate::{Lru, Reservation};

    fn hash(byte: u8) -> BlockHash {
        BlockHash::from_bytes([byte; 32])
    }

    fn store(tier: &mut HostTier, byte: u8) {
        let Reservation::Granted(slot) = tier.reserve(&hash(byte)) else { panic!("no slot for {byte}") };
        tier.commit(slot, Checksum::from_u64(0)).unwrap();
    }

    #[test]
    fn reuses_and_lifetimes_are_counted() {
        let mut tier = HostTier::new(1, Box::new(Lru::new(1)));
        tier.set_ready(1);
        tier.pass(1_000);
        store(&mut tier, 1);
        // Requests: at once, 90 seconds after the block was stored, by another rank, 2 seconds after that use, and
        // 4,000 after the next.
        for pause in [1, 89, 1, 1, 4_000] {
            tier.pass(pause);
            for pinned in &tier.pin_leading(&[hash(1)]) {
                tier.unpin(pinned.slot).unwrap();
            }
        }
        let Turnover { lifetimes, reuses } = tier.turnover();
        assert_eq!((lifetimes, reuses.count(), reuses.seconds()), (Durations::default(), 3, 4_092));
        let up_to: Vec<_> = reuses.up_to().map(|(_, count)| count).collect();
        assert_eq!(up_to, [0, 1, 1, 1, 2, 2, 2, 2, 3, 3, 3, 3]);

        store(&mut tier, 2);
        tier.pass(200_000);
        store(&mut tier, 3);
        assert!(tier.remove(&hash(3)), "a removal is not an eviction");
        let lifetimes = tier.turnover().lifetimes;
        assert_eq!((lifetimes.count(), lifetimes.seconds()), (2, 204_092));
        assert_eq!(lifetimes.up_to().last(), Some((86_400, 1)), "the other is longer than a day");
        assert_eq!(tier.turnover().and(tier.turnover()).lifetimes.count(), 4);
    }
}
