//! Predictions of what an endpoint will have cached by a request's turn, as opposed to what it has cached now.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Fleet, Policy, Source};
use weft_types::NodeId;

use crate::PRIORS;

/// Endpoints with empty device memory, each on its own node. `held`: tokens that the nodes have.
fn endpoints(count: usize, held: &[(NodeId, u32)]) -> Vec<Candidate<'_>> {
    let candidate = |number| Candidate {
        node: Some(format!("n{number}").parse().unwrap()),
        nodes: held,
        ..crate::candidate(&format!("e{number}"))
    };
    (0..count).map(candidate).collect()
}

/// A prompt that shares its first `shared` tokens with all other prompts made by this function.
fn ask(tokens: u32, shared: u32) -> Ask {
    let chunks = (0..u64::from(shared / 100)).collect();
    Ask { beginning: Beginning::new(1, 100, chunks), ..crate::ask(tokens) }
}

#[test]
fn a_prefix_that_is_being_computed_is_waited_for() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let start = Instant::now();
    let four = endpoints(4, &[]);
    let now = start + Duration::from_secs(2);
    let first = fleet.decide(start, &ask(4_000, 4_000), &four, 0).unwrap();
    let next = fleet.decide(now, &ask(4_100, 4_000), &four, 0).unwrap();
    assert_eq!((next.endpoint(), next.terms().computed_tokens), (first.endpoint(), 100));
    let other = fleet.decide(now, &ask(4_100, 0), &four, 0).unwrap();
    assert_ne!(other.endpoint(), first.endpoint(), "the prompt shares nothing with them");
    let mut guessed = four.clone();
    for candidate in &mut guessed {
        candidate.reported = false;
    }
    let guess = fleet.decide(now, &ask(4_100, 3_000), &guessed, 0).unwrap();
    assert_eq!(guess.terms().computed_tokens, 4_100, "the guess already includes prompts that were sent there");
    for decision in [first, next, guess] {
        fleet.ended(now, decision.ticket);
    }
    let late = fleet.decide(now, &ask(4_100, 3_000), &four, 0).unwrap();
    assert_eq!(late.terms().computed_tokens, 4_100, "only the index says what is cached now");
}

#[test]
fn a_prefix_that_all_prompts_have_is_not_waited_for_while_a_large_fleet_is_idle() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let start = Instant::now();
    let many = endpoints(64, &[]);
    let mut send = |number: u32| {
        let now = start + number * Duration::from_millis(250);
        fleet.decide(now, &ask(4_100, 4_000), &many, 0).unwrap().endpoint().clone()
    };
    let used: BTreeSet<_> = (0..12).map(&mut send).collect();
    assert!(used.len() >= 11, "{used:?}");
}

/// What is cached now would be evicted by its turn, but not what is computed just before it.
#[test]
fn a_guessed_prefix_that_is_being_computed_is_not_evicted_first() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let mut only = endpoints(1, &[]);
    only[0].reported = false;
    only[0].memory_tokens = 5_000;
    fleet.decide(now, &ask(4_000, 4_000), &only, 0).unwrap();
    only[0].device_tokens = 4_000;
    let next = fleet.decide(now, &ask(4_100, 4_000), &only, 0).unwrap();
    assert_eq!(next.terms().computed_tokens, 100);
}

/// The next request may have its turn before the fetch is over.
#[test]
fn a_prefix_that_is_being_fetched_is_not_counted_on() {
    let held = [("n3".parse().unwrap(), 3_900)];
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let only = endpoints(1, &held);
    for _ in 0..2 {
        let decision = fleet.decide(now, &ask(4_000, 4_000), &only, 0).unwrap();
        assert_eq!((decision.terms().source, decision.terms().peer_tokens), (Source::Peer, 3_900));
    }
}
