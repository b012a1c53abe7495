//! When a prompt is handed over to a prefill-only endpoint.

use std::time::{Duration, Instant};

use weft_policy::{Candidate, Fleet, Policy, Priors};

use crate::{PRIORS, ask, candidate};

/// The endpoint `answers`, and the prefill-only endpoint `computes`, each on its own node.
fn both() -> [Candidate<'static>; 2] {
    ["answers", "computes"].map(|name| Candidate {
        node: Some(name.parse().unwrap()),
        prefills: name == "computes",
        ..candidate(name)
    })
}

/// Model key under which each of them stores and loads blocks: the same one.
const KINDS: [Option<usize>; 2] = [Some(0); 2];

/// Whether a prompt is handed over if `answers` has `requests` requests and `computes` has `prompts`, each of four
/// seconds.
fn is_handed_over(priors: Priors, tokens: u32, both: &[Candidate<'_>; 2], requests: usize, prompts: usize) -> bool {
    let mut fleet = Fleet::new(Policy::Weft, priors);
    let now = Instant::now();
    for _ in 0..requests {
        fleet.decide(now, &ask(4_000), &both[..1], 0).unwrap();
    }
    for _ in 0..prompts {
        fleet.decide(now, &ask(4_000), &both[1..], 0).unwrap();
    }
    let Some((decision, stood)) = fleet.hand_over(now, &ask(tokens), both, &KINDS, None, 0) else { return false };
    assert_eq!((decision.endpoint(), &stood.endpoint), (&both[1].endpoint, &both[0].endpoint));
    let in_flight = |fleet: &Fleet| fleet.view(now).iter().map(|view| view.in_flight as usize).sum::<usize>();
    assert_eq!(in_flight(&fleet), requests + prompts + 1);
    fleet.ended(now, decision.ticket);
    assert_eq!(in_flight(&fleet), requests + prompts);
    true
}

#[test]
fn a_long_prompt_is_handed_over_by_a_busy_endpoint_to_an_idle_one() {
    let handed_over = |tokens, requests, prompts| is_handed_over(PRIORS, tokens, &both(), requests, prompts);
    assert!(handed_over(4_000, 1, 0));
    assert!(!handed_over(4_000, 0, 0), "no other request would be delayed");
    assert!(!handed_over(2_000, 1, 0), "the prompt is too short");
    assert!(!handed_over(4_000, 1, 1), "the other endpoint has a queue; the queue here is waited for in any case");
    assert!(handed_over(4_000, 9, 2), "computing it here would delay more requests");
}

#[test]
fn a_prompt_is_not_handed_over_if_it_is_cached_or_its_blocks_come_late() {
    let mut cached = both();
    cached[0].device_tokens = 3_000;
    assert!(!is_handed_over(PRIORS, 4_000, &cached, 1, 0));
    let slow = Priors { peer_tokens_per_second: 100.0, ..PRIORS };
    let mut near = both();
    assert!(!is_handed_over(slow, 4_000, &near, 1, 0));
    near[1].node = near[0].node.clone();
    assert!(is_handed_over(slow, 4_000, &near, 1, 0), "the blocks stay on the node");
}

#[test]
fn a_prefill_only_endpoint_answers_if_no_other_can() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let mut both = both();
    for _ in 0..9 {
        assert_eq!(fleet.decide(now, &ask(4_000), &both, 1).unwrap().endpoint(), &both[0].endpoint);
    }
    both[0].usable = false;
    assert_eq!(fleet.decide(now, &ask(4_000), &both, 1).unwrap().endpoint(), &both[1].endpoint);
    assert_eq!(fleet.hand_over(now, &ask(4_000), &both, &KINDS, None, 1), None);
}

#[test]
fn a_prompt_is_not_handed_over_if_its_blocks_cannot_be_loaded() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let both = both();
    fleet.decide(now, &ask(4_000), &both[..1], 0).unwrap();
    for (kinds, expected) in [([Some(0), Some(1)], false), ([None, None], false), (KINDS, true)] {
        assert_eq!(fleet.hand_over(now, &ask(4_000), &both, &kinds, None, 0).is_some(), expected, "{kinds:?}");
    }
}

/// Otherwise, the endpoint would look as slow as the one that computes, or far too fast if several prompts are computed
/// at once.
#[test]
fn a_prompt_computed_elsewhere_neither_counts_as_waiting_nor_changes_the_learnt_speed() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let both = both();
    let ticket = fleet.decide(now, &ask(4_000), &both, 0).unwrap().ticket;
    let view = |fleet: &Fleet| fleet.view(now).swap_remove(0);
    let before = view(&fleet);
    fleet.relieved(now, ticket);
    assert_eq!((view(&fleet).in_flight, view(&fleet).waiting), (1, 0));
    fleet.first_token_unsure(now, ticket, 2_000);
    fleet.ended(now, ticket);
    assert_eq!(view(&fleet).prefill_tokens_per_second, before.prefill_tokens_per_second);
}

/// With the default priors: `answers` has `streams` responses of short prompts, which have had 100 steps of this
/// duration, or only their first tokens. Returns the time at which that is so.
fn decoding(streams: usize, step_ms: Option<u32>) -> (Fleet, Instant) {
    let mut fleet = Fleet::new(Policy::Weft, Priors::default());
    let start = Instant::now();
    let now = start + 100 * Duration::from_millis(step_ms.unwrap_or(0).into());
    let tickets: Vec<_> = (0..streams).map(|_| fleet.decide(start, &ask(1), &both(), 0).unwrap().ticket).collect();
    for ticket in &tickets {
        fleet.first_token(start, *ticket);
    }
    for ticket in tickets.into_iter().filter(|_| step_ms.is_some()) {
        fleet.generated(now, ticket, 101);
    }
    (fleet, now)
}

/// Hands over a prompt, which takes so long. Returns the time of its end.
fn compute_one(fleet: &mut Fleet, now: Instant, takes: Duration) -> Instant {
    let ticket = fleet.hand_over(now, &ask(8_000), &both(), &KINDS, None, 0).unwrap().0.ticket;
    fleet.first_token(now + takes, ticket);
    fleet.ended(now + takes, ticket);
    now + takes
}

/// Number of prompts that are handed over, if any number comes at once.
fn burst(fleet: &mut Fleet, now: Instant) -> usize {
    (0..100).take_while(|_| fleet.hand_over(now, &ask(8_000), &both(), &KINDS, None, 0).is_some()).count()
}

/// An endpoint that has never answered counts as slow. Beside a fast one, it would never get a prompt to show otherwise.
#[test]
fn an_unused_prefill_only_endpoint_gets_prompts_whatever_the_speed_of_the_others() {
    for step_ms in [None, Some(8), Some(30), Some(400)] {
        let (mut fleet, now) = decoding(3, step_ms);
        let handed_over = burst(&mut fleet, now);
        assert!((3..=4).contains(&handed_over), "{handed_over} prompts, with steps of {step_ms:?} ms");
    }
}

/// The answering endpoint computes no long prompt, so its own speed is never measured.
#[test]
fn prompts_are_still_handed_over_if_all_endpoints_are_slower_than_any_assumed_speed() {
    let (mut fleet, now) = decoding(3, Some(500));
    let now = compute_one(&mut fleet, now, Duration::from_secs(25));
    let handed_over = burst(&mut fleet, now);
    assert!((3..=4).contains(&handed_over), "{handed_over} prompts");
}

#[test]
fn a_prefill_only_endpoint_that_has_proved_far_slower_than_the_others_gets_no_more_prompts() {
    let (mut fleet, now) = decoding(3, Some(10));
    let now = compute_one(&mut fleet, now, Duration::from_secs(5));
    assert_eq!(burst(&mut fleet, now), 0);
}

#[test]
fn a_prefill_only_endpoint_that_has_proved_faster_than_slow_ones_gets_a_longer_queue() {
    let (mut fleet, now) = decoding(3, Some(500));
    let now = compute_one(&mut fleet, now, Duration::from_secs(1));
    let handed_over = burst(&mut fleet, now);
    assert!(handed_over > 10, "{handed_over} prompts");
}
