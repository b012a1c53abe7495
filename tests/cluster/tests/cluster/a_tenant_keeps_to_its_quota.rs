//! If a tenant stores more than its quota, only its own blocks are evicted.

use std::time::Duration;

use serde_json::Value;
use weft_cluster_tests::{Cluster, await_that, engine, prompt};
use weft_node_client::NodeClient;
use weft_types::Owner;

const BLOCK_BYTES: u64 = 32 << 10;

/// Quota in the whole cluster, which is split between two nodes of the same size.
const QUOTA_BLOCKS: usize = 64;

/// Far longer than a load takes.
const LONG: Duration = Duration::from_secs(20);

#[test]
fn a_tenant_keeps_to_its_quota_and_leaves_others_alone() {
    let cluster = Cluster::start(&["--host-memory", "256MiB", "--contract-memory", "64MiB"]).unwrap();
    let quota = format!("host={}KiB", QUOTA_BLOCKS as u64 * BLOCK_BYTES / 1024);
    cluster.operator(&["tenant", "add", "acme", "--quota", &quota]).unwrap();
    let shown = || cluster.operator(&["tenant", "show", "acme"]).map(|shown| shown["nodes"]["node-1"].clone());
    let part = QUOTA_BLOCKS as u64 / 2 * BLOCK_BYTES;
    let knows = |node: &Value| node["quota"]["host"] == part;
    await_that("the node knows its part of the quota", || Ok(shown().ok().filter(knows))).unwrap();

    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let anybody = NodeClient::attach(engine(cluster.socket(1), BLOCK_BYTES)).await.unwrap();
        let acme = anybody.of(Owner::by_name(&"acme".parse().unwrap()));
        let others = prompt(1, QUOTA_BLOCKS);
        assert_eq!(anybody.store(&others, |_, slot| slot.fill(1)).await.stored, QUOTA_BLOCKS);
        for number in 2..8 {
            let stored = acme.store(&prompt(number, QUOTA_BLOCKS / 4), |_, slot| slot.fill(2)).await;
            assert_eq!(stored.refused, 0);
        }
        assert_eq!(shown().unwrap()["bytes"]["host"], part, "the tenant uses exactly its quota");
        assert_eq!(acme.load(&prompt(7, QUOTA_BLOCKS / 4), LONG).await.len(), QUOTA_BLOCKS / 4);
        assert_eq!(acme.load(&prompt(2, QUOTA_BLOCKS / 4), LONG).await.len(), 0, "its oldest blocks were evicted");
        assert_eq!(anybody.load(&others, LONG).await.len(), QUOTA_BLOCKS, "other blocks were not evicted");
    });
}
