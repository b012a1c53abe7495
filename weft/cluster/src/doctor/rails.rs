//! Checks the rails of nodes that have some: their devices, and whether they reach those of other nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use weft_node::{CheckRails, RailsRequest, RailsResponse};
use weft_transport::{Fabric, PathCheck};
use weft_types::{NodeId, NodeSpec};

use super::finding::{Finding, State};
use crate::cluster::target;

/// Each node tries the next ones in the roster. With two, a fault shows at which end it is.
const PEERS: usize = 2;

/// Longer than a node's probes take to give up.
const WITHIN: Duration = Duration::from_secs(8);

/// The answer of one node.
struct Checked<'a> {
    node: &'a NodeId,
    peers: Vec<(NodeId, std::net::SocketAddr)>,
    response: RailsResponse,
}

/// No findings if no node has rails.
pub(super) async fn check(fabric: &Fabric, nodes: &[&NodeSpec]) -> Vec<Finding> {
    let ask = async |(at, node): (usize, &&NodeSpec)| {
        let next = nodes.iter().cycle().skip(at + 1).take(PEERS.min(nodes.len() - 1));
        let request = RailsRequest { peers: next.map(|peer| (peer.id.clone(), peer.bulk)).collect() };
        // A node of an earlier release does not know the question, and one that does not answer is a finding of its own.
        let response = fabric.call::<CheckRails>(&target(node), &request, WITHIN).await.unwrap_or_default();
        Checked { node: &nodes[at].id, peers: request.peers, response }
    };
    let all = join_all(nodes.iter().enumerate().map(ask)).await;
    [of_devices(&all), of_rdma(&all), of_paths(&all), of_routes(&all)].into_iter().flatten().collect()
}

fn of_devices(all: &[Checked<'_>]) -> Option<Finding> {
    let problems =
        all.iter().flat_map(|one| one.response.problems.iter().map(|problem| format!("{}: {problem}", one.node)));
    let problems: Vec<_> = problems.collect();
    let remedy = "blocks take a slower way until then (docs/network.md)";
    (!problems.is_empty()).then(|| Finding::poor("rail devices", problems.join("; "), remedy))
}

fn of_rdma(all: &[Checked<'_>]) -> Option<Finding> {
    let having: Vec<_> = all.iter().filter(|one| !one.response.ports.is_empty()).collect();
    let first = having.first()?;
    let ports = || having.iter().flat_map(|one| one.response.ports.iter().map(|(port, mtu)| (one.node, port, *mtu)));
    let largest = ports().map(|(.., mtu)| mtu).max()?;
    let smaller = ports().filter(|(.., mtu)| *mtu < largest);
    let smaller: Vec<_> =
        smaller.map(|(node, port, mtu)| format!("{node}: {port} has the MTU {mtu}, others {largest}")).collect();
    let examples: Vec<_> = first.response.ports.iter().map(|(port, _)| port.as_str()).collect();
    let registered_mib = having.iter().map(|one| one.response.registered_bytes >> 20).sum::<u64>();
    let seen = format!(
        "{} ports at {} nodes, MTU {largest}, {registered_mib} MiB registered, not encrypted; {} has {}",
        ports().count(),
        having.len(),
        first.node,
        examples.join(", ")
    );
    let remedy =
        "a connection uses the smaller MTU of its ends: give all cards and switches the same, for RoCE at least 4200";
    Some(Finding::ok("rdma", seen).unless(State::Poor, &smaller, remedy))
}

fn of_paths(all: &[Checked<'_>]) -> Option<Finding> {
    let mut open = 0;
    let mut closed = Vec::new();
    for Checked { node, peers, response } in all {
        for ((peer, _), paths) in peers.iter().zip(&response.paths) {
            for PathCheck { rail, far } in paths {
                match far {
                    Ok(_) => open += 1,
                    Err(why) => closed.push(format!("{rail} of {node} does not reach {peer}: {why}")),
                }
            }
        }
    }
    let remedy = "blocks take the other rails. Check the link, that both nodes list their rails in the same order, and that \
                  firewalls allow the port of `bulk` on each";
    let seen = format!("{open} paths between neighbours in the roster carry blocks");
    (open + closed.len() > 0).then(|| Finding::ok("rails", seen).unless(State::Poor, &closed, remedy))
}

fn of_routes(all: &[Checked<'_>]) -> Option<Finding> {
    let shared: BTreeSet<_> = all.iter().filter_map(|one| one.response.shared_network.as_deref()).collect();
    let seen = format!("several rails of a node are in {}", Vec::from_iter(shared.iter().copied()).join(", "));
    let remedy = "Linux sends over one card only, unless the host routes by source address (docs/network.md#several-nics). \
                  If it does, ignore this";
    (!shared.is_empty()).then(|| Finding::poor("rail routes", seen, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_path_and_a_smaller_mtu_are_named_with_their_node() {
        let [a, b]: [NodeId; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        let checked = |node, peer: &NodeId, mtu, far| Checked {
            node,
            peers: vec![(peer.clone(), ([10, 0, 0, 1], 7412).into())],
            response: RailsResponse {
                ports: vec![("mlx5_0:1".to_owned(), mtu)],
                paths: vec![vec![PathCheck { rail: "mlx5_0:1".to_owned(), far }]],
                ..RailsResponse::default()
            },
        };
        let all =
            [checked(&a, &b, 4096, Ok("mlx5_0:1".to_owned())), checked(&b, &a, 1024, Err("no answer".to_owned()))];
        assert_eq!(of_paths(&all).unwrap().seen, "mlx5_0:1 of b does not reach a: no answer");
        assert_eq!(of_rdma(&all).unwrap().seen, "b: mlx5_0:1 has the MTU 1024, others 4096");
        assert_eq!([of_paths(&all[..1]), of_rdma(&all[..1])].map(|found| found.unwrap().state), [State::Good; 2]);
        let plain = [Checked { node: &a, peers: Vec::new(), response: RailsResponse::default() }];
        assert!([of_devices(&plain), of_rdma(&plain), of_paths(&plain), of_routes(&plain)].iter().all(Option::is_none));
    }
}
