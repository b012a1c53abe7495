//! Blocks that only an engine's device has are found like those in host memory.

use tokio::task::JoinHandle;
use weft_node::Node;
use weft_node_client::{LoadSource, NodeClient, Profile};
use weft_service::telemetry::Telemetry;
use weft_types::{BlockHash, ByteSize};

use crate::disk::load;
use crate::fleet::Fleet;
use crate::metadata::host;
use crate::world::{DEADLINE, eventually, metric, prefix, store};

/// A node with 512 slots, whose engine has `blocks` only on its device.
struct Pressed {
    fleet: Fleet,
    telemetry: Telemetry,
    node: Node,
    engine: NodeClient,
    blocks: Vec<BlockHash>,
}

impl Pressed {
    async fn new() -> Self {
        let fleet = Fleet::new();
        let telemetry = Telemetry::for_tests();
        let mut config = fleet.config(0);
        config.host_memory = ByteSize::from_mib(2);
        let node = Node::bind(config, &telemetry).await.unwrap();
        let engine = fleet.engine(0, "e0").await;
        engine.set_profile(Profile { device_blocks: 512, extends_loads: true, reads_need: true });
        let blocks = prefix(0..100);
        store(&engine, &prefix(1000..1412)).await;
        store(&engine, &blocks).await;
        engine.back(&blocks);
        store(&engine, &prefix(2000..2100)).await;
        assert_eq!(metric(&telemetry, "weft_node_device_only_blocks", ""), 100.0);
        assert_eq!(metric(&telemetry, "weft_node_evicted_blocks_total", ""), 0.0);
        fleet.believes(&host("n0"), &prefix(2000..2100), |_| true).await;
        Self { fleet, telemetry, node, engine, blocks }
    }

    fn answer_recalls(&self) -> JoinHandle<()> {
        let engine = self.engine.writing_back();
        tokio::spawn(async move {
            loop {
                let blocks = engine.recalled().await;
                store(&engine, &blocks).await;
                engine.withdraw(&blocks);
            }
        })
    }
}

#[tokio::test]
async fn another_engine_and_a_peer_get_them() {
    let pressed = Pressed::new().await;
    pressed.answer_recalls();
    load(&pressed.fleet.engine(0, "beside").await, &pressed.blocks[..40], LoadSource::Host).await;
    let _peer = pressed.fleet.node(1).await;
    load(&pressed.fleet.engine(1, "e1").await, &pressed.blocks, LoadSource::Peer).await;
    assert_eq!(metric(&pressed.telemetry, "weft_node_recalled_blocks_total", ""), 100.0);
}

#[tokio::test]
async fn only_an_engine_that_can_read_it_is_told_that_backing_is_needed() {
    let pressed = Pressed::new().await;
    let earlier = pressed.fleet.engine(0, "of-an-earlier-release").await;
    store(&pressed.engine, &prefix(3000..3300)).await;
    for engine in [&pressed.engine, &earlier] {
        drop(engine.load_after(&prefix(1000..1412), 0, DEADLINE).await);
    }
    assert_eq!([&earlier, &pressed.engine].map(NodeClient::wants_backing), [true, true]);
    assert_eq!([&earlier, &pressed.engine].map(NodeClient::needs_backing), [false, true]);
}

#[tokio::test]
async fn a_drain_hands_them_over() {
    let pressed = Pressed::new().await;
    pressed.answer_recalls();
    let _peer = pressed.fleet.node(1).await;
    let reader = pressed.fleet.engine(1, "e1").await;
    pressed.node.drain(DEADLINE).await;
    load(&reader, &pressed.blocks, LoadSource::Host).await;
}

#[tokio::test]
async fn the_next_daemon_learns_of_them() {
    let pressed = Pressed::new().await;
    pressed.answer_recalls();
    let Pressed { fleet, node, blocks, .. } = pressed;
    drop(node);
    let bind = async || {
        let telemetry = Telemetry::for_tests();
        Some((Node::bind(fleet.config(0), &telemetry).await.ok()?, telemetry))
    };
    let (_node, telemetry) = eventually(bind).await;
    eventually(async || (metric(&telemetry, "weft_node_device_only_blocks", "") == 100.0).then_some(())).await;
    load(&fleet.engine(0, "beside").await, &blocks, LoadSource::Host).await;
}

#[tokio::test]
async fn an_engine_that_hangs_is_asked_once_and_one_that_is_gone_lists_nothing() {
    let Pressed { fleet, telemetry, node: _node, engine, blocks } = Pressed::new().await;
    let _peer = fleet.node(1).await;
    for reader in [fleet.engine(1, "e1").await, fleet.engine(0, "beside").await] {
        assert!(reader.load(&blocks, DEADLINE).await.is_empty());
        assert_eq!(metric(&telemetry, "weft_node_recalled_blocks_total", ""), 100.0);
    }
    drop(engine);
    fleet.believes(&host("n0"), &blocks, |_| false).await;
    assert_eq!(metric(&telemetry, "weft_node_missed_write_backs_total", ""), 100.0);
}
