//! What engines say about themselves reaches the roster and the metrics, also after a restart of their node.

use tokio::task::JoinHandle;
use weft_node::Node;
use weft_node_client::{Serving, UnidentifiedReason, report_off};
use weft_service::telemetry::Telemetry;
use weft_types::{Contract, Incarnation};

use crate::fleet::Fleet;
use crate::world::{DEADLINE, Host, contract, eventually, identity, metric, prefix, store};

/// Waits until the endpoint `e` is listed with this as its first contract, or not at all.
#[track_caller]
fn listed(fleet: &Fleet, expected: Option<Contract>) -> impl Future<Output = ()> {
    eventually(async move || {
        let found = fleet.group.roster().endpoints.remove(&"e".parse().unwrap());
        (found.map(|endpoint| endpoint.contracts[0].clone()) == expected).then_some(())
    })
}

fn revised(revision: &str) -> Option<Contract> {
    let mut contract = contract("model");
    contract.model_key.revision = revision.to_owned();
    Some(contract)
}

fn off() -> Option<Contract> {
    Some(Contract::off(vec!["model".to_owned()]))
}

fn turn_off(fleet: &Fleet, url: &str) -> JoinHandle<()> {
    let serving = Serving { incarnation: Incarnation::new(2), url: url.to_owned(), models: vec!["model".to_owned()] };
    tokio::spawn(report_off(fleet.host(0).socket(), "e".parse().unwrap(), "no".to_owned(), Some(serving)))
}

#[tokio::test]
async fn an_engine_is_listed_with_its_digest_unless_it_inherits() {
    let fleet = Fleet::new();
    let _node = fleet.node(0).await;
    store(&fleet.engine(0, "old").await, &prefix(0..1)).await;
    let (_engine, report) = fleet.host(0).identified("e", None, identity("a")).await;
    for (digest, inherits, revision) in [("b", false, "b"), ("a", true, "")] {
        report.identify(identity(digest));
        assert_eq!(eventually(async || report.inherits()).await, inherits);
        listed(&fleet, revised(revision)).await;
    }
}

#[tokio::test]
async fn a_mismatch_outlasts_the_node_and_ends_with_the_identity_or_the_engine() {
    let host = Host::new();
    let node = host.node().await;
    let (engine, report) = host.identified("e", None, identity("a")).await;
    let (rank, of_rank) = host.identified("e", Some(0), identity("a")).await;
    report.count_verification(64, Some("differs"));
    store(&engine, &prefix(0..1)).await;
    node.drain(DEADLINE).await;
    eventually(async || (!engine.is_attached()).then_some(())).await;
    report.count_verification(128, None);
    report.count_unidentified(UnidentifiedReason::Media);

    let telemetry = Telemetry::for_tests();
    let _node = Node::bind(host.config(|_| {}), &telemetry).await.unwrap();
    let reaches =
        async |name, label, value| eventually(async || (metric(&telemetry, name, label) == value).then_some(())).await;
    reaches("weft_node_mismatched_engines", "", 1.0).await;
    reaches("weft_node_verifications_total", "match", 1.0).await;
    reaches("weft_node_verified_tokens_total", "", 128.0).await;
    reaches("weft_node_unidentified_requests_total", "media", 1.0).await;
    report.identify(identity("b"));
    reaches("weft_node_mismatched_engines", "", 0.0).await;
    of_rank.count_verification(64, Some("differs"));
    reaches("weft_node_verifications_total", "mismatch", 1.0).await;
    reaches("weft_node_mismatched_engines", "", 1.0).await;
    rank.detach().await;
    reaches("weft_node_mismatched_engines", "", 0.0).await;
}

#[tokio::test]
async fn an_engine_that_turns_off_stays_listed_whatever_its_client_does() {
    let fleet = Fleet::new();
    let _node = fleet.node(0).await;
    let client = fleet.engine(0, "e").await;
    let process = turn_off(&fleet, "http://e");
    listed(&fleet, off()).await;
    client.detach().await;
    // As after a restart of the node, if the client is the later one.
    let client = fleet.engine(0, "e").await;
    listed(&fleet, off()).await;
    process.abort();
    listed(&fleet, revised("")).await;
    client.detach().await;
    listed(&fleet, None).await;
}

#[tokio::test]
async fn an_engine_that_is_off_leaves_its_name_to_one_that_uses_weft() {
    let fleet = Fleet::new();
    let _node = fleet.node(0).await;
    let process = turn_off(&fleet, "http://another");
    listed(&fleet, off()).await;
    let client = fleet.engine(0, "e").await;
    listed(&fleet, revised("")).await;
    client.detach().await;
    listed(&fleet, off()).await;
    process.abort();
    listed(&fleet, None).await;
}
