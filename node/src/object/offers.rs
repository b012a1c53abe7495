//! Copies the blocks that host memory offers into packs.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use weft_store::disk::format::Space;
use weft_store::disk::{Candidate, compress};
use weft_store::{Arena, PinnedBlock};

use super::Objects;
use super::batches::WAITING_BYTES_MAX;
use crate::arenas::Arenas;
use crate::disk::Disk;

/// Interval at which arenas are asked for the blocks that they offer.
const COLLECT_EVERY: Duration = Duration::from_millis(100);

/// Most blocks taken from one arena at a time.
const COLLECTED_MAX: usize = 64;

/// Memory for compressing a block, which is reused for the next one.
#[derive(Debug, Default)]
pub(crate) struct Taking(Vec<u8>);

impl Taking {
    /// What to store of a block: it is compressed if that makes it shorter.
    fn compressed<'a>(&'a mut self, block: &'a [u8]) -> &'a [u8] {
        self.0.clear();
        if compress(block, &mut self.0) { &self.0 } else { block }
    }
}

impl Objects {
    /// Copies a block that host memory offers into a pack, if the bucket lacks it, and has unused room for it or the
    /// admission policy takes it.
    pub(crate) fn offer(&self, arena: &Arena, candidate: &Candidate, pinned: PinnedBlock) {
        let prospect = self.batches.lock().admission.judge(candidate);
        let key = candidate.block.index_key();
        if self.packs.read().find(&key).is_some() {
            return;
        }
        if self.keys.as_ref().is_some_and(|keys| !keys.has_lasting_key(candidate.owner)) {
            self.metrics.blocks.locked.inc();
            return;
        }
        let mut taking = self.taking.lock();
        // A block that was removed since it was offered must not be copied: the removal did not find it here.
        let slot = pinned.slot();
        let is_there = || arena.tier().is_complete(slot);
        let space = Space::of(arena.contract());
        {
            let batches = self.batches.lock();
            if !is_there() || batches.waiting.contains_key(&key) {
                return;
            }
            // Blocks that nobody has requested leave half of the queue to the others.
            let waiting = batches.waiting_bytes + space.block_bytes();
            let has_room = waiting <= WAITING_BYTES_MAX / 2 && self.has_unused_room(waiting);
            if !has_room && !prospect.suits_full_bucket() {
                return;
            }
            if batches.waiting_bytes + space.block_bytes() > WAITING_BYTES_MAX {
                self.metrics.blocks.busy.inc();
                return;
            }
        }
        let checksum = pinned.checksum();
        let Ok(bytes) = pinned.into_bytes() else { return };
        // Not while the batches are locked, for which other tasks wait.
        let data = taking.compressed(bytes.as_ref()).to_vec();
        let mut batches = self.batches.lock();
        if !is_there() {
            return;
        }
        let pack = batches.open(&space);
        let before = pack.bytes();
        pack.push(candidate.block, candidate.owner, checksum, data, self.keys.as_deref());
        let more = pack.bytes() - before;
        let full = pack.is_full();
        let name = Arc::clone(pack.name());
        batches.waiting_bytes += more;
        batches.waiting.insert(key, name);
        if full {
            self.filled.notify_one();
        }
    }

    /// Takes what the arenas offer while the disk tier does not: because there is none, or because it hangs.
    pub(crate) async fn collect(self: Arc<Self>, arenas: Arc<Arenas>, disk: Option<Arc<Disk>>) {
        loop {
            sleep(COLLECT_EVERY).await;
            if disk.as_ref().is_some_and(|disk| disk.takes_offers()) {
                continue;
            }
            let objects = Arc::clone(&self);
            let arenas = Arc::clone(&arenas);
            let collect = move || {
                for arena in arenas.offering() {
                    let offers = arena.offers(COLLECTED_MAX);
                    for (candidate, pinned) in offers {
                        objects.offer(&arena, &candidate, pinned);
                    }
                }
            };
            // Copies megabytes, so it runs on a blocking thread.
            if let Err(error) = tokio::task::spawn_blocking(collect).await {
                tracing::error!(%error, "cannot collect blocks for the object store");
            }
        }
    }
}
