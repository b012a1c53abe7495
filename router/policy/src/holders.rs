//! The nodes that hold a prompt's prefix. They are searched once for all endpoints, because a system prompt that all
//! requests share is on every node.

use weft_types::NodeId;

use crate::Overlap;

/// The nodes that hold the most of a prompt under one model key.
#[derive(Debug)]
pub(crate) struct Holders<'c> {
    /// Tokens of each node, sorted by node.
    nodes: &'c [(NodeId, u32)],
    /// The node with the longest prefix (if several have it, the one whose link is free first), and the second best,
    /// for endpoints on the best node itself. Each with its tokens, and the seconds until its link is free.
    best: [Option<(&'c NodeId, u32, f64)>; 2],
}

impl<'c> Holders<'c> {
    /// `sends_in`: seconds until a node could begin to send.
    pub(crate) fn new(nodes: &'c [(NodeId, u32)], sends_in: impl Fn(&NodeId) -> f64) -> Self {
        debug_assert!(nodes.is_sorted(), "endpoints find their node by binary search");
        let mut best: [Option<(&NodeId, u32, f64)>; 2] = [None; 2];
        for (node, tokens) in nodes.iter().filter(|(_, tokens)| *tokens > 0) {
            let free_in = sends_in(node);
            let better = |than: Option<(&NodeId, u32, f64)>| {
                than.is_none_or(|(_, most, other)| *tokens > most || (*tokens == most && free_in < other))
            };
            if better(best[0]) {
                best = [Some((node, *tokens, free_in)), best[0]];
            } else if better(best[1]) {
                best[1] = Some((node, *tokens, free_in));
            }
        }
        Self { nodes, best }
    }

    /// Whether they were made of this very slice.
    pub(crate) fn are(&self, nodes: &[(NodeId, u32)]) -> bool {
        std::ptr::eq(self.nodes, nodes)
    }

    /// Tokens of the prompt that an endpoint with this `node` need not compute, and the node that it would fetch from.
    pub(crate) fn overlap(&self, node: Option<&NodeId>, device_tokens: u32) -> (Overlap, Option<NodeId>) {
        let Some(own) = node else {
            return (Overlap { device_tokens, ..Overlap::default() }, None);
        };
        let local_tokens = self.nodes.binary_search_by(|(node, _)| node.cmp(own)).map_or(0, |at| self.nodes[at].1);
        let peer = self.best.iter().flatten().find(|(node, ..)| *node != own);
        let overlap = Overlap { device_tokens, local_tokens, peer_tokens: peer.map_or(0, |(_, tokens, _)| *tokens) };
        (overlap, peer.map(|(node, ..)| (*node).clone()))
    }
}
