//! A node's lookup of blocks to fetch, which also names the nodes that may have more than the directory lists.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft_index::Level;
use weft_types::{IndexKey, NodeId, control_message};

use super::HolderMatch;
use super::shard::control_request;

/// Request of [`super::method::Locate`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocateRequest {
    /// Keys of earlier blocks of the prompt, in order. Those of [`LocateRequest::trail`] are enough.
    pub before: Vec<IndexKey>,
    /// Keys of the consecutive blocks that are wanted.
    pub span: Vec<IndexKey>,
}

/// Answer to a [`LocateRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LocateResponse {
    /// Leading blocks of the span, longest match first, as in a lookup.
    pub matches: Vec<HolderMatch>,
    /// Other nodes that are worth asking, the most promising first.
    pub leads: Vec<Lead>,
}

/// A node with a sampled tier that may have as much of a span as any other.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lead {
    /// Name of the node.
    pub node: NodeId,
    /// Address at which it answers.
    pub fabric: SocketAddr,
    /// Address from which it serves blocks.
    pub bulk: SocketAddr,
}

impl LocateRequest {
    /// The last landmark of each level among these blocks, in their order.
    pub fn trail(blocks: impl DoubleEndedIterator<Item = IndexKey>) -> Vec<IndexKey> {
        let mut trail: Vec<IndexKey> = Vec::new();
        for key in blocks.rev() {
            if Level::of(&key) > trail.last().map_or(Level::ALL, Level::of) {
                trail.push(key);
            }
        }
        trail.reverse();
        trail
    }
}

control_request!(LocateRequest);
control_message!(LocateResponse);
