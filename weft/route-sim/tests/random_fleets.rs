//! Random fleets that have shown where weft's policy has to differ from a simpler one.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use weft_route_sim::{RandomFleet, rule, simulate};

/// The four waiting times under weft's policy over several seeds, divided by those under another rule.
fn beside(other: &str, number: u64, span_s: f64, seeds: u64) -> [f64; 4] {
    let RandomFleet { setup, traffic, load, .. } = RandomFleet::numbered(number);
    let workloads: Vec<_> = (0..seeds).map(|seed| traffic.workload(&setup, load, span_s, seed)).collect();
    let [ours, theirs] = ["weft", other].map(|name| {
        let run = |workload| simulate(&setup, workload, &mut *rule(name, &setup, workload).unwrap(), 1).unwrap();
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

/// A request comes every four seconds, for hours. It takes hundreds of them to make up for computing the system prompt.
#[test]
fn in_time_idle_engines_get_a_long_system_prompt_that_is_rarely_used() {
    let [first, _, last, _] = beside("least-requests", 764, 10_000.0, 1);
    assert!(first < 1.05 && last < 1.03, "{first} {last}");
}

/// Most of each step is for the context that runs, so each token that is computed again makes many answers longer.
#[test]
fn at_busy_engines_sessions_do_not_move_for_a_short_wait() {
    let [first, _, last, _] = beside("sglang", 790, 60.0, 1);
    assert!(first < 1.0 && last < 1.04, "{first} {last}");
}

/// The agents all begin with empty caches. If each waited for its turn, its context would be gone by then, again and again.
#[test]
fn agents_that_find_their_contexts_go_ahead_of_a_long_line() {
    let ratios = beside("llmd", 179, 120.0, 1);
    assert!(ratios.iter().all(|ratio| *ratio < 0.85), "{ratios:?}");
}

/// No answer is streamed. If the time for documents passed for that of the context, computing them again would seem cheap.
#[test]
fn documents_are_not_computed_twice_although_no_first_token_is_seen() {
    let [_, _, last, late] = beside("gie", 1150, 60.0, 4);
    assert!(last < 1.05 && late < 1.08, "{last} {late}");
}

/// The same, with prompts that take most of the engines' time: their queues follow only from the learnt speed.
#[test]
fn prompts_are_not_sent_into_queues_although_no_first_token_is_seen() {
    let [first, late, ..] = beside("gie", 1131, 60.0, 1);
    assert!(first < 1.1 && late < 1.1, "{first} {late}");
}
