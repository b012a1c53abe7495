//! A long prompt for an engine that is busy decoding is computed by an engine at another node. The first engine loads
//! the stored blocks before it answers.

use std::thread;

use serde_json::json;
use weft_cluster_tests::{Cluster, await_that, metric, post};

/// Number of answers that keep engine 2 busy for two minutes.
const BUSY_WITH: u64 = 5;

#[test]
fn an_engine_that_decodes_loads_what_another_computed_for_it() {
    // Computing takes two seconds, and a load may take as long.
    let args = ["--prefill", "2000", "--device-tokens", "100000", "--prefill-engines", "1"];
    let cluster = Cluster::start(&args).unwrap();
    for engine in ["engine-3", "engine-4"] {
        cluster.kill(engine).unwrap();
    }
    let metrics = format!("{}/metrics", cluster.router_admin());
    let await_count = |series: &str, count: u64| {
        await_that(series, || Ok((metric(&metrics, series) == count).then_some(()))).unwrap();
    };
    await_count("weft_router_endpoints{state=\"healthy\"}", 2);
    let url = format!("{}/v1/completions", cluster.router());
    for first in 0..BUSY_WITH {
        let body = json!({"model": "sim-8b", "prompt": [first], "max_tokens": 15_000, "ignore_eos": true});
        let url = url.clone();
        // The request is not answered before the test ends.
        thread::spawn(move || post(&url, &body).is_ok());
    }
    await_count("weft_router_in_flight_requests{model=\"sim-8b\"}", BUSY_WITH);

    let mut prompt: Vec<u32> = (300..4000).collect();
    // On a machine that stalls for a moment, the router may learn too late of the stored blocks. Then try another
    // prompt.
    let loaded = await_that("a prompt is computed elsewhere", || {
        prompt[0] += 1;
        let (status, answer) = post(&url, &json!({"model": "sim-8b", "prompt": prompt, "max_tokens": 1}))?;
        assert_eq!(status, 200, "{answer}");
        let from = &answer["usage"]["weft"];
        Ok((from["computed"].as_u64() < Some(128)).then(|| from.clone()))
    });
    let loaded = loaded.unwrap();
    // All full blocks were loaded.
    assert_eq!((&loaded["device"], &loaded["verified_bytes"]), (&json!(0), &json!(57 * 64 * 256)), "{loaded}");
    // Kill the engines, so that the router does not wait for their answers when it stops.
    for engine in ["engine-1", "engine-2"] {
        cluster.kill(engine).unwrap();
    }
}
