//! The speed of prompts that a router learns from first tokens, which come only at the end of a step.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Fleet, Policy, Priors};

use crate::{PRIORS, ask, candidate};

/// Tokens that the endpoint computes in a second.
const RATE: f64 = 4_000.0;
const STEP_SECONDS: f64 = 0.1;
const SYSTEM_TOKENS: u32 = 2_000;

/// The learnt speed, relative to the true one, after prompts with the same system prompt and so many `new` tokens.
/// `steps`: for each in turn, the steps that its first token takes beside computing. `is_busy`: another answer runs.
fn learnt(new: u32, steps: &[f64], is_busy: bool) -> f64 {
    let priors = Priors { prefill_tokens_per_second: RATE, step_tokens: RATE * STEP_SECONDS, ..PRIORS };
    let mut fleet = Fleet::new(Policy::Weft, priors);
    let mut now = Instant::now();
    let beginning = Beginning::new(1, 100, (0..u64::from(SYSTEM_TOKENS / 100)).collect());
    let ask = Ask { tokens: SYSTEM_TOKENS + new, beginning, streamed: true, adapter: None };
    let endpoint = [Candidate { device_tokens: SYSTEM_TOKENS, reported: !is_busy, ..candidate("e") }];
    for (number, steps) in steps.iter().cycle().take(200).enumerate() {
        let ticket = fleet.decide(now, &ask, &endpoint, 0).unwrap().ticket;
        now += Duration::from_secs_f64(steps * STEP_SECONDS + f64::from(new) / RATE);
        fleet.first_token_unsure(now, ticket, if is_busy { SYSTEM_TOKENS } else { 0 });
        if !is_busy || number > 0 {
            fleet.ended(now, ticket);
        }
    }
    fleet.view(now)[0].prefill_tokens_per_second / RATE
}

#[test]
fn at_an_idle_endpoint_no_step_is_under_way() {
    let learnt = learnt(500, &[1.0], false);
    assert!((0.95..1.05).contains(&learnt), "{learnt}");
}

/// If it might have been evicted, it would explain each late first token, and only the early ones would count.
#[test]
fn a_prefix_that_is_in_use_was_not_computed() {
    let learnt = learnt(500, &[1.1, 1.9], true);
    assert!((0.9..1.1).contains(&learnt), "{learnt}");
}

/// One in ten waits for a minute, until an answer has ended and left its memory.
#[test]
fn a_wait_for_room_does_not_count_as_computing() {
    let steps: Vec<_> = [1.5; 9].into_iter().chain([600.0]).collect();
    let learnt = learnt(500, &steps, true);
    assert!((0.6..1.0).contains(&learnt), "{learnt}");
}

#[test]
fn less_than_a_step_of_computing_shows_nothing_unless_it_takes_many_steps() {
    let [early, late] = [1.0, 10.0].map(|steps| learnt(150, &[steps], true));
    assert!((0.95..1.05).contains(&early) && late < 0.1, "{early} {late}");
}

#[test]
fn a_response_that_arrives_in_a_burst_changes_no_speed_even_if_it_is_the_first() {
    for (burst_at, burst_seconds) in [(0, 0.01), (0, 0.2), (5, 0.01), (5, 0.2)] {
        let mut fleet = Fleet::new(Policy::Weft, Priors::default());
        let mut now = Instant::now();
        for number in 0..6 {
            let ticket = fleet.decide(now, &ask(100), &[candidate(["a", "b"][number % 2])], 0).unwrap().ticket;
            fleet.first_token(now, ticket);
            now += Duration::from_secs_f64(if number == burst_at { burst_seconds } else { 20.0 * STEP_SECONDS });
            fleet.generated_all(now, ticket, 21);
            fleet.ended(now, ticket);
        }
        for one in fleet.decide(now, &ask(100), &[candidate("a"), candidate("b")], 0).unwrap().considered {
            let learnt = one.estimate.tpot_seconds / STEP_SECONDS;
            assert!((0.8..1.1).contains(&learnt), "{learnt} after {burst_seconds} s at {burst_at}");
        }
    }
}
