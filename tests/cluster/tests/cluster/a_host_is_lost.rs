//! Engines that are lost with their node leave the roster without a command, and no command fails meanwhile. Those that serve
//! on stay.

use std::fs;

use serde_json::Value;
use weft_cluster_tests::Cluster;

fn lists(status: &Value, kind: &str, name: &str) -> bool {
    status[kind].as_array().is_some_and(|all| all.iter().any(|one| one["id"] == name))
}

#[test]
fn routers_remove_the_engines_that_went_with_their_node() {
    let mut cluster = Cluster::start(&[]).unwrap();
    let findings = cluster.operator(&["doctor", "--require-nodes"]).unwrap().to_string();
    assert!(findings.contains("2 of 2 nodes have fetched a block"), "{findings}");
    cluster.kill_and_wait("node-1").unwrap();
    cluster.kill_and_wait("engine-1").unwrap();
    cluster.await_status("its lease has ended", |status| (!lists(status, "nodes", "node-1")).then_some(())).unwrap();
    cluster.operator(&["clear", "--all", "--yes"]).unwrap();
    cluster.operator(&["doctor", "--no-engines"]).unwrap();
    assert!(cluster.operator(&["doctor"]).is_err(), "engine-3 serves without its node");

    let file = cluster.state().join("config/router-1.toml");
    let config = fs::read_to_string(&file).unwrap();
    fs::write(file, format!("health.lost_after = \"1s\"\n{config}")).unwrap();
    cluster.kill_and_wait("router-1").unwrap();
    cluster.start_again("router-1").unwrap();
    let without = |status: &Value| (!lists(status, "endpoints", "engine-1")).then(|| status.clone());
    let status = cluster.await_status("engine-1 is removed", without).unwrap();
    assert!(lists(&status, "endpoints", "engine-3"), "{status}");
}
