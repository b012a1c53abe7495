//! When a load gives up: at its deadline, when it stalls, or when it falls behind an engine that computes.

use std::time::Duration;

use tokio::time::Instant;

use super::arbiter::Race;

/// Timeouts of fetching.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchTimeouts {
    /// Longest fetch, even if the engine allows more.
    pub(crate) fetch: Duration,
    /// Longest time in which no block arrives.
    pub(crate) stall: Duration,
    /// Longest lookup in the directory.
    pub(crate) lookup: Duration,
    /// First pause after a failure of a peer or of the directory.
    pub(crate) pause: Duration,
}

/// Time limits of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// When the load ends, with the blocks that have arrived by then.
    pub(crate) deadline: Instant,
    /// Longest time in which no block arrives.
    pub(crate) stall: Duration,
    /// Most time that a block wins back of a stall. It keeps a load from trickling on while `computing` is unknown.
    pub(crate) credit: Duration,
    /// Time that the engine takes to compute a block; `None` if it does not say, or if the load is not for an engine.
    pub(crate) computing: Option<Duration>,
}

impl Limits {
    /// Longest load: an hour.
    pub(crate) const LONGEST: Duration = Duration::from_secs(3600);

    /// Only a deadline.
    pub(crate) const fn by(deadline: Instant) -> Self {
        Self { deadline, stall: Self::LONGEST, credit: Self::LONGEST, computing: None }
    }

    /// The limits for so many blocks from now on. They end, at the latest, when the engine would have computed them.
    pub(super) fn for_blocks(self, missing: u32, timeouts: &FetchTimeouts, now: Instant) -> Self {
        let stall = self.stall.min(timeouts.stall);
        let longest = match self.computing {
            Some(each) => each.saturating_mul(missing),
            None => stall.saturating_add(self.credit.saturating_mul(missing)),
        };
        Self { deadline: self.deadline.min(now + longest.min(timeouts.fetch)), stall, ..self }
    }
}

/// Follows the progress of one load.
#[derive(Debug)]
pub(super) struct Patience {
    deadline: Instant,
    stall: Race,
    computing: Option<Race>,
}

impl Patience {
    /// For a load with `here` blocks present and `missing` ones to come.
    pub(super) fn new(limits: &Limits, here: usize, missing: u32, now: Instant) -> Self {
        let computing = limits.computing.map(|each| Race::new(each, here, missing, now));
        Self { deadline: limits.deadline, stall: Race::within(limits.credit, limits.stall, here, now), computing }
    }

    /// Updates the number of blocks present. Returns when to give up unless more arrive.
    pub(super) fn ends(&mut self, here: usize, now: Instant) -> Instant {
        let races = self.computing.iter_mut().chain([&mut self.stall]);
        races.map(|race| race.ends(here, now)).fold(self.deadline, Instant::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Seconds after which a load of 1,000 blocks ends, of which so many arrive, each after so many milliseconds.
    fn seconds(limits: impl Fn(Limits) -> Limits, arriving: usize, millis: u64) -> u64 {
        let begun = Instant::now();
        let timeouts = FetchTimeouts { fetch: Limits::LONGEST, stall: 2 * SECOND, lookup: SECOND, pause: SECOND };
        let limits = limits(Limits::by(begun + Limits::LONGEST)).for_blocks(1000, &timeouts, begun);
        let mut patience = Patience::new(&limits, 0, 1000, begun);
        let mut now = begun;
        for here in 0..1000 {
            let ends = patience.ends(here, now);
            now += Duration::from_millis(millis);
            if here == arriving || now > ends {
                return (ends - begun).as_secs();
            }
        }
        (now - begun).as_secs()
    }

    #[test]
    fn a_load_goes_on_while_it_beats_computing_and_ends_when_it_stalls() {
        let known = |limits| Limits { computing: Some(SECOND / 10), ..limits };
        assert_eq!(seconds(known, 1000, 20), 20);
        assert_eq!([seconds(known, 0, 20), seconds(known, 500, 20)], [2, 12]);
        assert_eq!(seconds(known, 1000, 1000), 27, "a quarter of computing is lost");
        assert_eq!(seconds(|limits| Limits { deadline: Instant::now() + 5 * SECOND, ..known(limits) }, 1000, 20), 5);
    }

    #[test]
    fn without_the_speed_of_the_engine_a_load_does_not_trickle_on() {
        let unknown = |limits| Limits { credit: SECOND / 50, ..limits };
        assert_eq!([seconds(unknown, 1000, 10), seconds(unknown, 1000, 500)], [10, 2]);
    }
}
