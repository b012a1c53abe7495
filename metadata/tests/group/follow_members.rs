//! A group that follows the configured members: new ones add themselves, and the leader removes those that are gone.

use std::time::Duration;

use weft_metadata::Config;
use weft_metadata_proto::v1::{ChangeMembersRequest, StatusRequest, method};
use weft_transport::CallError;
use weft_types::{MemberId, Role};

use crate::cluster::{Caller, Cluster, in_time};
use crate::members::{add, change};

fn follow(config: &mut Config) {
    config.follow_members = true;
    config.gone_after = Duration::from_secs(1);
}

/// Waits until these are the group's voters.
#[track_caller]
fn until_voters<'a>(cluster: &'a Cluster, admin: &'a Caller, expected: &'a [u64]) -> impl Future<Output = ()> + 'a {
    in_time(format!("the voters to be {expected:?}"), async move {
        loop {
            let status = admin.call::<method::Status>(cluster.leader().await, &StatusRequest).await;
            let members = status.map(|status| status.members).unwrap_or_default();
            let voters: Vec<u64> = members.iter().filter(|member| member.voter).map(|member| member.id.get()).collect();
            if voters == expected && members.len() == expected.len() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn new_members_add_themselves_and_gone_ones_are_removed() {
    let mut cluster = Cluster::start(follow).await;
    let admin = cluster.caller(Role::Admin, "operator");
    cluster.run(4).await;
    cluster.run(5).await;
    until_voters(&cluster, &admin, &[1, 2, 3, 4, 5]).await;

    // Both stop at once, as pods of a smaller StatefulSet do.
    cluster.drain(5).await;
    cluster.drain(4).await;
    until_voters(&cluster, &admin, &[1, 2, 3]).await;

    // They come back with their data. A configured member may do so at any time, so it stays, though it is gone for longer.
    cluster.run(4).await;
    cluster.run(5).await;
    until_voters(&cluster, &admin, &[1, 2, 3, 4, 5]).await;
    let follower = cluster.follower().await;
    cluster.kill(follower).await;
    cluster.kill(5).await;
    until_voters(&cluster, &admin, &[1, 2, 3, 4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_an_operator_removes_stays_out_until_it_restarts() {
    let mut cluster = Cluster::start(follow).await;
    let admin = cluster.caller(Role::Admin, "operator");
    let follower = cluster.follower().await;
    cluster.wait_until_ready_says(follower, "200 OK").await;
    change(&admin, None, Some(follower)).await;
    cluster.wait_until_ready_says(follower, "if it was removed, stop it").await;
    cluster.drain(follower).await;
    cluster.run(follower).await;
    until_voters(&cluster, &admin, &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_were_removed_together_come_back_though_one_still_lists_the_other() {
    let mut cluster = Cluster::start(follow).await;
    let admin = cluster.caller(Role::Admin, "operator");
    let first = cluster.follower().await;
    cluster.drain(first).await;
    change(&admin, None, Some(first)).await;
    let last = cluster.leader().await;
    let second = 6 - first - last;
    change(&admin, None, Some(second)).await;
    cluster.drain(second).await;
    cluster.drain(last).await;

    // As when a StatefulSet grows again, and restarts its first pod.
    cluster.run(first).await;
    cluster.run(second).await;
    cluster.wait_until_ready_says(first, "joining the group").await;
    cluster.run(last).await;
    until_voters(&cluster, &admin, &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_may_only_add_itself_and_only_if_the_group_follows_the_list() {
    let ask = async |cluster: &Cluster, caller: &str, remove: Option<u64>| {
        let member = cluster.caller(Role::Metadata, caller);
        let remove = remove.map(MemberId::new);
        let request = ChangeMembersRequest { add: add(cluster, 4), remove, force: false };
        match member.call::<method::ChangeMembers>(cluster.leader().await, &request).await {
            Err(CallError::Refused { refusal, .. }) => refusal.to_string(),
            other => format!("{other:?}"),
        }
    };
    let strict = Cluster::start(|_| {}).await;
    assert!(ask(&strict, "4", None).await.contains("may only add itself"));
    let cluster = Cluster::start(follow).await;
    assert!(ask(&cluster, "5", None).await.contains("may only add itself"));
    assert!(ask(&cluster, "4", Some(1)).await.contains("may only add itself"));
    assert!(ask(&cluster, "4", None).await.contains("Silent"), "it is allowed, and does not run");
}
