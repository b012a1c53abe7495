//! Whether an engine may get a request. This is decided here alone, before any engine is scored: from its pod, its probes,
//! its own list of models, and its recent failures.
//!
//! A request goes to the engines of its model that are the most eligible. No cached prefix and no short queue makes up for
//! a lower class. Whether an engine's node runs does not count.

use std::time::{Duration, Instant};

use super::{Health, Sleep};
use crate::endpoint::{Endpoint, PrefillRole};

/// Classes of engines, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Eligibility {
    /// Nothing speaks against it.
    Good,
    /// It has refused a request lately. If it does so again, that takes no time.
    Full,
    /// A request may wait there for ever.
    Late,
    /// Its pod is terminating, or fails its readiness probe.
    Unready,
    /// It gets no requests, even if there is no other.
    Barred,
}

/// What an engine's own list of models says about who listens at its address.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Listing {
    /// Nothing: its models are configured, or its node vouches for it.
    #[default]
    Unused,
    /// It is the engine that the router takes it for.
    Confirmed,
    /// It was out, and has not listed its models since: another pod may have its address.
    Outdated,
}

impl Health {
    pub(super) fn eligibility(&self, now: Instant) -> Eligibility {
        let on_trial = self.trial_until.is_some_and(|until| now < until);
        let lasts = |until: Option<Instant>| until.is_some_and(|until| now < until || on_trial);
        if self.is_barred() {
            Eligibility::Barred
        } else if self.is_unready {
            Eligibility::Unready
        } else if lasts(self.late_until) || self.sleep == Sleep::SchedulerPaused || self.is_overdue(now) {
            Eligibility::Late
        } else if lasts(self.full_until) {
            Eligibility::Full
        } else {
            Eligibility::Good
        }
    }

    fn is_barred(&self) -> bool {
        self.out || self.is_replaced || self.listing == Listing::Outdated || self.sleep == Sleep::Asleep
    }
}

impl Endpoint {
    /// An engine that is still full says so sooner.
    const FULL_TRIAL: Duration = Duration::from_secs(1);
    /// An engine that still hangs gets a request this often, if their clients never give up.
    const LATE_TRIAL: Duration = Duration::from_secs(60);

    /// Its class.
    pub fn eligibility(&self, now: Instant) -> Eligibility {
        if self.is_paused() { Eligibility::Barred } else { self.health.lock().eligibility(now) }
    }

    /// Whether it gets requests, at least if there is no other.
    pub fn serves(&self) -> bool {
        !self.is_paused() && !self.health.lock().is_barred()
    }

    /// Records that it gets a request, and returns its class until now. The first request after it was full or late is a
    /// trial: others are preferred until that has shown whether it has recovered.
    pub fn picked(&self, now: Instant) -> Eligibility {
        let mut health = self.health.lock();
        let eligibility = health.eligibility(now);
        if eligibility == Eligibility::Good {
            let trial = health.late_until.map(|_| Self::LATE_TRIAL).or(health.full_until.map(|_| Self::FULL_TRIAL));
            health.trial_until = trial.map(|trial| now + trial);
        }
        eligibility
    }

    /// Records what Kubernetes says about its pod. Returns whether that is new.
    pub(crate) fn set_unready(&self, is_unready: bool) -> bool {
        std::mem::replace(&mut self.health.lock().is_unready, is_unready) != is_unready
    }

    /// Whether its pod starts or terminates, so that failures are no news.
    pub fn is_unready(&self) -> bool {
        self.health.lock().is_unready
    }

    /// Records whether another engine has its address.
    pub(crate) fn set_replaced(&self, is_replaced: bool) {
        self.health.lock().is_replaced = is_replaced;
    }

    /// Whether another engine has its address.
    pub fn is_replaced(&self) -> bool {
        self.health.lock().is_replaced
    }

    /// Whether it fails its probes or requests.
    pub fn is_out(&self) -> bool {
        self.health.lock().out
    }

    /// From now on, it has to list its models after each time that it was out.
    pub(crate) fn require_listing(&self) {
        let mut health = self.health.lock();
        if health.listing == Listing::Unused {
            health.listing = Listing::Confirmed;
        }
    }

    /// Records that requests go by what it has just listed.
    pub(crate) fn confirm_listing(&self) {
        self.health.lock().listing = Listing::Confirmed;
    }
}

/// The best class among the engines of a model, for each part that engines play. One part cannot stand in for another.
#[derive(Clone, Copy, Debug)]
pub struct BestEligibility {
    responding: Eligibility,
    for_others: Eligibility,
    for_decoders: Eligibility,
}

impl BestEligibility {
    /// The best of these engines.
    pub fn of(engines: impl Iterator<Item = (PrefillRole, Eligibility)>) -> Self {
        let worst = Eligibility::Unready;
        let mut best = Self { responding: worst, for_others: worst, for_decoders: worst };
        for (role, eligibility) in engines {
            let part = best.of_part(role);
            *part = eligibility.min(*part);
        }
        // Engines that respond can do without these.
        best.for_others = best.for_others.min(best.responding);
        best
    }

    /// Whether such an engine may get the request.
    pub fn admits(mut self, role: PrefillRole, eligibility: Eligibility) -> bool {
        eligibility <= *self.of_part(role)
    }

    fn of_part(&mut self, role: PrefillRole) -> &mut Eligibility {
        match role {
            PrefillRole::ForItself | PrefillRole::Decodes => &mut self.responding,
            PrefillRole::ForOthers => &mut self.for_others,
            PrefillRole::ForDecoders { .. } => &mut self.for_decoders,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::Eligibility::{Barred, Full, Good, Late, Unready};
    use super::*;

    fn admitted<const N: usize>(engines: [(PrefillRole, Eligibility); N]) -> [bool; N] {
        let best = BestEligibility::of(engines.into_iter());
        engines.map(|(role, eligibility)| best.admits(role, eligibility))
    }

    #[test]
    fn only_the_best_class_of_each_part_is_admitted() {
        for pair in [Good, Full, Late, Unready, Barred].windows(2) {
            let engines = [pair[1], pair[0], pair[0]].map(|class| (PrefillRole::ForItself, class));
            assert_eq!(admitted(engines), [false, true, true]);
        }
        assert_eq!(admitted([(PrefillRole::ForItself, Barred)]), [false]);
        let prefills = PrefillRole::ForDecoders { bootstrap_port: 1 };
        assert_eq!(admitted([(prefills, Full), (PrefillRole::Decodes, Good)]), [true, true]);
        assert_eq!(admitted([(PrefillRole::ForOthers, Full), (PrefillRole::ForItself, Good)]), [false, true]);
    }

    #[test]
    fn an_engine_that_was_full_or_late_gets_one_trial_at_a_time() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for class in [Full, Late] {
            let engine = Endpoint::new("e1".parse().unwrap(), "http://10.0.0.7:8000", None).unwrap();
            if class == Full {
                engine.replied(at(12), Some(StatusCode::TOO_MANY_REQUESTS));
            } else {
                engine.given_up(at(6), start, Duration::ZERO, Some(at(6)));
                engine.given_up(at(12), start, Duration::ZERO, Some(at(12)));
            }
            assert_eq!([13, 20, 20].map(|second| engine.picked(at(second))), [class, Good, class]);
            engine.replied(at(20), Some(StatusCode::OK));
            assert_eq!([20, 20].map(|second| engine.picked(at(second))), [Good, Good]);
        }
    }
}
