//! The requests that other routers in front of the same endpoints have sent there.
//!
//! A router knows its own requests at once. Without those of other routers, it would take an endpoint for idle that
//! they keep busy, and all routers would pick the same one. A report is valid only briefly: a router that went silent
//! may be gone, and its requests with it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft_types::EndpointId;

use crate::by_name::ByName;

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
    /// Tokens for which the requests need KV memory, without a prefix that all of them have: those of other routers
    /// are likely to have it, too. 0 if the router does not say.
    #[serde(default)]
    pub held_tokens: u64,
    /// Prompt tokens that were lately sent there to be computed, in a second; those behind a long context count more. 0 if
    /// the router does not say.
    #[serde(default)]
    pub work_per_second: f64,
}

/// Last report of each other router, by a number that the caller assigns to the router.
#[derive(Debug, Default)]
pub(crate) struct OtherRouters(BTreeMap<usize, Report>);

#[derive(Debug)]
struct Report {
    at: Instant,
    loads: ByName<Load>,
}

impl OtherRouters {
    /// How long a report is valid: several times the interval between reports. By then, most of the requests in it are
    /// nearly done.
    const AGE_MAX: Duration = Duration::from_secs(1);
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
        self.0.retain(|_, report| now.saturating_duration_since(report.at) <= Self::AGE_MAX);
        let loads = loads.into_iter().filter(|(_, load)| is_valid(load)).take(Self::ENDPOINTS_MAX).collect();
        self.0.insert(router, Report { at: now, loads });
    }

    /// Total load of all other routers at an endpoint, less the prefill time that has passed since their reports.
    pub(crate) fn load(&self, now: Instant, endpoint: &EndpointId) -> Load {
        let mut sum = Load::default();
        for report in self.0.values() {
            let age = now.saturating_duration_since(report.at);
            let Some(load) = report.loads.get(endpoint).filter(|_| age <= Self::AGE_MAX) else { continue };
            sum.in_flight = sum.in_flight.saturating_add(load.in_flight);
            sum.waiting = sum.waiting.saturating_add(load.waiting);
            sum.held_tokens = sum.held_tokens.saturating_add(load.held_tokens);
            sum.work_per_second += load.work_per_second;
            let left = |seconds: f64| (seconds - age.as_secs_f64()).max(0.0);
            sum.wait_seconds += left(load.wait_seconds);
            sum.least_wait_seconds += left(load.least_wait_seconds);
        }
        sum
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a report needs some instant to have come at")]
mod tests {
    use super::*;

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
            wait_seconds: 0.5,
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
