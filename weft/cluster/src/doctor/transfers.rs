//! Moves a block to each node from the next one in the roster.

use futures_util::future::join_all;
use weft_node::{TestFetch, TestFetchRequest, TestFetchResponse};
use weft_transport::Fabric;
use weft_types::NodeSpec;

use super::finding::{Finding, State};
use crate::cluster::target;

const OF: &str = "transfers";

/// A single node fetches from itself.
pub(super) async fn check(fabric: &Fabric, nodes: &[&NodeSpec]) -> Finding {
    let pairs: Vec<_> = nodes.iter().zip(nodes.iter().cycle().skip(1)).collect();
    let ask = async |(node, peer): &(&&NodeSpec, &&NodeSpec)| {
        let request = TestFetchRequest { node: peer.id.clone(), bulk: peer.bulk };
        fabric.call::<TestFetch>(&target(node), &request, 2 * TestFetch::WITHIN).await
    };
    let mut moved = 0;
    let mut failed = Vec::new();
    for ((node, peer), response) in pairs.iter().zip(join_all(pairs.iter().map(ask)).await) {
        match response {
            Ok(TestFetchResponse::Fetched) => moved += 1,
            Ok(TestFetchResponse::Failed(why)) => {
                failed.push(format!("{} cannot fetch from {}: {why}", node.id, peer.id))
            }
            // An earlier release. A node that does not respond is a finding of its own.
            Ok(TestFetchResponse::Absent) | Err(_) => {}
        }
    }
    if moved == 0 && failed.is_empty() {
        return Finding::skipped(OF, "this takes nodes of 0.2.0 or later");
    }
    let remedy = "engines compute what other hosts have. Allow the port of `bulk` (7412, TCP and UDP) between nodes";
    Finding::ok(OF, format!("{moved} of {} nodes have fetched a block from the next", nodes.len())).unless(
        State::Broken,
        &failed,
        remedy,
    )
}
