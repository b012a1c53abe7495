//! Checks which crates depend on which. A new dependency needs a change of this table, which a reviewer sees.

use std::collections::{BTreeMap, BTreeSet};

use crate::manifests::{is_optional, members, section};

/// Crate → crates that it may depend on. All except `weft-service` may also depend on `weft-types`.
const LADDER: &[(&str, &[&str])] = &[
    ("weft-types", &[]),
    ("weft-conversations", &[]),
    ("weft-version", &[]),
    ("weft-service", &["weft-version"]),
    ("weft-compress", &[]),
    ("weft-transport-proto", &["weft-compress"]),
    ("weft-transport", &["weft-transport-proto", "weft-version"]),
    ("weft-index", &[]),
    ("weft-metadata-state", &["weft-index"]),
    ("weft-metadata-proto", &["weft-index"]),
    ("weft-metadata-client", &["weft-metadata-proto", "weft-index", "weft-transport", "weft-service"]),
    ("weft-metadata", &["weft-metadata-state", "weft-metadata-proto", "weft-index", "weft-transport", "weft-service"]),
    ("weft-attach", &[]),
    ("weft-gpu", &["weft-attach"]),
    ("weft-rdma", &["weft-attach", "weft-transport"]),
    ("weft-store", &["weft-attach", "weft-compress"]),
    ("weft-report", &["weft-attach", "weft-store", "weft-service"]),
    ("weft-numbers", &[]),
    ("weft-node-client", &["weft-attach", "weft-numbers"]),
    ("weft-events", &[]),
    ("weft-event-feed", &["weft-events"]),
    ("weft-resp", &[]),
    ("weft-values", &[]),
    (
        "weft-node",
        &[
            "weft-store",
            "weft-conversations",
            "weft-report",
            "weft-attach",
            "weft-events",
            "weft-event-feed",
            "weft-resp",
            "weft-values",
            "weft-rdma",
            "weft-metadata-client",
            "weft-index",
            "weft-transport",
            "weft-service",
        ],
    ),
    ("weft-policy", &["weft-index"]),
    ("weft-tokens", &["weft-service"]),
    (
        "weft-engines",
        &[
            "weft-policy",
            "weft-tokens",
            "weft-index",
            "weft-events",
            "weft-event-feed",
            "weft-metadata-client",
            "weft-service",
        ],
    ),
    (
        "weft-prompts",
        &[
            "weft-conversations",
            "weft-engines",
            "weft-policy",
            "weft-tokens",
            "weft-events",
            "weft-transport",
            "weft-service",
        ],
    ),
    (
        "weft-router",
        &[
            "weft-report",
            "weft-engines",
            "weft-prompts",
            "weft-policy",
            "weft-tokens",
            "weft-index",
            "weft-metadata-client",
            "weft-transport",
            "weft-service",
        ],
    ),
    ("weft-allocator", &[]),
    ("weft-engine-model", &[]),
    ("weft-engine-sim", &["weft-engine-model", "weft-node-client", "weft-tokens", "weft-service"]),
    (
        "weft-route-sim",
        &["weft-engine-model", "weft-engines", "weft-policy", "weft-prompts", "weft-attach", "weft-store"],
    ),
    ("weft-trace", &["weft-prompts"]),
    ("weft-command", &["weft-report", "weft-metadata-client", "weft-transport", "weft-service"]),
    ("weft-kubernetes", &["weft-command", "weft-engines", "weft-service"]),
    (
        "weft-cluster",
        &[
            "weft-kubernetes",
            "weft-command",
            "weft-metadata",
            "weft-metadata-client",
            "weft-metadata-proto",
            "weft-node",
            "weft-gpu",
            "weft-prompts",
            "weft-router",
            "weft-tokens",
            "weft-transport",
            "weft-service",
        ],
    ),
    (
        "weft-lab",
        &[
            "weft-report",
            "weft-command",
            "weft-version",
            "weft-engine-model",
            "weft-engine-sim",
            "weft-policy",
            "weft-route-sim",
            "weft-trace",
            "weft-engines",
            "weft-node",
            "weft-node-client",
            "weft-store",
            "weft-compress",
            "weft-rdma",
            "weft-attach",
            "weft-gpu",
            "weft-metadata",
            "weft-metadata-client",
            "weft-metadata-proto",
            "weft-index",
            "weft-tokens",
            "weft-transport",
            "weft-service",
        ],
    ),
    ("weft-kv-native", &["weft-node-client", "weft-gpu", "weft-values"]),
];

/// The binary and the tests may depend on anything, but nothing may depend on them.
const TOP: &[&str] = &[
    "weft",
    "weft-tidy",
    "weft-chaos",
    "weft-cluster-tests",
    "weft-sim-tests",
    "weft-histories",
    "weft-features",
    "weft-fuzz",
    "weft-gpu-driver",
];

/// Additional crates that the tests of any crate may use: certificates, a real peer or engine to talk to, and a
/// stand-in for a GPU's driver.
const DEV: &[&str] = &[
    "weft-features",
    "weft-node-client",
    "weft-service",
    "weft-transport",
    "weft-metadata",
    "weft-metadata-state",
    "weft-metadata-proto",
    "weft-gpu-driver",
];

#[test]
fn dependencies_run_downhill() {
    let ladder: BTreeMap<&str, BTreeSet<&str>> =
        LADDER.iter().map(|(name, below)| (*name, below.iter().copied().collect())).collect();

    let mut faults = Vec::new();
    for (name, manifest) in &members() {
        let name = name.as_str();
        if TOP.contains(&name) {
            continue;
        }
        let Some(allowed) = ladder.get(name) else {
            faults.push(format!("{name} is not in the ladder: add it, with what it may depend on"));
            continue;
        };
        let of_tests = section(manifest, "dev-dependencies").filter(|(on, _)| !DEV.contains(on));
        for (on, _) in section(manifest, "dependencies").chain(of_tests) {
            let ours = on.starts_with("weft");
            let types = on == "weft-types" && name != "weft-service";
            if ours && !types && !allowed.contains(on) {
                faults.push(format!("{name} -> {on}: no such arrow in the ladder"));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn a_router_alone_is_built_without_what_only_others_need() {
    let members = members();
    let mut built = BTreeSet::new();
    let mut needed = vec!["weft"];
    while let Some(name) = needed.pop() {
        if built.insert(name)
            && let Some(manifest) = members.get(name)
        {
            needed.extend(section(manifest, "dependencies").filter(|(_, wants)| !is_optional(wants)).map(|(on, _)| on));
        }
    }
    assert!(built.contains("weft-router"), "{built:?}");
    for others in ["weft-cluster", "weft-node", "weft-metadata", "weft-lab", "openraft", "object_store", "plotters"] {
        assert!(
            !built.contains(others),
            "a router alone needs no {others}: `cargo tree -i {others}` shows who brings it"
        );
    }
}

#[test]
fn the_ladder_has_no_cycle() {
    // Every crate is listed after those that it depends on, so a cycle would need a name that has not been listed yet.
    let mut met = BTreeSet::new();
    for (name, below) in LADDER {
        for on in *below {
            assert!(met.contains(on), "{name} -> {on}: {on} must stand above {name} in the table");
        }
        met.insert(name);
    }
}
