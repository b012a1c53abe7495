//! Requests on one engine, from their arrival to their last token.

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use weft_engine_model::{Engine, Limits, Request, Sources, Speeds};

/// A step takes a second, a token of a prompt 10 ms, and each token of context 1 ms.
const SPEEDS: Speeds = Speeds { step_s: 1.0, request_s: 0.0, context_s: 0.001, token_s: 0.01, pair_s: 0.0 };
const LIMITS: Limits = Limits { step_tokens: 100, requests: 8, block_tokens: 10, blocks: 100, plans_ahead: true };

fn request(number: u64, prompt_tokens: u32, output_tokens: u32, blocks: &[u32]) -> Request<u32> {
    Request { number, turn: 0, prompt_tokens, output_tokens, blocks: Arc::from(blocks), loads: false }
}

/// When each request got its first and its last token, if all of these arrive at once.
fn run(limits: Limits, requests: Vec<Request<u32>>, most: u32) -> BTreeMap<u64, [f64; 2]> {
    let mut engine = Engine::new(SPEEDS, limits);
    for request in requests {
        engine.add(request);
    }
    let mut times = BTreeMap::new();
    let mut now = 0.0;
    while let Some(seconds) = engine.begin(most) {
        now += seconds;
        for progress in engine.end() {
            let times = times.entry(progress.number).or_insert([now; 2]);
            times[1] = now;
        }
    }
    assert_eq!((engine.running(), engine.waiting(), engine.used_blocks()), (0, 0, 0));
    times
}

#[test]
fn a_step_reads_the_weights_once_and_the_context_of_each_request() {
    let alone = run(LIMITS, vec![request(1, 50, 3, &[])], 1);
    // 50 tokens of prompt, then contexts of 51 and 52 tokens.
    assert!((alone[&1][0] - 1.55).abs() < 1e-9, "{alone:?}");
    assert!((alone[&1][1] - (1.55 + 1.051 + 1.052)).abs() < 1e-9, "{alone:?}");
    let both = run(LIMITS, vec![request(1, 50, 3, &[]), request(2, 50, 3, &[])], 1);
    assert!((both[&2][1] - (2.1 + 1.102 + 1.104)).abs() < 1e-9, "{both:?}");
}

#[test]
fn a_long_prompt_is_computed_in_parts_and_delays_running_answers() {
    let times = run(LIMITS, vec![request(1, 10, 4, &[]), request(2, 250, 1, &[])], 1);
    // 90 tokens beside the first prompt, then 99 beside each of its tokens.
    assert!(times[&2][0] > 5.5 && times[&2][0] < times[&1][1], "{times:?}");
}

#[test]
fn many_steps_at_once_take_as_long_as_one_by_one() {
    let requests = || vec![request(1, 50, 40, &[]), request(2, 30, 300, &[]), request(3, 99, 7, &[])];
    let single = run(LIMITS, requests(), 1);
    let many = run(LIMITS, requests(), u32::MAX);
    for (number, times) in &single {
        assert!((times[1] - many[number][1]).abs() < 1e-6, "{single:?} {many:?}");
    }
}

#[test]
fn steps_end_early_for_a_new_request() {
    let mut engine = Engine::new(SPEEDS, LIMITS);
    engine.add(request(1, 10, 100, &[]));
    engine.begin(1).unwrap();
    engine.end();
    let whole = engine.begin(u32::MAX).unwrap();
    assert!(whole > 99.0, "{whole}");
    let cut = engine.cut(3.5).unwrap();
    // The fourth step is under way.
    assert!((cut - (4.0 + 0.001 * (11.0 + 12.0 + 13.0 + 14.0))).abs() < 1e-9, "{cut}");
    assert_eq!(engine.end()[0].tokens, 4);
}

#[test]
fn requests_share_the_blocks_of_a_common_prefix() {
    let mut engine = Engine::new(SPEEDS, LIMITS);
    engine.add(request(1, 41, 9, &[0, 1, 2, 3]));
    engine.add(request(2, 45, 9, &[0, 1, 2, 7]));
    engine.begin(1).unwrap();
    let first: Vec<_> = engine.end().iter().map(|progress| progress.first).collect();
    assert_eq!(first, [Some(Sources::default()), Some(Sources { device: 3, loaded: 0 })]);
    assert_eq!(engine.used_blocks(), 3 + 2 + 2);
}

#[test]
fn loaded_blocks_are_not_computed() {
    let mut engine = Engine::new(SPEEDS, LIMITS);
    engine.add(Request { loads: true, ..request(1, 41, 1, &[0, 1, 2, 3]) });
    assert_eq!(engine.begin(1), None, "it waits for its blocks");
    engine.loaded(1, 0..3);
    assert!((engine.begin(1).unwrap() - (1.0 + 0.11 + 0.041)).abs() < 1e-9);
    assert_eq!(engine.end()[0].first, Some(Sources { device: 0, loaded: 3 }));
}

#[test]
fn a_hit_that_is_evicted_while_its_request_waits_is_looked_up_again() {
    let mut engine = Engine::new(SPEEDS, Limits { blocks: 5, ..LIMITS });
    for (number, blocks) in [(1, [0, 1, 2, 3]), (2, [4, 5, 6, 7]), (3, [0, 1, 2, 3])] {
        engine.add(request(number, 41, 2, &blocks));
        while number == 1 && engine.begin(1).is_some() {
            engine.end();
        }
    }
    engine.watch(3, 4);
    while engine.begin(1).is_some() {
        engine.end();
    }
    assert_eq!(engine.take_outdated(), [(3, 0)]);
    engine.loaded(3, 0..4);
    engine.begin(1).unwrap();
    assert_eq!(engine.end()[0].first, Some(Sources { device: 0, loaded: 4 }));
}

#[test]
fn a_full_memory_sends_the_last_request_back_to_the_queue() {
    let limits = Limits { blocks: 10, ..LIMITS };
    let times = run(limits, vec![request(1, 40, 40, &[]), request(2, 40, 40, &[])], u32::MAX);
    assert!(times[&2][1] > times[&1][1] + 20.0, "the second one has to wait for the end of the first: {times:?}");
}

#[test]
fn a_prompt_is_not_begun_until_all_of_it_fits() {
    let mut engine = Engine::new(SPEEDS, Limits { blocks: 30, ..LIMITS });
    engine.add(request(1, 90, 10, &[]));
    engine.add(request(2, 250, 1, &[]));
    while engine.waiting() > 0 {
        engine.begin(1).unwrap();
        assert_eq!(engine.running(), 1);
        engine.end();
    }
}

#[test]
fn what_a_request_computes_again_was_not_cached_for_it() {
    let limits = Limits { blocks: 30, ..LIMITS };
    let mut engine = Engine::new(SPEEDS, limits);
    engine.add(request(1, 99, 30, &[]));
    // Its prompt fits until the first answer needs a block. It finds the first half when it runs again.
    engine.add(request(2, 200, 1, &(0..20).collect::<Vec<_>>()));
    let mut first = None;
    let mut was_sent_back = false;
    while engine.begin(1).is_some() {
        was_sent_back |= engine.running() == 1 && engine.waiting() == 1 && engine.contains(&0);
        first = first.or(engine.end().iter().find(|progress| progress.number == 2).and_then(|progress| progress.first));
    }
    assert_eq!((first, was_sent_back), (Some(Sources::default()), true));
}

/// Steps until the first token of a request that becomes ready during a step, beside an answer of so many tokens.
fn steps_for_a_newcomer(plans_ahead: bool, beside_tokens: u32, loads: bool) -> u32 {
    let mut engine = Engine::new(SPEEDS, Limits { plans_ahead, ..LIMITS });
    let newcomer = Request { loads, ..request(2, 10, 1, &[]) };
    engine.add(request(1, 10, beside_tokens, &[]));
    if loads {
        engine.add(newcomer.clone());
    }
    assert!(engine.begin(1).is_some());
    if loads {
        engine.loaded(2, 0..0)
    } else {
        engine.add(newcomer)
    }
    engine.end();
    let mut steps = 0;
    loop {
        assert!(engine.begin(u32::MAX).is_some());
        let progress = engine.end();
        steps += progress[0].tokens;
        if progress.iter().any(|progress| progress.number == 2) {
            return steps;
        }
    }
}

#[test]
fn a_request_misses_the_step_that_was_planned_before_it_was_ready() {
    for loads in [false, true] {
        assert_eq!(steps_for_a_newcomer(false, 100, loads), 1);
        assert_eq!(steps_for_a_newcomer(true, 100, loads), 2);
        assert_eq!(steps_for_a_newcomer(true, 1, loads), 1, "nothing was planned");
    }
}

#[test]
fn only_so_many_requests_run_at_once() {
    let limits = Limits { requests: 2, ..LIMITS };
    let times = run(limits, (1..=3).map(|number| request(number, 10, 10, &[])).collect(), u32::MAX);
    assert!(times[&3][0] > times[&1][1], "{times:?}");
}

#[test]
fn a_lower_turn_goes_first() {
    let long = |number| request(number, 90, 1, &[]);
    let times = run(LIMITS, vec![long(1), Request { turn: 5, ..long(2) }, Request { turn: 4, ..long(3) }], 1);
    assert!(times[&3][0] < times[&2][0], "{times:?}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    /// Whatever arrives, every request gets exactly its tokens, and the memory is free at the end.
    #[test]
    fn every_request_gets_its_tokens(
        requests in prop::collection::vec((1_u32..200, 1_u32..60, 0_u32..4, 0_u64..3), 1..40),
        blocks in 30_usize..60,
        most in 1_u32..50,
    ) {
        let mut engine = Engine::new(SPEEDS, Limits { blocks, ..LIMITS });
        let mut expected = BTreeMap::new();
        let mut got: BTreeMap<u64, u32> = BTreeMap::new();
        for (number, (prompt, output, chain, turn)) in requests.into_iter().enumerate() {
            let number = number as u64;
            let names: Vec<u32> = (0..prompt / 10).map(|block| chain * 1_000 + block).collect();
            engine.add(Request { turn, ..request(number, prompt, output, &names) });
            expected.insert(number, output);
            if number.is_multiple_of(3) && engine.begin(most).is_some() {
                engine.end().iter().for_each(|progress| *got.entry(progress.number).or_default() += progress.tokens);
            }
        }
        while engine.begin(most).is_some() {
            prop_assert!(engine.used_blocks() <= blocks);
            engine.end().iter().for_each(|progress| *got.entry(progress.number).or_default() += progress.tokens);
        }
        prop_assert_eq!(engine.used_blocks(), 0);
        prop_assert_eq!(got, expected);
    }
}
