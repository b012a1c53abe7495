//! What routers tell nodes about a prompt after its answer: that it will be needed again, or that a client asked to have
//! it kept.

use serde::{Deserialize, Serialize};

use crate::{ContractId, IndexKey, Owner, control_message, methods};

// Method numbers 60 to 79 belong to the node.
methods! {
    /// Tells a node that the blocks of a prompt will be needed again, or are to be kept. For routers. The release of
    /// commit 88fda913 refuses it.
    pub Keep = 69, "keep": KeepRequest => Kept {
        const REQUEST_BYTES_MAX: usize = (KeepRequest::BLOCKS_MAX + 16) * size_of::<IndexKey>();
    };
}

/// Blocks to keep.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeepRequest {
    /// Contract of the blocks.
    pub contract: ContractId,
    /// Owner of the blocks.
    pub owner: Owner,
    /// The blocks in prompt order, from its front. Some may not be stored yet.
    pub blocks: Vec<IndexKey>,
    /// For how many seconds a client asked to have them kept; for a session, within how many it is expected to go on.
    pub seconds: u32,
    /// A client asked to have them kept, which counts towards its tenant's budget: the number of blocks that other nodes
    /// keep for this owner on request. `None`: the session is expected to go on, and its blocks are evicted after others.
    pub promised_elsewhere: Option<u32>,
}

/// What a node keeps for the owner of a [`KeepRequest`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Kept {
    /// Leading blocks of the request that it keeps from now on.
    pub blocks: u32,
    /// Blocks that it keeps for this owner on a client's request, including these.
    pub promised: u32,
    /// Number of such blocks that the owner's tenant may have, over all nodes. Pinned blocks are subtracted already.
    pub budget: u32,
}

impl KeepRequest {
    /// Maximum number of blocks in one message: 16,384, a prompt of a million tokens in blocks of 64.
    pub const BLOCKS_MAX: usize = 16_384;
    /// Longest time for which blocks are kept: 24 hours, more than any API lets a client ask for.
    pub const SECONDS_MAX: u32 = 24 * 3600;
}

control_message!(KeepRequest, Kept);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::rpc::{Message, Method};
    use crate::{BlockHash, Contract};

    #[test]
    fn messages_keep_their_bytes() {
        let contract = Contract::default().id();
        let of = |blocks, seconds, promised_elsewhere| KeepRequest {
            contract,
            owner: Owner::from_bytes([0xbb; 8]),
            blocks: vec![BlockHash::from_bytes([7; 32]).index_key(); blocks],
            seconds,
            promised_elsewhere,
        };
        // Contract; owner; number of blocks and their keys; seconds; whether a client asked for it, and what it has elsewhere.
        let expected = [&encode(&contract)[..], &[0xbb; 8], &[2], &[7; 32], &[60, 1, 9]].concat();
        assert_eq!(of(2, 60, Some(9)).encode(), expected);
        assert_eq!(encode(&Kept { blocks: 2, promised: 3, budget: 4 }), [2, 3, 4]);
        let longest = of(KeepRequest::BLOCKS_MAX, KeepRequest::SECONDS_MAX, Some(u32::MAX));
        assert!(longest.encode().len() <= Keep::REQUEST_BYTES_MAX);
    }
}
