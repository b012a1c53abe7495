//! A routing decision in three tables: what the router knew of each engine, the times that it predicted, and their costs.

use serde_json::Value;

use super::{seconds, word};
use crate::table::Table;

/// The terms of a cost, as the router names them.
const COSTS: [&str; 8] = ["ttft", "decode", "stall", "queue", "eviction", "limit", "copies", "shared"];

/// The tables of one attempt.
pub(super) fn tables(attempt: &Value) -> String {
    let engines = table(attempt, "engines", &["running", "queued", "KV", "prefill/s", "TPOT", "queue"], engine);
    let heads = ["device", "host", "disk", "peer", "source", "computed", "wait", "fetch", "compute", "TTFT", "decode"];
    let times = table(attempt, "times", &heads, |one| times(attempt, one));
    let costs = table(attempt, "costs", &[&COSTS[..], &["cost"]].concat(), costs);
    format!("{}{engines}\n{times}\n{costs}", expected(&attempt["context"]))
}

pub(super) fn may_load_adapter(one: &Value) -> bool {
    one["terms"]["adapter_seconds"].as_f64().is_some_and(|seconds| seconds > 0.0)
}

/// What is the same at all engines. Empty for a router of an earlier release.
fn expected(context: &Value) -> String {
    if context.is_null() {
        return String::new();
    }
    let followers = match context["followers"].as_f64() {
        Some(followers) if followers >= 0.05 => {
            format!(", {followers:.1} followers of the first {} tokens", word(&context["prefix_tokens"]))
        }
        _ => String::new(),
    };
    let [tokens, weight] = [rounded(&context["output_tokens"], 0), rounded(&context["ttft_weight"], 1)];
    format!("expected: {tokens} output tokens{followers}; TTFT weight {weight}\n\n")
}

/// A row for each endpoint, the picked one first.
fn table(attempt: &Value, title: &str, heads: &[&str], cells: impl Fn(&Value) -> Vec<String>) -> Table {
    let mut table = Table::new(&[&[title, "endpoint"], heads].concat());
    let others = attempt["others"].as_array().into_iter().flatten().map(|other| ("", other));
    for (mark, one) in std::iter::once(("picked", &attempt["picked"])).chain(others) {
        table.row([mark.to_owned(), word(&one["endpoint"])].into_iter().chain(cells(one)));
    }
    table
}

fn engine(one: &Value) -> Vec<String> {
    let estimate = &one["estimate"];
    let limit = estimate["batch_limit"].as_u64().map(|limit| format!(" of {limit}")).unwrap_or_default();
    let demand = one["terms"]["kv_demand"].as_f64().filter(|_| estimate["kv_capacity_tokens"].is_number());
    vec![
        word(&estimate["running"]) + &limit,
        word(&estimate["queued"]),
        demand.map_or_else(|| "-".to_owned(), |demand| format!("{:.0} %", 100.0 * demand)),
        rounded(&estimate["prefill_tokens_per_second"], 0),
        seconds(&estimate["tpot_seconds"]),
        seconds(&estimate["queue_seconds"]),
    ]
}

fn times(attempt: &Value, one: &Value) -> Vec<String> {
    let terms = &one["terms"];
    let is_guessed = attempt["guessed"].as_array().is_some_and(|names| names.contains(&one["endpoint"]));
    let ttft = || {
        let [wait, fetch, prefill] =
            ["wait_seconds", "fetch_seconds", "prefill_seconds"].map(|name| terms[name].as_f64());
        Some(wait?.max(fetch?) + prefill?)
    };
    vec![
        word(&one["overlap"]["device_tokens"]) + if is_guessed { "?" } else { "" },
        word(&one["on_node"]["host_tokens"]),
        word(&one["on_node"]["disk_tokens"]),
        word(&one["overlap"]["peer_tokens"]),
        word(&terms["source"]),
        word(&terms["computed_tokens"]),
        seconds(&terms["wait_seconds"]),
        seconds(&terms["fetch_seconds"]),
        seconds(&terms["compute_seconds"]) + if may_load_adapter(one) { "+" } else { "" },
        seconds(&ttft().into()),
        seconds(&terms["decode_seconds"]),
    ]
}

/// Costs have no unit, so that nobody takes them for predicted times.
fn costs(one: &Value) -> Vec<String> {
    let terms = &one["terms"];
    let sum = rounded(&terms["cost_seconds"], 3);
    COSTS.iter().map(|name| rounded(&terms["costs"][name], 3)).chain([sum]).collect()
}

fn rounded(value: &Value, digits: usize) -> String {
    value.as_f64().map_or_else(|| "-".to_owned(), |number| format!("{number:.digits$}"))
}
