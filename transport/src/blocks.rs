//! Fetching blocks: the request, the source on the server, and the sink on the client.

use std::fmt;
use std::future::{Future, ready};
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use weft_transport_proto::BlockRefusal;
use weft_types::{BlockHash, Checksum};

use crate::{FetchError, Peer, Target};

/// Blocks to fetch from one peer, in the order in which they should arrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    /// Hashes of the blocks, 1 to [`weft_transport_proto::FETCH_BLOCKS_MAX`].
    pub blocks: Vec<BlockHash>,
    /// Size of each block, in bytes. A peer that holds a block in another layout refuses it.
    pub block_bytes: u64,
    /// The fetch fails when nothing arrives for this long. With [`Duration::MAX`], only its deadline applies.
    pub silence_max: Duration,
}

/// A whole block at its source. `bytes` keeps the block pinned until it is sent, or over QUIC until it is acknowledged
/// (`Bytes::from_owner`).
#[derive(Clone, Debug)]
pub struct BlockBytes {
    /// All parts, in order.
    pub bytes: Bytes,
    /// Checksum that the writer computed at commit.
    pub checksum: Checksum,
}

/// A block that is being read from a slow tier.
pub type Loading<'a> = Pin<Box<dyn Future<Output = Result<BlockBytes, BlockRefusal>> + Send + 'a>>;

/// Where a server reads blocks from.
pub trait BlockSource: Send + Sync + 'static {
    /// Pins and returns a block of `block_bytes`. Called on a runtime thread, so it must not block.
    ///
    /// # Errors
    /// The block is not held, or has another size.
    fn read(&self, peer: &Peer, block: &BlockHash, block_bytes: u64) -> Result<BlockBytes, BlockRefusal>;

    /// Reads a block that [`BlockSource::read`] does not have from a slower tier such as disk, if the source has one.
    /// The future is dropped if the peer is gone first.
    fn load<'a>(&'a self, _peer: &'a Peer, _block: &'a BlockHash, _block_bytes: u64) -> Loading<'a> {
        Box::pin(ready(Err(BlockRefusal::Gone)))
    }

    /// Begins at once what [`BlockSource::load`] would do for a block whose turn comes soon. `None` if that is not needed, or
    /// would have to wait.
    fn load_ahead(&self, _block: &BlockHash, _block_bytes: u64) -> Option<Loading<'_>> {
        None
    }
}

/// Where a client writes the blocks that arrive. Called in order, from one task; it must not block.
pub trait BlockSink: Send {
    /// `bytes` at `offset` of block number `index` in the request. They are not verified until the block is complete.
    fn chunk(&mut self, index: usize, offset: u64, bytes: &[u8]);
    /// The whole block has arrived, and `checksum` matches its bytes.
    fn complete(&mut self, index: usize, checksum: Checksum);
    /// The block will not arrive. Discard any chunks of it that were passed before.
    fn refused(&mut self, index: usize, refusal: BlockRefusal);

    /// The memory of a block, for a device that writes into it instead of [`BlockSink::chunk`]. It must stay the block's
    /// until that is complete or refused, or the sink is dropped. `None`: only chunks are taken.
    fn memory(&mut self, _index: usize) -> Option<&mut [u8]> {
        None
    }

    /// A device has written so many further bytes into that memory.
    fn written(&mut self, _bytes: u64) {}
}

/// A fetch in progress. Dropping it cancels the fetch.
pub type Fetching = Pin<Box<dyn Future<Output = Result<FetchSummary, FetchError>> + Send>>;

/// A transport for blocks. [`crate::Lanes`] is one, over TCP and QUIC; [`crate::Rails`] uses several.
pub trait Carrier: fmt::Debug + Send + Sync + 'static {
    /// Number of concurrent fetches from one peer that it takes to fill a link.
    fn streams(&self) -> usize;

    /// Streams blocks from a peer into `sink`, in the order of the request, within `deadline`. The sink is dropped when
    /// the future resolves. Even if the fetch fails, blocks that were reported to the sink as complete stay complete.
    fn fetch(&self, to: Target, request: FetchRequest, sink: Box<dyn BlockSink>, deadline: Duration) -> Fetching;
}

/// Result of a fetch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchSummary {
    /// Number of complete blocks.
    pub blocks: usize,
    /// Size of these blocks together, in bytes.
    pub bytes: u64,
}
