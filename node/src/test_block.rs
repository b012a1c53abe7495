//! A block that every node has, by which operators try the way between two nodes before any engine has stored one. It
//! travels as all blocks do, and takes no slot.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use weft_transport::{BlockBytes, BlockRefusal, BlockSink, Carrier, FetchRequest, Rails, Target};
use weft_types::{BlockHash, Checksum, NodeId, Role, control_message, methods};

/// Nobody can find tokens with this hash.
const HASH: BlockHash = BlockHash::from_bytes(*b"weft's block for tests of a link");
/// Many full packets, which a wrong MTU does not let through.
const BYTES: u64 = 256 << 10;

methods! {
    /// Has a node fetch the test block from a peer. For operators.
    pub TestFetch = 109, "test_fetch": TestFetchRequest => TestFetchResponse;
}

impl TestFetch {
    /// Longest time of the fetch, enough to give up TCP and take QUIC.
    pub const WITHIN: Duration = Duration::from_secs(6);
}

/// Request of [`TestFetch`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TestFetchRequest {
    /// The peer.
    pub node: NodeId,
    /// Its address for blocks.
    pub bulk: SocketAddr,
}

/// Response of [`TestFetch`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TestFetchResponse {
    /// The block has arrived, with the right checksum.
    Fetched,
    /// The peer is of a release without such a block.
    Absent,
    /// Why it has not arrived.
    Failed(String),
}

control_message!(TestFetchRequest, TestFetchResponse);

/// The test block, if that is asked for.
pub(crate) fn read(block: &BlockHash, block_bytes: u64) -> Option<BlockBytes> {
    if *block != HASH || block_bytes != BYTES {
        return None;
    }
    let mut bytes = vec![0_u8; BYTES as usize];
    rand::fill(bytes.as_mut_slice());
    Some(BlockBytes { checksum: Checksum::of(&bytes), bytes: Bytes::from(bytes) })
}

/// Serves [`TestFetch`].
pub(crate) async fn fetch(rails: Rails, TestFetchRequest { node, bulk }: TestFetchRequest) -> TestFetchResponse {
    let peer = Target { addr: bulk, role: Role::Node, name: Some(node.name().clone()) };
    let request = FetchRequest { blocks: vec![HASH], block_bytes: BYTES, silence_max: Duration::MAX };
    match rails.fetch(peer, request, Box::new(Discard), TestFetch::WITHIN).await {
        Ok(summary) if summary.blocks == 1 => TestFetchResponse::Fetched,
        Ok(_) => TestFetchResponse::Absent,
        Err(error) => TestFetchResponse::Failed(error.to_string()),
    }
}

/// The transport verifies the checksum, and counts the block.
struct Discard;

impl BlockSink for Discard {
    fn chunk(&mut self, _index: usize, _offset: u64, _bytes: &[u8]) {}
    fn complete(&mut self, _index: usize, _checksum: Checksum) {}
    fn refused(&mut self, _index: usize, _refusal: BlockRefusal) {}
}
