//! When a request waits in the router, because all endpoints are full.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Fleet, Policy, Priors, Ticket, Waited};

use crate::candidate;

const STEP: Duration = Duration::from_millis(50);

/// A prompt about a document of 6,000 tokens.
fn about(document: u64) -> Ask {
    let beginning = Beginning::new(1, 100, (0..60).map(|chunk| 1000 * document + chunk).collect());
    Ask { tokens: 6_050, beginning, streamed: true, adapter: None }
}

/// An endpoint with memory for three documents.
fn endpoint(name: &str) -> Candidate<'static> {
    Candidate { memory_tokens: 20_000, ..candidate(name) }
}

/// A router with two endpoints. At `a`, documents 1 to 3 are in use and 4 waits; at `b`, these are 5 to 7, and 8.
struct Router {
    fleet: Fleet,
    now: Instant,
    /// The requests about documents 1 to 8.
    tickets: Vec<Ticket>,
}

impl Router {
    fn new(policy: Policy) -> Self {
        let priors = Priors { prefill_tokens_per_second: 1e5, step_tokens: 5e3, learn: false, ..crate::PRIORS };
        let mut router = Self { fleet: Fleet::new(policy, priors), now: Instant::now(), tickets: Vec::new() };
        for (name, first) in [("a", 1), ("b", 5)] {
            for document in first..first + 4 {
                let ticket = router.fleet.decide(router.now, &about(document), &[endpoint(name)], 0).unwrap().ticket;
                router.tickets.push(ticket);
                if document < first + 3 {
                    router.fleet.first_token(router.now, ticket);
                }
            }
        }
        router
    }

    /// The answers go on for two seconds, and the requests that wait get no first token.
    fn found_full(policy: Policy) -> Self {
        let mut router = Self::new(policy);
        router.now += 40 * STEP;
        for ticket in [0, 4] {
            router.fleet.generated(router.now, router.tickets[ticket], 41);
        }
        let ticket = router.fleet.decide(router.now, &about(9), &["a", "b"].map(endpoint), 0).unwrap().ticket;
        router.fleet.ended(router.now, ticket);
        router
    }

    fn holds(&mut self, document: u64, held_seconds: u64, is_first: bool) -> bool {
        let mut endpoints = ["a", "b"].map(endpoint);
        if document <= 3 {
            endpoints[0].device_tokens = 6_000;
        }
        let own = Duration::from_secs(held_seconds);
        let waited = Waited { own, first: (!is_first).then_some(own) };
        self.fleet.holds(self.now, &about(document), &endpoints, waited).is_some()
    }
}

#[test]
fn the_first_request_is_held_until_an_endpoint_has_taken_in_those_that_wait_there() {
    let mut router = Router::found_full(Policy::Weft);
    assert!(router.holds(10, 0, true));
    router.fleet.ended(router.now, router.tickets[0]);
    router.fleet.first_token(router.now, router.tickets[3]);
    assert!(!router.holds(10, 0, true));
    assert!(router.holds(11, 0, false), "the next one has to wait for its turn");
}

#[test]
fn a_request_whose_prefix_is_in_use_does_not_wait_for_its_turn() {
    let mut router = Router::found_full(Policy::Weft);
    assert_eq!([2, 10].map(|document| router.holds(document, 0, false)), [false, true]);
}

#[test]
fn where_places_are_scarce_a_prefix_in_use_is_no_reason_to_go_ahead() {
    let mut router = Router::found_full(Policy::Weft);
    let mut endpoints = ["a", "b"].map(|name| Candidate { places: Some(3), memory_tokens: 99_000, ..candidate(name) });
    endpoints[0].device_tokens = 6_000;
    let waited = Waited { own: Duration::ZERO, first: Some(Duration::ZERO) };
    assert!(router.fleet.holds(router.now, &about(2), &endpoints, waited).is_some());
}

#[test]
fn a_request_is_not_held_forever() {
    let mut router = Router::found_full(Policy::Weft);
    assert_eq!([10, 60].map(|seconds| router.holds(10, seconds, true)), [true, false]);
}

#[test]
fn nothing_is_held_on_estimates_alone_or_by_a_policy_that_is_for_comparison() {
    assert!(!Router::new(Policy::Weft).holds(10, 0, true));
    assert!(!Router::found_full(Policy::LeastRequests).holds(10, 0, true));
    let mut router = Router::found_full(Policy::Approximate);
    assert!(router.holds(10, 0, false));
    router.now += Duration::from_secs(11);
    assert!(!router.fleet.may_hold(router.now), "no endpoint was seen to be late since");
}
