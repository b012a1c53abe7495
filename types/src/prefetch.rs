//! Prefetch hints, which a router sends to a node when it has routed a request to an engine there.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{BlockHash, ContractId, NodeId, Owner, control_message, methods};

// Method numbers 60 to 79 belong to the node.
methods! {
    /// Tells a node which blocks one of its engines will request next. For routers. The node responds before it fetches
    /// anything.
    pub Prefetch = 65, "prefetch": PrefetchRequest => () {
        const REQUEST_BYTES_MAX: usize = (PrefetchRequest::BLOCKS_MAX + 16) * size_of::<BlockHash>();
    };
    /// Asks a node how fast it has lately fetched blocks of a contract from other nodes. For routers. Nodes of commit
    /// f29358a9 refuse it.
    pub AskFetchSpeed = 75, "fetch_speed": FetchSpeedRequest => FetchSpeedResponse;
}

/// The blocks whose speed is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FetchSpeedRequest {
    /// Their contract.
    pub contract: ContractId,
}

/// The speed of whole fetches, over all their streams and peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FetchSpeedResponse {
    /// `None` if the node has not fetched enough in the last half minute.
    pub tokens_per_second: Option<u32>,
}

/// Blocks of a prompt that an engine will request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PrefetchRequest {
    /// Contract of the blocks.
    pub contract: ContractId,
    /// The blocks in prompt order, beginning with the first that the engine does not have.
    pub blocks: Vec<BlockHash>,
    /// Owner of the blocks.
    pub owner: Owner,
    /// Other nodes that have all of these blocks, each with the address where it serves them: first the one on which
    /// the routing decision was based, then others that can share the load. If empty, the node looks them up in the
    /// directory.
    pub peers: Vec<(NodeId, SocketAddr)>,
}

impl PrefetchRequest {
    /// Maximum number of blocks in one message: 4,096, a prompt of 262,144 tokens in blocks of 64.
    pub const BLOCKS_MAX: usize = 4096;
    /// Maximum number of peers in one message: 3, as many as a node fetches from at once.
    pub const PEERS_MAX: usize = 3;
}

control_message!(PrefetchRequest, FetchSpeedRequest, FetchSpeedResponse);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::rpc::{Message, Method};
    use crate::{Contract, Name};

    #[test]
    fn messages_keep_their_bytes() {
        let contract = Contract::default().id();
        let of = |blocks, peers| PrefetchRequest {
            contract,
            blocks: vec![BlockHash::from_bytes([7; 32]); blocks],
            owner: Owner::from_bytes([0xbb; 8]),
            peers,
        };
        // Contract; number of blocks and their hashes; owner; number of peers, each with name and address.
        let peers = [&[1_u8, 2][..], b"n1", &[0, 127, 0, 0, 1, 9]].concat();
        assert_eq!(
            of(2, vec![("n1".parse().unwrap(), "127.0.0.1:9".parse().unwrap())]).encode(),
            [encode(&contract), vec![2], vec![7; 64], vec![0xbb; 8], peers].concat()
        );
        let peer = ("n".repeat(Name::LEN_MAX).parse().unwrap(), "[2001:db8::1]:65535".parse().unwrap());
        let longest = of(PrefetchRequest::BLOCKS_MAX, vec![peer; PrefetchRequest::PEERS_MAX]);
        assert!(longest.encode().len() <= Prefetch::REQUEST_BYTES_MAX);
    }
}
