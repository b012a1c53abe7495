//! Writes the packs that are due to the bucket.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use object_store::path::Path;
use object_store::{ObjectStoreExt as _, PutPayload};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Objects;
use super::failure::{describe, is_full};
use super::pack::Pack;
use super::tables::BucketPlace;

/// Interval at which packs are checked for their age.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Timeout for writing a pack: 60 s. The client allows 30 s for each of two requests, which is about 1 MB/s.
const PUT_WITHIN: Duration = Duration::from_secs(60);
/// Shortest pause before a failed put is tried again, even if the breaker's pause is shorter.
const PUT_PAUSE_MIN: Duration = Duration::from_millis(100);

/// Timeout for writing a pack once the node is stopping.
const LAST_WITHIN: Duration = Duration::from_secs(5);

impl Objects {
    /// Writes packs until `stop`, and then those that are left.
    pub(super) async fn write(self: Arc<Self>, stop: CancellationToken) {
        loop {
            let last = stop.is_cancelled();
            let (due, drops) = {
                let mut batches = self.batches.lock();
                (batches.take(last), batches.drops)
            };
            let written = match due {
                Some(pack) => self.put(pack, drops, &stop).await,
                None if last => return,
                None => {
                    tokio::select! {
                        () = self.filled.notified() => {}
                        () = sleep(LOOK_EVERY) => {}
                        () = stop.cancelled() => {}
                    }
                    true
                }
            };
            if !written && stop.run_until_cancelled(sleep(self.pause)).await.is_none() {
                return;
            }
        }
    }

    /// Writes a pack, and returns whether that succeeded. `drops` is the value of `Batches::drops` when the pack was
    /// taken.
    async fn put(&self, mut pack: Pack, drops: u64, stop: &CancellationToken) -> bool {
        let taken = pack.bytes();
        let removed = self.batches.lock().removed(&pack);
        pack.erase(&removed);
        let (name, chunks, entries) = pack.finish();
        let payload: PutPayload = chunks.into_iter().collect();
        let path = self.path(&name);
        let bytes = payload.content_length() as u64;
        let too_late = async {
            stop.cancelled().await;
            sleep(LAST_WITHIN).await;
        };
        let put = tokio::select! {
            put = timeout(PUT_WITHIN, self.send(&path, payload, stop)) => match put {
                Ok(put) => put.map_err(|error| describe(&error)),
                Err(_) => Err("it did not finish in time".to_owned()),
            },
            () = too_late => Err("it did not finish before the node had to stop".to_owned()),
        };
        let (dropped, removed) = {
            let mut batches = self.batches.lock();
            let removed = batches.done(&name, taken, &entries);
            let dropped = batches.drops != drops;
            // `batches` stays locked: a concurrent clear either finds the pack in the index, or has changed `drops`,
            // and the pack is deleted below.
            let mut packs = self.packs.write();
            if put.is_err() {
                packs.give_up(&name);
            } else if !dropped {
                packs.insert(&name, bytes, &entries);
            }
            // A listing of the bucket may have indexed the pack, with these blocks, before this.
            for entry in &removed {
                packs.forget(&entry.block.index_key(), &BucketPlace::of(&name, entry));
            }
            (dropped, removed.iter().map(|entry| entry.block.index_key()).collect::<HashSet<_>>())
        };
        if let Err(error) = put {
            tracing::warn!(
                %error,
                blocks = entries.len(),
                "cannot write a pack to the object store: its blocks are not stored there"
            );
            self.metrics.blocks.unwritten.inc_by(entries.len() as u64);
            return false;
        }
        self.metrics.blocks.stored.inc_by(entries.len() as u64);
        self.metrics.bytes.stored.inc_by(bytes);
        if (dropped || !removed.is_empty())
            && let Err(error) = self.clear(vec![name], (!dropped).then_some(&removed)).await
        {
            tracing::warn!(
                error,
                "cannot delete blocks from the object store that were cleared while they were being written: run `weft \
                 clear` again"
            );
        }
        self.trim(false).await;
        true
    }

    /// Puts a pack, and retries if the store fails, because a block is offered only once per use. The pause doubles
    /// with each retry, until there is no time for another or the node stops.
    async fn send(
        &self,
        path: &Path,
        payload: PutPayload,
        stop: &CancellationToken,
    ) -> Result<(), object_store::Error> {
        let start = Instant::now();
        let mut pause = self.pause.max(PUT_PAUSE_MIN);
        loop {
            let mut put = self.store.put(path, payload.clone()).await;
            // Once for each pause: a file system with snapshots frees nothing, however many packs are deleted.
            if put.as_ref().is_err_and(is_full) {
                self.make_room(payload.content_length() as u64).await;
                put = self.store.put(path, payload.clone()).await;
            }
            match put {
                Ok(put) => {
                    self.note_version(put.version.as_deref());
                    self.seconds.observe(start.elapsed().as_secs_f64());
                    return Ok(());
                }
                Err(error) if stop.is_cancelled() || start.elapsed() + pause >= PUT_WITHIN => return Err(error),
                Err(error) => {
                    if self.log_limits.failing.is_due() {
                        tracing::warn!(error = %describe(&error),
                            "cannot write a pack to the object store: retrying for up to {PUT_WITHIN:?}");
                    }
                    let _ = stop.run_until_cancelled(sleep(pause)).await;
                }
            }
            pause *= 2;
        }
    }
}

#[cfg(test)]
mod tests;
