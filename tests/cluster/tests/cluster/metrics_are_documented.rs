//! Generates `docs/metrics.md` from what running processes export, so that it is never out of date. Dashboards and
//! alerts of the chart are checked against that page.
//!
//! After a change: `WRITE_METRICS_DOCS=1 cargo test -p weft-cluster-tests --test cluster metrics_are_documented`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::process::Command;
use std::{fs, path};

use weft_cluster_tests::{Cluster, await_that, get, weft};

use crate::the_report_agrees_with_engines::ask;

const HEAD: &str = "# Metrics\n\n\
    Every process exports them on its admin port, at `/metrics`. Each series is there from the start, at zero, unless its labels\n\
    say otherwise. Times are in seconds, sizes in bytes; histograms come with `_bucket`, `_sum` and `_count`. No label holds a\n\
    prompt, a key or a request, and one holds a tenant only where `keys.counted_tenants`, or a quota, asks for it.\n\n\
    This page is made from running processes; `tests/cluster/tests/cluster/metrics_are_documented.rs` says how.\n";

/// Labels that belong to the exposition format, and not to the metric.
const OF_THE_FORMAT: &[&str] = &["le"];

#[derive(Default)]
struct Family {
    help: String,
    kind: String,
    labels: BTreeSet<String>,
}

/// Parses the metric families of an exposition, by name.
fn families(text: &str) -> BTreeMap<String, Family> {
    let mut families: BTreeMap<String, Family> = BTreeMap::new();
    for line in text.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            help.clone_into(&mut families.entry(name.to_owned()).or_default().help);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            kind.clone_into(&mut families.entry(name.to_owned()).or_default().kind);
        } else if let Some((sample, labels)) = line.split_once('{') {
            let name = ["_bucket", "_sum", "_count"].iter().find_map(|part| sample.strip_suffix(part));
            let name = name.filter(|name| families.contains_key(*name)).unwrap_or(sample);
            let labels = labels.split("\",").filter_map(|label| label.split_once("=\"")).map(|(label, _)| label);
            let labels = labels.filter(|label| !OF_THE_FORMAT.contains(label)).map(str::to_owned);
            families.get_mut(name).unwrap().labels.extend(labels);
        }
    }
    families
}

fn section(text: &mut String, role: &str, families: &BTreeMap<String, Family>) {
    write!(text, "\n## weft {role}\n\n| metric | kind | labels | meaning |\n|---|---|---|---|\n").unwrap();
    for (name, Family { help, kind, labels }) in families {
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(text, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
}

/// Runs another process until it exports metrics of its engines' events, which come last. Returns everything that it
/// exports.
fn beside(role: &str, admin: &str, sets: &[String]) -> BTreeMap<String, Family> {
    let sets = sets.iter().map(|set| format!("--set={set}"));
    let mut process = Command::new(weft()).arg(role).arg(format!("--set=admin={admin}")).args(sets).spawn().unwrap();
    let exported = await_that("it exports all that it has", || {
        let text = get(&format!("http://{admin}/metrics")).unwrap_or_default().1;
        Ok(text.contains("_kv_events_connected{").then_some(text))
    });
    process.kill().unwrap();
    process.wait().unwrap();
    families(&exported.unwrap())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a switch for the developer, not configuration")]
fn metrics_docs_are_those_of_running_processes() {
    // With so little memory, all blocks are in the sample for the curve.
    let cluster = Cluster::start(&["--host-memory", "12MiB"]).unwrap();
    let subnet = cluster.subnet();
    // The report's metrics appear with the requests that they are about.
    for turn in 0..3 {
        ask(&cluster.router(), "clock", 0, turn);
    }
    let has_action = || get(&format!("{}/metrics", cluster.router_admin())).unwrap().1.contains("action_gain_tokens{");
    await_that("the report has an action", || Ok(has_action().then_some(()))).unwrap();
    let node = [21, 22].into_iter().find(|host| {
        get(&format!("http://{subnet}.{host}:7411/metrics")).unwrap().1.contains("weft_node_prefill_tokens_total{")
    });
    let mut text = HEAD.to_owned();
    let [_, node, router] =
        [("metadata", 11, 7401), ("node", node.unwrap(), 7411), ("router", 31, 7421)].map(|(role, host, port)| {
            let (status, exported) = get(&format!("http://{subnet}.{host}:{port}/metrics")).unwrap();
            assert_eq!(status, 200, "{exported}");
            let families = families(&exported);
            section(&mut text, role, &families);
            families
        });

    // The cluster of `weft up` has no disk or object tier, no Redis port, and no engine that publishes events.
    let folder = tempfile::tempdir().unwrap();
    let inside = |name: &str| folder.path().join(name).display().to_string();
    let sets = [
        "name=with-disk".to_owned(),
        format!("socket={}", inside("socket/node.sock")),
        format!("state_dir={}", inside("state")),
        format!("disk.path={}", inside("disk")),
        "disk.size=16MiB".to_owned(),
        format!("object.url=file://{}", inside("bucket")),
        "object.size=128MiB".to_owned(),
        format!("resp.listen={subnet}.29:6379"),
        "engines=[{endpoint = 'e1', kv_events = 'tcp://127.0.0.1:1'}]".to_owned(),
    ];
    let mut more = beside("node", &format!("{subnet}.29:7411"), &sets);
    more.retain(|name, _| !node.contains_key(name));
    section(
        &mut text,
        "node with disk and object tiers, a Redis port, and engines that publish events, besides",
        &more,
    );
    let engine = "{id = 'e1', url = 'http://127.0.0.1:1', models = ['m'], kv_events = {address = 'tcp://127.0.0.1:1'}}";
    let sets = [format!("http={subnet}.39:8080"), format!("endpoints=[{engine}]")];
    let mut more = beside("router", &format!("{subnet}.39:7421"), &sets);
    more.retain(|name, _| !router.contains_key(name));
    section(&mut text, "router with engines that publish events, besides", &more);

    let path = path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/metrics.md");
    if std::env::var("WRITE_METRICS_DOCS").is_ok() {
        fs::write(&path, &text).unwrap();
    }
    let written = fs::read_to_string(&path).unwrap_or_default();
    assert!(written == text, "docs/metrics.md is behind the processes: see the top of this test\n{text}");
}
