//! Decides which part of a prefix to fetch, and which to leave to the engine to compute.
//!
//! ```text
//!   blocks fetched   0 ──────────── n ───────────── all
//!   takes            start + fetch(1) + … + fetch(n)  +  compute × (all − n)      minimal at the chosen n
//! ```
//! The decision is made before a fetch, from the speed of earlier ones. During the fetch, [`Race`] says when it is no
//! longer worth waiting.

use std::time::Duration;

use tokio::time::Instant;

/// Blocks of a probe: 32, as many as are read concurrently.
const PROBE_BLOCKS: usize = 32;

/// Most time that a load may lose by waiting, as a fraction of the time to compute all missing blocks: a quarter. A
/// smaller fraction would end loads whose first block takes a while, or whose source is replaced.
const LOST_MAX: f64 = 0.25;

/// Compares a load with a hypothetical engine that computes instead of waiting. The load is given up once it has fallen
/// too far behind.
///
/// Whenever the load is ahead, the comparison starts anew. A load therefore ends as soon when a fast source fails as
/// when a slow one does, and the engine is never much later than if it had begun to compute at the best moment.
#[derive(Debug)]
pub(super) struct Race {
    compute: Duration,
    lost_max: Duration,
    /// Blocks that the load has.
    here: usize,
    /// Time at which the computing engine would have had as many.
    level: Instant,
}

impl Race {
    /// Starts the comparison for a load with `here` blocks present and `missing` ones to come.
    pub(super) fn new(compute: Duration, here: usize, missing: u32, now: Instant) -> Self {
        Self::within(compute, compute.saturating_mul(missing).mul_f64(LOST_MAX), here, now)
    }

    /// The same for a load that may lose this much time.
    pub(super) fn within(compute: Duration, lost_max: Duration, here: usize, now: Instant) -> Self {
        Self { compute, lost_max, here, level: now }
    }

    /// Updates the number of blocks present. Returns when to give up unless more arrive.
    pub(super) fn ends(&mut self, here: usize, now: Instant) -> Instant {
        let came = here.saturating_sub(self.here);
        self.here += came;
        let spared = self.compute.saturating_mul(u32::try_from(came).unwrap_or(u32::MAX));
        self.level += spared.min(now.saturating_duration_since(self.level));
        self.level + self.lost_max
    }
}

/// Number of leading blocks to fetch so that fetching them and computing the rest takes the least time. `bring` has the
/// additional time of each block: zero if it is in flight anyway. It ends with the last available block. On a tie the
/// larger number wins, because it leaves the engine free for other requests.
pub(super) fn worth(start: Duration, bring: impl IntoIterator<Item = Duration>, compute: Duration) -> usize {
    let mut best = 0;
    let mut most = 0.0;
    let mut spared = -start.as_secs_f64();
    for (before, each) in bring.into_iter().enumerate() {
        spared += compute.as_secs_f64() - each.as_secs_f64();
        if spared >= most {
            (best, most) = (before + 1, spared);
        }
    }
    best
}

/// The positions that a probe fetches although they are left to compute: the last ones.
pub(super) fn probed(computed: &[usize]) -> &[usize] {
    &computed[computed.len().saturating_sub(PROBE_BLOCKS)..]
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMPUTE: Duration = Duration::from_millis(10);

    fn ms(times: &[u64]) -> Vec<Duration> {
        times.iter().copied().map(Duration::from_millis).collect()
    }

    #[test]
    fn blocks_that_arrive_faster_than_computed_are_fetched() {
        assert_eq!(worth(Duration::ZERO, ms(&[2; 40]), COMPUTE), 40);
        assert_eq!(worth(Duration::ZERO, ms(&[10; 40]), COMPUTE), 40, "as fast: the engine is spared");
        assert_eq!(worth(Duration::ZERO, ms(&[11; 40]), COMPUTE), 0);
        assert_eq!(worth(Duration::ZERO, ms(&[]), COMPUTE), 0);
    }

    #[test]
    fn the_startup_time_has_to_pay_off() {
        assert_eq!(worth(Duration::from_millis(30), ms(&[2; 3]), COMPUTE), 0);
        assert_eq!(worth(Duration::from_millis(30), ms(&[2; 4]), COMPUTE), 4);
    }

    #[test]
    fn a_prefix_is_cut_where_the_rest_is_too_slow() {
        assert_eq!(worth(Duration::ZERO, ms(&[2, 2, 2, 50, 50]), COMPUTE), 3);
        assert_eq!(
            worth(Duration::ZERO, ms(&[2, 2, 2, 50, 0, 0, 0, 0, 0]), COMPUTE),
            9,
            "what follows is worth the wait"
        );
    }

    /// The time in milliseconds after which a load of 100 blocks is given up, and how many blocks it has then. `gap` is
    /// the time that each block takes to arrive.
    fn given_up(gap: impl Fn(usize) -> u64) -> Option<(u128, usize)> {
        let start = Instant::now();
        let mut race = Race::new(COMPUTE, 0, 100, start);
        let mut now = start;
        for here in 0..100 {
            let ends = race.ends(here, now);
            let next = now + Duration::from_millis(gap(here));
            if next > ends {
                return Some(((ends - start).as_millis(), here));
            }
            now = next;
        }
        None
    }

    #[test]
    fn a_load_is_given_up_when_it_falls_behind_computing() {
        const NEVER: u64 = 1_000_000;
        assert_eq!(given_up(|_| 9), None);
        assert_eq!(given_up(|_| NEVER), Some((250, 0)), "a quarter of the second that all of it takes");
        assert_eq!(given_up(|at| if at < 50 { 2 } else { NEVER }), Some((350, 50)), "also if it was fast at first");
        assert_eq!(given_up(|_| 20), Some((490, 24)), "half as fast as computing");
        assert_eq!(given_up(|at| if at % 40 == 0 { 240 } else { 2 }), None, "it may stall, and catch up");
    }

    proptest::proptest! {
        #[test]
        fn computing_from_any_earlier_moment_would_have_saved_little(
            gaps in proptest::collection::vec(0u64..100, 1..60),
        ) {
            let (start, all) = (Instant::now(), gaps.len() as u32);
            let (mut race, mut now, mut least) = (Race::new(COMPUTE, 0, all, start), start, Duration::MAX);
            let mut rest = Duration::ZERO;
            for (here, gap) in gaps.into_iter().enumerate() {
                rest = COMPUTE * (all - here as u32);
                least = least.min(now - start + rest);
                let (ends, next) = (race.ends(here, now), now + Duration::from_millis(gap));
                now = next.min(ends);
                if next > ends {
                    break;
                }
                rest = Duration::ZERO;
            }
            proptest::prop_assert!(now - start + rest <= least + (COMPUTE * all).mul_f64(LOST_MAX));
        }

        #[test]
        fn the_chosen_length_takes_the_least_time(
            start in 0u64..100, bring in proptest::collection::vec(0u64..40, 0..30), compute in 1u64..40,
        ) {
            let takes = |blocks: usize| {
                let start = if blocks == 0 { 0 } else { start };
                start + bring[..blocks].iter().sum::<u64>() + compute * (bring.len() - blocks) as u64
            };
            let chosen = worth(Duration::from_millis(start), ms(&bring), Duration::from_millis(compute));
            let least = (0..=bring.len()).map(takes).min().unwrap_or_default();
            proptest::prop_assert_eq!(takes(chosen), least);
        }
    }
}
