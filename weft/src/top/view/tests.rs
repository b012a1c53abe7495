//! Tests with a state that has every kind of data, and terminals of many sizes.

use serde_json::json;

use super::*;
use crate::explain;
use crate::top::keys::Key;
use crate::top::state::{Decision, Endpoint, EndpointPlace, Node};

/// The smallest terminal that should be fully usable, and wider ones.
const SIZES: [(u16, u16); 4] = [(80, 24), (100, 30), (120, 48), (160, 48)];
/// Suffixes that distinguish the pods of a deployment.
const PODS: [&str; 4] = ["x2k4q", "7htzp", "m9wvd", "c4bsn"];

fn screen() -> Screen {
    let mut screen = Screen::new(vec!["127.0.0.31:7421".parse().unwrap()]);
    let state = json!({
        "name": "r1", "version": "0.1.0", "uptime_seconds": 3725.0, "ready": "", "models": ["llama"], "in_flight": 3,
        "requests": {"ok": 120, "engine_failed": 2, "shed": 0}, "prompt_tokens": 1000, "matched_tokens": {"device": 500, "local": 250, "peer": 50},
        "endpoints": [
            {"name": "e1", "url": "http://10.0.0.1:8000", "state": "healthy", "learnt": {"in_flight": 2, "waiting": 1, "prefill_tokens_per_second": 20500.0}},
            {"name": "e2", "url": "http://10.0.0.2:8000", "state": "out", "learnt": null},
        ],
        "tenants": [{"tenant": "acme", "loaded_tokens": 12345, "saved_seconds": 75.0}],
        "recent": {
            "count": 1, "ttft_seconds": {"p50": 0.12, "p95": 0.4}, "ttft_seconds_without": {"p50": 0.6, "p95": 1.25},
            "decisions": [{"request": "0af31c9911", "age_seconds": 2.0, "model": "llama", "tenant": "acme", "endpoint": "e1", "prompt_tokens": 400,
                "hit_tokens": 300, "loaded_tokens": 100, "expected_tokens": 300, "source": "peer", "ttft_seconds": 0.11, "expected_seconds": 0.1, "outcome": "answered"}],
        },
        "prefixes": [],
        "fabric": {
            "follower": {"log_index": 9, "blocks": 4200, "age_seconds": 0.05},
            "members": [
                {"id": 1, "addr": "10.0.0.5:7400", "state": "Leader", "term": 3, "applied": 99, "committed": 99, "log_bytes": 1048576},
                {"addr": "10.0.0.6:7400", "error": "refused"},
            ],
            "nodes": [{"id": "n1", "fabric": "x", "labels": {}, "tiers": [
                {"tier": "host", "capacity_bytes": 1u64 << 30, "blocks": 256, "bytes": 1u64 << 29},
                {"tier": "disk", "capacity_bytes": 4u64 << 30, "blocks": 7, "bytes": null},
            ]}],
            "endpoints": {"e1": {"node": "n1", "blocks": 77}},
        },
    });
    screen.update(serde_json::from_value(state).unwrap());
    screen
}

fn engine(pod: &str) -> String {
    format!("vllm-llama-70b-instruct-6d5f8c7b9d-{pod}")
}

/// A screen with long names as in real clusters, and more decisions than there is room for.
fn cluster() -> Screen {
    let mut screen = screen();
    let state = screen.state.as_mut().unwrap();
    let fabric = state.fabric.as_mut().unwrap();
    let tiers = fabric.nodes[0].tiers.clone();
    let node = |host: &str| format!("ip-10-0-12-{host}.eu-west-1.compute.internal");
    fabric.nodes = ["34", "56"].map(|host| Node { id: node(host), tiers: tiers.clone() }).into();
    fabric.endpoints = PODS.map(|pod| (engine(pod), EndpointPlace { node: Some(node("34")), blocks: Some(7) })).into();
    state.endpoints =
        PODS.map(|pod| Endpoint { name: engine(pod), state: "out".to_owned(), ..Endpoint::default() }).into();
    let decision = state.recent.decisions[0].clone();
    let decision = |number: usize| Decision {
        request: format!("{number}af31c9911"),
        endpoint: Some(engine(PODS[number % 4])),
        ..decision.clone()
    };
    state.recent.decisions = (0..9).map(decision).collect();
    screen
}

#[test]
fn names_are_distinct_and_decisions_visible_at_any_size() {
    for size in SIZES {
        let page = page(&cluster(), size);
        let has = |parts: &[&str]| page.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(has(&["ip-10-0-12-34", "host"]) && has(&["ip-10-0-12-56", "host"]), "{page}");
        for (number, pod) in PODS.into_iter().enumerate() {
            let request = format!("{number}af31c99");
            assert!(has(&[pod, "out", "ip-10-0-12-34"]), "endpoint {pod} in\n{page}");
            assert!(has(&[request.as_str(), pod, "answered"]), "decision {request} in\n{page}");
        }
        assert!(has(&["4af31c99"]), "five decisions in\n{page}");
    }
}

#[test]
fn problems_are_visible_at_any_size() {
    let mut screen = cluster();
    screen.state.as_mut().unwrap().ready = "no endpoint is known".to_owned();
    screen.handle_key(Key::Pause);
    screen.lost("http://127.0.0.31:7421/console/state: no answer: tcp connect error: Connection refused".into());
    for size in SIZES {
        let page = page(&screen, size);
        for expected in ["router r1", "no answer, showing old data: ", "paused", "not ready: no endpoint is known"] {
            assert!(page.contains(expected), "{expected:?} in\n{page}");
        }
    }
}

#[test]
fn an_explanation_is_whole_at_any_width() {
    let one = |pod: &str, cost: f64| json!({ "endpoint": engine(pod), "terms": { "cost_seconds": cost } });
    let says =
        "nobody asked for these tokens before, or whoever did had another model, another salt, or no room for them";
    let explained = json!({
        "attempts": [{ "picked": one(PODS[0], 0.0123), "others": [one(PODS[1], 0.5)] }],
        "missed": [{ "reason": "never-stored", "says": says }],
    });
    let mut screen = cluster();
    screen.explained(explain::text(200, &explained.to_string()));
    for (width, _) in SIZES {
        let page = page(&screen, (width, 50));
        let at = |text: &str| page.lines().find_map(|line| line.find(text));
        assert!(at("0.012").is_some(), "{page}");
        assert_eq!(at("  cost"), at("  0.500"), "under its head in\n{page}");
        assert!(says.split(' ').all(|word| page.contains(word)), "{page}");
    }
}

#[test]
fn everything_that_matters_is_on_one_page() {
    let page = page(&screen(), (140, 40));
    for expected in [
        "router r1  llama  version 0.1.0  up 1h 2m  index 4.20k blocks, 50 ms old",
        "80 % of 1.00k tokens",
        "500 device, 250 node, 50 peers",
        "120 ms, 95 % 400 ms",
        "without 600 ms, 95 % 1.2 s",
        "3 in flight",
        "2 engine failed, 120 ok",
        "1m 15s of engine time",
        "12.3k tokens loaded",
        "████████░░░░░░░░ 512 MiB of 1.00 GiB, 50 %",
        "7 blocks of 4.00 GiB",
        "leader",
        "10.0.0.6:7400",
        "no answer",
        "20.5k",
        "out",
        "0af31c99",
        "75 %",
        "peer",
    ] {
        assert!(page.contains(expected), "{expected:?} in\n{page}");
    }
}

#[test]
fn what_the_router_left_out_is_counted() {
    let mut screen = screen();
    screen.state.as_mut().unwrap().endpoints_left_out = 45;
    let page = page(&screen, (140, 40));
    assert!(page.contains("and 45 more: /state"), "{page}");
}

#[test]
fn the_text_output_is_not_truncated() {
    let mut screen = screen();
    let state = screen.state.as_mut().unwrap();
    let matched = [("device", 13_700), ("local", 2_150), ("peer", 12_300)];
    state.matched_tokens = matched.map(|(source, tokens)| (source.to_owned(), tokens)).into();
    state.fabric.as_mut().unwrap().members[1].addr = "127.0.61.3:7400".to_owned();
    state.endpoints = (1..=40).map(|number| Endpoint { name: format!("e{number}"), ..Endpoint::default() }).collect();
    let page = whole(&screen);
    for expected in ["13.7k device, 2.15k node,", "12.3k peers", "127.0.61.3:7400 no answer", "\ne40 "] {
        assert!(page.contains(expected), "{expected:?} in\n{page}");
    }
    assert!(!page.contains("q quit") && !page.ends_with("\n\n"), "{page}");
}

#[test]
fn only_failures_of_engines_are_red() {
    let outcomes =
        [("answered", false), ("cancelled", false), ("bad_request", false), ("failed", true), ("broken", true)];
    for (outcome, expected) in outcomes {
        let mut screen = screen();
        screen.state.as_mut().unwrap().recent.decisions[0].outcome = Some(outcome.to_owned());
        let mut terminal = Terminal::new(TestBackend::new(140, 40)).unwrap();
        let frame = terminal.draw(|frame| draw(&screen, frame)).unwrap();
        let is_red = |y: u16| (0..frame.area.width).any(|x| frame.buffer[(x, y)].fg == Color::Red);
        let row = lines(frame.buffer, frame.area).lines().position(|line| line.contains("0af31c99")).unwrap();
        assert_eq!(is_red(u16::try_from(row).unwrap()), expected, "{outcome}");
    }
}

#[test]
fn an_applied_index_is_shown_to_its_last_digit() {
    for applied in [9_999_999_999, 10_000_000_000, u64::MAX] {
        let mut screen = screen();
        screen.state.as_mut().unwrap().fabric.as_mut().unwrap().members[0].applied = applied;
        let page = page(&screen, (140, 40));
        assert!(page.contains(&format!(" {applied}")), "{applied} in\n{page}");
    }
}

#[test]
fn the_last_state_stays_visible_and_is_marked_as_old() {
    let mut screen = screen();
    screen.lost("connection refused".into());
    let page = page(&screen, (180, 40));
    assert!(page.contains("no answer, showing old data: connection refused") && page.contains("llama"), "{page}");
}

#[test]
fn any_size_of_a_terminal_is_drawn_on() {
    let mut screen = screen();
    screen.explained(Ok("a\n".repeat(100)));
    screen.handle_key(Key::Move(50));
    for size in [(1, 1), (20, 5), (80, 24), (400, 100)] {
        page(&screen, size);
        page(&cluster(), size);
        page(&Screen::new(vec!["127.0.0.1:1".parse().unwrap()]), size);
    }
    assert!(page(&screen, (80, 24)).contains("explanation: Esc closes"));
}
