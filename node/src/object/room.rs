//! Whether the bucket has room: it may have none before it has reached its size, above all if it is a folder.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::timeout;

use super::Objects;
use super::pack::PACK_BYTES;

/// Timeout for making room for a pack: 10 s, many times what a folder takes to list and delete a few files.
const MADE_WITHIN: Duration = Duration::from_secs(10);

/// How far below its limit a full bucket may be: a pack was just deleted, and one is being written.
const SLACK_BYTES: u64 = 2 * PACK_BYTES;

/// Something other than its size that limits what the bucket holds for this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BucketLimit {
    /// Memory of this node's index.
    Index,
    /// Space in the file system, or in a quota.
    Space,
    /// Number of packs.
    Packs,
}

impl Objects {
    /// Deletes the oldest packs, since the file system has no space for one of so many bytes.
    pub(super) async fn make_room(&self, bytes: u64) {
        let making = async {
            // What other nodes have written or deleted counts, too. If it is not known, the packs known so far will do.
            drop(self.refresh(false).await);
            self.forget_deleted().await;
            let (held, oldest) = {
                let packs = self.packs.read();
                (packs.bytes(), packs.oldest(bytes))
            };
            if self.full_at.lock().replace(held).is_none() {
                tracing::warn!(
                    held,
                    "the file system of the object tier is full before object.size is reached, so the oldest blocks make \
                     room: free space there, or lower object.size"
                );
            }
            if self.delete(&oldest).await.is_ok() {
                self.metrics.packs.deleted.inc_by(oldest.len() as u64);
            }
        };
        // The put fails again, and says why.
        _ = timeout(MADE_WITHIN, making).await;
    }

    /// The limits that the bucket is at.
    pub(crate) fn limits_reached(&self) -> Vec<BucketLimit> {
        let packs = self.packs.read();
        let size = self.bytes_max.load(Ordering::Relaxed);
        let mut full_at = self.full_at.lock();
        // It has grown since: somebody has freed space.
        full_at.take_if(|held| packs.bytes() > *held + SLACK_BYTES);
        let limits = [
            (BucketLimit::Index, packs.has_forgotten()),
            (BucketLimit::Space, full_at.is_some()),
            (BucketLimit::Packs, packs.are_too_many(size)),
        ];
        limits.into_iter().filter(|(_, is_reached)| *is_reached).map(|(limit, _)| limit).collect()
    }

    /// Whether so many bytes can be added to the bucket without evicting a block.
    pub(super) fn has_unused_room(&self, bytes: u64) -> bool {
        let (is_known, held) = {
            let packs = self.packs.read();
            (packs.complete, packs.bytes())
        };
        is_known && held + bytes + SLACK_BYTES <= self.size.bytes() && self.limits_reached().is_empty()
    }
}
