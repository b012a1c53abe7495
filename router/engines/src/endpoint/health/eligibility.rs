//! Whether an engine may get a request. This is decided here alone, before any engine is scored: from its pod, its probes,
//! its own list of models, and its recent failures.
//!
//! A request goes to the engines of its model that are the most eligible. No cached prefix and no short queue makes up for
//! a lower class. Whether an engine's node runs does not count.
//!
//! That an engine is full, failing or late is only inferred from requests, which may be the cause themselves, and that it is
//! faulty from the votes of other engines. So half of the
//! engines always stay in use despite that, as with Envoy's panic threshold: the others could not take all the load.

use std::time::{Duration, Instant};

use super::{Health, Sleep};
use crate::endpoint::{Endpoint, PrefillRole};

/// Classes of engines, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Eligibility {
    /// Nothing speaks against it.
    Good,
    /// It has refused requests lately. If it does so again, that takes no time.
    Full,
    /// It fails far more requests than its peers.
    Failing,
    /// A request may wait there for ever.
    Late,
    /// Verification has found it at fault, so its responses may be wrong.
    Faulty,
    /// It says that its scheduler is paused.
    Paused,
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
        } else if self.sleep == Sleep::SchedulerPaused {
            Eligibility::Paused
        } else if self.is_faulty {
            Eligibility::Faulty
        } else if lasts(self.late_until) || self.is_overdue(now) {
            Eligibility::Late
        } else if lasts(self.track_record.failing_until) {
            Eligibility::Failing
        } else if lasts(self.refusals.full_until) {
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
    /// Most responses end sooner.
    const FAILING_TRIAL: Duration = Duration::from_secs(10);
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

    /// Records that it gets a request, and returns its class until now. The first request after it was passed over is a
    /// trial: others are preferred until that has shown whether it has recovered.
    pub fn picked(&self, now: Instant) -> Eligibility {
        let mut health = self.health.lock();
        let eligibility = health.eligibility(now);
        if eligibility == Eligibility::Good {
            let late = health.late_until.map(|_| Self::LATE_TRIAL);
            let failing = health.track_record.failing_until.map(|_| Self::FAILING_TRIAL);
            let full = health.refusals.full_until.map(|_| Self::FULL_TRIAL);
            health.trial_until = late.or(failing).or(full).map(|trial| now + trial);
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

    /// Records whether verification has found it at fault. Returns whether that is new.
    pub fn set_faulty(&self, is_faulty: bool) -> bool {
        std::mem::replace(&mut self.health.lock().is_faulty, is_faulty) != is_faulty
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

/// The worst class that may get a request, for each part that engines play. One part cannot stand in for another.
#[derive(Clone, Copy, Debug)]
pub struct Cutoff([Eligibility; 3]);

impl Cutoff {
    const RESPONDING: usize = 0;
    const FOR_OTHERS: usize = 1;
    const FOR_DECODERS: usize = 2;

    /// That for the engines of a model.
    pub fn of(engines: impl Iterator<Item = (PrefillRole, Eligibility)>) -> Self {
        let mut counts = [[0; Eligibility::Barred as usize + 1]; 3];
        for (role, eligibility) in engines {
            counts[Self::part(role)][eligibility as usize] += 1;
        }
        let mut worst = counts.map(|by_class| Self::of_part(&by_class));
        // Engines that respond can do without these.
        worst[Self::FOR_OTHERS] = worst[Self::FOR_OTHERS].min(worst[Self::RESPONDING]);
        Self(worst)
    }

    /// Whether such an engine may get the request.
    pub fn admits(self, role: PrefillRole, eligibility: Eligibility) -> bool {
        eligibility <= self.0[Self::part(role)]
    }

    /// How many of these engines stay in use, whatever their requests have shown.
    pub fn least_in_use(engines: usize) -> usize {
        (engines / 2).max(1)
    }

    fn of_part(by_class: &[usize]) -> Eligibility {
        use Eligibility::{Failing, Faulty, Full, Good, Late, Paused, Unready};
        let up_to = |class: Eligibility| by_class[..=class as usize].iter().sum::<usize>();
        let least = Self::least_in_use(up_to(Faulty));
        [Good, Full, Failing, Late, Faulty, Paused].into_iter().find(|class| up_to(*class) >= least).unwrap_or(Unready)
    }

    fn part(role: PrefillRole) -> usize {
        match role {
            PrefillRole::ForItself | PrefillRole::Decodes => Self::RESPONDING,
            PrefillRole::ForOthers => Self::FOR_OTHERS,
            PrefillRole::ForDecoders { .. } => Self::FOR_DECODERS,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::Eligibility::{Barred, Failing, Full, Good, Late, Paused, Unready};
    use super::*;

    fn admitted<const N: usize>(engines: [(PrefillRole, Eligibility); N]) -> [bool; N] {
        let cutoff = Cutoff::of(engines.into_iter());
        engines.map(|(role, eligibility)| cutoff.admits(role, eligibility))
    }

    #[test]
    fn only_the_best_class_of_each_part_is_admitted() {
        for pair in [Good, Full, Failing, Late, Paused, Unready, Barred].windows(2) {
            let engines = [pair[1], pair[0], pair[0]].map(|class| (PrefillRole::ForItself, class));
            assert_eq!(admitted(engines), [false, true, true]);
        }
        assert_eq!(admitted([(PrefillRole::ForItself, Barred)]), [false]);
        let prefills = PrefillRole::ForDecoders { bootstrap_port: 1 };
        assert_eq!(admitted([(prefills, Full), (PrefillRole::Decodes, Good)]), [true, true]);
        assert_eq!(admitted([(PrefillRole::ForOthers, Full), (PrefillRole::ForItself, Good)]), [false, true]);
    }

    #[test]
    fn half_of_the_engines_stay_in_use_unless_they_say_that_they_cannot_serve() {
        let of = |classes: [_; 4]| admitted(classes.map(|class| (PrefillRole::ForItself, class)));
        assert_eq!(of([Good, Good, Full, Late]), [true, true, false, false]);
        assert_eq!(of([Good, Full, Full, Late]), [true, true, true, false]);
        assert_eq!(of([Good, Late, Late, Late]), [true; 4]);
        assert_eq!(of([Good, Paused, Unready, Failing]), [true, false, false, false]);
    }

    #[test]
    fn an_engine_that_was_full_or_late_gets_one_trial_at_a_time() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        for class in [Full, Late] {
            let engine = Endpoint::new("e1".parse().unwrap(), "http://10.0.0.7:8000", None).unwrap();
            if class == Full {
                engine.full(at(12), "it says so");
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
