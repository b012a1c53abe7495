//! The state machine that openraft drives: applies entries to the directory, writes snapshots, and installs those of
//! the leader.
//!
//! ```text
//!                   ┌───────────────► Reply, to the proposer
//!  openraft ─ apply ┤  Directory ◄── lookups, watch snapshots (read lock)
//!                   └──► Feed ─────► watchers, in log order
//! ```
//!
//! # Invariants
//! - the directory, the last applied log id and the end of the feed change together, under one write lock: a watcher
//!   that takes a snapshot at an index gets every change after it from the feed;
//! - applying an entry of reports takes milliseconds, so it must not block the runtime's other tasks. Meanwhile, calls
//!   are served from the [`ReadView`], which has the state after the previous entry;
//! - applied entries are durable in the log or in a snapshot. After a restart, the newest snapshot is loaded and the
//!   log after it is applied again, as far as it is known to be committed.

pub(crate) mod feed;
pub(crate) mod incoming;
mod read_view;
pub(crate) mod snapshot;

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::runtime::{Handle, RuntimeFlavor};
use tracing::info;
use weft_index::Match;
use weft_metadata_state::{Command, CommandError, Directory, FrozenDirectory};
use weft_types::IndexKey;

use self::feed::Feed;
use self::read_view::ReadView;
use self::snapshot::{LoadedSnapshot, OnDisk, SnapshotFile, Temporary};
use crate::error::{StoreError, write_failed};
use crate::metrics::Metrics;
use crate::raft::{CommandBytes, Entry, LogId, Reply, Snapshot, SnapshotMeta, StoredMembership, Types};
use crate::runtime::blocking;
use crate::volume::{FileReader, FileWriter, TEMPORARY_SUFFIX, Volume};

/// The applied state. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Machine(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: RwLock<State>,
    view: ArcSwap<ReadView>,
    feed: Feed,
    volume: Arc<dyn Volume>,
    /// The newest snapshot.
    snapshot: Mutex<Option<OnDisk>>,
    /// Bytes of commands applied since the last snapshot (or start).
    unsnapshotted_bytes: AtomicU64,
    metrics: Metrics,
    #[cfg(feature = "testing")]
    observer: Option<Box<dyn crate::testing::Observe>>,
}

/// The state that entries change.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) directory: Directory,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
}

impl State {
    /// Index of the last applied entry; 0 before the first.
    pub(crate) fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    /// Freezes the current state, so that it can be written while this one keeps changing.
    pub(crate) fn freeze(&mut self) -> FrozenState {
        let applied = self.applied;
        let membership = self.membership.clone();
        FrozenState { directory: self.directory.freeze(), applied, membership }
    }
}

/// The state at one point in time.
#[derive(Debug)]
pub(crate) struct FrozenState {
    directory: FrozenDirectory,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl FrozenState {
    /// Index of the last entry applied to it; see [`State::index`].
    pub(crate) fn index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    /// Streams the snapshot, including its head, to `out`, and returns its metadata.
    pub(crate) fn write(self, out: &mut impl Write) -> io::Result<SnapshotMeta> {
        let meta = snapshot::meta(self.applied, self.membership);
        snapshot::write_head(&meta, out)?;
        self.directory.write(out)?;
        Ok(meta)
    }
}

impl Machine {
    /// Loads the newest snapshot, if there is one. Blocks: call it off the runtime.
    pub(crate) fn open(volume: Arc<dyn Volume>, metrics: Metrics) -> Result<Self, StoreError> {
        let mut state = State::default();
        let mut snapshot = None;
        if let Some((found, loaded)) = snapshot::load_newest(&*volume)? {
            info!(applied = loaded.index(), "snapshot loaded");
            (state, snapshot) = (loaded, Some(found));
        }
        let feed = Feed::new(state.index(), state.directory.log_time());
        let shared = Shared {
            view: ArcSwap::new(ReadView::new(&state)),
            state: RwLock::new(state),
            feed,
            volume,
            snapshot: Mutex::new(snapshot),
            unsnapshotted_bytes: AtomicU64::new(0),
            metrics,
            #[cfg(feature = "testing")]
            observer: crate::runtime::simulated::take_observer(),
        };
        Ok(Self(Arc::new(shared)))
    }

    /// Locks the applied state for reading. Waits while an entry is being applied, and blocks applying while it is
    /// held.
    pub(crate) fn state(&self) -> RwLockReadGuard<'_, State> {
        self.0.state.read()
    }

    /// Like [`Machine::state`], but mutable, for [`State::freeze`]. Callers must not change the state otherwise.
    pub(crate) fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.0.state.write()
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// View of the state after the last applied entry. Never blocks.
    pub(crate) fn read_view(&self) -> Arc<ReadView> {
        self.0.view.load_full()
    }

    /// Finds the leading blocks by holder, with the view that belongs to them. Never blocks.
    pub(crate) fn lookup(&self, prefix: &[IndexKey]) -> (Vec<Match>, Arc<ReadView>) {
        self.read_index(|index| index.estimate(prefix))
    }

    /// Reads the index, with the view that belongs to the result. Never blocks.
    pub(crate) fn read_index<T>(&self, find: impl Fn(&weft_index::IndexReader) -> T) -> (T, Arc<ReadView>) {
        read_view::read(|| self.read_view(), find)
    }

    /// Index of the last entry that the newest snapshot covers.
    pub(crate) fn snapshot_index(&self) -> Option<u64> {
        self.0.snapshot.lock().as_ref().and_then(|newest| newest.meta.last_log_id).map(|id| id.index)
    }

    /// Feed of the directory's changes, in log order.
    pub(crate) fn feed(&self) -> &Feed {
        &self.0.feed
    }

    /// Bytes of commands applied since the last snapshot was begun.
    pub(crate) fn unsnapshotted_bytes(&self) -> u64 {
        self.0.unsnapshotted_bytes.load(Ordering::Relaxed)
    }

    /// Applies a committed entry that was read from the log at start, when there are no watchers yet. Entries that the
    /// snapshot covers are skipped.
    pub(crate) fn replay(&self, entry: Entry) -> Result<(), StoreError> {
        let id = entry.log_id;
        let index = entry.log_id.index;
        let (expected, known) = {
            let state = self.0.state.read();
            (state.applied.map_or(0, |id| id.index + 1), state.applied.is_some_and(|id| index <= id.index))
        };
        if known {
            return Ok(());
        }
        let locate = |name| self.0.volume.locate(name);
        if index != expected {
            // The log is complete, so the missing entries were purged, and must have been in a snapshot.
            return Err(StoreError::Missing { file: locate(&snapshot::name(index - 1)) });
        }
        match self.apply_entry(entry, false) {
            Ok(_) => Ok(()),
            Err(error) => {
                let reason = format!("entry {id}: {error}");
                Err(StoreError::Damaged { file: locate("log-*"), offset: 0, reason })
            }
        }
    }

    /// Ends the replay: the feed starts after the last replayed entry.
    pub(crate) fn replayed(&self) {
        let state = self.0.state.read();
        self.0.feed.jump(state.index(), state.directory.log_time());
    }

    fn apply_entry(&self, entry: Entry, publish: bool) -> Result<Reply, CommandError> {
        #[cfg(feature = "testing")]
        let payload = entry.payload.clone();
        let (command, membership) = match entry.payload {
            EntryPayload::Blank => (None, None),
            EntryPayload::Normal(CommandBytes(bytes)) => {
                self.0.unsnapshotted_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                (Some(Command::decode(&bytes)?), None)
            }
            EntryPayload::Membership(membership) => (None, Some(membership)),
        };
        let mut state = self.0.state.write();
        state.applied = Some(entry.log_id);
        if let Some(membership) = membership {
            state.membership = StoredMembership::new(Some(entry.log_id), membership);
        }
        let refused_before = state.directory.refused_blocks();
        let ends_leases = matches!(command, Some(Command::ExpireLeases { .. }));
        let applied = command.map(|command| state.directory.apply_at(entry.log_id.index, command));
        // Replayed entries were counted before the restart.
        if publish {
            self.0.metrics.refused_blocks.inc_by(state.directory.refused_blocks() - refused_before);
            // Each change of `ExpireLeases` is a lease that ended.
            let ended = applied.as_ref().filter(|_| ends_leases).map_or(0, |applied| applied.changes.len());
            self.0.metrics.expired_leases.inc_by(ended as u64);
        }
        #[cfg(feature = "testing")]
        if let Some(observer) = &self.0.observer {
            let at = state.directory.log_time();
            observer.applied(&crate::testing::AppliedEntry::new(entry.log_id, &payload, applied.as_ref(), at));
        }
        let (outcome, changes) = applied.map_or((None, Vec::new()), |applied| (Some(applied.outcome), applied.changes));
        let roster_stays = changes.iter().all(read_view::leaves_roster);
        self.0.view.store(match roster_stays {
            true => ReadView::after(&self.read_view(), &state),
            false => ReadView::new(&state),
        });
        if publish {
            let bytes = state.directory.index().stats().bytes;
            self.0.feed.publish(entry.log_id.index, state.directory.log_time(), changes, bytes);
        }
        self.0.metrics.applied_entries.inc();
        self.0.metrics.applied_index.set(i64::try_from(entry.log_id.index).unwrap_or(i64::MAX));
        Ok(Reply(outcome))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.0.state.read();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        // openraft has read all of them already.
        let entries: Vec<_> = entries.try_collect().await?;
        beside_the_worker(|| {
            for (entry, responder) in entries {
                let id = entry.log_id;
                let applied = self.apply_entry(entry, true);
                let reply = applied.map_err(|error| io::Error::other(format!("entry {id}: {error}")))?;
                if let Some(responder) = responder {
                    responder.send(reply);
                }
            }
            Ok(())
        })
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let frozen = self.0.state.write().freeze();
        self.0.unsnapshotted_bytes.store(0, Ordering::Relaxed);
        Builder { machine: self.clone(), frozen: Some(frozen) }
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, snapshot: SnapshotFile) -> io::Result<()> {
        let machine = self.clone();
        let installing = blocking(move || {
            let (on_disk, loaded) = match snapshot.loaded {
                Some(loaded) => (snapshot.on_disk, loaded),
                None => machine.copy(snapshot.on_disk)?,
            };
            machine.install(on_disk, loaded)
        });
        installing.await.map_err(io::Error::other).flatten()
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let newest = self.0.snapshot.lock().clone();
        Ok(newest.map(Snapshot::from))
    }
}

impl Machine {
    /// Records a snapshot as the newest one, unless a newer one was installed while it was being written.
    fn keep(&self, snapshot: OnDisk) {
        let mut newest = self.0.snapshot.lock();
        let is_newer = newest.as_ref().is_none_or(|known| known.meta.last_log_id <= snapshot.meta.last_log_id);
        let other = if is_newer { newest.replace(snapshot) } else { Some(snapshot) };
        drop(newest);
        // Drop the file after the lock: closing it may take a while, since a removed file is deleted only then.
        drop(other);
    }

    /// Installs a snapshot from the leader. It is durable when this returns, since openraft then purges the log.
    fn install(&self, on_disk: OnDisk, loaded: LoadedSnapshot) -> io::Result<()> {
        let LoadedSnapshot { temporary, state: taken } = loaded;
        let placed = snapshot::put_in_place(&*self.0.volume, &temporary.name, &on_disk.meta);
        placed.map_err(|error| self.write_failed(&error))?;
        let mut state = self.0.state.write();
        // The old state is large, so it is dropped after the lock is released.
        let _before = std::mem::replace(&mut *state, taken);
        self.0.view.store(ReadView::new(&state));
        self.0.feed.jump(state.index(), state.directory.log_time());
        self.0.unsnapshotted_bytes.store(0, Ordering::Relaxed);
        self.0.metrics.applied_index.set(i64::try_from(state.index()).unwrap_or(i64::MAX));
        info!(applied = state.index(), "installed a snapshot from the leader");
        self.0.metrics.snapshots_installed.inc();
        #[cfg(feature = "testing")]
        if let Some(observer) = &self.0.observer {
            observer.jumped(state.index());
        }
        drop(state);
        self.keep(on_disk);
        Ok(())
    }

    fn write_failed(&self, error: &io::Error) -> io::Error {
        write_failed(&self.0.volume.locate(""), error)
    }

    /// Copies a snapshot from elsewhere into this volume. Snapshots of other members are received by [`incoming`]
    /// instead.
    fn copy(&self, from: OnDisk) -> io::Result<(OnDisk, LoadedSnapshot)> {
        let volume = self.0.volume.clone();
        let temporary = Temporary { volume: volume.clone(), name: format!("copied{TEMPORARY_SUFFIX}") };
        let file = volume.create(&temporary.name, 0)?;
        let mut writer = FileWriter::new(file.clone());
        io::copy(&mut FileReader::new(from.file)?, &mut writer)?;
        writer.finish()?;
        let (meta, state) = snapshot::read(FileReader::new(file.clone())?).map_err(io::Error::other)?;
        Ok((OnDisk { meta, file }, LoadedSnapshot { temporary, state }))
    }
}

/// Runs work that takes milliseconds. On a multi-threaded runtime, another thread takes over the worker's other tasks.
fn beside_the_worker<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => tokio::task::block_in_place(work),
    }
}

/// Writes a snapshot of the state at the time when the builder was created, while the machine keeps applying entries.
#[derive(Debug)]
pub(crate) struct Builder {
    machine: Machine,
    /// The state to write; `None` once it was taken.
    frozen: Option<FrozenState>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let machine = self.machine.clone();
        let frozen = self.frozen.take();
        let building = blocking(move || {
            let frozen = frozen.ok_or_else(|| io::Error::other("a builder builds one snapshot"))?;
            let applied = frozen.applied;
            let saved = snapshot::save(&*machine.0.volume, frozen);
            let (saved, bytes) = saved.map_err(|error| machine.write_failed(&error))?;
            info!(index = ?applied.map(|id| id.index), bytes, "snapshot written");
            machine.0.metrics.snapshots.inc();
            machine.keep(saved.clone());
            Ok(Snapshot::from(saved))
        });
        building.await.map_err(io::Error::other).flatten()
    }
}

#[cfg(test)]
mod tests {
    use openraft::storage::RaftLogStorage;

    use super::*;
    use crate::log::{LogSettings, LogStore};
    use crate::raft::Vote;
    use crate::volume::LocalVolume;
    use crate::volume::crash::CrashVolume;

    #[tokio::test]
    async fn a_write_error_names_the_folder_and_the_remedy() {
        let metrics = || Metrics::register(&prometheus::Registry::new());
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().display().to_string();
        let volume = Arc::new(LocalVolume::open(folder.path()).unwrap());
        let mut machine = Machine::open(volume.clone(), metrics()).unwrap();
        let settings = LogSettings { segment_bytes: 4096, tail_bytes_max: 256 };
        let mut log = LogStore::open(volume, settings, metrics()).unwrap();
        folder.close().unwrap();
        let snapshot = machine.get_snapshot_builder().await.build_snapshot().await.unwrap_err();
        let vote = log.save_vote(&Vote::new(1, 1)).await.unwrap_err();
        for error in [snapshot.to_string(), vote.to_string()] {
            assert!(error.contains(&format!("cannot write to {path}/: ")), "{error}");
            assert!(error.contains("restore the data directory"), "{error}");
        }
        let full = write_failed("/data", &io::ErrorKind::StorageFull.into()).to_string();
        assert!(full.contains("free some space"), "{full}");
    }

    /// The next snapshot may replace the file at any time.
    #[tokio::test]
    async fn the_newest_snapshot_can_be_read_after_its_file_was_removed() {
        let volume = Arc::new(CrashVolume::default());
        let mut machine = Machine::open(volume.clone(), Metrics::register(&prometheus::Registry::new())).unwrap();
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        volume.remove(&snapshot::name(0)).unwrap();
        let found = machine.get_current_snapshot().await.unwrap().expect("it was written");
        assert_eq!(found.meta, built.meta);
        snapshot::read(FileReader::new(found.snapshot.on_disk.file).unwrap()).unwrap();
    }
}
