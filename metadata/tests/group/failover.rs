//! After the leader or all members were killed, everything that was acknowledged is still there.

use std::time::Instant;

use weft_index::ReportAck;
use weft_types::Role;

use crate::cluster::{Cluster, keys, stored};

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_report_survives_the_leader() {
    let (mut cluster, node, grant) = Cluster::with_node(|_| {}).await;
    node.store(&grant, 1..=40).await;
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    let began = Instant::now();
    let next = cluster.leader().await;
    println!("member {next} led a majority {:?} after the leader was killed", began.elapsed());
    node.store(&grant, 41..=80).await;
    assert_ne!(cluster.leader().await, leader);
    cluster.run(leader).await;
    for member in 1..=3 {
        node.wait_for(member, &keys(80)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_was_killed_whole_comes_back_with_everything() {
    let (mut cluster, node, grant) = Cluster::with_node(|_| {}).await;
    node.store(&grant, 1..=30).await;
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    for member in 1..=3 {
        cluster.run(member).await;
    }
    // The holder continues with the next number in the same generation; an old number is recognised.
    for number in [30, 31] {
        assert_eq!(node.report(vec![stored(&grant, number)]).await, [ReportAck::Applied { number }]);
    }
    for member in 1..=3 {
        node.wait_for(member, &keys(31)).await;
    }
}

/// In the same term, it could give the id of an entry that it has lost to another entry.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_must_be_elected_again_after_a_restart() {
    let mut cluster = Cluster::start(|_| {}).await;
    let leader = cluster.leader().await;
    let admin = cluster.caller(Role::Admin, "operator");
    let term = admin.status(leader).await.unwrap().term;
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    cluster.run(leader).await;
    // Nobody else runs, so only an election of its own raises the term.
    cluster.wait_until(leader, |cluster| cluster.metric(leader, "weft_metadata_term") > term as f64).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_member_releases_its_files_and_ports() {
    let (mut cluster, node, grant) = Cluster::with_node(|_| {}).await;
    node.report(vec![stored(&grant, 1)]).await;
    for member in [1, 2, 3] {
        cluster.drain(member).await;
        cluster.run(member).await;
        let number = member + 1;
        assert_eq!(node.report(vec![stored(&grant, number)]).await, [ReportAck::Applied { number }]);
    }
    for member in 1..=3 {
        node.wait_for(member, &keys(4)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_restarts_alone_serves_its_committed_entries() {
    let (mut cluster, node, grant) = Cluster::with_node(|_| {}).await;
    // Wait for member 2 each time, so that it does not get many entries in one batch.
    for number in 1..=30 {
        node.store(&grant, number..=number).await;
        node.wait_for(2, &keys(number)).await;
    }
    for member in 1..=3 {
        cluster.kill(member).await;
    }
    // There is no snapshot and no leader can be elected, so the state comes from the log, as far as the log has the
    // entries as committed. That is recorded with the following batch, so it may be missing for the last entries.
    cluster.run(2).await;
    node.wait_for(2, &keys(28)).await;
    assert_eq!(cluster.metric(2, "weft_metadata_leader"), 0.0);
}
