//! What two nodes tell each other over mutual TLS, so that one can read from the other.

use serde::{Deserialize, Serialize};
use weft_types::{BlockHash, Checksum, control_message, methods};

// Method numbers 90 to 99 belong to the transport. Nodes without RDMA refuse these.
methods! {
    /// Has the holder create a queue pair for the reader's. It has one item, and the queue pair lasts as long as it does.
    pub(crate) Connect = 92, "rdma_connect": ConnectRequest => Accepted;
    /// Has the holder pin blocks. It has one item, and the pins last as long as it does.
    pub(crate) Lend = 93, "rdma_lend": LendRequest => Loan;
}

/// How a queue pair is reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct QueuePairAddress {
    pub(crate) is_roce: bool,
    pub(crate) gid: [u8; 16],
    pub(crate) lid: u16,
    /// Of its port, as `enum ibv_mtu`.
    pub(crate) mtu: u32,
    pub(crate) number: u32,
    /// Sequence number of its first packet.
    pub(crate) first_packet: u32,
}

/// Registered memory of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) address: u64,
    pub(crate) key: u32,
}

/// The reader's queue pair.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ConnectRequest {
    /// Place of its port among the reader's.
    pub(crate) position: u32,
    pub(crate) address: QueuePairAddress,
}

/// The holder's queue pair.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Accepted {
    /// Place of its port among the holder's, and the port's name.
    pub(crate) position: u32,
    pub(crate) name: String,
    pub(crate) address: QueuePairAddress,
    /// What the reader may read to prove the path.
    pub(crate) probe: Location,
}

/// Blocks that the reader wants.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LendRequest {
    /// As in [`Accepted`].
    pub(crate) position: u32,
    pub(crate) blocks: Vec<BlockHash>,
    pub(crate) block_bytes: u64,
}

impl LendRequest {
    /// Most blocks of this size in one request: 512, and no more than 256 MiB, but at least one.
    pub(crate) fn blocks_max(block_bytes: u64) -> usize {
        ((256 << 20) / block_bytes.max(1)).clamp(1, 512) as usize
    }
}

/// The leading blocks of a request that the holder has in registered memory, with their checksums.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Loan(pub(crate) Vec<(Location, Checksum)>);

control_message!(ConnectRequest, Accepted, LendRequest, Loan);

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let address = QueuePairAddress { is_roce: true, gid: [7; 16], lid: 2, mtu: 3, number: 4, first_packet: 5 };
        let encoded = [&[1][..], &[7; 16], &[2, 3, 4, 5]].concat();
        let probe = Location { address: 8, key: 9 };
        assert_eq!(encode(&ConnectRequest { position: 6, address }), [&[6], &encoded[..]].concat());
        let accepted = Accepted { position: 6, name: "a".to_owned(), address, probe };
        assert_eq!(encode(&accepted), [&[6, 1, b'a'], &encoded[..], &[8, 9]].concat());
        assert_eq!(encode(&LendRequest { position: 1, blocks: Vec::new(), block_bytes: 2 }), [1, 0, 2]);
        let checksum = Checksum::from_u64(3);
        assert_eq!(encode(&Loan(vec![(probe, checksum)])), [&[1, 8, 9], &encode(&checksum)[..]].concat());
    }
}
