//! Nodes that need the same prefix each fetch it once, and not all from the node that had it first.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::Value;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use weft_cluster_tests::{Cluster, await_that, engine, metric, prompt};
use weft_node_client::{AttachConfig, NodeClient};

/// 16 MiB in total. If several nodes have a prefix, it is fetched from at least two of them, in pieces of 8 MiB.
const BLOCKS: usize = 16;
const BLOCK_BYTES: u64 = 1 << 20;

/// Nodes that need the blocks of node 1.
const WANTING: RangeInclusive<u8> = 3..=7;

/// Far longer than a load takes.
const LONG: Duration = Duration::from_secs(20);

async fn attach(cluster: &Cluster, node: u8) -> NodeClient {
    let endpoint = format!("test-{node}").parse().unwrap();
    let url = format!("http://127.0.0.1:{node}");
    let engine = engine(cluster.socket(node), BLOCK_BYTES);
    NodeClient::attach(AttachConfig { endpoint, url, ..engine }).await.unwrap()
}

/// Loads all blocks with all engines at once.
async fn load(engines: &[NodeClient]) {
    let load = |engine: NodeClient| async move { engine.load(&prompt(0, BLOCKS), LONG).await.len() };
    let loads: JoinSet<usize> = engines.iter().cloned().map(load).collect();
    assert_eq!(loads.join_all().await, vec![BLOCKS; engines.len()]);
}

#[test]
fn a_hot_prefix_is_fetched_from_all_nodes_that_have_it() {
    let mut cluster = Cluster::start(&["--host-memory", "256MiB", "--contract-memory", "64MiB"]).unwrap();
    for node in WANTING {
        cluster.add_node(node).unwrap();
    }
    let runtime = Runtime::new().unwrap();
    let owner = runtime.block_on(attach(&cluster, 1));
    let stored = runtime.block_on(owner.store(&prompt(0, BLOCKS), |number, slot| slot.fill(number as u8)));
    assert_eq!(stored.stored, BLOCKS);

    let engines: Vec<_> = WANTING.map(|node| runtime.block_on(attach(&cluster, node))).collect();
    let (first, others) = engines.split_at(1);
    for (have_it, ask) in [(1, first), (2, others)] {
        let copies = |status: &Value| status["tiers"]["host"]["blocks"].as_u64();
        let listed = |status: &Value| (copies(status)? >= have_it * BLOCKS as u64).then_some(());
        cluster.await_status("metadata lists who has it", listed).unwrap();
        runtime.block_on(load(ask));
    }

    let count = |node: u8, series| metric(&format!("http://{}.{}:7411/metrics", cluster.subnet(), 20 + node), series);
    for node in WANTING {
        // The counter changes when a fetch is over, a moment after its last block has arrived.
        let fetched = || count(node, "weft_node_fetched_blocks_total") as usize;
        await_that("its fetches are over", || Ok((fetched() >= BLOCKS).then_some(()))).unwrap();
        assert_eq!(fetched(), BLOCKS, "node {node} fetched each block once");
    }
    // Node 1 sends all blocks to the first node, and half to each of the others: three copies in total. Allow one more
    // in case another node was busy, and half a copy for each fetch from a node that fell silent.
    let sent = count(1, "weft_node_served_blocks_total") as usize;
    let failed: u64 = WANTING.map(|node| count(node, "weft_node_fetch_failures_total{reason=\"peer\"}")).sum();
    let allowed = 4 * BLOCKS + failed as usize * BLOCKS / 2;
    let all = engines.len() * BLOCKS;
    assert!(sent < allowed, "{sent} of {all} blocks came from the node that had them first");
}
