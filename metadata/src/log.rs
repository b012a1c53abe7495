//! The durable log of a member: openraft's `RaftLogStorage` over a segmented write-ahead log of our own.
//!
//! ```text
//!  openraft ── append, truncate, purge, vote ──► queue ──► writer thread ── 1 write + 1 sync per batch ──► segments
//!      ▲                                                        │
//!      └──────────── notified once it is durable ◄──────────────┘
//!  openraft ── read ──► contents (memory) ── older than the tail ──► segments, off the runtime
//! ```
//! The format is documented in [`record`], [`segment`] and [`vote`], and in `docs/log-format.md`; [`recovery`] explains
//! what a crash may leave behind.
//!
//! # Invariants
//! - records are never overwritten: truncations and purges are records too, so a crash at any point leaves a prefix of
//!   the requested operations;
//! - an entry is durable when `append` returns, and acknowledged only then;
//! - the runtime is never blocked: writes happen on the writer's thread, reads from disk on the blocking pool.
//!
//! # Design decisions
//! - `append` waits for the disk, although openraft does not require it. A leader whose disk hangs therefore sends no
//!   heartbeats and is replaced, and no member applies an entry that its own log may lose;
//! - the commit index is a record of the log, written with the next batch, or when no batch follows for a while: it
//!   costs no extra sync under load. While a member reads the log at start, it therefore knows which entries are
//!   committed, and applies them as it reads them; the rest waits for a leader.

mod contents;
pub(crate) mod record;
mod recovery;
mod segment;
pub(crate) mod vote;
mod writer;

#[cfg(test)]
mod conformance_test;
#[cfg(test)]
mod crash_test;

use std::fmt::{self, Debug};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{LogIdOptionExt, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::info;

use self::contents::{Contents, FoundEntry, Location};
pub(crate) use self::recovery::Sink;
use self::segment::Segment;
use self::writer::{Request, Writer};
use crate::error::StoreError;
use crate::metrics::Metrics;
use crate::raft::{Entry, LogId, Types, Vote};
use crate::runtime::blocking;
use crate::volume::Volume;

/// Maximum size of the entries sent to a follower in one message, unless a single entry is larger. A follower usually
/// receives, writes and syncs this much within one heartbeat interval; `raft::append` gives a slow one more time.
pub(crate) const REPLICATION_BYTES_MAX: usize = 2 << 20;

/// Capacity of the writer's queue. It is never full, since openraft has only one request outstanding.
const REQUESTS_MAX: usize = 64;

/// Sizes of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSettings {
    /// Preallocated size of a segment.
    pub(crate) segment_bytes: u64,
    /// Maximum size of the recent entries kept in memory. Entries that are not durable yet are kept regardless.
    pub(crate) tail_bytes_max: usize,
}

/// Tracks the commit index, to detect when commits pause.
#[derive(Debug, Default)]
struct Hint {
    committed: Option<LogId>,
    /// `committed` at the last [`LogStore::settle`].
    seen: Option<LogId>,
    /// `committed` when the writer was last asked to write it.
    settled: Option<LogId>,
}

/// Handle of the log. Clones share the log, and the writer's thread ends when the last one is dropped.
#[derive(Clone)]
pub(crate) struct LogStore {
    contents: Arc<Mutex<Contents>>,
    vote: Arc<Mutex<Option<Vote>>>,
    /// Commit index read from the log at start.
    committed_at_start: Option<LogId>,
    hint: Arc<Mutex<Hint>>,
    disk_bytes: Arc<AtomicU64>,
    requests: mpsc::Sender<Request>,
    /// Closed when the writer's thread ends.
    ended: watch::Receiver<()>,
}

impl LogStore {
    /// Recovers the log from the volume and starts its writer. Blocks: call it off the runtime.
    #[cfg(test)]
    pub(crate) fn open(volume: Arc<dyn Volume>, settings: LogSettings, metrics: Metrics) -> Result<Self, StoreError> {
        Self::open_into(volume, settings, metrics, &mut |_| Ok(()))
    }

    /// Recovers the log from the volume and starts its writer. Entries known to be committed are passed to the sink as
    /// they are read. Blocks: call it off the runtime.
    pub(crate) fn open_into(
        volume: Arc<dyn Volume>,
        settings: LogSettings,
        metrics: Metrics,
        sink: Sink<'_>,
    ) -> Result<Self, StoreError> {
        begin(&*volume, settings.segment_bytes)?;
        let vote = vote::load(&*volume)?.filter(|vote| *vote != vote::none());
        let recovered = recovery::recover(&*volume, settings.tail_bytes_max, sink)?;
        info!(
            segments = recovered.segments.len(), entries = recovered.contents.entries(),
            last = ?recovered.contents.last(), committed = ?recovered.committed, ?vote, "log recovered",
        );
        let contents = Arc::new(Mutex::new(recovered.contents));
        let disk_bytes = Arc::default();
        let writer = Writer {
            disk_bytes: Arc::clone(&disk_bytes),
            volume: volume.clone(),
            contents: contents.clone(),
            segments: recovered.segments,
            next_batch: recovered.next_batch,
            committed: recovered.committed,
            recorded_committed: recovered.committed,
            segment_bytes: settings.segment_bytes,
            metrics,
            batch: writer::Batch::default(),
            failed: None,
        };
        let (requests, queue) = mpsc::channel(REQUESTS_MAX);
        let (running, ended) = watch::channel(());
        let store = Self {
            contents,
            vote: Arc::new(Mutex::new(vote)),
            committed_at_start: recovered.committed,
            hint: Arc::default(),
            disk_bytes,
            requests,
            ended,
        };
        #[cfg(feature = "testing")]
        if crate::runtime::simulated::is_active() {
            tokio::spawn(async move {
                writer.simulate(queue).await;
                drop(running);
            });
            return Ok(store);
        }
        std::thread::Builder::new()
            .name("weft-log".to_owned())
            .spawn(move || {
                writer.run(queue);
                drop(running);
            })
            .map_err(|source| StoreError::io("start the writer thread of", volume.locate(""), source))?;
        Ok(store)
    }

    /// Whether the log has ever had an entry, even if it is purged by now.
    pub(crate) fn has_entries(&self) -> bool {
        self.contents.lock().last().is_some()
    }

    /// Index up to which entries are purged.
    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.contents.lock().purged().map(|id| id.index)
    }

    /// Index up to which entries may be purged so that about `keep` bytes of entries up to index `covered` remain,
    /// where `covered` is the index of a snapshot.
    pub(crate) fn purgeable(&self, covered: u64, keep: u64) -> Option<u64> {
        self.contents.lock().purgeable(covered, keep)
    }

    /// The vote saved last.
    pub(crate) fn vote(&self) -> Option<Vote> {
        *self.vote.lock()
    }

    /// All entries after `index`. Blocks.
    pub(crate) fn entries_after(&self, index: Option<u64>) -> io::Result<Vec<Entry>> {
        let found = self.contents.lock().find(index.map_or(0, |index| index + 1)..u64::MAX, usize::MAX);
        found.into_iter().map(load).collect()
    }

    /// Size of the log on disk in bytes, including preallocated space.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Asks the writer to write the commit index if nothing was committed since the last call; otherwise it is written
    /// with the next batch. Must be called regularly.
    pub(crate) async fn settle(&self) {
        let due = {
            let mut hint = self.hint.lock();
            let quiet = hint.committed == hint.seen;
            hint.seen = hint.committed;
            let due = quiet && hint.settled != hint.committed;
            if due {
                hint.settled = hint.committed;
            }
            due
        };
        if due {
            // If the writer has ended, it has logged the reason.
            let _ = self.requests.send(Request::Settle).await;
        }
    }

    /// Drops this handle, and waits until the writer's thread has completed all requests and ended. It ends only once
    /// all other handles are dropped too.
    pub(crate) async fn close(self) {
        let Self { requests, mut ended, .. } = self;
        drop(requests);
        // No value is ever sent: the channel closes when the thread ends.
        let _ = ended.changed().await;
    }

    async fn ask(&self, request: impl FnOnce(writer::Done) -> Request) -> io::Result<()> {
        let (done, receiver) = oneshot::channel();
        self.requests.send(request(done)).await.map_err(|_| writer_gone())?;
        receiver.await.map_err(|_| writer_gone())?
    }

    async fn read(&self, range: std::ops::Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let found = self.contents.lock().find(range, bytes_max);
        if found.iter().all(|found| matches!(found, FoundEntry::Entry(_))) {
            return Ok(found.into_iter().filter_map(FoundEntry::into_entry).collect());
        }
        let read = blocking(move || found.into_iter().map(load).collect::<io::Result<Vec<_>>>()).await;
        read.map_err(io::Error::other).flatten()
    }
}

/// Creates the vote and the first segment, in this order, at the first start. If either is missing later, that is
/// damage: the member could vote twice in one term, or lose entries that it helped to commit.
fn begin(volume: &dyn Volume, segment_bytes: u64) -> Result<(), StoreError> {
    let vote = vote::load(volume)?;
    let numbers = segment::numbers(volume).map_err(|source| StoreError::io("list", volume.locate(""), source))?;
    match vote {
        None if numbers.is_empty() => {
            vote::save(volume, &vote::none())
                .map_err(|source| StoreError::io("write", volume.locate(vote::NAME), source))?;
        }
        None => return Err(StoreError::Missing { file: volume.locate(vote::NAME) }),
        Some(vote) if numbers.is_empty() && vote != vote::none() => {
            return Err(StoreError::Missing { file: volume.locate(&segment::name(1)) });
        }
        Some(_) if numbers.is_empty() => {}
        Some(_) => return Ok(()),
    }
    create_first(volume, segment_bytes)
}

/// Creates the first segment of a log.
pub(crate) fn create_first(volume: &dyn Volume, segment_bytes: u64) -> Result<(), StoreError> {
    let created = Segment::create(volume, 1, 1, segment_bytes, 0);
    created.map(drop).map_err(|source| StoreError::io("write", volume.locate(&segment::name(1)), source))
}

impl FoundEntry {
    fn into_entry(self) -> Option<Entry> {
        match self {
            Self::Entry(entry) => Some(entry),
            Self::OnDisk(..) => None,
        }
    }
}

fn writer_gone() -> io::Error {
    io::Error::other("the log's writer thread is gone")
}

/// Returns an entry, reading it from disk and checking its checksum if it is not in memory.
fn load(found: FoundEntry) -> io::Result<Entry> {
    let (id, Location { file, offset, bytes }) = match found {
        FoundEntry::Entry(entry) => return Ok(entry),
        FoundEntry::OnDisk(id, location) => (id, location),
    };
    let mut record = vec![0; bytes];
    file.read_at(offset, &mut record)?;
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, format!("log entry {id}: {reason}"));
    match record::parse(&record) {
        record::Parsed::Record { header, .. } if header.id == id => {
            record::entry(&header, &Bytes::from(record)).map_err(invalid)
        }
        other => Err(invalid(format!("found {other:?} at byte {offset} of {file:?}"))),
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before + 1,
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        self.read(start..end, usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        // If the first entries are purged, the rest of the range would leave a gap in the follower's log.
        let entries = self.read(start..end, REPLICATION_BYTES_MAX).await?;
        let complete = entries.first().is_none_or(|entry| entry.log_id.index == start);
        Ok(if complete { entries } else { Vec::new() })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let contents = self.contents.lock();
        Ok(LogState { last_purged_log_id: contents.purged(), last_log_id: contents.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.ask(|done| Request::Vote { vote: *vote, done }).await?;
        *self.vote.lock() = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(upto) = committed else { return Ok(()) };
        self.hint.lock().committed = Some(upto);
        self.requests.send(Request::Committed { upto }).await.map_err(|_| writer_gone())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.hint.lock().committed.or(self.committed_at_start))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut contents = self.contents.lock();
            for entry in &entries {
                contents.push(entry.clone());
            }
        }
        self.ask(|done| Request::Append { entries, done }).await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        // The record names the first entry that it removes.
        let Some(since) = self.contents.lock().first_from(last.next_index()) else { return Ok(()) };
        self.contents.lock().truncate(since.index);
        self.ask(|done| Request::Truncate { since, done }).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.contents.lock().purge(upto);
        self.ask(|done| Request::Purge { upto, done }).await
    }
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore").field("last", &self.contents.lock().last()).finish_non_exhaustive()
    }
}
