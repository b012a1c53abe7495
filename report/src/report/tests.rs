//! Reports on requests of a million tokens, at engines that compute a thousand a second.

use weft_types::PrefillCounts;

use super::*;
use crate::{ExcerptResponse, Foreknowledge, Observation, Prefill};

fn excerpt(process: u64, loaded: u32, load_seconds: u32) -> Excerpt {
    let counts = PrefillCounts {
        tokens: 1_000_000,
        device: 100_000,
        loaded: [loaded, 0, 0, 0],
        load_us: load_seconds * 1_000_000,
    };
    let observation = Observation {
        prefill: Prefill { counts, tokens_per_s: 1_000, gpus: 8, unused_tokens: 0 },
        device_is: Source::Device,
    };
    let tally = Tally::of(observation, &Foreknowledge { seen: 550_000, ..Foreknowledge::default() });
    Excerpt {
        process,
        uptime_seconds: 600,
        rows: vec![(Labels { application: process.to_string(), ..Labels::default() }, tally)],
    }
}

fn report(findings: &Findings, query: &str) -> Report {
    Report::of(findings, &Query::parse(query).unwrap())
}

#[test]
fn the_verdict_is_net_of_loads_and_says_if_that_is_nothing() {
    let verdict = |has_nodes, loaded, seconds| {
        report(&Findings { has_nodes, ..Findings::of(vec![Ok(excerpt(1, loaded, seconds))], Vec::new()) }, "price=2")
            .verdict
    };
    assert_eq!(
        verdict(true, 450_000, 45),
        "weft saved 450.0 k tokens, 50.0 % of what the engines would have computed. After 0.10 GPU-hours for loads, that is 0.90 GPU-hours, worth 1.80."
    );
    assert!(verdict(true, 450_000, 451).starts_with("weft's cache saved nothing: loads took"));
    assert!(verdict(true, 0, 0).starts_with("weft's cache saved nothing"));
    assert!(verdict(false, 0, 0).contains("would save up to 450.0 k tokens"));
}

#[test]
fn a_router_counts_once_however_many_have_asked_it() {
    let mut findings = Findings::of(vec![Ok(excerpt(1, 0, 0)), Ok(excerpt(2, 0, 0))], Vec::new());
    findings.merge(Findings::of(vec![Ok(excerpt(2, 0, 0)), Err("router 3".to_owned())], Vec::new()));
    assert_eq!(["", "application=2", "model=x"].map(|query| report(&findings, query).total.requests), [2, 1, 0]);
    let all = report(&findings, "");
    assert!(all.notes[0].ends_with("router 3") && all.span_seconds.since == 600);
    assert_eq!((all.actions[0].kind.as_str(), all.actions[0].gpu_hours), ("nodes", 2.0));
}

#[test]
fn requests_that_pass_no_router_are_reported_or_mentioned() {
    let nodes =
        || [7, 8].map(|process| Ok(ExcerptResponse { excerpt: excerpt(process, 0, 0), samples: Vec::new() })).into();
    let idle = report(&Findings::of(vec![Ok(Excerpt::default())], nodes()), "");
    assert!(idle.total.requests == 2 && idle.notes[0].starts_with("Nodes counted this"));
    let half = report(&Findings::of(vec![Ok(excerpt(1, 0, 0))], nodes()), "");
    assert!(half.total.requests == 1 && half.notes[0].starts_with("Engines counted 1.0 M more"));
}
