//! How much KV memory endpoints have, and how much their requests take.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Fleet, Policy, Priors, Terms, Ticket};

use crate::candidate;

/// Steps of 50 ms, so that answers take time.
const PRIORS: Priors = Priors { step_tokens: 50.0, ..crate::PRIORS };

/// A prompt about a document of 6,000 tokens.
fn about(document: u64) -> Ask {
    let beginning = Beginning::new(1, 100, (0..60).map(|chunk| 1000 * document + chunk).collect());
    Ask { tokens: 6_050, beginning, streamed: true, adapter: None }
}

/// A router in front of one endpoint with memory for 20,000 tokens.
struct Router {
    fleet: Fleet,
    now: Instant,
}

impl Router {
    fn new(now: Instant) -> Self {
        Self { fleet: Fleet::new(Policy::Weft, Priors { learn: false, ..PRIORS }), now }
    }

    /// Sends a prompt about a document, and has its answer begin.
    fn send(&mut self, document: u64) -> (Terms, Ticket) {
        let endpoints = [Candidate { memory_tokens: 20_000, ..candidate("e") }];
        let decision = self.fleet.decide(self.now, &about(document), &endpoints, 0).unwrap();
        self.fleet.first_token(self.now, decision.ticket);
        (*decision.terms(), decision.ticket)
    }

    fn has_room_for(&mut self, document: u64) -> bool {
        let (terms, ticket) = self.send(document);
        self.fleet.ended(self.now, ticket);
        terms.room_seconds == 0.0
    }
}

#[test]
fn a_document_takes_memory_once_until_its_last_answer_ends() {
    let mut router = Router::new(Instant::now());
    let first = [1, 1].map(|document| router.send(document).1);
    for _ in 0..10 {
        router.send(2);
    }
    assert!(router.has_room_for(3), "twelve requests, but two documents");
    router.send(3);
    assert!(!router.has_room_for(4) && router.has_room_for(1));
    router.fleet.ended(router.now, first[0]);
    assert!(!router.has_room_for(4), "the second request still needs what the first one brought");
    router.fleet.ended(router.now, first[1]);
    assert!(router.has_room_for(4));
}

#[test]
fn prompts_take_as_much_memory_as_the_engine_counts() {
    let has_room_if_counted = |tokens| {
        let mut router = Router::new(Instant::now());
        for document in [1, 2] {
            let (_, ticket) = router.send(document);
            router.fleet.counted(ticket, tokens);
        }
        router.has_room_for(3)
    };
    assert_eq!([0, 6_050, 9_000, u32::MAX].map(has_room_if_counted), [true, true, false, false]);
}

#[test]
fn the_documents_of_another_router_take_memory_too() {
    let has_room_beside = |documents: [u64; 3]| {
        let now = Instant::now();
        let [mut one, mut other] = [Router::new(now), Router::new(now)];
        for document in documents {
            other.send(document);
        }
        one.fleet.update_remote_load(now, 1, other.fleet.loads(now));
        one.has_room_for(4)
    };
    assert!(has_room_beside([1, 1, 2]));
    assert!(!has_room_beside([1, 2, 3]));
}

/// The answer gets a token in each step of 50 ms, unless it is preempted.
#[test]
fn an_answer_takes_memory_for_the_tokens_that_have_come() {
    let has_room_after = |tokens| {
        let mut router = Router::new(Instant::now());
        let (_, ticket) = router.send(1);
        router.now += Duration::from_secs(600);
        router.fleet.generated(router.now, ticket, tokens);
        router.has_room_for(2)
    };
    assert_eq!([1_000, 12_000].map(has_room_after), [true, false]);
}

/// An endpoint that does not tell its memory answers about two documents. The prompt about a third one, which it was sent
/// before, has no first token after `seconds`. Returns the wait for room that is then expected at `endpoints`.
fn room_seconds_after(seconds: u64, reported: bool, endpoints: &[Candidate<'_>]) -> Vec<f64> {
    let mut router = Router::new(Instant::now());
    let mut send = |now, document, endpoint: Candidate<'_>| {
        let ticket = router.fleet.decide(now, &about(document), &[endpoint], 0).unwrap().ticket;
        router.fleet.first_token(now, ticket);
        router.fleet.generated(now + Duration::from_secs(1), ticket, 20);
    };
    let mut now = router.now;
    for (document, name) in [(1, "e"), (2, "e"), (1, "like-e"), (2, "like-e")] {
        send(now, document, candidate(name));
        now += Duration::from_secs(1);
    }
    router.fleet.decide(now, &about(3), &[Candidate { device_tokens: 6_000, reported, ..candidate("e") }], 0);
    now += Duration::from_secs(seconds);
    router.fleet.loads(now);
    let decision = router.fleet.decide(now, &about(4), endpoints, 0).unwrap();
    decision.considered.iter().map(|one| one.terms.room_seconds).collect()
}

#[test]
fn a_late_first_token_shows_a_full_endpoint_unless_a_prefix_may_have_been_evicted() {
    let is_full = |seconds, reported| room_seconds_after(seconds, reported, &[candidate("e")])[0] > 0.0;
    assert!(is_full(5, true));
    assert!(!is_full(5, false), "computing the document takes 6 s");
    assert!(is_full(20, false));
}

#[test]
fn the_limit_of_an_endpoint_counts_only_for_those_of_the_same_model() {
    assert!(room_seconds_after(5, true, &[candidate("e"), candidate("like-e")])[1] > 0.0);
    assert_eq!(room_seconds_after(5, true, &[candidate("like-e")]), [0.0]);
}

/// The wait for room that is expected at an endpoint with four answers, after a short prompt has waited there for 5 s.
/// `meanwhile` is what else happens when it is sent.
fn room_seconds_after_a_wait(meanwhile: impl FnOnce(&mut Fleet, Instant)) -> f64 {
    let Router { mut fleet, mut now } = Router::new(Instant::now());
    let endpoints = [Candidate { memory_tokens: 1_000_000, ..candidate("e") }];
    for _ in 0..4 {
        let ticket = fleet.decide(now, &crate::ask(10), &endpoints, 0).unwrap().ticket;
        fleet.first_token(now, ticket);
        now += Duration::from_secs(1);
        fleet.generated(now, ticket, 20);
    }
    fleet.decide(now, &crate::ask(10), &endpoints, 0);
    meanwhile(&mut fleet, now);
    now += Duration::from_secs(5);
    fleet.decide(now, &crate::ask(10), &endpoints, 0).unwrap().terms().room_seconds
}

#[test]
fn a_prompt_that_waits_for_other_prompts_shows_no_limit() {
    assert!(room_seconds_after_a_wait(|_, _| ()) > 0.0);
    let in_its_step = |fleet: &mut Fleet, now| drop(fleet.decide(now, &crate::ask(9_000), &[candidate("e")], 0));
    assert_eq!(room_seconds_after_a_wait(in_its_step), 0.0, "a long one begins in the same step");
    let of_another_router = |fleet: &mut Fleet, now| {
        let mut other = Router::new(now);
        other.fleet.decide(now, &about(1), &[candidate("e")], 0);
        fleet.update_remote_load(now, 1, other.fleet.loads(now));
        fleet.loads(now);
    };
    assert_eq!(room_seconds_after_a_wait(of_another_router), 0.0);
}
