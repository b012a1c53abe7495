//! Random fleets that have shown where weft's policy has to differ from a simpler one.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use weft_route_sim::{RandomFleet, Setup, Variation, Workload, rule, simulate};

/// The four waiting times under weft's policy over several seeds, divided by those under another rule.
fn beside(other: &str, number: u64, span_s: f64, seeds: u64) -> [f64; 4] {
    let RandomFleet { setup, traffic, load, .. } = RandomFleet::numbered(number);
    let workloads: Vec<_> = (0..seeds).map(|seed| traffic.workload(&setup, load, span_s, seed)).collect();
    ratios(other, &setup, &workloads)
}

/// The same for the first minute, with a variation.
fn varied(variation: Variation, other: &str, number: u64, seeds: u64) -> [f64; 4] {
    let RandomFleet { setup, traffic, load, .. } = RandomFleet::numbered(number);
    let setup = variation.setup(setup);
    let workloads: Vec<_> = (0..seeds).map(|seed| variation.workload(&traffic, &setup, load, 60.0, seed)).collect();
    ratios(other, &setup, &workloads)
}

fn ratios(other: &str, setup: &Setup, workloads: &[Workload]) -> [f64; 4] {
    let [ours, theirs] = ["weft", other].map(|name| {
        let run = |workload| simulate(setup, workload, &mut *rule(name, setup, workload).unwrap(), 1).unwrap();
        workloads.iter().map(|workload| run(workload).waits_s()).collect::<Vec<_>>()
    });
    let sum = |runs: &[[f64; 4]], figure: usize| runs.iter().map(|waits| waits[figure]).sum::<f64>();
    std::array::from_fn(|figure| sum(&ours, figure) / sum(&theirs, figure))
}

/// Each engine gets several prompts in a step, and one in ten is long.
#[test]
fn short_prompts_are_not_sent_behind_long_ones() {
    let [_, late, ..] = beside("gie", 652, 40.0, 1);
    assert!(late < 1.0, "{late}");
}

/// The same, with prompts that take most of the engines' time: their queues follow only from the learnt speed.
#[test]
fn prompts_are_not_sent_into_queues_although_no_first_token_is_seen() {
    let [first, late, ..] = beside("gie", 1131, 60.0, 1);
    assert!(first < 1.1 && late < 1.1, "{first} {late}");
}

/// The first prompts are sent before any speed is known. If their queues went on to seem as long as was assumed then,
/// documents would be computed a second time elsewhere.
#[test]
fn queues_are_predicted_anew_once_the_speed_is_known() {
    let [first, _, last, _] = beside("gie", 1311, 60.0, 4);
    assert!(first < 0.97 && last < 1.05, "{first} {last}");
}

#[test]
fn long_prompts_do_not_gather_at_one_engine() {
    let [.., late] = varied(Variation::EqualAnswers, "least-requests", 177, 2);
    assert!(late < 1.15, "{late}");
}

/// No first token shows that.
#[test]
fn an_engine_with_slow_answers_is_taken_to_be_slow_with_prompts() {
    let [first, late, ..] = varied(Variation::UnequalEngines, "gie", 26, 3);
    assert!(first < 1.0 && late < 1.0, "{first} {late}");
}

/// Their answers are further on, so they hold more tokens. No engine tells its memory.
#[test]
fn fast_engines_are_not_taken_to_run_out_of_memory_first() {
    let [_, _, last, late] = varied(Variation::UnequalEngines, "least-requests", 690, 1);
    assert!(last < 0.95 && late < 0.95, "{last} {late}");
}

/// An answer ends every few steps, so no request is the next one for long.
#[test]
fn a_long_queue_of_short_prompts_shows_that_all_places_are_taken() {
    let ratios = varied(Variation::Bursts, "least-requests", 1418, 1);
    assert!(ratios.iter().all(|ratio| *ratio < 1.02), "{ratios:?}");
}

/// No engine tells its memory, and the answers will be ten times as long as their prompts.
#[test]
fn a_burst_does_not_all_go_where_least_memory_is_taken() {
    let ratios = varied(Variation::Bursts, "least-requests", 264, 1);
    assert!(ratios.iter().all(|ratio| *ratio < 1.05), "{ratios:?}");
}

/// Most prompts take less time than the way to an engine. One that got some short ones would look slow, and get only those.
#[test]
fn latency_is_not_taken_for_slow_prompts() {
    let [.., last, late] = varied(Variation::Latency, "least-requests", 339, 1);
    assert!(last < 1.01 && late < 1.03, "{last} {late}");
}

/// All places are taken, and an answer ends every few steps.
#[test]
fn requests_that_are_held_reach_an_engine_before_a_place_is_free() {
    let [first, ..] = varied(Variation::Latency, "least-requests", 234, 1);
    assert!(first < 1.02, "{first}");
}
