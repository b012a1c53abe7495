//! Checks whether the nodes' disks and their bucket can hold as much as they are configured to.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use weft_node::{AskShortfalls, Shortfall};
use weft_transport::Fabric;
use weft_types::{NodeId, NodeSpec};

use super::cluster::NODE_WITHIN;
use super::finding::Finding;
use crate::cluster::target;

/// Asks the nodes. Those that fall short for the same reason are one finding.
pub(super) async fn check(fabric: &Fabric, nodes: &[&NodeSpec]) -> Vec<Finding> {
    let ask = async |node: &&NodeSpec| {
        // A node of an earlier release does not know the question, and one that does not answer is a finding of its own.
        let answer = fabric.call::<AskShortfalls>(&target(node), &(), NODE_WITHIN).await;
        (node.id.clone(), answer.map(|answer| answer.all).unwrap_or_default())
    };
    findings(join_all(nodes.iter().map(ask)).await)
}

fn findings(answers: Vec<(NodeId, Vec<Shortfall>)>) -> Vec<Finding> {
    let mut by_remedy = BTreeMap::<String, Vec<String>>::new();
    for (node, shortfalls) in answers {
        for Shortfall { seen, remedy } in shortfalls {
            by_remedy.entry(remedy).or_default().push(format!("{node}, {seen}"));
        }
    }
    by_remedy.into_iter().map(|(remedy, seen)| Finding::poor("tiers", seen.join("; "), remedy)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_remedy_are_one_finding() {
        let node = |name: &str, remedy: &str| {
            (name.parse().unwrap(), vec![Shortfall { seen: "/a: full".to_owned(), remedy: remedy.to_owned() }])
        };
        let found = findings(vec![node("n1", "free"), node("n2", "raise"), node("n3", "free")]);
        let found: Vec<_> = found.iter().map(|finding| (&*finding.seen, &*finding.remedy)).collect();
        assert_eq!(found, [("n1, /a: full; n3, /a: full", "free"), ("n2, /a: full", "raise")]);
    }
}
