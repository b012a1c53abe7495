//! Properties of whole runs that hold for every rule.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]

use std::time::Duration;

use weft_engine_model::{Gpu, Model};
use weft_route_sim::{Engine, Host, NAMES, Run, Setup, Traffic, Turn, Workload, fleets, rule, simulate};

/// Sessions with growing prompts that share their first block. Requests arrive every `gap_s` seconds.
fn sessions(count: u64, turns: u64, gap_s: f64) -> Workload {
    let mut all = Vec::new();
    for number in 0..count * turns {
        let session = number % count;
        let turn = number / count;
        let own = (0..4 * (turn + 1)).map(|block| 1 + session * 1_000 + block);
        let blocks: Vec<u64> = std::iter::once(0).chain(own).collect();
        let after_s = number as f64 * gap_s;
        let input_tokens = blocks.len() as u32 * 512 + 7;
        all.push(Turn { after_s, session: None, input_tokens, output_tokens: 50, calls_tool: false, blocks });
    }
    Workload::new(all, 512)
}

fn run(name: &str, setup: &Setup, workload: &Workload) -> Run {
    simulate(setup, workload, &mut *rule(name, setup, workload).unwrap(), 1).unwrap()
}

#[test]
fn one_replica_with_room_for_everything_reaches_the_bound_under_every_rule() {
    let workload = sessions(20, 5, 1.0);
    let setup =
        Setup { replicas: 1, engine: Engine { device_tokens: 1 << 30, ..Engine::default() }, ..Setup::default() };
    for name in NAMES {
        let run = run(name, &setup, &workload);
        assert_eq!(run.ttft_s.len(), workload.requests.len(), "{name}: every request is answered");
        assert!((run.hit_rate() - workload.bound()).abs() < 1e-9, "{name}: {} {}", run.hit_rate(), workload.bound());
    }
}

#[test]
fn an_idle_engine_takes_a_step_and_the_time_for_its_tokens() {
    let workload = sessions(1, 1, 1.0);
    let setup = Setup::default();
    let run = run("round-robin", &setup, &workload);
    let expected_s = setup.engine.speeds.step_s + setup.engine.compute_s(0, 2567);
    assert!((run.mean_s() / expected_s - 1.0).abs() < 0.01, "{} {expected_s}", run.mean_s());
}

#[test]
fn seeds_repeat_and_every_rule_answers_everything_on_a_small_fleet() {
    let workload = sessions(60, 4, 0.05);
    let engine = Engine { device_tokens: 60_000, ..Engine::default() };
    let host = Some(Host { tokens: 100_000, bytes_per_s: 20e9 });
    let setup = Setup { replicas: 3, engine, host, peer_bytes_per_s: 2.5e9, index_lag_s: 0.05, ..Setup::default() };
    for name in NAMES {
        let first = run(name, &setup, &workload);
        let again = run(name, &setup, &workload);
        assert_eq!(first.ttft_s.len(), workload.requests.len(), "{name}");
        assert_eq!((first.ttft_s, first.tokens), (again.ttft_s, again.tokens), "{name}");
    }
}

#[test]
fn a_request_that_no_engine_can_hold_is_an_error() {
    // A prompt of 2,567 tokens and an answer of 50 take six blocks.
    let workload = sessions(1, 1, 1.0);
    // The pool could hold it, but is to be compared with runs that cannot.
    for name in ["weft", "oracle-pool"] {
        let with = |blocks: u64| {
            let engine = Engine { device_tokens: blocks * 512, ..Engine::default() };
            let setup = Setup { engine, ..Setup::default() };
            simulate(&setup, &workload, &mut *rule(name, &setup, &workload).unwrap(), 1)
        };
        assert_eq!(with(6).unwrap().ttft_s.len(), 1, "{name}");
        let error = with(5).unwrap_err().to_string();
        assert!(error.contains("2617 tokens") && error.contains("more than the 2560"), "{name}: {error}");
    }
}

#[test]
fn sessions_in_a_closed_loop_wait_for_their_answers() {
    let turn = |after_s, blocks: &[u64]| Turn {
        after_s,
        session: Some(1),
        input_tokens: 512 * blocks.len() as u32,
        output_tokens: 1_000,
        calls_tool: false,
        blocks: blocks.to_vec(),
    };
    let workload = Workload::new([turn(0.0, &[1]), turn(3.0, &[1, 2])], 512);
    let run = run("weft", &Setup { replicas: 1, ..Setup::default() }, &workload);
    let answer_s = run.answer_s.iter().copied().fold(0.0, f64::max);
    assert!((run.span_s - answer_s - 3.0).abs() < 0.1, "{} {answer_s}", run.span_s);
    let steps_s = 1_000.0 * Engine::default().speeds.step_s;
    assert!((steps_s..1.2 * steps_s).contains(&answer_s), "{answer_s} {steps_s}");
}

#[test]
fn by_priority_a_short_prompt_passes_long_ones_that_wait() {
    let turn = |number: u64, blocks: u64| Turn {
        after_s: number as f64 * 0.1,
        session: None,
        input_tokens: 512 * blocks as u32,
        output_tokens: 1,
        calls_tool: false,
        blocks: (0..blocks).map(|block| number * 1_000 + block).collect(),
    };
    let workload = Workload::new([turn(0, 200), turn(1, 200), turn(2, 1)], 512);
    let second_s = |by_priority| {
        let engine = Engine { by_priority, ..Engine::default() };
        run("weft", &Setup { replicas: 1, engine, ..Setup::default() }, &workload).ttft_s[1]
    };
    let in_order = second_s(false);
    let by_priority = second_s(true);
    assert!(by_priority < 0.6 * in_order, "only one request waits for both long prompts: {by_priority} {in_order}");
}

#[test]
fn peers_and_host_memory_spare_work_that_a_small_device_would_do_again() {
    let workload = sessions(40, 5, 0.2);
    let engine = Engine { device_tokens: 60_000, ..Engine::default() };
    let device = Setup { replicas: 3, engine, ..Setup::default() };
    let host = Setup { host: Some(Host { tokens: 1_000_000, bytes_per_s: 20e9 }), ..device };
    let peers = Setup { peer_bytes_per_s: 10e9, ..host };
    let [device, host, peers] = [device, host, peers].map(|setup| run("round-robin", &setup, &workload));
    assert!(host.hit_rate() > device.hit_rate() + 0.1, "{} {}", host.hit_rate(), device.hit_rate());
    assert!(peers.hit_rate() > host.hit_rate() + 0.1, "{} {}", peers.hit_rate(), host.hit_rate());
    assert!(peers.tokens.peer > 0 && device.tokens.host == 0);
}

/// One document after another, each with many questions at the same time.
#[test]
fn a_hot_prefix_is_spread_as_evenly_if_first_tokens_are_not_seen() {
    let question = |number: u64| {
        let document = number / 200;
        let place = number % 200;
        let blocks = (0..8).map(|block| document * 8 + block).chain([1_000_000 + number]).collect();
        let after_s = document as f64 * 5.0 + place as f64 * 0.0025;
        Turn { after_s, session: None, input_tokens: 9 * 512 + 1, output_tokens: 50, calls_tool: false, blocks }
    };
    let workload = Workload::new((0..2_000).map(question), 512);
    let runs =
        [0.0, 0.3, 0.5, 0.7, 1.0].map(|unstreamed| run("weft", &Setup { unstreamed, ..Setup::default() }, &workload));
    for run in &runs {
        assert!(run.imbalance() < 1.1, "{}", run.imbalance());
        assert!(run.mean_s() < 1.1 * runs[0].mean_s(), "{} {}", run.mean_s(), runs[0].mean_s());
    }
}

/// Round robin makes all steps equally long, which is best here.
#[test]
fn engines_that_get_several_short_prompts_in_each_step_get_them_evenly() {
    let setup = Setup { replicas: 8, ..fleet("16 x 4 H100, 70B") };
    let workload = Traffic::ALL[0].workload(&setup, 1.1, 16.0, 1);
    let [ours, evenly] = ["weft", "round-robin"].map(|name| run(name, &setup, &workload).mean_s());
    assert!(ours < 1.04 * evenly, "{ours} {evenly}");
}

fn fleet(name: &str) -> Setup {
    fleets().into_iter().find(|(one, _)| *one == name).unwrap().1
}

fn traffic(name: &str) -> Traffic {
    Traffic::ALL.into_iter().find(|traffic| traffic.name == name).unwrap()
}

/// 95th percentile of the time to the first token under weft's policy, divided by that under another one.
fn late_beside(other: &str, setup: &Setup, workload: &Workload) -> f64 {
    let [ours, theirs] = ["weft", other].map(|name| run(name, setup, workload).quantile_s(0.95));
    ours / theirs
}

/// They are less than half as fast as a router assumes by default.
#[test]
fn slow_engines_get_no_queues_before_their_speed_is_known() {
    let setup = fleet("64 L4");
    let late = late_beside("round-robin", &setup, &traffic("long system prompt").workload(&setup, 0.7, 20.0, 1));
    assert!(late < 1.05, "{late}");
}

/// Short prompts cost least where many requests run, until no place is left there.
#[test]
fn places_do_not_run_out_at_one_engine_if_no_wait_is_seen() {
    let engine = Engine::of(Model::named("llama-3.1-8b").unwrap(), Gpu::named("l40s").unwrap(), 1);
    let setup = Setup { unstreamed: 1.0, engine: Engine { requests: 64, ..engine }, ..fleet("8 H100") };
    let traffic = Traffic { user_tokens: 750.0, answer_tokens: 300.0, ..traffic("nothing in common") };
    let late = late_beside("least-requests", &setup, &traffic.workload(&setup, 1.0, 90.0, 0));
    assert!(late < 3.0, "{late}");
}

/// The mean of [`late_beside`] over several workloads.
fn mostly_late_beside(other: &str, setup: &Setup, traffic: Traffic, load: f64, span_s: f64, seeds: u32) -> f64 {
    let workloads = (0..seeds).map(|seed| traffic.workload(setup, load, span_s, seed.into()));
    workloads.map(|workload| late_beside(other, setup, &workload)).sum::<f64>() / f64::from(seeds)
}

#[test]
fn answers_in_one_piece_do_not_queue_at_one_engine_while_another_has_room() {
    let three = Setup { unstreamed: 1.0, ..fleet("3 L4") };
    let few_places = Setup { engine: Engine { requests: 16, ..three.engine }, ..three };
    for (setup, name, span_s) in [(three, "long answers", 900.0), (few_places, "nothing in common", 400.0)] {
        let late = mostly_late_beside("least-requests", &setup, traffic(name), 1.2, span_s, 16);
        assert!(late < 1.12, "{name}: {late}");
    }
}

/// Mean time to the first token over several seeds, divided by that under another rule.
fn mean_beside(other: &str, setup: &Setup, traffic: Traffic, load: f64, span_s: f64, seeds: u64) -> f64 {
    let [ours, theirs] = ["weft", other].map(|name| {
        let workloads = (0..seeds).map(|seed| traffic.workload(setup, load, span_s, seed));
        workloads.map(|workload| run(name, setup, &workload).mean_s()).sum::<f64>()
    });
    ours / theirs
}

/// Until an engine is full, nothing speaks against having all three system prompts at each.
#[test]
fn rare_system_prompts_gather_at_some_engines_once_memory_is_short() {
    let mean = mean_beside("gie", &fleet("3 L4, memory unknown"), traffic("three applications"), 1.1, 300.0, 4);
    assert!(mean < 1.03, "{mean}");
}

/// An engine is full in few of the runs, but then first tokens wait for many seconds. `llmd` sees the memory in use.
#[test]
fn long_answers_do_not_outgrow_a_memory_of_unknown_size_while_others_have_room() {
    let mean = mean_beside("llmd", &fleet("3 L4, memory unknown"), traffic("long answers"), 0.7, 600.0, 48);
    assert!(mean < 1.15, "{mean}");
}

/// Memory is too small for all documents.
#[test]
fn counts_of_cached_tokens_do_not_make_prompts_move_where_some_are_evicted() {
    let setup = Setup { replicas: 6, ..fleet("3 L4, router alone") };
    let traffic = Traffic { user_tokens: 150.0, answer_tokens: 75.0, ..traffic("documents") };
    let late = late_beside("gie", &setup, &traffic.workload(&setup, 1.0, 600.0, 1));
    assert!(late < 1.0, "{late}");
}

/// The engines can serve this load only if a document is not computed again for most questions about it.
#[test]
fn in_overload_questions_about_a_document_are_answered_together() {
    for name in ["3 L4, router alone", "3 L4, memory unknown"] {
        let late = mostly_late_beside("gie", &fleet(name), traffic("documents"), 1.1, 600.0, 4);
        assert!(late < 0.35, "{name}: {late}");
    }
}

/// The system prompt takes a third of each engine's memory, once.
#[test]
fn routers_do_not_keep_to_their_own_engines_because_of_a_prefix_that_all_have() {
    let setup = Setup { replicas: 8, routers: 2, unstreamed: 1.0, ..fleet("3 L4, router alone") };
    let traffic = Traffic { system_tokens: 11_700, answer_tokens: 100.0, ..traffic("long system prompt") };
    let late = mostly_late_beside("least-requests", &setup, traffic, 1.05, 250.0, 2);
    assert!(late < 1.1, "{late}");
}

/// One router may find the engines full before the others do.
#[test]
fn a_router_does_not_hold_its_requests_while_others_fill_the_engines() {
    let late = mostly_late_beside("dynamo", &fleet("8 H100, 3 routers"), traffic("growing chats"), 1.1, 60.0, 4);
    assert!(late < 1.05, "{late}");
}

/// Nobody knows where a long answer will end next.
#[test]
fn in_overload_no_request_waits_at_one_engine_while_another_has_room() {
    let late = mostly_late_beside("least-requests", &fleet("3 L4"), traffic("long answers"), 1.3, 600.0, 12);
    assert!(late < 0.9, "{late}");
}

/// Each engine has memory for three of the sixteen documents that are in use.
#[test]
fn no_request_waits_behind_others_for_a_document_that_was_evicted() {
    for (name, most) in [("3 L4, router alone", 0.95), ("3 L4, memory unknown", 1.2)] {
        let late = mostly_late_beside("gie", &fleet(name), traffic("documents"), 0.3, 600.0, 12);
        assert!(late < most, "{name}: {late}");
    }
}

/// The four waiting times with a reserve for sessions, divided by those with next to none. Zero: the default.
fn with_a_reserve(within_s: u64, setup: &Setup, workload: &Workload) -> [f64; 4] {
    let [with, without] = [Duration::from_secs(within_s), Duration::from_nanos(1)]
        .map(|reserve_within| run("weft", &Setup { reserve_within, ..*setup }, workload).waits_s());
    std::array::from_fn(|figure| with[figure] / without[figure])
}

/// The same with the default reserve, as the mean of some workloads.
fn with_the_default_reserve(setup: &Setup, traffic: &Traffic, load: f64, span_s: f64) -> [f64; 4] {
    let runs = [1, 2, 3].map(|seed| with_a_reserve(0, setup, &traffic.workload(setup, load, span_s, seed)));
    std::array::from_fn(|figure| runs.iter().map(|ratios| ratios[figure]).sum::<f64>() / runs.len() as f64)
}

/// The engines can serve this load only if most contexts are still there when their tools come back.
#[test]
fn with_a_reserve_agents_do_not_evict_each_other() {
    for reports in [true, false] {
        let setup = Setup { replicas: 3, reports, ..fleet("8 H100") };
        let ratios = with_a_reserve(60, &setup, &traffic("agents").workload(&setup, 0.7, 120.0, 1));
        assert!(ratios[0] < 0.7 && ratios[2] < 0.6, "{reports}: {ratios:?}");
    }
}

#[test]
fn by_default_new_prompts_wait_for_the_contexts_of_agents() {
    let setup = Setup { replicas: 3, ..fleet("8 H100") };
    let [_, latest_first, answer, _] = with_the_default_reserve(&setup, &traffic("agents"), 0.7, 120.0);
    assert!(answer < 0.97 && latest_first < 1.1, "{answer} {latest_first}");
}

#[test]
fn nothing_is_reserved_if_no_prompt_comes_again_or_nodes_load_them() {
    let setup = Setup { replicas: 3, ..fleet("8 H100") };
    let with_nodes = Setup { host: Some(Host { tokens: 8_000_000, bytes_per_s: 25e9 }), ..setup };
    for (setup, traffic, span_s) in [(setup, traffic("nothing in common"), 20.0), (with_nodes, traffic("agents"), 40.0)]
    {
        let ratios = with_a_reserve(60, &setup, &traffic.workload(&setup, 0.9, span_s, 1));
        assert!(ratios.iter().all(|ratio| *ratio < 1.1), "{}: {ratios:?}", traffic.name);
    }
}

#[test]
fn little_is_reserved_for_contexts_that_would_be_evicted_in_any_case() {
    let setup = Setup { replicas: 2, ..fleet("8 H100") };
    let slow_tools = Traffic { think_s: 100.0, turns: 6, ..traffic("agents") };
    // About one request in twenty is held, so the 95th percentile would depend on the seed.
    let first = [0, 1, 2].map(|seed| with_a_reserve(60, &setup, &slow_tools.workload(&setup, 0.45, 300.0, seed))[0]);
    assert!(first.iter().sum::<f64>() / 3.0 < 2.0, "{first:?}");
}

/// Only the engines that are in use have the short system prompt, and their caches are full.
#[test]
fn at_light_load_new_documents_go_to_memory_that_was_never_used() {
    let setup = Setup { replicas: 8, ..fleet("3 L4") };
    let mean = mean_beside("sglang", &setup, traffic("documents"), 0.05, 600.0, 20);
    assert!(mean < 0.92, "{mean}");
}

/// A busy engine finishes its step first, which takes about as long as computing a short system prompt.
#[test]
fn at_light_load_idle_engines_get_the_system_prompt() {
    let setup = Setup { replicas: 24, ..fleet("3 L4") };
    for (name, seeds) in [("long answers", 4), ("long system prompt", 2)] {
        let mean = mean_beside("least-requests", &setup, traffic(name), 0.05, 600.0, seeds);
        assert!(mean < 1.05, "{name}: {mean}");
    }
}

/// While a document is computed, no answer at that engine gets on, and none gives up its place.
#[test]
fn documents_are_not_computed_twice_while_all_places_are_taken() {
    let alone = fleet("16 H100, 2 routers alone");
    let setup = Setup { replicas: 8, routers: 1, engine: Engine { requests: 16, ..alone.engine }, ..alone };
    let mean = mean_beside("gie", &setup, Traffic { document: Some((9_000, 8)), ..traffic("documents") }, 1.0, 60.0, 2);
    assert!(mean < 1.05, "{mean}");
}
