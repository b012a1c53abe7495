//! The message that lodges blocks at another node, and its answer.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_store::Vacancy;
use weft_types::{BlockHash, Contract, Owner, control_message, methods};

// Procedures 118 and 119 are the node's, too.
methods! {
    /// Has a node fetch blocks into memory that it does not need. For nodes. Releases up to 03f06e94 refuse it.
    pub Lodge = 118, "lodge": LodgeRequest => LodgeResponse;
}

impl Lodge {
    /// Most blocks in a request: 512, as in one flight.
    pub const BLOCKS_MAX: usize = 512;

    /// Longest time for fetching them. A peer that hangs costs that much.
    pub(super) const WITHIN: Duration = Duration::from_secs(2);
}

/// Request of [`Lodge`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LodgeRequest {
    /// In full, since no engine may have told the lender of it.
    pub contract: Contract,
    /// The blocks with their owners, in the order in which they should be evicted. Empty to ask for the vacancy.
    pub blocks: Vec<(BlockHash, Owner)>,
    /// Address from which the caller serves them.
    pub bulk: SocketAddr,
    /// Digest of the clears that the caller's memory has had.
    pub clears: u64,
}

/// Answer to a [`LodgeRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LodgeResponse {
    /// Number of blocks that were fetched.
    pub fetched: u32,
    /// Positions of the blocks that the lender does not have.
    pub missing: Vec<u32>,
    /// What further blocks would get.
    pub vacancy: Vacancy,
    /// Whether the lender's own engines were fetching meanwhile.
    pub was_fetching: bool,
}

control_message!(LodgeRequest, LodgeResponse);

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;
    use crate::fixtures::contract;

    #[test]
    fn messages_keep_their_bytes() {
        let blocks = vec![(BlockHash::from_bytes([7; 32]), Owner::from_bytes([0xbb; 8]))];
        let request =
            LodgeRequest { contract: contract(1), blocks, bulk: "127.0.0.1:7412".parse().unwrap(), clears: 9 };
        // One block with its owner; an IPv4 address with its port, in two bytes; the digest.
        let rest = [&[1], &[7; 32][..], &[0xbb; 8], &[0, 127, 0, 0, 1, 251, 0xf4, 0x1c], &[9]].concat();
        assert_eq!(encode(&request), [encode(&contract(1)), rest].concat());
        let response =
            LodgeResponse { fetched: 3, missing: vec![1], vacancy: Vacancy::AfterGuests(5), was_fetching: true };
        assert_eq!(encode(&response), [3, 1, 1, 1, 5, 1]);
        assert_eq!([Vacancy::None, Vacancy::Free].map(|vacancy| encode(&vacancy)), [[0], [2]]);
    }
}
