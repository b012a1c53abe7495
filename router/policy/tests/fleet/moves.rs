//! When a chat leaves the engine that has it.

use std::time::{Duration, Instant};

use weft_policy::{Candidate, Fleet, Policy, Priors};
use weft_types::NodeId;

use crate::{PRIORS, ask, candidate};

/// Where a chat goes whose prefill elsewhere takes a second, if `home` has a queue, and first tokens have come so `late`.
fn next_turn(queue_seconds: u32, late: Duration) -> String {
    let mut fleet = Fleet::new(Policy::Weft, Priors { learn: false, ..PRIORS });
    let mut now = Instant::now();
    for name in ["home", "other"].repeat(20) {
        let ticket = fleet.decide(now, &ask(1000), &[candidate(name)], 0).unwrap().ticket;
        now += Duration::from_secs(1) + late;
        fleet.first_token(now, ticket);
        fleet.ended(now, ticket);
    }
    fleet.decide(now, &ask(1000 * queue_seconds), &[candidate("home")], 0).unwrap();
    let engines = [Candidate { device_tokens: 990, ..candidate("home") }, candidate("other")];
    fleet.decide(now, &ask(1000), &engines, 0).unwrap().endpoint().to_string()
}

#[test]
fn a_chat_moves_only_for_a_gain_beyond_the_error_of_the_predictions() {
    let off = Duration::from_millis(500);
    assert_eq!([next_turn(2, Duration::ZERO), next_turn(2, off), next_turn(5, off)], ["other", "home", "other"]);
}

#[test]
fn an_engine_is_not_taken_to_have_a_chat_that_has_left_its_node() {
    let nodes: [(NodeId, u32); 2] = [("former".parse().unwrap(), 200), ("present".parse().unwrap(), 2000)];
    let engines = ["former", "present"].map(|name| Candidate {
        node: name.parse().ok(),
        nodes: &nodes,
        tier_tokens: 1 << 20,
        device_tokens: 2000,
        reported: false,
        ..candidate(name)
    });
    let decision = Fleet::new(Policy::Weft, PRIORS).decide(Instant::now(), &ask(2010), &engines, 0).unwrap();
    assert_eq!(Vec::from_iter(decision.considered.iter().map(|one| one.overlap.device_tokens)), [200, 2000]);
    let [former, present] = [0, 1].map(|at| decision.considered[at].terms.cost_without_nodes_seconds);
    assert!((former - present).abs() < 1e-9, "a router without nodes would not know: {former} and {present}");
}

#[test]
fn a_chat_does_not_leave_the_engine_that_has_shown_its_length_to_be_underestimated() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let ticket = fleet.decide(now, &ask(200), &[candidate("home")], 0).unwrap().ticket;
    fleet.counted(ticket, 800);
    fleet.ended(now, ticket);
    let nodes: [(NodeId, u32); 1] = [("home".parse().unwrap(), 800)];
    let engines = [("home", 800), ("other", 0)].map(|(name, device_tokens)| Candidate {
        node: name.parse().ok(),
        nodes: &nodes,
        memory_tokens: 4000,
        device_tokens,
        ..candidate(name)
    });
    assert_eq!(fleet.decide(now, &ask(1000), &engines, 0).unwrap().endpoint().to_string(), "home");
}
