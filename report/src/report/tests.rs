//! Reports on requests of a million tokens, at engines that compute a thousand a second.

use weft_types::PrefillCounts;

use super::*;
use crate::{
    Conditions, EngineModel, Excerpt, ExcerptResponse, Foreknowledge, NodeResponse, Observation, Prefill, Problem,
};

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
fn the_verdict_credits_the_engines_own_caches_only_if_they_had_hits() {
    let mut tally = excerpt(1, 0, 0).rows.remove(0).1;
    assert!(verdict(&tally, true, None).ends_with("the engines had all hits in their own caches."));
    tally.sources[Source::Device as usize] = 0;
    assert!(verdict(&tally, true, None).ends_with("no prompt had a hit."));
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

fn node(process: u64, conditions: Conditions) -> Result<NodeResponse, String> {
    Ok(NodeResponse {
        counts: ExcerptResponse { excerpt: excerpt(process, 450_000, 45), samples: Vec::new() },
        conditions,
    })
}

/// Two nodes have counted a request each, and a router one of them under these labels.
fn half_routed(model: &str, tenant: &str, conditions: &Conditions) -> Findings {
    let mut routed = excerpt(1, 450_000, 45);
    routed.rows[0].0 = Labels { model: model.to_owned(), tenant: tenant.to_owned(), application: "chat".to_owned() };
    Findings::of(vec![Ok(routed)], [7, 8].map(|process| node(process, conditions.clone())).into())
}

fn serving(names: &[&str], identity: u64) -> Conditions {
    let engine = EngineModel { names: names.iter().map(ToString::to_string).collect(), identity };
    Conditions { node: format!("node-{identity}"), engines: vec![engine], ..Conditions::default() }
}

#[test]
fn totals_are_the_nodes_whatever_routers_call_the_model_and_the_tenant() {
    let nodes = [7, 8].map(|process| node(process, Conditions::default()));
    let idle = report(&Findings::of(vec![Ok(Excerpt::default())], nodes.into()), "");
    assert!(idle.total.requests == 2 && idle.notes[0].starts_with("Nodes counted this"));
    for (model, tenant) in [("", ""), ("", "(others)"), ("alias", "")] {
        let half = report(&half_routed(model, tenant, &serving(&["", "alias"], 1)), "");
        assert_eq!(
            (&half.total.sources, half.total.saved),
            (&idle.total.sources, idle.total.saved),
            "{model} {tenant}"
        );
        assert!(half.notes[0].starts_with("Only nodes counted 1.0 M"));
    }
}

/// As `half_routed`, but one engine has computed the routed prompt for the other.
fn handed_over(model: &str, conditions: &Conditions) -> Findings {
    let findings = half_routed(model, "", conditions);
    Findings { handed_over: findings.routers.clone(), ..findings }
}

#[test]
fn a_model_without_nodes_is_added_and_a_prompt_that_was_handed_over_counts_once() {
    let conditions = Conditions::default();
    assert_eq!(report(&half_routed("other", "", &conditions), "").total.prompt_tokens, 3_000_000);
    assert_eq!(report(&handed_over("", &conditions), "").total.prompt_tokens, 1_000_000);
}

#[test]
fn the_curve_counts_a_prompt_that_was_handed_over_once() {
    let point = |bytes, hit_rate| crate::Point {
        bytes,
        is_present: bytes == 1,
        hit_rate,
        drive_rate: 0.0,
        dwpd: 0.0,
        is_temporary: false,
    };
    let curve = Curve {
        model: String::new(),
        hosts: 2,
        sampled_one_in: 1,
        observed_seconds: 600,
        memory: vec![point(0, 0.5), point(1, 0.8), point(2, 0.9)],
        drives: Vec::new(),
        unlimited_writes: None,
        evicted_share: 0.0,
        late_share: 0.0,
    };
    let percents = |findings| {
        let points = report(&Findings { curves: vec![curve.clone()], ..findings }, "").curves.remove(0).memory;
        points.iter().map(|point| (100.0 * point.hit_rate).round() as u32).collect::<Vec<_>>()
    };
    let conditions = serving(&["", "alias"], 1);
    assert_eq!(percents(handed_over("other", &conditions)), [50, 80, 90]);
    assert_eq!(percents(handed_over("", &conditions)), [0, 60, 80]);

    // Four more requests have had one engine each. Two of them have passed the routers by.
    let mut mixed = handed_over("alias", &conditions);
    mixed.routers.extend([2, 3].map(|process| (process, excerpt(process, 450_000, 45))));
    mixed.nodes.extend([9, 10, 11, 12].map(|process| (process, excerpt(process, 450_000, 45))));
    assert!(report(&mixed, "").total.prompt_tokens.abs_diff(5_000_000) < 10, "rows are rounded");
    assert_eq!(percents(mixed), [40, 76, 88]);
}

#[test]
fn what_is_wrong_at_nodes_is_an_action_without_a_gain() {
    let nodes = [1, 2].map(|number| {
        let mut conditions = serving(&[""], number);
        conditions.writes.is_spent = true;
        conditions.problems.push(Problem { seen: "the drive has failed".to_owned(), remedy: "replace it".to_owned() });
        node(number, conditions)
    });
    let actions = report(&Findings::of(Vec::new(), nodes.into()), "").actions;
    let kinds: Vec<_> = actions.iter().map(|action| (action.kind.as_str(), action.tokens)).collect();
    assert_eq!(kinds, [("not_shared", 0), ("write_budget", 0), ("doctor", 0)]);
    assert_eq!(actions[2].says, "node-1: the drive has failed (and 1 more)");
}

/// A request of an application that has lost so many tokens by changing its tools.
fn broken(application: &str, tokens: u32) -> (Labels, Tally) {
    let broken = Some(crate::Break { change: PrefixChange::Tools, message: 0, tokens: 0..tokens });
    let prefill = Prefill { counts: PrefillCounts { tokens: 1_000, ..PrefillCounts::default() }, ..Prefill::default() };
    let tally = Tally::of(
        Observation { prefill, device_is: Source::Device },
        &Foreknowledge { broken, ..Foreknowledge::default() },
    );
    (Labels { application: application.to_owned(), ..Labels::default() }, tally)
}

#[test]
fn applications_that_count_together_get_no_advice() {
    let excerpt = Excerpt { rows: vec![broken(Labels::OTHERS, 1_000), broken("agent", 1_000)], ..Excerpt::default() };
    let report = report(&Findings::of(vec![Ok(excerpt)], Vec::new()), "");
    assert!(report.breaks.len() == 2 && report.actions.len() == 1 && report.actions[0].says.starts_with("agent "));
}

#[test]
fn a_loss_of_a_block_or_two_is_named_without_a_gain() {
    let excerpt = Excerpt { rows: vec![broken("agent", 1_000), broken("chat", 112)], ..Excerpt::default() };
    let actions = report(&Findings::of(vec![Ok(excerpt)], Vec::new()), "").actions;
    assert_eq!(actions.iter().map(|action| action.tokens).collect::<Vec<_>>(), [1_000, 0]);
}
