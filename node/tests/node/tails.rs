//! Contracts with tails: a load gets the longest usable prefix, wherever its parts are.

use weft_node_client::{AttachError, InnerEnd, NodeClient};
use weft_service::telemetry::Telemetry;
use weft_types::{BlockHash, ByteSize, HitRule};

use crate::fleet::Fleet;
use crate::world::{DEADLINE, Host, attach_config, bytes_of, eventually, hash, metric, prefix, store};
use crate::{disk, metadata};

/// A checkpoint has 11 slots.
const LAYOUT: &str = "tails3x1+2x4";

async fn attach(host: &Host, name: &str, layout: &str) -> Result<NodeClient, AttachError> {
    let mut config = attach_config(&host.socket(), name);
    config.contract.model_key.layout = layout.to_owned();
    NodeClient::attach(config).await
}

fn tails(end: u32) -> Vec<BlockHash> {
    HitRule::parse(LAYOUT).unwrap().slots(&prefix(0..end), end as usize..=end as usize)
}

/// Loads a prompt of so many blocks, and checks all bytes. Returns the usable and the matched blocks.
async fn hit(engine: &NodeClient, blocks: u32) -> (u32, usize) {
    let loaded = engine.load_usable(&prefix(0..blocks), DEADLINE).await;
    let end = loaded.blocks.len() as u32;
    let bytes = loaded.blocks.iter().chain(&loaded.tails).map(|block| block.bytes().to_vec());
    assert!(bytes.eq(prefix(0..end).iter().chain(&tails(end)).map(bytes_of)));
    (end, loaded.matched)
}

async fn becomes(telemetry: &Telemetry, name: &str, label: &str, value: f64) {
    eventually(async || (metric(telemetry, name, label) == value).then_some(())).await;
}

#[tokio::test]
async fn a_malformed_rule_is_refused() {
    let host = Host::new();
    let _node = host.node().await;
    let error = attach(&host, "e", "tails3x").await.unwrap_err();
    assert!(error.to_string().contains("invalid tails"), "{error}");
}

#[tokio::test]
async fn a_hit_ends_at_the_last_whole_checkpoint_and_its_tokens_count_once() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let _node = disk::node(&host, &telemetry).await;
    let engine = attach(&host, "e", LAYOUT).await.unwrap();
    store(&engine, &[&prefix(0..30), &tails(2), &tails(10), &tails(20)[1..]].concat()).await;
    assert_eq!([hit(&engine, 40).await, hit(&engine, 9).await, hit(&engine, 1).await], [(10, 30), (2, 9), (0, 1)]);
    let tokens = ["host", "none"].map(|source| metric(&telemetry, "weft_node_loaded_tokens_total", source));
    assert_eq!(tokens, [12.0 * 64.0, 38.0 * 64.0]);
    becomes(&telemetry, "weft_node_host_slots", "pinned", 0.0).await;
}

#[tokio::test]
async fn what_the_engine_has_is_neither_needed_nor_counted() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let _node = disk::node(&host, &telemetry).await;
    let engine = attach(&host, "e", LAYOUT).await.unwrap();
    let after = async |skip| {
        let hit = engine.load_after(&prefix(0..30), skip, DEADLINE).await;
        (hit.blocks.len(), hit.matched, hit.stored)
    };
    store(&engine, &[prefix(0..6), tails(4), prefix(8..25), tails(20)].concat()).await;
    assert_eq!(after(10).await, (10, 15, 4), "the engine has to fill the gap");
    store(&engine, &prefix(6..8)).await;
    assert_eq!([after(18).await, after(22).await, after(99).await], [(2, 7, 20), (0, 3, 20), (0, 0, 20)]);
    assert_eq!(metric(&telemetry, "weft_node_loaded_tokens_total", "host"), 12.0 * 64.0);
    becomes(&telemetry, "weft_node_host_slots", "pinned", 0.0).await;
}

#[tokio::test]
async fn a_superseded_tail_is_evicted_and_the_used_one_stays() {
    let host = Host::new();
    let _node = host.node_with(|config| config.host_memory = ByteSize::from_mib(2)).await;
    let engine = attach(&host, "e", LAYOUT).await.unwrap();
    store(&engine, &[prefix(0..20), tails(10), tails(20)].concat()).await;
    for round in 1..20 {
        store(&engine, &prefix(100 * round..100 * round + 100)).await;
        assert_eq!(hit(&engine, 25).await, (20, 20));
    }
    assert_eq!(hit(&engine, 15).await, (0, 15));
}

#[tokio::test]
async fn only_what_a_hit_needs_is_fetched_from_a_peer() {
    let fleet = Fleet::new();
    let _nodes = [fleet.node(0).await, fleet.node(1).await];
    let writer = attach(fleet.host(0), "e0", LAYOUT).await.unwrap();
    let reader = attach(fleet.host(1), "e1", LAYOUT).await.unwrap();
    let all = [prefix(0..20), tails(20), prefix(20..30), tails(10)].concat();
    store(&writer, &all).await;
    fleet.believes(&metadata::host("n0"), &all, |_| true).await;
    assert_eq!(hit(&reader, 40).await, (20, 30));
    fleet.believes(&metadata::host("n1"), &all, |at| at < 31).await;
    assert_eq!(hit(&reader, 15).await, (10, 15), "blocks from here, and the tail from there");
}

#[tokio::test]
async fn tails_at_branches_follow_their_blocks_to_disk_and_a_damaged_one_leaves_the_earlier() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = disk::node(&host, &telemetry).await;
    let engine = attach(&host, "e", LAYOUT).await.unwrap();
    store(&engine, &prefix(0..30)).await;
    for branch in [20, 10] {
        assert_eq!(hit(&engine, branch).await, (0, branch as usize));
        store(&engine, &[prefix(0..branch), tails(branch)].concat()).await;
    }
    becomes(&telemetry, "weft_node_demotions_total", "stored", 42.0).await;
    engine.detach().await;
    node.drain(DEADLINE).await;
    disk::spoil(&host.path().join("disk"), &tails(20)[4]);
    let _node = disk::node(&host, &Telemetry::for_tests()).await;
    let engine = attach(&host, "e", LAYOUT).await.unwrap();
    assert_eq!(hit(&engine, 20).await, (10, 20));
}

#[tokio::test]
async fn a_hit_has_the_last_inner_end_that_is_whole_here_or_at_a_peer() {
    const INNER: &str = "tails2x1:inner16";
    let rule = HitRule::parse(INNER).unwrap();
    let fleet = Fleet::new();
    let _nodes = [fleet.node(0).await, fleet.node(1).await];
    let writer = attach(fleet.host(0), "writer", INNER).await.unwrap();
    let reader = attach(fleet.host(1), "reader", INNER).await.unwrap();
    let end = |tokens| InnerEnd { tokens, hash: hash(1000 + tokens) };
    let slots = |tokens| rule.inner_slots(&end(tokens).hash);
    // That at 160 lacks its block, that at 176 a slot of its state, and that at 208 the block before it.
    let stored = [&prefix(0..2), &slots(48), &slots(144), &slots(160)[1..], &slots(176)[..2], &slots(208)].concat();
    store(&writer, &stored).await;
    fleet.believes(&metadata::host("n0"), &stored, |_| true).await;
    let within = async |engine: &NodeClient, tokens: u32, had_tokens: u32| {
        let ends: Vec<_> = (16..tokens).step_by(16).filter(|tokens| tokens % 64 != 0).map(end).collect();
        let skip = had_tokens / 64;
        let hit = engine.load_within(&prefix(0..tokens / 64), skip as usize, (&ends, had_tokens), DEADLINE).await;
        let tokens = hit.inner_end?.tokens;
        let bytes = hit.blocks.iter().chain(&hit.tails).map(|block| block.bytes().to_vec());
        assert!(bytes.eq(prefix(skip..tokens / 64).iter().chain(&slots(tokens)).map(bytes_of)));
        Some(tokens)
    };
    for engine in [&writer, &reader] {
        assert_eq!(within(engine, 60, 0).await, Some(48), "a prompt without a full block");
        assert_eq!([within(engine, 250, 0).await, within(engine, 250, 128).await], [Some(144); 2]);
        assert_eq!(within(engine, 250, 144).await, None, "the engine has as much");
    }
}
