//! Threads that read from the device, so that no other thread has to wait for it.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_store::disk::DiskTier;

/// Threads that read from a drive: 16, the queue depth at which flash reaches its full speed with reads of whole blocks.
pub(super) const READERS: usize = 16;

/// Reads that may be queued: 16,384, what sixteen long loads ask for at a time. Beyond that, a load gets only what is in memory.
const WAITING_MAX: usize = 16_384;

/// A read that takes longer than this hangs: 2 s, a thousand times what flash needs, and as long as a load may stall.
const HANGS_AFTER: Duration = Duration::from_secs(2);

/// A write that takes longer than this hangs: 10 s, many times what a batch needs on a busy device. Reclaiming a
/// segment may rewrite gigabytes first, so the time starts anew whenever something was written.
const WRITE_HANGS_AFTER: Duration = Duration::from_secs(10);

/// While a write takes longer than this, other drives take the blocks that wait for it.
const WRITE_STALLS_AFTER: Duration = Duration::from_secs(1);

/// Opening that takes longer than this hangs: 5 minutes. After a crash, it may have to read 16 GiB, the longest
/// segment.
const OPENING_HANGS_AFTER: Duration = Duration::from_secs(300);

/// Index of the writer thread, after those of the readers.
pub(super) const WRITER: usize = READERS;

/// A read to do.
pub(super) struct Job {
    pub(super) bytes: u64,
    /// Returns whether it succeeded.
    pub(super) run: Box<dyn FnOnce(&DiskTier) -> bool + Send>,
}

/// The sending end of the queue, and what its threads are doing.
pub(super) struct Reads {
    /// `None` once it is closed.
    sender: Mutex<Option<SyncSender<Job>>>,
    clock: Instant,
    /// By thread: when its current operation began, in milliseconds since `clock`, from 1; 0 if there is none.
    begun: [AtomicU64; READERS + 1],
    /// Bytes that were written at the last check.
    written: AtomicU64,
}

/// The receiving end of the queue, shared by the threads.
pub(super) type Queue = Arc<Mutex<Receiver<Job>>>;

impl Reads {
    pub(super) fn new() -> (Self, Queue) {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let begun = std::array::from_fn(|_| AtomicU64::new(0));
        let reads =
            Self { sender: Mutex::new(Some(sender)), clock: Instant::now(), begun, written: AtomicU64::default() };
        (reads, Arc::new(Mutex::new(receiver)))
    }

    /// Queues a job. `false` if the queue is full or closed.
    pub(super) fn submit(&self, job: Job) -> bool {
        let sender = self.sender.lock().clone();
        sender.is_some_and(|sender| sender.try_send(job).is_ok())
    }

    /// Whether some read takes far too long.
    pub(super) fn hang(&self) -> bool {
        self.any_exceeds(&self.begun[..READERS], HANGS_AFTER)
    }

    /// Whether the current write takes far too long.
    pub(super) fn write_hangs(&self) -> bool {
        self.any_exceeds(&self.begun[WRITER..], WRITE_HANGS_AFTER)
    }

    /// Whether the current write takes too long for other blocks to wait.
    pub(super) fn write_stalls(&self) -> bool {
        self.any_exceeds(&self.begun[WRITER..], WRITE_STALLS_AFTER)
    }

    /// Updates how many bytes were written in all. If there are more than before, the current write does not hang.
    pub(super) fn note_written(&self, bytes: u64) {
        let is_more = self.written.swap(bytes, Ordering::Relaxed) != bytes;
        let writer = &self.begun[WRITER];
        let begun = writer.load(Ordering::Relaxed);
        if is_more && begun > 0 {
            // Unless the write has ended meanwhile.
            _ = writer.compare_exchange(begun, self.now(), Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// Whether opening the tier takes far too long.
    pub(super) fn opening_hangs(&self) -> bool {
        self.clock.elapsed() >= OPENING_HANGS_AFTER
    }

    /// Whether one of these operations has taken longer than `patience`.
    fn any_exceeds(&self, begun: &[AtomicU64], patience: Duration) -> bool {
        let before = millis(self.clock.elapsed()).saturating_sub(millis(patience));
        begun.iter().any(|begun| (1..=before).contains(&begun.load(Ordering::Relaxed)))
    }

    /// Accepts no more jobs. Those in the queue are still done.
    pub(super) fn close(&self) {
        self.sender.lock().take();
    }

    /// Runs an operation on the device, so that other threads notice if it hangs.
    pub(super) fn watched<T>(&self, thread: usize, job: impl FnOnce() -> T) -> T {
        self.begun[thread].store(self.now(), Ordering::Relaxed);
        let done = job();
        self.begun[thread].store(0, Ordering::Relaxed);
        done
    }

    /// The current time, as in `begun`.
    fn now(&self) -> u64 {
        millis(self.clock.elapsed()) + 1
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// The next read; `None` once the queue is closed.
pub(super) fn next(queue: &Queue) -> Option<Job> {
    // The thread that waits in recv() holds the lock; the others queue up behind it and take turns.
    queue.lock().recv().ok()
}

impl fmt::Debug for Reads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reads").field("hang", &self.hang()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use weft_store::disk::FileDevice;
    use weft_types::ByteSize;

    use super::*;
    use crate::disk::start::options;
    use crate::disk::tests::PART;
    use crate::disk::{Drive, Phase};

    #[test]
    fn a_write_may_take_longer_than_a_read() {
        let (mut reads, _queue) = Reads::new();
        let mut hang_after = |time: Duration, threads: &[usize]| {
            reads.clock = Instant::now() - time - Duration::from_millis(1);
            for begun in &reads.begun {
                begun.store(0, Ordering::Relaxed);
            }
            for thread in threads {
                reads.begun[*thread].store(1, Ordering::Relaxed);
            }
            (reads.hang(), reads.write_hangs())
        };
        assert_eq!(hang_after(HANGS_AFTER, &[3, WRITER]), (true, false));
        assert_eq!(hang_after(WRITE_HANGS_AFTER, &[WRITER]), (false, true));
        assert_eq!(hang_after(WRITE_HANGS_AFTER, &[]), (false, false));
    }

    #[test]
    fn a_write_that_makes_progress_does_not_hang() {
        let (mut reads, _queue) = Reads::new();
        reads.begun[WRITER].store(1, Ordering::Relaxed);
        let hangs_with = |written: u64| {
            reads.clock -= 2 * WRITE_HANGS_AFTER;
            reads.note_written(written);
            reads.write_hangs()
        };
        assert_eq!([5, 6, 6, 7].map(hangs_with), [false, false, true, false]);
        reads.begun[WRITER].store(0, Ordering::Relaxed);
        reads.note_written(8);
        assert_eq!(reads.begun[WRITER].load(Ordering::Relaxed), 0, "no write is in progress");
    }

    #[test]
    fn a_writer_that_hangs_takes_no_offers() {
        let takes_after = |time: Duration| {
            let folder = tempfile::tempdir().unwrap();
            let (mut reads, _queue) = Reads::new();
            reads.clock -= time + Duration::from_millis(1);
            reads.begun[WRITER].store(1, Ordering::Relaxed);
            let size = ByteSize::from_mib(16);
            let device = Arc::new(FileDevice::open(folder.path()).unwrap());
            let (tier, _writer) =
                DiskTier::open(device, options(size, "n1".parse().unwrap()), Box::new(|| {})).unwrap();
            let drive = Drive::new(folder.path().into(), PART, reads);
            drive.open(tier, Duration::ZERO);
            drive.takes_offers()
        };
        assert_eq!([WRITE_HANGS_AFTER / 2, WRITE_HANGS_AFTER].map(takes_after), [true, false]);
    }

    #[test]
    fn a_tier_that_does_not_open_for_minutes_hangs() {
        let phase_after = |time: Duration| {
            let (mut reads, _queue) = Reads::new();
            reads.clock = Instant::now() - time;
            Drive::new("/drive".into(), PART, reads).phase()
        };
        assert_eq!([OPENING_HANGS_AFTER / 2, OPENING_HANGS_AFTER].map(phase_after), [Phase::Opening, Phase::Hangs]);
    }
}
