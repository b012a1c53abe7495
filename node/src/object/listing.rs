//! Follows the contents of the bucket: lists its packs, and reads the table of each new one.

use std::collections::HashSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStoreExt as _};
use tokio::time::{Instant, sleep, timeout};

use super::Objects;
use super::failure::describe;
use super::pack::{self, TAIL_BYTES};
use super::packs::packs_max;

/// Interval at which new packs are listed: 10 s. That is how late blocks written by another node are found, unless
/// peers have them. It is also the first pause before the table of an unreadable pack is read again, which doubles up
/// to 5 minutes.
const LIST_EVERY: Duration = Duration::from_secs(10);

/// Age up to which packs are listed as new: 5 minutes, because the clocks of nodes differ.
const NEW: Duration = Duration::from_secs(300);

/// Interval at which the whole bucket is listed, to notice packs that others deleted, and to delete what others wrote
/// beyond the size: 10 minutes. 10 TiB are some 330,000 packs, which take 330 requests to list.
const ALL_EVERY: Duration = Duration::from_secs(600);

/// Timeout for listing packs and reading their tables. The next run continues with the rest.
const LIST_WITHIN: Duration = Duration::from_secs(300);

/// Timeout for deleting excess packs: 60 s, in which a store deletes thousands one by one. The next full listing
/// continues with the rest.
const TRIM_WITHIN: Duration = Duration::from_secs(60);

/// Tables read concurrently: 32.
const TABLES_AT_ONCE: usize = 32;

impl Objects {
    /// Lists the bucket periodically, until the task is dropped.
    pub(super) async fn follow(self: Arc<Self>) {
        let mut listed_all = None::<Instant>;
        let mut failing = false;
        loop {
            let all = listed_all.is_none_or(|at| at.elapsed() >= ALL_EVERY);
            let outcome = in_time(LIST_WITHIN, self.refresh(all)).await;
            self.reached.store(outcome.is_ok(), Ordering::Relaxed);
            let failed = std::mem::replace(&mut failing, outcome.is_err());
            match outcome {
                Ok(()) if all => {
                    listed_all = Some(Instant::now());
                    self.agree_on_size().await;
                    self.look_at_settings().await;
                    self.trim(true).await;
                }
                // If this times out, the next round continues.
                Ok(()) => _ = timeout(LIST_EVERY, self.forget_deleted()).await,
                // Logged once per outage: a store may be away for hours.
                Err(error) if !failed => {
                    tracing::warn!(%error, "cannot list the object store: it is not read until this succeeds");
                }
                Err(_) => {}
            }
            sleep(LIST_EVERY).await;
        }
    }

    /// Lists the recent packs, or `all` of them, and reads the tables of those that are new to this node.
    pub(super) async fn refresh(&self, all: bool) -> Result<(), object_store::Error> {
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.as_ref().is_empty());
        // Taken before the listing: packs that are written during it may be missing in it, and must not count as
        // deleted.
        let known: Vec<_> = if all { self.packs.read().names().cloned().collect() } else { Vec::new() };
        let list = match all {
            true => self.store.list(prefix),
            false => self.provider.recent(&*self.store, &self.prefix, NEW).await?,
        };
        let packs = list
            .take(packs_max(self.size.bytes()).saturating_mul(2))
            .try_filter_map(|meta| ready(Ok(self.as_pack(&meta))));
        let mut listed: Vec<_> = packs.try_collect().await?;
        let names: HashSet<_> = listed.iter().map(|(name, _)| Arc::clone(name)).collect();
        for gone in known.iter().filter(|name| !names.contains(*name)) {
            self.packs.write().remove(gone);
        }
        listed.retain(|(name, _)| !self.packs.read().knows(name));
        listed.extend(self.packs.read().due(Instant::now()));
        // Newest first: if time runs out, the tables that were read are those of the packs that stay longest.
        listed.sort_unstable_by(|one, other| other.cmp(one));
        let reads = listed.into_iter().map(|(name, bytes)| self.read_table(name, bytes));
        let late: Vec<_> = stream::iter(reads).buffer_unordered(TABLES_AT_ONCE).filter_map(ready).collect().await;
        if all {
            self.packs.write().complete = true;
        }
        if late.is_empty() {
            return Ok(());
        }
        self.metrics.packs.late.inc_by(late.len() as u64);
        tracing::info!(
            packs = late.len(),
            "deleting packs from the object store that arrived after a clear or a failed put"
        );
        if let Err(error) = self.delete(&late).await {
            tracing::warn!(error = %describe(&error),
                "cannot delete packs that arrived after a clear or a failed put: they are not read, and deletion is \
                 retried later");
        }
        Ok(())
    }

    /// Drops packs that other nodes deleted, which a listing of recent packs does not show. Nodes delete the oldest
    /// packs first, so this checks from the oldest on until one still exists.
    pub(super) async fn forget_deleted(&self) {
        loop {
            let oldest = self.packs.read().names().next().cloned();
            let Some(oldest) = oldest else { return };
            let Err(object_store::Error::NotFound { .. }) = self.store.head(&self.path(&oldest)).await else { return };
            self.packs.write().remove(&oldest);
        }
    }

    /// Deletes the packs beyond the size, as far as this node knows the bucket. `again` also retries those that could
    /// not be deleted before. Tables are read newest first, so packs that are still unknown are older than these, and
    /// would be deleted as well.
    pub(super) async fn trim(&self, again: bool) {
        let beyond = self.packs.read().beyond(self.bytes_max.load(Ordering::Relaxed), again);
        let outcome = in_time(TRIM_WITHIN, self.delete(&beyond)).await;
        let deleted = beyond.iter().filter(|name| !self.packs.read().knows(name)).count();
        self.metrics.packs.deleted.inc_by(deleted as u64);
        match outcome {
            Ok(()) if again => self.stuck.store(false, Ordering::Relaxed),
            // Logged once: a pack may be locked for years.
            Err(error) if !self.stuck.swap(true, Ordering::Relaxed) => {
                tracing::warn!(%error,
                    "cannot delete packs from the object store, which exceeds its size: check whether they are locked; \
                     deletion is retried every ten minutes");
            }
            _ => {}
        }
    }

    /// Name and size of an object that is named like a pack. Other objects in the bucket are left alone.
    fn as_pack(&self, meta: &ObjectMeta) -> Option<(Arc<str>, u64)> {
        let mut below = meta.location.prefix_match(&self.prefix)?;
        let (name, None) = (below.next()?, below.next()) else { return None };
        pack::is_name(name.as_ref()).then(|| (name.as_ref().into(), meta.size))
    }

    /// Reads the table of a pack into the index. Returns the pack if it arrived late: it may contain blocks that were
    /// cleared or removed in the meantime, so it is not served, and the caller has to delete it.
    pub(super) async fn read_table(&self, name: Arc<str>, bytes: u64) -> Option<Arc<str>> {
        let tail = self.store.get_range(&self.path(&name), bytes.saturating_sub(TAIL_BYTES)..bytes).await;
        let entries = match tail {
            Ok(tail) => pack::table(&name, bytes, &tail),
            // Deleted since it was listed.
            Err(object_store::Error::NotFound { .. }) => {
                self.packs.write().remove(&name);
                return None;
            }
            Err(error) => {
                if self.log_limits.unread.is_due() {
                    tracing::warn!(%name, error = %describe(&error), "object tier: cannot read the table of a pack: its blocks are not found until a retry succeeds");
                }
                self.packs.write().put_off(&name, bytes, Instant::now(), LIST_EVERY);
                return None;
            }
        };
        if entries.is_none() {
            tracing::warn!(%name,
                "object tier: ignoring an object with the name of a pack that is damaged, or not a pack");
            self.metrics.packs.refused.inc();
        }
        // A damaged pack is indexed without blocks, so that it is not read again and is deleted when it is the oldest.
        let mut entries = entries.unwrap_or_default();
        let (is_late, late_blocks) = {
            let mut packs = self.packs.write();
            let is_late = packs.is_late(&name, Instant::now());
            let late_blocks = packs.late_blocks(&name, &entries, Instant::now());
            entries.retain(|entry| !late_blocks.contains(&entry.block.index_key()));
            packs.insert(&name, bytes, &entries);
            if is_late {
                packs.hide(&name);
            }
            (is_late, late_blocks)
        };
        if !is_late && !late_blocks.is_empty() && self.clear(vec![Arc::clone(&name)], Some(&late_blocks)).await.is_err()
        {
            return Some(name);
        }
        is_late.then_some(name)
    }

    /// Deletes packs; other nodes may be deleting the same ones. A pack that cannot be deleted does not hold up the
    /// others, and is retried after the next full listing.
    pub(super) async fn delete(&self, names: &[Arc<str>]) -> Result<(), object_store::Error> {
        self.packs.write().mark_deleting(names);
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut outcome = Ok(());
        let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(one) = deleted.next().await {
            match one {
                Ok(path) => self.packs.write().remove(path.filename().unwrap_or_default()),
                // Another node has deleted it already.
                Err(object_store::Error::NotFound { path, .. }) => {
                    self.packs.write().remove(path.rsplit('/').next().unwrap_or_default());
                }
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}

/// Awaits `done` with a timeout, and describes its error.
pub(super) async fn in_time<T>(
    within: Duration,
    done: impl Future<Output = Result<T, object_store::Error>>,
) -> Result<T, String> {
    let done = timeout(within, done).await.map_err(|_| "it did not finish in time".to_owned())?;
    done.map_err(|error| describe(&error))
}
