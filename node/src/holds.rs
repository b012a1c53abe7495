//! Asks a node which of some blocks it has. The directory cannot tell that of a tier that lists only a sample.

use serde::{Deserialize, Serialize};
use weft_transport::{Refusal, RefusalCode};
use weft_types::{BlockHash, control_message, methods};

use crate::tiers::Tiers;

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns the tiers that have each block. For nodes and operators.
    pub Holds = 78, "holds": HoldsRequest => HoldsResponse {
        const REQUEST_BYTES_MAX: usize = (HoldsRequest::BLOCKS_MAX + 1) * size_of::<BlockHash>();
    };
}

/// Request of [`Holds`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HoldsRequest {
    /// In any order.
    pub blocks: Vec<BlockHash>,
}

/// Answer to a [`HoldsRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HoldsResponse {
    /// For each block of the request.
    pub blocks: Vec<Presence>,
}

/// The tiers of a node that have a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Presence {
    /// Host memory has it.
    pub host: bool,
    /// The disk has it.
    pub disk: bool,
}

control_message!(HoldsRequest, HoldsResponse);

impl HoldsRequest {
    /// Most blocks in one request: 4,096, which take less than a millisecond to look up.
    pub const BLOCKS_MAX: usize = 4096;
}

impl Presence {
    /// Whether the node can serve the block.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        self.host || self.disk
    }
}

/// Answers a request. This does not count as a use of the blocks.
pub(crate) fn holds(tiers: &Tiers, request: &HoldsRequest) -> Result<HoldsResponse, Refusal> {
    if request.blocks.len() > HoldsRequest::BLOCKS_MAX {
        let message = format!("{} blocks: at most {} in one request", request.blocks.len(), HoldsRequest::BLOCKS_MAX);
        return Err(Refusal::new(RefusalCode::BadRequest, message));
    }
    let arenas = tiers.arenas.all();
    let disk = tiers.disk.as_ref().and_then(|disk| disk.readable());
    let presence = |block| Presence {
        host: arenas.iter().any(|arena| arena.tier().lists(block)),
        disk: disk.as_ref().is_some_and(|disk| disk.contains(block)),
    };
    Ok(HoldsResponse { blocks: request.blocks.iter().map(presence).collect() })
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        assert_eq!(
            encode(&HoldsRequest { blocks: vec![BlockHash::from_bytes([7; 32])] }),
            [&[1][..], &[7; 32]].concat()
        );
        let blocks = vec![Presence { host: true, disk: false }, Presence { host: false, disk: true }];
        assert_eq!(encode(&HoldsResponse { blocks }), [2, 1, 0, 0, 1]);
    }
}
