//! An engine loads blocks that another node has stored: the same bytes, over QUIC, both while that node runs and after
//! it was drained.

use std::time::Duration;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, await_that, fill, first_wrong, post, prompt};
use weft_node_client::{AttachConfig, LoadSource, LoadedBlock, NodeClient};
use weft_types::BlockHash;

const BLOCKS: usize = 24;
const BLOCK_BYTES: usize = 40_000;
/// Far longer than a load takes.
const LONG: Duration = Duration::from_secs(20);

/// Starts a cluster with memory for two contracts: that of the simulated engines and that of this test.
fn cluster() -> Cluster {
    Cluster::start(&["--host-memory", "256MiB", "--contract-memory", "64MiB"]).unwrap()
}

async fn attach(cluster: &Cluster, node: u8) -> NodeClient {
    let endpoint = format!("test-{node}").parse().unwrap();
    let url = format!("http://127.0.0.1:{node}");
    let engine = weft_cluster_tests::engine(cluster.socket(node), BLOCK_BYTES as u64);
    NodeClient::attach(AttachConfig { endpoint, url, ..engine }).await.unwrap()
}

/// Waits until the index lists this many blocks. Nodes report a store within milliseconds.
fn await_host_blocks(cluster: &Cluster, blocks: u64) {
    let held = |status: &Value| (status["tiers"]["host"]["blocks"].as_u64()? >= blocks).then_some(());
    cluster.await_status("the blocks are in the index", held).unwrap();
}

/// Waits until a process has logged these words.
fn await_log(cluster: &Cluster, log: &str, words: &str) {
    await_that(words, || Ok(std::fs::read_to_string(cluster.state().join(log))?.contains(words).then_some(())))
        .unwrap();
}

/// Stores the blocks of a prompt with known bytes, and waits until they are in the index.
async fn store(cluster: &Cluster, engine: &NodeClient) -> Vec<BlockHash> {
    let blocks = prompt(0, BLOCKS);
    let stored = engine.store(&blocks, fill).await;
    assert_eq!((stored.stored, stored.refused), (BLOCKS, 0));
    await_host_blocks(cluster, BLOCKS as u64);
    blocks
}

fn check(loaded: &[LoadedBlock]) {
    assert_eq!(loaded.len(), BLOCKS, "all blocks are there");
    for (number, block) in loaded.iter().enumerate() {
        assert_eq!(block.bytes().len(), BLOCK_BYTES);
        assert_eq!(first_wrong(number, block.bytes()), None, "block {number} differs");
    }
}

#[test]
fn a_block_stored_on_one_node_is_loaded_through_the_other() {
    let cluster = cluster();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let first = attach(&cluster, 1).await;
        let second = attach(&cluster, 2).await;
        let blocks = store(&cluster, &first).await;
        let loaded = second.load(&blocks, LONG).await;
        check(&loaded);
        assert_eq!(loaded[BLOCKS - 1].source(), LoadSource::Peer);
        drop(loaded);
        let again = second.load(&blocks, LONG).await;
        assert_eq!(again[0].source(), LoadSource::Host, "a fetched block is kept");
    });
}

#[test]
fn a_drained_node_hands_its_blocks_to_the_other() {
    let cluster = cluster();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let first = attach(&cluster, 1).await;
        let second = attach(&cluster, 2).await;
        let blocks = store(&cluster, &first).await;
        // The process must exit with 0. `weft up` does not restart it here.
        let drained = cluster.operator(&["drain", "node-1", "--yes"]).unwrap();
        assert_eq!((&drained["last_copies"], &drained["lost"]), (&json!(BLOCKS), &json!(0)), "{drained}");
        assert_eq!(cluster.status().unwrap()["nodes"].as_array().unwrap().len(), 1, "the node has left");
        let loaded = second.load(&blocks, LONG).await;
        check(&loaded);
        assert_eq!(loaded[0].source(), LoadSource::Host, "the block was handed over before the load");
        await_log(&cluster, "up.log", "node-1 exited: exit status: 0");
    });
}

#[test]
fn a_second_signal_ends_a_draining_node_at_once() {
    // Its peer is frozen, so that handing blocks over would take a while.
    let cluster = cluster();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let first = attach(&cluster, 1).await;
        store(&cluster, &first).await;
        cluster.pause("node-2").unwrap();
        cluster.terminate("node-1").unwrap();
        await_log(&cluster, "logs/node-1.log", "SIGTERM");
        cluster.terminate("node-1").unwrap();
        await_log(&cluster, "logs/node-1.log", "second signal to stop");
        cluster.resume("node-2").unwrap();
    });
}

#[test]
fn an_engine_loads_what_another_nodes_engine_computed() {
    // Computing takes five seconds. A load is given up if it takes longer, which does not happen even on a busy
    // machine.
    let cluster = Cluster::start(&["--prefill", "200"]).unwrap();
    let prompt: Vec<u32> = (300..300 + 1000).collect();
    let computed = ask(&cluster, 1, &prompt);
    assert_eq!(computed["computed"], 1000);
    // 15 full blocks of 64 tokens; engine 2 is on the other node.
    await_host_blocks(&cluster, 15);
    let loaded = ask(&cluster, 2, &prompt);
    assert_eq!((&loaded["peer"], &loaded["computed"]), (&json!(960), &json!(40)), "{loaded}");
    assert_eq!(loaded["verified_bytes"], 960 * 256, "every byte was compared");

    // Push another prompt to the other node: it is there before the first request for it.
    let prompt: Vec<u32> = (2000..2000 + 1000).collect();
    assert_eq!(ask(&cluster, 1, &prompt)["computed"], 1000);
    let tokens = cluster.state().join("tokens.json");
    std::fs::write(&tokens, serde_json::to_vec(&prompt).unwrap()).unwrap();
    let push = ["push", "--to", "node-2", "--tokens", tokens.to_str().unwrap()];
    // The push finds nothing until metadata lists the blocks.
    let whole = |pushed: &Value| pushed["prefixes"][0]["blocks"] == 15 && pushed["prefixes"][0]["missing"] == 0;
    await_that("it is pushed", || Ok(cluster.operator(&push).ok().filter(whole))).unwrap();
    let loaded = ask(&cluster, 2, &prompt);
    assert_eq!((&loaded["host"], &loaded["computed"]), (&json!(960), &json!(40)), "{loaded}");
    assert_eq!(loaded["verified_bytes"], 960 * 256, "every byte was compared");
}

/// Sends a prompt, and returns where the engine got its blocks from.
fn ask(cluster: &Cluster, engine: u8, prompt: &[u32]) -> Value {
    let body = json!({ "model": "sim-8b", "prompt": prompt, "max_tokens": 1 });
    let (status, answer) = post(&format!("{}/v1/completions", cluster.engine(engine)), &body).unwrap();
    assert_eq!(status, 200, "{answer}");
    answer["usage"]["weft"].clone()
}
