//! Reads one block of a pack directly into its slot.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use object_store::{GetOptions, GetRange};
use tokio::time::{Instant, timeout_at};
use weft_store::disk::format::{PAGE_BYTES, Page, RecordHeader, Space};
use weft_store::{ReservedSlot, Unreadable};
use weft_types::{BlockHash, Checksum};

use super::failure::{describe, is_of_one_object};
use super::tables::BucketPlace;
use super::{Objects, pack};

/// A store that has not answered within less time than this may still be healthy: 1 s, several times what an answer
/// takes.
pub(super) const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// The data differs from what was written.
const CORRUPT: Missed = Missed::Unreadable(Unreadable::Corrupt);

/// Why a block could not be read.
enum Missed {
    /// The pack no longer exists: another node deleted it.
    Gone,
    /// The pack exists but cannot be read, such as after it was moved to an archive.
    Closed(object_store::Error),
    /// The block was read but must not be served.
    Unreadable(Unreadable),
    /// The store failed.
    Failed(object_store::Error),
}

impl From<object_store::Error> for Missed {
    fn from(error: object_store::Error) -> Self {
        match error {
            object_store::Error::NotFound { .. } => Self::Gone,
            error if is_of_one_object(&error) => Self::Closed(error),
            error => Self::Failed(error),
        }
    }
}

impl Objects {
    /// Reads a block into a slot. On a miss (`None`), the slot's contents are undefined.
    pub(crate) async fn read(
        &self,
        block: &BlockHash,
        space: &Space,
        slot: &mut ReservedSlot,
        deadline: Instant,
    ) -> Option<Checksum> {
        let _permit = timeout_at(deadline, self.reads.acquire()).await.ok()?.ok()?;
        // `timeout_at` returns a permit that is free at once even after the deadline.
        let patience = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())?;
        // The breaker may have opened while this read waited for its permit.
        let place = self.packs.read().find(&block.index_key()).filter(|_| self.allows())?;
        match timeout_at(deadline, self.get(&place, block, space, slot)).await {
            Ok(Ok(checksum)) => {
                self.record_success();
                self.metrics.blocks.read.inc();
                self.metrics.bytes.read.inc_by(place.bytes.into());
                return Some(checksum);
            }
            Ok(Err(Missed::Gone)) => {
                self.metrics.blocks.gone.inc();
                self.packs.write().remove(&place.pack);
            }
            Ok(Err(Missed::Closed(error))) => {
                if self.log_limits.unread.is_due() {
                    tracing::warn!(pack = %place.pack, error = %describe(&error),
                        "object tier: a pack cannot be read: its blocks are treated as missing");
                }
                self.metrics.blocks.failed.inc();
                self.packs.write().hide(&place.pack);
            }
            Ok(Err(Missed::Unreadable(Unreadable::NoKey))) => self.metrics.blocks.locked.inc(),
            Ok(Err(Missed::Unreadable(Unreadable::OtherKey))) => {
                if self.log_limits.other_keys.is_due() {
                    tracing::warn!(?block, pack = %place.pack,
                        "object tier: ignoring blocks that were written with another master key, or without one. \
                         Further cases within a minute are only counted in the metrics");
                } else {
                    tracing::debug!(?block, pack = %place.pack, "object tier: a block was written with another key");
                }
                self.metrics.blocks.locked.inc();
                self.packs.write().forget(&block.index_key(), &place);
            }
            Ok(Err(Missed::Unreadable(Unreadable::Corrupt))) => {
                if self.log_limits.corrupt.is_due() {
                    tracing::error!(?block, pack = %place.pack,
                        "object tier: dropped a damaged block. Further cases within a minute are only counted in the \
                         metrics");
                }
                self.metrics.blocks.corrupt.inc();
                self.packs.write().forget(&block.index_key(), &place);
            }
            Ok(Err(Missed::Failed(error))) => {
                self.metrics.blocks.failed.inc();
                if self.record_timeout(ANSWERS_WITHIN) && self.log_limits.failing.is_due() {
                    tracing::warn!(error = %describe(&error),
                        "reading from the object store failed: not reading it for a while");
                }
            }
            Err(_) => {
                self.metrics.blocks.late.inc();
                if self.record_timeout(patience) && self.log_limits.failing.is_due() {
                    tracing::warn!("the object store does not answer: not reading it for a while");
                }
            }
        }
        None
    }

    async fn get(
        &self,
        place: &BucketPlace,
        block: &BlockHash,
        space: &Space,
        slot: &mut ReservedSlot,
    ) -> Result<Checksum, Missed> {
        let range = Some(GetRange::Bounded(pack::span(place.page, place.bytes)));
        let options = GetOptions { range, ..GetOptions::default() };
        let mut data = self.store.get_opts(&self.path(&place.pack), options).await?.into_stream();
        let (mut header, mut had): (Page, usize) = ([0; PAGE_BYTES], 0);
        while let Some(chunk) = data.next().await {
            let mut chunk = chunk?;
            if had < PAGE_BYTES {
                let first = chunk.split_to(chunk.len().min(PAGE_BYTES - had));
                header[had..had + first.len()].copy_from_slice(&first);
                had += first.len();
            }
            if !chunk.is_empty() {
                slot.write_at((had - PAGE_BYTES) as u64, &chunk).map_err(|_| CORRUPT)?;
                had += chunk.len();
            }
        }
        let record = pack::record(&place.pack, place.page, &header, block, space).ok_or(CORRUPT)?;
        if had as u64 != PAGE_BYTES as u64 + record.stored_bytes() {
            return Err(CORRUPT);
        }
        if record.compressed.is_some() {
            return self.restore(place, record, slot).await.map_err(Missed::Unreadable);
        }
        let opened = record.open(self.keys.as_deref(), pack::id_of(&place.pack), slot.bytes_mut());
        opened.map_err(Missed::Unreadable)
    }

    /// Restores a block whose compressed data is in the slot.
    async fn restore(
        &self,
        place: &BucketPlace,
        record: RecordHeader,
        slot: &mut ReservedSlot,
    ) -> Result<Checksum, Unreadable> {
        let permit = Arc::clone(&self.restores).acquire_owned().await.map_err(|_| Unreadable::Corrupt)?;
        let bytes = |number| usize::try_from(number).map_err(|_| Unreadable::Corrupt);
        let mut data = slot.bytes_mut().get(..bytes(record.stored_bytes())?).ok_or(Unreadable::Corrupt)?.to_vec();
        let mut restored = vec![0; bytes(record.space.block_bytes())?];
        let keys = self.keys.clone();
        let id = pack::id_of(&place.pack);
        // Takes a millisecond of computing, so it runs on a blocking thread.
        let restoring = tokio::task::spawn_blocking(move || {
            let opened = record.open_compressed(keys.as_deref(), id, &mut data, &mut restored);
            opened.map(|checksum| (restored, checksum, permit))
        });
        let (restored, checksum, _permit) = restoring.await.map_err(|_| Unreadable::Corrupt)??;
        slot.write_at(0, &restored).map_err(|_| Unreadable::Corrupt)?;
        Ok(checksum)
    }
}
