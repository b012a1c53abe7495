//! What a draining node hands over, and to which nodes.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::time::Duration;

use weft_node::Node;
use weft_node_client::LoadSource;
use weft_service::telemetry::Telemetry;
use weft_types::{ByteSize, Incarnation, NodeSpec};

use crate::fleet::Fleet;
use crate::metadata::host;
use crate::world::{BLOCK_BYTES, DEADLINE, bytes_of, metric, prefix, store};

#[tokio::test]
async fn blocks_that_only_a_draining_node_has_are_handed_over() {
    let fleet = Fleet::new();
    // A node that does not answer gets an offer, too. Only that offer is lost.
    let silence = UdpSocket::bind("127.0.0.1:0").unwrap();
    fleet.group.list(NodeSpec {
        id: "silent".parse().unwrap(),
        incarnation: Incarnation::new(1),
        fabric: silence.local_addr().unwrap(),
        bulk: silence.local_addr().unwrap(),
        capacity: BTreeMap::new(),
        labels: BTreeMap::new(),
    });
    let telemetry = [Telemetry::for_tests(), Telemetry::for_tests()];
    let first = Node::bind(fleet.config(0), &telemetry[0]).await.unwrap();
    let second = Node::bind(fleet.config(1), &telemetry[1]).await.unwrap();
    let writer = fleet.engine(0, "e0").await;
    let reader = fleet.engine(1, "e1").await;
    let blocks = prefix(0..300);
    assert_eq!(store(&writer, &blocks).await.stored, 300);
    fleet.believes(&host("n0"), &blocks, |_| true).await;
    assert_eq!(reader.load(&blocks[..100], DEADLINE).await.len(), 100);
    fleet.believes(&host("n1"), &blocks, |at| at < 100).await;

    first.drain(DEADLINE).await;
    assert!(!fleet.group.roster().nodes.contains_key(&"n0".parse().unwrap()));
    let taken = metric(&telemetry[0], "weft_node_handed_over_blocks_total", "taken");
    assert!((taken - 200.0).abs() < 0.1, "what the other had already was not offered: {taken}");
    let loaded = reader.load(&blocks, DEADLINE).await;
    assert_eq!(loaded.len(), 300);
    for (block, expected) in loaded.iter().zip(&blocks) {
        assert_eq!((block.source(), block.bytes()), (LoadSource::Host, &bytes_of(expected)[..]));
    }
    drop(loaded);
    second.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_node_that_is_draining_or_serves_another_model_takes_nothing() {
    let fleet = Fleet::new();
    let telemetry = [Telemetry::for_tests(), Telemetry::for_tests()];
    let first = Node::bind(fleet.config(0), &telemetry[0]).await.unwrap();
    let second = Node::bind(fleet.config(1), &telemetry[1]).await.unwrap();
    let writer = fleet.engine(0, "e0").await;
    let blocks = prefix(0..10);
    assert_eq!(store(&writer, &blocks).await.stored, 10);
    fleet.believes(&host("n0"), &blocks, |_| true).await;
    first.drain(DEADLINE).await;
    let outcome = |name: &str, label: &str| [0, 1].map(|node: usize| metric(&telemetry[node], name, label) as u64);
    assert_eq!(outcome("weft_node_offers_total", "unknown_contract"), [0, 1]);
    assert_eq!(outcome("weft_node_handed_over_blocks_total", "refused"), [10, 0]);
    second.drain(DEADLINE).await;
}

#[tokio::test]
async fn requested_blocks_are_handed_over_first_and_within_the_budget() {
    let fleet = Fleet::new();
    let telemetry = [Telemetry::for_tests(), Telemetry::for_tests()];
    let mut config = fleet.config(0);
    config.drain.bytes = Some(ByteSize::from_bytes(50 * BLOCK_BYTES));
    let first = Node::bind(config, &telemetry[0]).await.unwrap();
    let mut config = fleet.config(1);
    config.drain.within = Duration::ZERO;
    let second = Node::bind(config, &telemetry[1]).await.unwrap();
    let writer = fleet.engine(0, "e0").await;
    let reader = fleet.engine(1, "e1").await;
    let blocks = prefix(0..300);
    assert_eq!(store(&writer, &blocks).await.stored, 300);
    assert_eq!(writer.load(&blocks[100..150], DEADLINE).await.len(), 50);
    fleet.believes(&host("n0"), &blocks, |_| true).await;
    first.drain(DEADLINE).await;
    let taken = |node: usize| metric(&telemetry[node], "weft_node_handed_over_blocks_total", "taken") as u64;
    assert_eq!(taken(0), 50);
    let loaded = reader.load(&blocks[100..150], DEADLINE).await;
    assert!(loaded.len() == 50 && loaded.iter().all(|block| block.source() == LoadSource::Host));
    drop(loaded);
    second.drain(DEADLINE).await;
    assert_eq!(taken(1), 0, "without time, nothing is handed over");
}
