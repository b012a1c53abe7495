//! Access control, and what a member refuses to start with.

use weft_metadata::{BindError, Metadata, StoreError};
use weft_metadata_proto::v1::{JoinRequest, LookupRequest, OperateRequest, Reply, ReportRequest, method};
use weft_service::telemetry::Telemetry;
use weft_transport::{CallError, RefusalCode, serial_of};
use weft_types::rpc::Method;
use weft_types::{Operated, OperatorAction, RequestId, Role, control_message, methods};

use crate::cluster::{Caller, Cluster, in_time, key, node, steady, stored};

methods! {
    /// The first Raft RPC, for calls without permission.
    Append = 1, "raft_append_entries": () => ();
    /// The second Raft RPC.
    Vote = 2, "raft_vote": Candidacy => ();
}

/// Request of the second Raft RPC: target data directory, the candidate's group, vote (term, member, committed), last
/// log id.
#[derive(serde::Serialize, serde::Deserialize)]
struct Candidacy(u64, u64, (u64, u64, bool), Option<(u64, u64, u64)>);

control_message!(Candidacy);

async fn refused<M: Method>(caller: &Caller, member: u64, request: &M::Request) -> RefusalCode
where
    M::Response: std::fmt::Debug,
{
    match caller.call::<M>(member, request).await {
        Err(CallError::Refused { refusal, .. }) => refusal.code,
        other => panic!("{}: expected a refusal, got {other:?}", M::NAME),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_determines_the_permissions() {
    let cluster = Cluster::start(steady).await;
    let leader = cluster.leader().await;
    let one = cluster.caller(Role::Node, "n1");
    let two = cluster.caller(Role::Node, "n2");
    let router = cluster.caller(Role::Router, "r1");
    let join = |name| JoinRequest { node: node(name, 1) };

    assert_eq!(refused::<method::Join>(&router, leader, &join("n1")).await, RefusalCode::Forbidden);
    assert_eq!(refused::<method::Join>(&two, leader, &join("n1")).await, RefusalCode::Forbidden);
    let grant = one.join("n1", 1).await;
    _ = two.join("n2", 1).await;
    let report = ReportRequest { reports: vec![stored(&grant, 1)] };
    assert_eq!(refused::<method::Report>(&two, leader, &report).await, RefusalCode::Forbidden);
    for stranger in [&one, &router] {
        assert_eq!(refused::<Append>(stranger, leader, &()).await, RefusalCode::Forbidden);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_cannot_vote_for_another() {
    let cluster = Cluster::start(|_| {}).await;
    let leader = cluster.leader().await;
    let stranger = cluster.caller(Role::Metadata, "9");
    let claim = Candidacy(cluster.disk(leader), cluster.group(leader), (u64::MAX, 2, false), None);
    assert_eq!(refused::<Vote>(&stranger, leader, &claim).await, RefusalCode::Forbidden);
    let status = cluster.caller(Role::Admin, "observer").status(leader).await.unwrap();
    assert!(status.term < u64::MAX, "the vote was accepted: {status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_answers_with_the_leaders_address() {
    let cluster = Cluster::start(steady).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let one = cluster.caller(Role::Node, "n1");
    let request = JoinRequest { node: node("n1", 1) };
    let Reply::NotLeader { leader: Some(addr) } = one.call::<method::Join>(follower, &request).await.unwrap() else {
        panic!("a follower accepted a join, or knows no leader");
    };
    assert_eq!(addr, one.target(leader).addr);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_member_refuses_a_certificate_once_the_group_has_revoked_it() {
    let cluster = Cluster::start(|_| {}).await;
    let leader = cluster.leader().await;
    let (stolen, pem) = cluster.caller_with_certificate(Role::Node, "n1");
    let other = cluster.caller(Role::Node, "n2");
    let lookup = LookupRequest { prefix: vec![key(1)] };
    for member in 1..=3 {
        stolen.call::<method::Lookup>(member, &lookup).await.unwrap();
    }
    let serial = serial_of(&pem).unwrap();
    let admin = cluster.caller(Role::Admin, "operator");
    let operate = |number, action| OperateRequest { request: RequestId::new(number), action };
    let revoke = OperatorAction::Revoke { serial: serial.clone(), reason: "stolen".to_owned() };
    let begun = admin.ask::<method::Operate, _>(&operate(1, revoke)).await;
    assert_eq!(begun, Operated::Done);
    // Start with the leader, which has applied the revocation already: members must close open connections when they
    // apply it.
    for member in [leader, 1, 2, 3] {
        cluster
            .wait_until(member, |cluster| {
                cluster.labelled(member, "weft_transport_refused_peers_total", "revoked") >= 1.0
            })
            .await;
        // A member counts the refusal just before it closes the connection.
        let refusal = async {
            loop {
                if let Err(error) = stolen.call::<method::Lookup>(member, &lookup).await {
                    break error;
                }
            }
        };
        let refused = in_time("a revoked certificate to be refused", refusal).await;
        assert!(refused.to_string().contains("revoked"), "{refused}");
        other.call::<method::Lookup>(member, &lookup).await.unwrap();
    }
    admin.ask::<method::Operate, _>(&operate(2, OperatorAction::Reinstate { serial })).await;
    let leader = cluster.leader().await;
    // The leader accepts connections again shortly after it has applied the command.
    let accepted = async {
        while stolen.call::<method::Lookup>(leader, &lookup).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    in_time("a reinstated certificate to be accepted", accepted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_another_member_is_refused() {
    let cluster = Cluster::prepare(|_| {});
    let first = Metadata::bind(cluster.config(1), &Telemetry::for_tests()).await.unwrap();
    first.drain(std::time::Duration::from_secs(10)).await;
    let mut config = cluster.config(2);
    config.data = cluster.data(1);
    match Metadata::bind(config, &Telemetry::for_tests()).await {
        Err(BindError::Store(StoreError::Foreign { found, expected, .. })) => {
            assert!(found.starts_with("test 1 "), "{found}");
            assert_eq!(expected, "test 2");
        }
        other => panic!("expected a refusal, got {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_another_member_is_refused() {
    let cluster = Cluster::prepare(|_| {});
    let mut config = cluster.config(1);
    config.identity = cluster.config(2).identity;
    let error = Metadata::bind(config, &Telemetry::for_tests()).await.unwrap_err();
    assert!(error.to_string().contains("needs one for metadata/1"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_lost_its_disk_neither_votes_nor_follows() {
    let (mut cluster, node, grant) = Cluster::with_node(|_| {}).await;
    node.report(vec![stored(&grant, 1)]).await;
    let leader = cluster.leader().await;
    let emptied = cluster.follower().await;
    let before = cluster.disk(emptied);
    cluster.kill(emptied).await;
    std::fs::remove_dir_all(cluster.data(emptied)).unwrap();
    cluster.run(emptied).await;

    // Requests of the group's candidates are addressed to the lost directory.
    let candidate = (1..=3).find(|member| ![leader, emptied].contains(member)).unwrap();
    let asks = cluster.caller(Role::Metadata, &candidate.to_string());
    let claim = Candidacy(before, cluster.group(leader), (1000, candidate, false), Some((1000, candidate, 1000)));
    assert_eq!(refused::<Vote>(&asks, emptied, &claim).await, RefusalCode::Forbidden);
    let observer = cluster.caller(Role::Admin, "observer");
    let status = observer.status(emptied).await.unwrap();
    assert_eq!((status.term, status.last_log), (0, 0), "the member took part: {status:?}");
    // It must not answer lookups from its empty directory either.
    let lookup = LookupRequest { prefix: vec![key(1)] };
    assert_eq!(refused::<method::Lookup>(&observer, emptied, &lookup).await, RefusalCode::Failed);

    // The other members continue.
    node.report(vec![stored(&grant, 2)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_formed_by_all_its_members_or_not_at_all() {
    let mut cluster = Cluster::prepare(|_| {});
    cluster.run(1).await;
    cluster.run(2).await;
    let admin = cluster.caller(Role::Admin, "observer");
    cluster.wait_until_ready_says(1, "the first start requires all configured members").await;
    for member in [1, 2] {
        assert_eq!(admin.status(member).await.unwrap().term, 0, "a majority must not form a new group");
    }
    cluster.run(3).await;
    cluster.leader().await;
}
