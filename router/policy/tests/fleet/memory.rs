//! KV memory of endpoints that say how much they have.

use std::time::Instant;

use weft_policy::{Ask, Beginning, Candidate, Fleet, Policy, Priors, Terms, Ticket};

use crate::candidate;

/// Steps of 50 ms, so that answers take time.
const PRIORS: Priors = Priors { step_tokens: 50.0, ..crate::PRIORS };

/// A router in front of one endpoint with memory for 20,000 tokens.
struct Router {
    fleet: Fleet,
    now: Instant,
}

impl Router {
    fn new(now: Instant) -> Self {
        Self { fleet: Fleet::new(Policy::Weft, Priors { learn: false, ..PRIORS }), now }
    }

    /// Sends a prompt about a document of 6,000 tokens, and has its answer begin.
    fn send(&mut self, document: u64) -> (Terms, Ticket) {
        let beginning = Beginning::new(1, 100, (0..60).map(|chunk| 1000 * document + chunk).collect());
        let ask = Ask { tokens: 6_050, beginning, streamed: true, adapter: None };
        let endpoints = [Candidate { memory_tokens: 20_000, ..candidate("e") }];
        let decision = self.fleet.decide(self.now, &ask, &endpoints, 0).unwrap();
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
