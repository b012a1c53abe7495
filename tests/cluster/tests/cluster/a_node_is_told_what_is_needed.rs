//! If a request goes to an engine whose node lacks its prefix, the router tells the node, which fetches the prefix
//! before the engine asks for it.

use std::thread;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, await_that, get, post};

/// Full blocks of the prompt.
const BLOCKS: u64 = 31;

/// Waits until a page of metrics has this line.
fn await_metric(url: &str, line: &str) {
    await_that(line, || Ok(get(url)?.1.lines().any(|there| there == line).then_some(()))).unwrap();
}

/// Sends a prompt, and returns where the engine got its blocks from.
fn ask(server: &str) -> Value {
    let prompt: Vec<u32> = (300..300 + 2000).collect();
    let body = json!({ "model": "sim-8b", "prompt": prompt, "max_tokens": 1 });
    let (status, answer) = post(&format!("{server}/v1/completions"), &body).unwrap();
    assert_eq!(status, 200, "{answer}");
    answer["usage"]["weft"].clone()
}

#[test]
fn a_prefix_is_fetched_from_another_node_before_the_engine_asks() {
    // Computing takes five seconds, so a fetch is always preferred, and a load may take as long.
    let cluster = Cluster::start(&["--prefill", "400"]).unwrap();
    // Engines 1 and 3 are at node 1, which stores the prompt. Engines 2 and 4 are at node 2.
    assert_eq!(ask(&cluster.engine(1))["computed"], 2000);
    let held = |status: &Value| (status["tiers"]["host"]["blocks"].as_u64()? >= BLOCKS).then_some(());
    cluster.await_status("the blocks are in the index", held).unwrap();
    for engine in ["engine-1", "engine-3", "engine-4"] {
        cluster.kill(engine).unwrap();
    }
    await_metric(&format!("{}/metrics", cluster.router_admin()), "weft_router_endpoints{state=\"healthy\"} 1");

    // A frozen engine cannot ask its node for blocks.
    cluster.pause("engine-2").unwrap();
    let answered = thread::spawn({
        let router = cluster.router();
        move || ask(&router)
    });
    let node = format!("http://{}.22:7411/metrics", cluster.subnet());
    await_metric(&node, &format!("weft_node_prefetched_blocks_total {BLOCKS}"));
    cluster.resume("engine-2").unwrap();
    let loaded = answered.join().unwrap();
    // They are in memory by now, but count under the place that had them.
    assert_eq!((&loaded["peer"], &loaded["host"]), (&json!(BLOCKS * 64), &json!(0)), "{loaded}");
}
