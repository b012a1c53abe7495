//! The metadata leader is killed with SIGKILL during a replay: no request fails, nothing that was acknowledged is lost,
//! and another member leads.

use std::time::Instant;

use serde_json::Value;
use weft_cluster_tests::{Cluster, Replay, await_that};

/// Waits until one of these members leads.
fn leader(cluster: &Cluster, among: &[u64]) -> u64 {
    let leads = |number: &&u64| cluster.member(**number).is_ok_and(|member| member["state"] == "leader");
    await_that("a member leads", || Ok(among.iter().find(leads).copied())).unwrap()
}

#[test]
fn a_replay_survives_the_death_of_the_leader() {
    let mut cluster = Cluster::start(&[]).unwrap();
    let old = leader(&cluster, &[1, 2, 3]);
    let replay = Replay::start(&cluster, 200, "20s").unwrap();
    replay.answered(60.0).unwrap();
    let before = cluster.status().unwrap();
    let blocks = before["blocks"].as_u64().unwrap();
    let nodes = before["nodes"].as_array().unwrap().len();
    assert!(blocks > 0, "the replay has stored blocks: {before}");

    cluster.kill(&format!("metadata-{old}")).unwrap();
    let killed = Instant::now();
    let others: Vec<u64> = (1..=3).filter(|member| *member != old).collect();
    let new = leader(&cluster, &others);
    // Print this, but do not assert it: the duration of an election on a busy machine says nothing about the code.
    // `--nocapture` shows it.
    eprintln!("member {new} leads {:?} after member {old} was killed", killed.elapsed());

    // The workload fits into host memory, so all acknowledged blocks must still be there.
    let has_all = |status: &Value| (status["blocks"].as_u64()? >= blocks).then(|| status.clone());
    let after = cluster.await_status("what was acknowledged is there", has_all).unwrap();
    assert_eq!(after["nodes"].as_array().unwrap().len(), nodes, "nobody was expired by the change");
    assert_eq!(after["endpoints"].as_array().unwrap().len(), 4);

    let report = replay.finish().unwrap();
    assert_eq!((&report["failures"], &report["requests"]), (&0.0.into(), &200.0.into()), "{report}");
    assert!(report["verified_bytes"].as_f64().unwrap() > 0.0, "blocks were loaded: {report}");

    // Nodes report to the new leader, so the index has grown since.
    cluster
        .await_status("new blocks are indexed", |status| (status["blocks"].as_u64()? > blocks).then_some(()))
        .unwrap();
    // The old leader comes back and catches up. On a busy machine it may have been elected once more.
    cluster.start_again(&format!("metadata-{old}")).unwrap();
    cluster
        .await_status("the old leader is back", |status| {
            let members = status["members"].as_array()?;
            let newest = members.iter().filter_map(|member| member["applied"].as_u64()).max()?;
            let member = members.iter().find(|member| member["id"].as_u64() == Some(old))?;
            let takes_part = member["state"] == "follower" || member["state"] == "leader";
            (takes_part && member["applied"].as_u64()? >= newest).then_some(())
        })
        .unwrap();
}
