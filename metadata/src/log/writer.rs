//! The writer thread of the log. It takes all queued requests, writes them as one batch, syncs once, and only then
//! notifies the callers. Votes go through it too, so that votes and entries reach the disk in the order in which
//! openraft requested them.
//!
//! After a failed write or sync, nothing is written any more: the contents of the device are then unknown, and a later
//! sync that succeeds would prove nothing about the earlier one.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, info};

use super::contents::{Contents, Location};
use super::record;
use super::segment::{self, Segment};
use super::vote;
use crate::error::write_failed;
use crate::metrics::Metrics;
use crate::raft::{Entry, LogId, Vote};
use crate::volume::Volume;

/// Size at which a batch is written even if more requests are queued: a sync of 8 MiB takes about 10 ms, and the first
/// request should not wait longer than that for later ones.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// A request to the writer thread.
pub(crate) enum Request {
    Append {
        entries: Vec<Entry>,
        done: Done,
    },
    Truncate {
        since: LogId,
        done: Done,
    },
    Purge {
        upto: LogId,
        done: Done,
    },
    Vote {
        vote: Vote,
        done: Done,
    },
    /// Entries up to here are committed. This is a hint for the next start, written with the next batch.
    Committed {
        upto: LogId,
    },
    /// No batch is expected soon: write the hint now.
    Settle,
}

/// Notified once the request is durable, or with the error if it failed.
pub(crate) type Done = oneshot::Sender<io::Result<()>>;

pub(crate) struct Writer {
    pub(crate) volume: Arc<dyn Volume>,
    pub(crate) contents: Arc<Mutex<Contents>>,
    /// Oldest first; the last one is the one being written.
    pub(crate) segments: VecDeque<Segment>,
    pub(crate) next_batch: u64,
    pub(crate) segment_bytes: u64,
    pub(crate) metrics: Metrics,
    /// Last entry that is known to be committed.
    pub(crate) committed: Option<LogId>,
    /// Last entry that is committed according to the log.
    pub(crate) recorded_committed: Option<LogId>,
    /// Total size of all segments, shared with [`LogStore`](super::LogStore).
    pub(crate) disk_bytes: Arc<AtomicU64>,
    pub(crate) batch: Batch,
    /// The error after which nothing is written any more.
    pub(crate) failed: Option<String>,
}

/// Records that are encoded but not written yet.
#[derive(Default)]
pub(crate) struct Batch {
    bytes: Vec<u8>,
    /// Offset of the last record.
    last: usize,
    /// Id, offset and length of each entry in the batch.
    entries: Vec<(LogId, usize, usize)>,
}

impl Writer {
    /// Serves requests until every sender is gone.
    pub(crate) fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        self.measure();
        while let Some(first) = requests.blocking_recv() {
            self.batch(first, &mut requests);
        }
    }

    /// Like [`Writer::run`], for simulations: runs as a task, and takes as long as a device would.
    #[cfg(feature = "testing")]
    pub(crate) async fn simulate(mut self, mut requests: mpsc::Receiver<Request>) {
        self.measure();
        while let Some(first) = requests.recv().await {
            crate::runtime::simulated::pause().await;
            self.batch(first, &mut requests);
        }
    }

    /// Makes the request and those queued behind it durable, and notifies the callers.
    fn batch(&mut self, first: Request, requests: &mut mpsc::Receiver<Request>) {
        let mut group = vec![first];
        let mut bytes = size(&group[0]);
        while bytes < BATCH_BYTES_MAX
            && let Ok(next) = requests.try_recv()
        {
            bytes += size(&next);
            group.push(next);
        }
        let (waiters, result) = match &self.failed {
            Some(reason) => (group.into_iter().filter_map(waiter).collect(), Err(io::Error::other(reason.clone()))),
            None => {
                let (waiters, result) = self.serve(group);
                (waiters, result.map_err(|error| write_failed(&self.volume.locate(""), &error)))
            }
        };
        if let Err(cause) = &result
            && self.failed.is_none()
        {
            error!(%cause, "cannot write the log: this member stops");
            self.failed = Some(format!("the log failed before: {cause}"));
        }
        for waiter in waiters {
            notify(waiter, &result);
        }
    }

    fn serve(&mut self, group: Vec<Request>) -> (Vec<Done>, io::Result<()>) {
        let mut waiters = Vec::with_capacity(group.len());
        let mut result = Ok(());
        let mut purged = None;
        for request in group {
            if result.is_ok() {
                result = self.add(&request);
            }
            if let Request::Purge { upto, .. } = &request {
                purged = Some(self.kept_after(*upto));
            }
            waiters.extend(waiter(request));
        }
        let result = result.and_then(|()| self.flush()).and_then(|()| match purged {
            Some(kept) => self.remove_segments(kept),
            None => Ok(()),
        });
        (waiters, result)
    }

    fn add(&mut self, request: &Request) -> io::Result<()> {
        match request {
            Request::Append { entries, .. } => {
                self.record_committed()?;
                for entry in entries {
                    let bytes = self.make_room(record::entry_bytes(entry))?;
                    self.batch.last = record::put_entry(&mut self.batch.bytes, self.next_batch, entry);
                    self.batch.entries.push((entry.log_id, self.batch.last, bytes));
                }
                Ok(())
            }
            Request::Truncate { since, .. } => {
                self.make_room(record::record_bytes(0))?;
                self.batch.last = record::put_truncate(&mut self.batch.bytes, self.next_batch, *since);
                Ok(())
            }
            Request::Purge { upto, .. } => {
                self.make_room(record::record_bytes(record::PURGE_BYTES))?;
                let kept = self.kept_after(*upto);
                self.batch.last = record::put_purge(&mut self.batch.bytes, self.next_batch, *upto, kept);
                Ok(())
            }
            Request::Vote { vote, .. } => {
                self.flush()?;
                vote::save(&*self.volume, vote)
            }
            Request::Committed { upto } => {
                self.committed = self.committed.max(Some(*upto));
                Ok(())
            }
            Request::Settle => self.record_committed(),
        }
    }

    /// Adds a record of the commit index, unless the log has it already. The committed entries are in the log by now:
    /// openraft appends an entry before it counts it.
    fn record_committed(&mut self) -> io::Result<()> {
        let Some(upto) = self.committed.filter(|upto| Some(*upto) > self.recorded_committed) else { return Ok(()) };
        self.make_room(record::record_bytes(0))?;
        self.batch.last = record::put_committed(&mut self.batch.bytes, self.next_batch, upto);
        self.recorded_committed = Some(upto);
        Ok(())
    }

    /// Ensures that a record of `bytes` bytes fits into the segment after the current batch. If it does not, flushes
    /// the batch and starts a new segment, since a batch must not span segments.
    fn make_room(&mut self, bytes: usize) -> io::Result<usize> {
        let room = self.segments.back().map_or(0, Segment::room);
        if ((self.batch.bytes.len() + bytes) as u64) <= room {
            return Ok(bytes);
        }
        self.flush()?;
        let before = self.segments.back_mut().expect("a log has a segment from its first start on");
        let next = Segment::create(&*self.volume, before.number + 1, self.next_batch, self.segment_bytes, bytes)?;
        before.continue_with(self.next_batch)?;
        self.segments.push_back(next);
        self.measure();
        Ok(bytes)
    }

    /// Number of the oldest segment that is needed once entries up to `upto` are purged. The segment being written is
    /// always kept, since it gets the record of the purge.
    fn kept_after(&self, upto: LogId) -> u64 {
        let needed = self.segments.iter().find(|segment| segment.index_max.is_some_and(|index| index > upto.index));
        let last = || self.segments.back().expect("a log has a segment from its first start on");
        needed.unwrap_or_else(last).number
    }

    /// Writes and syncs the current batch.
    fn flush(&mut self) -> io::Result<()> {
        if self.batch.bytes.is_empty() {
            return Ok(());
        }
        let segment = self.segments.back_mut().expect("a log has a segment from its first start on");
        record::mark_last(&mut self.batch.bytes[self.batch.last..]);
        segment.file.write_at(segment.end, &self.batch.bytes)?;
        let began = Instant::now();
        segment.file.sync()?;
        self.metrics.log_sync_seconds.observe(began.elapsed().as_secs_f64());
        self.metrics.log_bytes.inc_by(self.batch.bytes.len() as u64);

        let mut contents = self.contents.lock();
        for (id, offset, bytes) in self.batch.entries.drain(..) {
            segment.covers(id.index);
            contents.place(id, Location { file: segment.file.clone(), offset: segment.end + offset as u64, bytes });
        }
        drop(contents);
        segment.end += self.batch.bytes.len() as u64;
        self.batch.bytes.clear();
        self.next_batch += 1;
        Ok(())
    }

    /// Removes the segments before `kept`, oldest first.
    fn remove_segments(&mut self, kept: u64) -> io::Result<()> {
        while let Some(segment) = self.segments.pop_front_if(|segment| segment.number < kept) {
            let name = segment::name(segment.number);
            self.volume.remove(&name)?;
            // Sync after each removal, so that a crash leaves the later segments and never a gap.
            self.volume.sync()?;
            info!(file = %self.volume.locate(&name), "removed a purged segment");
            self.measure();
        }
        Ok(())
    }

    fn measure(&self) {
        let bytes = self.segments.iter().map(|segment| segment.len).sum();
        self.disk_bytes.store(bytes, Ordering::Relaxed);
        self.metrics.log_disk_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

fn notify(waiter: Done, result: &io::Result<()>) {
    let result = match result {
        Ok(()) => Ok(()),
        Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
    };
    // The receiver may have been dropped together with its runtime.
    drop(waiter.send(result));
}

fn waiter(request: Request) -> Option<Done> {
    match request {
        Request::Append { done, .. }
        | Request::Truncate { done, .. }
        | Request::Purge { done, .. }
        | Request::Vote { done, .. } => Some(done),
        Request::Committed { .. } | Request::Settle => None,
    }
}

fn size(request: &Request) -> usize {
    match request {
        Request::Append { entries, .. } => entries.iter().map(record::entry_bytes).sum(),
        _ => record::record_bytes(0),
    }
}
