//! Formats a router's explanation of a request for people.

mod decision;

use std::fmt::Write;

use serde_json::Value;

use self::decision::may_load_adapter;
use crate::table::Table;

/// Formats the explanation as lines and tables. Omits what the router left out.
pub(super) fn text(explained: &Value) -> String {
    let mut out = String::new();
    let tenant = explained["tenant"].as_str().map(|tenant| format!(" of tenant {tenant}")).unwrap_or_default();
    let counted = match (explained["prompt"]["counted"] == true, explained["prompt"]["found_by"] == "engine") {
        (true, false) => "",
        (true, true) => {
            " by the router's tokenizer; looked up by the engine's blocks of an earlier request, which differed"
        }
        (false, true) => ", estimated; looked up by the engine's blocks of an earlier request",
        (false, false) => ", estimated from the prompt's size",
    };
    let _ = writeln!(
        out,
        "request {}{tenant}, {} ago: {}, {} prompt tokens{counted}",
        word(&explained["request"]),
        seconds(&explained["age_seconds"]),
        word(&explained["model"]),
        word(&explained["prompt"]["tokens"]),
    );
    match &explained["index_age_seconds"] {
        Value::Null => out.push_str("no index: cached tokens are estimated from earlier requests\n"),
        age => _ = writeln!(out, "the index was {} old", seconds(age)),
    }
    let handed = &explained["handed_over"];
    if handed.is_object() {
        let [endpoint, tokens] = ["endpoint", "tokens"].map(|name| word(&handed[name]));
        let _ = writeln!(out, "{endpoint} prefilled the first {tokens} tokens in {}", seconds(&handed["seconds"]));
    }
    for attempt in explained["attempts"].as_array().into_iter().flatten() {
        let _ = write!(out, "\n{}", decision::tables(attempt));
        if let Some(count) = attempt["left_out"].as_u64().filter(|count| *count > 0) {
            let _ = writeln!(out, "and {count} more with the same or a higher cost");
        }
        if attempt["guessed"].as_array().is_some_and(|names| !names.is_empty()) {
            out.push_str("?: estimated from earlier requests, not from the index\n");
        }
        let all = || attempt["others"].as_array().into_iter().flatten().chain([&attempt["picked"]]);
        if all().any(may_load_adapter) {
            out.push_str(
                "+: includes the time to load the adapter, multiplied by the probability that it is not loaded yet\n",
            );
        }
        if let Some(failed) = attempt["failed"].as_str() {
            let _ = writeln!(out, "it failed: {failed}");
        }
    }
    let predicted = &explained["predicted"];
    let happened = &explained["happened"];
    let mut outcome = Table::new(&["", "not computed", "first token"]);
    for (name, of) in [("predicted", predicted), ("actual", happened)] {
        outcome.row([name.to_owned(), word(&of["hit_tokens"]), seconds(&of["ttft_seconds"])]);
    }
    let _ = write!(out, "\n{outcome}");
    let error = happened["status"].as_u64().filter(|status| *status >= 400);
    let error = error.map(|status| format!(" with {status}")).unwrap_or_default();
    match happened["outcome"].as_str() {
        Some(ended) => _ = writeln!(out, "{ended}{error} after {}", seconds(&happened["seconds"])),
        None => out.push_str("still in flight\n"),
    }
    out.push_str(&session(&explained["session"]));
    for (number, miss) in explained["missed"].as_array().into_iter().flatten().enumerate() {
        let head = if number == 0 { "\nnot reused because\n" } else { "" };
        let _ = writeln!(out, "{head}  {}: {}", word(&miss["reason"]), word(&miss["says"]));
    }
    out
}

/// What the session did before the request, and what it waits for after it.
fn session(session: &Value) -> String {
    let mut out = String::new();
    if session["paused_seconds"].is_number() {
        let _ = writeln!(out, "its session went on after {}", seconds(&session["paused_seconds"]));
    }
    let waits = &session["waits"];
    if waits.is_object() {
        let [tool, node, blocks] = ["tool", "node", "blocks"].map(|name| word(&waits[name]));
        let _ = match waits["left_seconds"].as_f64() {
            Some(left) if left > 0.0 => writeln!(
                out,
                "it should go on within {}, when the tool {tool} is done: {node} evicts its {blocks} blocks later than others",
                seconds(&waits["left_seconds"])
            ),
            _ => writeln!(out, "it should have gone on by now, when the tool {tool} was done"),
        };
    }
    out
}

fn word(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn seconds(value: &Value) -> String {
    match value.as_f64() {
        None => "-".to_owned(),
        Some(seconds) if seconds < 1.0 => format!("{:.1} ms", seconds * 1e3),
        Some(seconds) => format!("{seconds:.1} s"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_values_are_dashes_and_the_picked_endpoint_comes_first() {
        let one = |name: &str, cost: f64| {
            json!({
                "endpoint": name, "in_flight": 2, "peer": null,
                "overlap": {"device_tokens": 64, "local_tokens": 128, "peer_tokens": 0},
                "on_node": {"host_tokens": 96, "disk_tokens": 128},
                "terms": {"source": "local", "computed_tokens": 172, "wait_seconds": 0.0, "fetch_seconds": 0.002,
                          "adapter_seconds": 0.001, "prefill_seconds": 0.01, "compute_seconds": 0.004, "kv_demand": 0.5,
                          "costs": {"ttft": 0.25, "shared": -0.01}, "cost_seconds": cost},
                "estimate": {"running": 2, "queued": 0, "batch_limit": 32, "kv_capacity_tokens": 1e5, "prefill_tokens_per_second": 9876.7},
            })
        };
        let explained = json!({
            "request": "0af3", "age_seconds": 61.2, "model": "m", "tenant": "acme",
            "prompt": {"tokens": 300, "counted": true}, "index_age_seconds": 0.1,
            "handed_over": {"endpoint": "e7", "tokens": 64, "seconds": 0.5},
            "attempts": [{"picked": one("e2", 0.0123), "others": [one("e1", 0.5)], "left_out": 3, "context": {"output_tokens": 199.6, "ttft_weight": 25.04}, "failed": "refused", "guessed": ["e1"]}],
            "predicted": {"ttft_seconds": 0.0123, "hit_tokens": 128},
            "happened": {"ttft_seconds": null, "hit_tokens": null, "outcome": "answered", "status": 400, "seconds": 0.2},
            "missed": [{"reason": "never-stored", "says": "nobody asked"}],
        });
        let text = text(&explained);
        for expected in [
            "request 0af3 of tenant acme, 61.2 s ago: m, 300 prompt tokens\n",
            "e7 prefilled the first 64 tokens in 500.0 ms\n",
            "expected: 200 output tokens; TTFT weight 25.0\n",
            "picked   e2        2 of 32       0  50 %       9877 ",
            "picked  e2            64    96   128     0  local ",
            "        e1           64? ",
            "4.0 ms+",
            "picked  e2        0.250 ",
            "-0.010  0.012\n",
            "?: estimated from earlier requests",
            "and 3 more",
            "+: includes the time to load the adapter",
            "0.500",
            "it failed: refused",
            "actual                -            -",
            "answered with 400 after 200.0 ms",
            "not reused because\n  never-stored: nobody asked",
        ] {
            assert!(text.contains(expected), "{expected:?} in\n{text}");
        }
    }
}
