//! Tenants of a sharing group hit the public prefixes of the group, and nothing else of each other.

use serde_json::json;
use weft_cluster_tests::{Cluster, await_that, post_as};

const SYSTEM: &str = "You answer questions of those who run a cluster, shortly, with the command that shows it. ";

#[test]
fn tenants_share_what_is_public_and_nothing_else() {
    let cluster = Cluster::start(&[]).unwrap();
    let system = SYSTEM.repeat(40);
    let file = cluster.state().join("system.txt");
    std::fs::write(&file, &system).unwrap();
    cluster.operator(&["tenant", "group", "add", "docs"]).unwrap();
    let public = cluster
        .operator(&["tenant", "group", "publish", "docs", "system", "--prompt", file.to_str().unwrap()])
        .unwrap();
    let keys = ["one", "two", "stranger"].map(|tenant| {
        cluster.operator(&["tenant", "add", tenant]).unwrap();
        if tenant != "stranger" {
            cluster.operator(&["tenant", "group", "join", "docs", tenant]).unwrap();
        }
        cluster.operator(&["tenant", "key", "add", tenant, tenant]).unwrap()["secret"].as_str().unwrap().to_owned()
    });
    let public_tokens = public["blocks"].as_u64().unwrap() * 64;
    assert!(public_tokens > 500, "{public}");
    let cached = |key: &str, number: u32| -> anyhow::Result<Option<u64>> {
        let prompt = format!("{system} {}", format!("And what did upgrade {number} change? ").repeat(40));
        let body = json!({ "model": "sim-8b", "prompt": prompt, "max_tokens": 1 });
        let (status, answer) = post_as(&format!("{}/v1/completions", cluster.router()), key, &body)?;
        let cached = || answer["usage"]["prompt_tokens_details"]["cached_tokens"].as_u64();
        // A key is accepted once the router has learnt of it.
        Ok((status == 200).then(cached).flatten())
    };
    let [one, two, stranger] = &keys;
    await_that("their keys count", || Ok(cached(one, 0)?.and(cached(two, 0)?))).unwrap();
    let mut number = 0;
    await_that("the second hits all that is public", || {
        // Both tenants send the same new prompt.
        number += 1;
        cached(one, number)?;
        let found = cached(two, number)?.unwrap();
        assert!(found <= public_tokens, "{found} of {public_tokens}: what comes after it is the other's");
        Ok((found == public_tokens).then_some(()))
    })
    .unwrap();
    assert_eq!(await_that("the stranger is answered", || cached(stranger, number)).unwrap(), 0);
}
