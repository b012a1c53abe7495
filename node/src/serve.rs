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

/// Memory for blocks that are read from disk for peers, in MiB: 256, enough for a hundred streams. It is separate from
/// the arenas, so that peers do not evict blocks of engines.
const BUFFER_MIB: u32 = 256;

/// The same in bytes.
pub(crate) fn memory() -> u64 {
    u64::from(BUFFER_MIB) << 20
}

/// The host and disk tiers as peers see them. Look-ups compare all 32 bytes of a hash, while the directory stores only
/// 16.
#[derive(Debug)]
pub(crate) struct ServedBlocks {
    arenas: Arc<Arenas>,
    disk: Option<Arc<Disk>>,
    buffers: Arc<Semaphore>,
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
        Self { arenas, disk, buffers: Arc::new(Semaphore::new(BUFFER_MIB as usize)), metrics }
    }

    fn served(&self, block_bytes: u64) {
        self.metrics.served_blocks.inc();
        self.metrics.served_bytes.inc_by(block_bytes);
    }

    /// `None` if the block is not there or damaged, or if too many reads are queued.
    async fn read_from_disk(&self, block: BlockHash, block_bytes: u64) -> Option<BlockBytes> {
        let disk = self.disk.as_ref()?;
        disk.readable().filter(|tier| tier.contains(&block))?;
        let mib = u32::try_from(block_bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX).min(BUFFER_MIB);
        let share = Arc::clone(&self.buffers).acquire_many_owned(mib).await.ok()?;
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
        let (pages, checksum) = read.await.ok()??;
        let buffer = Buffer { pages, bytes: usize::try_from(block_bytes).ok()?, _share: share };
        self.served(block_bytes);
        Some(BlockBytes { bytes: Bytes::from_owner(buffer), checksum })
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.pages.bytes()[..self.bytes]
    }
}

impl BlockSource for ServedBlocks {
    fn read(&self, peer: &Peer, block: &BlockHash, block_bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        let (arena, pinned) = self.arenas.pin(block).ok_or(BlockRefusal::Gone)?;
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
            if let Some(bytes) = self.read_from_disk(*block, block_bytes).await {
                return Ok(bytes);
            }
            // The peer did not have it prepared, or it has lost its slot since.
            for arena in self.arenas.all() {
                recall(&arena, &[block.index_key()], drop).await;
            }
            self.read(peer, block, block_bytes)
        })
    }
}
