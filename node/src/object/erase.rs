//! Takes blocks out of the bucket. A pack that has other blocks, too, is written again under its name, with zeros in place
//! of the erased records. So what other nodes know of the rest stays true.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use object_store::{Error, ObjectStoreExt as _, PutMode, PutPayload, UpdateVersion};
use rand::seq::SliceRandom;
use tokio::time::Instant;
use weft_types::{BlockHash, Checksum, IndexKey};

use super::Objects;
use super::listing::in_time;
use super::pack::{self, TAIL_BYTES, names_of};

/// Timeouts for listing the bucket and for deleting packs when an operator clears it: 5 s each, less than operators
/// wait.
const CLEAR_WITHIN: Duration = Duration::from_secs(5);

/// Packs that are rewritten concurrently: 2, which take as much memory as the packs that wait to be written.
const REWRITTEN_AT_ONCE: usize = 2;

impl Objects {
    /// Removes a block from the index of this node; `false` if it was not there. A pack that is written already does not
    /// change: other nodes still find the block, and so does this one after a restart.
    pub(crate) fn remove(&self, block: &BlockHash) -> bool {
        let key = block.index_key();
        // `batches` stays locked until both are checked: a pack that is written moves its blocks from one to the other.
        let mut batches = self.batches.lock();
        let waited = batches.remove(&key);
        self.packs.write().remove_block(&key) || waited
    }

    /// Makes sure that this node knows every pack in the bucket. After the first full listing, it lists only recent
    /// packs: listing a large bucket takes longer than operators wait.
    pub(crate) async fn learn(&self) -> Result<(), String> {
        let all = !self.packs.read().complete;
        in_time(CLEAR_WITHIN, self.refresh(all)).await
    }

    /// Hides the wanted blocks (any, if `None`) of these contracts (all, if empty), and returns their packs for
    /// [`Self::clear`]. Those that wait are not written. A pack that is being written loses them if it arrives.
    pub(crate) fn hide(&self, contracts: &[Checksum], wanted: Option<&Arc<HashSet<IndexKey>>>) -> Vec<Arc<str>> {
        let mut batches = self.batches.lock();
        let mut packs = self.packs.write();
        packs.clear(Instant::now(), names_of(Duration::ZERO), wanted.cloned());
        let names = packs.with(contracts, wanted.map(Arc::as_ref));
        if let Some(wanted) = wanted {
            for key in wanted.iter() {
                batches.remove(key);
                packs.remove_block(key);
            }
        } else {
            batches.drop_all();
            for name in &names {
                packs.hide(name);
            }
        }
        names
    }

    /// Erases the wanted blocks from these packs; if `None`, deletes them.
    pub(crate) async fn clear(
        &self,
        mut names: Vec<Arc<str>>,
        wanted: Option<&HashSet<IndexKey>>,
    ) -> Result<(), String> {
        let Some(wanted) = wanted else { return in_time(CLEAR_WITHIN, self.delete(&names)).await };
        // All nodes get the same packs, and each skips those that another has done.
        names.shuffle(&mut rand::rng());
        let erased = stream::iter(names).map(|name| self.erase(name, wanted)).buffer_unordered(REWRITTEN_AT_ONCE);
        in_time(CLEAR_WITHIN, erased.fold(Ok(()), |all, one| std::future::ready(all.and(one)))).await
    }

    async fn erase(&self, name: Arc<str>, wanted: &HashSet<IndexKey>) -> Result<(), Error> {
        loop {
            match self.try_to_erase(&name, wanted).await {
                // Another node has rewritten or deleted the pack meanwhile.
                Err(Error::Precondition { .. }) => {}
                Err(Error::NotFound { .. }) => {
                    self.packs.write().remove(&name);
                    return Ok(());
                }
                outcome => return outcome,
            }
        }
    }

    async fn try_to_erase(&self, name: &Arc<str>, wanted: &HashSet<IndexKey>) -> Result<(), Error> {
        let path = self.path(name);
        let length = self.store.head(&path).await?.size;
        let tail = self.store.get_range(&path, length.saturating_sub(TAIL_BYTES)..length).await?;
        let entries = pack::table(name, length, &tail).unwrap_or_default();
        match entries.iter().filter(|entry| wanted.contains(&entry.block.index_key())).count() {
            count if count == entries.len() => return self.delete(std::slice::from_ref(name)).await,
            0 => return Ok(()),
            _ => {}
        }
        let found = self.store.get(&path).await?;
        let version = UpdateVersion { e_tag: found.meta.e_tag.clone(), version: found.meta.version.clone() };
        let Some(erased) = pack::erased(name, found.bytes().await?.into(), wanted) else {
            return self.delete(std::slice::from_ref(name)).await;
        };
        let payload = PutPayload::from(erased);
        match self.store.put_opts(&path, payload.clone(), PutMode::Update(version).into()).await {
            // A folder has no conditional puts.
            Err(Error::NotImplemented { .. }) => self.store.put(&path, payload).await.map(drop),
            put => put.map(drop),
        }
    }
}
