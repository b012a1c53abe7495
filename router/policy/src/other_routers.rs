//! What other routers in front of the same endpoints report: the requests that they have sent there, and how fast the
//! answers came.
//!
//! A router knows its own requests at once. Without those of other routers, it would take an endpoint for idle that
//! they keep busy, and all routers would pick the same one. A report is valid only briefly: a router that went silent
//! may be gone, and its requests with it.
//!
//! Short prompts come and go between two reports. So a router also counts what usually waits at an endpoint
//! for the others. It then prefers the endpoints that they use less, which makes them use those still less: each router
//! comes to have its own endpoints, where it knows of everything that waits.
//!
//! Each router sees only some of the answers, beside requests that it knows little of. So each would get another idea of
//! how fast the endpoints are, avoid some of them, and never find out that it was wrong. Together, they see enough.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_types::EndpointId;

use crate::by_name::ByName;
use crate::pace::Pace;

/// Load that one router puts on an endpoint.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// Requests that are being answered.
    pub in_flight: u32,
    /// Requests of these that have no first token yet.
    pub waiting: u32,
    /// Seconds of prefill that the waiting requests still need.
    pub wait_seconds: f64,
    /// Seconds that a request behind them has to wait at least: some may have begun unseen.
    pub least_wait_seconds: f64,
    /// Adapter of the last request that was sent there; `None` if it was for the base model.
    pub adapter: Option<u64>,
    /// Tokens for which the requests need KV memory, without a prefix that the router's requests have everywhere: those
    /// of other routers are likely to have it, too. 0 if the router does not say.
    #[serde(default)]
    pub held_tokens: u64,
    /// Prompt tokens that were lately sent there to be computed, in a second; those behind a long context count more. 0 if
    /// the router does not say.
    #[serde(default)]
    pub work_per_second: f64,
}

/// Last reports of the other routers.
#[derive(Debug, Default)]
pub(crate) struct OtherRouters {
    loads: Reports<Heard>,
    paces: Reports<Pace>,
}

/// Last report of each other router, by a number that the caller assigns to the router.
type Reports<T> = BTreeMap<usize, Report<T>>;

#[derive(Debug)]
struct Report<T> {
    at: Instant,
    of: ByName<T>,
}

/// What was heard of one router's load at an endpoint.
#[derive(Clone, Copy, Debug)]
struct Heard {
    last: Load,
    /// Mean of [`Load::wait_seconds`] in recent reports, as far as that can come between two of them.
    usual_seconds: f64,
}

impl Heard {
    /// Routers report ten times a second.
    const INTERVAL_SECONDS: f64 = 0.1;
    /// Weight of the last report: those of two seconds count.
    const WEIGHT: f64 = 0.05;

    fn after(before: Option<&Self>, last: Load) -> Self {
        let usual = before.map_or(0.0, |before| before.usual_seconds);
        Self { last, usual_seconds: usual + Self::WEIGHT * (last.wait_seconds.min(Self::INTERVAL_SECONDS) - usual) }
    }
}

impl<T> Report<T> {
    fn is_older(&self, now: Instant, age: Duration) -> bool {
        now.saturating_duration_since(self.at) > age
    }
}

impl OtherRouters {
    /// How long a report of loads is valid: several times the interval between reports. By then, most of the requests
    /// in it are nearly done.
    const AGE_MAX: Duration = Duration::from_secs(1);
    /// The same for paces, which are reported less often, and change slowly.
    const PACES_AGE_MAX: Duration = Duration::from_secs(10);
    /// Endpoints that are read from one router's report; any further ones are ignored.
    const ENDPOINTS_MAX: usize = 1 << 14;
    /// Longer than any queue. Loads with a longer wait are invalid and ignored.
    const WAIT_SECONDS_MAX: f64 = 1e6;
    /// The same for work: more than any endpoint is sent.
    const WORK_PER_SECOND_MAX: f64 = 1e12;

    pub(crate) fn update(&mut self, now: Instant, router: usize, loads: Vec<(EndpointId, Load)>) {
        let is_valid = |load: &Load| {
            let waits = [load.wait_seconds, load.least_wait_seconds];
            waits.iter().all(|seconds| (0.0..Self::WAIT_SECONDS_MAX).contains(seconds))
                && (0.0..Self::WORK_PER_SECOND_MAX).contains(&load.work_per_second)
        };
        self.loads.retain(|_, report| !report.is_older(now, Self::AGE_MAX));
        let before = self.loads.get(&router);
        let hear = |(endpoint, load)| {
            let heard = Heard::after(before.and_then(|report| report.of.get(&endpoint)), load);
            (endpoint, heard)
        };
        let of = loads.into_iter().filter(|(_, load)| is_valid(load)).take(Self::ENDPOINTS_MAX).map(hear).collect();
        self.loads.insert(router, Report { at: now, of });
    }

    pub(crate) fn update_paces(&mut self, now: Instant, router: usize, paces: Vec<(EndpointId, Pace)>) {
        let of = paces.into_iter().filter(|(_, pace)| pace.is_valid()).take(Self::ENDPOINTS_MAX).collect();
        self.paces.retain(|_, report| !report.is_older(now, Self::PACES_AGE_MAX));
        self.paces.insert(router, Report { at: now, of });
    }

    /// Adds what all other routers have observed at an endpoint to this router's own observations.
    pub(crate) fn with_theirs(&self, now: Instant, endpoint: &EndpointId, mut own: Pace) -> Pace {
        for report in self.paces.values().filter(|report| !report.is_older(now, Self::PACES_AGE_MAX)) {
            if let Some(pace) = report.of.get(endpoint) {
                own.add(*pace);
            }
        }
        own
    }

    /// Total load of all other routers at an endpoint, less the prefill time that has passed since their reports, and with
    /// what they are likely to have sent since.
    pub(crate) fn load(&self, now: Instant, endpoint: &EndpointId) -> Load {
        let mut sum = Load::default();
        for report in self.loads.values().filter(|report| !report.is_older(now, Self::AGE_MAX)) {
            let age = now.saturating_duration_since(report.at);
            let Some(Heard { last: load, usual_seconds }) = report.of.get(endpoint) else { continue };
            sum.in_flight = sum.in_flight.saturating_add(load.in_flight);
            sum.waiting = sum.waiting.saturating_add(load.waiting);
            sum.held_tokens = sum.held_tokens.saturating_add(load.held_tokens);
            sum.work_per_second += load.work_per_second;
            let left = |seconds: f64| (seconds - age.as_secs_f64()).max(0.0);
            sum.wait_seconds += left(load.wait_seconds) + usual_seconds;
            sum.least_wait_seconds += left(load.least_wait_seconds);
        }
        sum
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a report needs some instant to have come at")]
mod tests {
    use super::*;
    use crate::pace::Observation;

    #[test]
    fn what_usually_waits_for_another_router_is_expected_between_its_reports() {
        let mut others = OtherRouters::default();
        let now = Instant::now();
        let e1 = "e1".parse::<EndpointId>().unwrap();
        let mut millis_after = |waits: &[f64]| {
            for wait_seconds in waits.iter().copied().cycle().take(600) {
                others.update(now, 0, vec![(e1.clone(), Load { wait_seconds, ..Load::default() })]);
            }
            (others.load(now, &e1).wait_seconds * 1e3).round()
        };
        assert_eq!(millis_after(&[0.04, 0.0]), 19.0);
        assert_eq!(millis_after(&[5.0]), 5_100.0, "no more can have come since the report");
        assert_eq!(millis_after(&[0.0]), 0.0);
    }

    #[test]
    fn the_last_report_counts_until_it_is_old() {
        let (mut others, start): (_, Instant) = (OtherRouters::default(), Instant::now());
        let e1 = "e1".parse::<EndpointId>().unwrap();
        let at = |seconds| start + Duration::from_secs_f64(seconds);
        let load = Load {
            in_flight: 3,
            waiting: 2,
            wait_seconds: 0.5,
            least_wait_seconds: 0.375,
            adapter: None,
            held_tokens: 700,
            work_per_second: 50.0,
        };
        others.update(start, 0, vec![(e1.clone(), load)]);
        others.update(start, 1, vec![(e1.clone(), load)]);
        assert_eq!(others.load(start, &"e2".parse().unwrap()), Load::default());
        let both = others.load(at(0.25), &e1);
        let sum = Load {
            in_flight: 6,
            waiting: 4,
            wait_seconds: 0.51,
            least_wait_seconds: 0.25,
            adapter: None,
            held_tokens: 1400,
            work_per_second: 100.0,
        };
        assert_eq!(both, sum);
        others.update(at(0.25), 1, Vec::new());
        assert_eq!(others.load(at(0.25), &e1).in_flight, 3, "it has nothing there now");
        assert_eq!(others.load(at(1.1), &e1), Load::default(), "nobody knows whether that router is still there");
    }

    #[test]
    fn paces_add_up_until_they_are_old() {
        let (mut others, start): (_, Instant) = (OtherRouters::default(), Instant::now());
        let (e1, mut seen): (EndpointId, _) = ("e1".parse().unwrap(), Pace::default());
        seen.observe(Observation { steps: 1, seconds: 0.05, context_tokens: 1000.0, work: 10.0 });
        others.update_paces(start, 0, vec![(e1.clone(), seen)]);
        others.update_paces(start, 1, vec![(e1.clone(), seen)]);
        let mut thrice = seen;
        thrice.add(seen);
        thrice.add(seen);
        assert_eq!(others.with_theirs(start, &e1, seen), thrice);
        assert_eq!(others.with_theirs(start + Duration::from_secs(11), &e1, seen), seen);
        let mut many = seen;
        for _ in 0..30 {
            many.add(seen);
        }
        others.update_paces(start, 0, vec![(e1.clone(), many)]);
        others.update_paces(start, 1, Vec::new());
        assert_eq!(others.with_theirs(start, &e1, seen), seen, "no router has that many observations");
    }

    #[test]
    fn loads_with_invalid_numbers_are_ignored() {
        let mut others = OtherRouters::default();
        let now = Instant::now();
        let e1: EndpointId = "e1".parse().unwrap();
        let valid = Load { in_flight: 1, ..Load::default() };
        for bad in [f64::NAN, f64::INFINITY, -1.0] {
            for load in [
                Load { wait_seconds: bad, ..valid },
                Load { least_wait_seconds: bad, ..valid },
                Load { work_per_second: bad, ..valid },
            ] {
                others.update(now, 0, vec![(e1.clone(), load)]);
                assert_eq!(others.load(now, &e1), Load::default(), "{load:?}");
            }
        }
    }
}
