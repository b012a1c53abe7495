//! Serves blocks to peers: those of the arenas are pinned while they are sent, and those of the disk tier are read into
//! a buffer.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use weft_store::disk::{DiskTier, PageBuffer};
use weft_transport::{BlockBytes, BlockRefusal, BlockSource, Loading, Peer};
use weft_types::{BlockHash, Checksum};

use crate::arenas::Arenas;
use crate::disk::Disk;
use crate::metrics::Metrics;
use crate::recall::recall;
use crate::test_block;

/// Memory for blocks that are read from disk for peers, in MiB: 128 for those whose turn it is, enough for fifty streams, and
/// as much for those after them. It is separate from the arenas, so that peers do not evict blocks of engines.
const BUFFER_MIB: u32 = 128;

/// Both in bytes.
pub(crate) fn memory() -> u64 {
    u64::from(2 * BUFFER_MIB) << 20
}

fn buffer_mib(block_bytes: u64) -> u32 {
    u32::try_from(block_bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX).min(BUFFER_MIB)
}

/// The host and disk tiers as peers see them. Look-ups compare all 32 bytes of a hash, while the directory stores only
/// 16.
#[derive(Debug)]
pub(crate) struct ServedBlocks {
    arenas: Arc<Arenas>,
    disk: Option<Arc<Disk>>,
    buffers: Arc<Semaphore>,
    /// Nobody waits for these, since a stream keeps them while it waits for one of the others.
    buffers_ahead: Arc<Semaphore>,
    metrics: Metrics,
}

/// A block that was read from disk. Dropping it returns its share of the memory.
struct Buffer {
    pages: PageBuffer,
    bytes: usize,
    _share: OwnedSemaphorePermit,
}

impl ServedBlocks {
    /// Serves blocks of the arenas and the disk tier.
    pub(crate) fn new(arenas: Arc<Arenas>, disk: Option<Arc<Disk>>, metrics: Metrics) -> Self {
        let buffers = || Arc::new(Semaphore::new(BUFFER_MIB as usize));
        Self { arenas, disk, buffers: buffers(), buffers_ahead: buffers(), metrics }
    }

    fn served(&self, block_bytes: u64) {
        self.metrics.served_blocks.inc();
        self.metrics.served_bytes.inc_by(block_bytes);
    }

    fn is_on_disk(&self, block: &BlockHash) -> bool {
        self.disk.as_ref().and_then(|disk| disk.readable()).is_some_and(|tier| tier.contains(block))
    }

    /// Begins to read a block. `None` if it is not there, or if too many reads are queued.
    fn read_from_disk(&self, block: BlockHash, block_bytes: u64, share: OwnedSemaphorePermit) -> Option<Loading<'_>> {
        let disk = self.disk.as_ref()?;
        let bytes = usize::try_from(block_bytes).ok()?;
        let (done, read) = oneshot::channel::<Option<(PageBuffer, Checksum)>>();
        let queued = disk.read(&block, block_bytes, move |tier: &DiskTier| {
            if done.is_closed() {
                return false;
            }
            let mut pages = PageBuffer::new(0);
            let found = tier.read_any(&block, block_bytes, &mut pages).map(|checksum| (pages, checksum));
            let went_well = found.is_some();
            // The peer may have given up.
            drop(done.send(found));
            went_well
        });
        queued?;
        Some(Box::pin(async move {
            let (pages, checksum) = read.await.ok().flatten().ok_or(BlockRefusal::Gone)?;
            self.served(block_bytes);
            Ok(BlockBytes { bytes: Bytes::from_owner(Buffer { pages, bytes, _share: share }), checksum })
        }))
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.pages.bytes()[..self.bytes]
    }
}

impl BlockSource for ServedBlocks {
    fn read(&self, peer: &Peer, block: &BlockHash, block_bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        let Some((arena, pinned)) = self.arenas.pin(block) else {
            return test_block::read(block, block_bytes).ok_or(BlockRefusal::Gone);
        };
        if arena.region().geometry().block_bytes != block_bytes {
            return Err(BlockRefusal::WrongLayout);
        }
        let checksum = pinned.checksum();
        let bytes = pinned.into_bytes().map_err(|error| {
            tracing::error!(%error, peer = %peer.name, ?block, "a complete block is being written: not served");
            BlockRefusal::Gone
        })?;
        arena.tier().cede(&block.index_key());
        self.served(block_bytes);
        Ok(BlockBytes { bytes: Bytes::from_owner(bytes), checksum })
    }

    fn load<'a>(&'a self, peer: &'a Peer, block: &'a BlockHash, block_bytes: u64) -> Loading<'a> {
        Box::pin(async move {
            if self.is_on_disk(block)
                && let Ok(share) = Arc::clone(&self.buffers).acquire_many_owned(buffer_mib(block_bytes)).await
                && let Some(reading) = self.read_from_disk(*block, block_bytes, share)
            {
                return reading.await;
            }
            // The peer did not have it prepared, or it has lost its slot since.
            for arena in self.arenas.all() {
                recall(&arena, &[block.index_key()], drop).await;
            }
            self.read(peer, block, block_bytes)
        })
    }

    fn load_ahead(&self, block: &BlockHash, block_bytes: u64) -> Option<Loading<'_>> {
        if !self.is_on_disk(block) || self.arenas.pin(block).is_some() {
            return None;
        }
        let share = Arc::clone(&self.buffers_ahead).try_acquire_many_owned(buffer_mib(block_bytes)).ok()?;
        self.read_from_disk(*block, block_bytes, share)
    }
}
