//! Reads blocks from disk into host memory: each is read by a thread that may block, directly into its slot.
//!
//! A device that hangs keeps the slots that are being read into. The reading threads, and the tasks that wait for them,
//! therefore hold nothing else: a slot is reserved only when its read begins, and blocks that have landed are unpinned
//! once the device hangs.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::Histogram;
use tokio::sync::oneshot;
use tokio::time::Instant;
use weft_attach::Source;
use weft_store::disk::DiskTier;
use weft_store::disk::format::Space;
use weft_store::{Arena, PinnedBlock};
use weft_types::{BlockHash, Owner};

use super::flights::{Flight, Shared};
use super::pace::{Measurement, Pace};
use super::{Asked, FLIGHT_BLOCKS_MAX, Fetcher, Limits, absent, arbiter};
use crate::metrics::Promotions;

/// State shared by all blocks that one load reads from disk.
struct Batch {
    flight: Weak<Flight>,
    arena: Weak<Arena>,
    owner: Owner,
    space: Space,
    deadline: Instant,
    metrics: Promotions,
    timer: ReadTimer,
    /// Dropped with the last [`Promotion`] of the batch.
    _done: oneshot::Sender<()>,
}

/// A queued read of one block.
struct Promotion {
    batch: Arc<Batch>,
    block: BlockHash,
}

/// Measures the bytes and the time of all blocks that one load reads from one source. Records them when dropped, after
/// the last block.
pub(super) struct ReadTimer {
    began: Instant,
    bytes: AtomicU64,
    pace: Arc<Mutex<Pace>>,
    seconds: Histogram,
}

impl Fetcher {
    /// Starts to read the blocks that are on disk, and neither here nor in flight. Leaves out those that this load has
    /// asked the disk for before.
    pub(super) fn read_from_disk(
        &self,
        arena: &Arc<Arena>,
        owner: Owner,
        rest: &[BlockHash],
        asked: &mut [Asked],
        mut limits: Limits,
    ) -> Option<Weak<Shared>> {
        let disk = self.disk.as_ref()?;
        let tier = disk.readable()?;
        let mut wanted = absent(arena, rest, |at| !asked[at].disk);
        wanted.retain(|at| tier.contains(&rest[*at]));
        let drive = disk.drive_of(&rest[*wanted.first()?])?;
        let computed = self.leave_to_compute(arena, rest, &mut wanted, &self.disk_paces[drive], &mut limits);
        disk.drives()[drive].note_load(computed.is_empty());
        for at in &computed {
            asked[*at].disk = true;
        }
        let (flight, claimed) = self.flights.claim(Source::Disk, rest, &wanted, FLIGHT_BLOCKS_MAX)?;
        let begun = flight.downgrade();
        for at in &claimed {
            asked[*at].disk = true;
        }
        // No load waits for the blocks of a probe.
        for at in &computed {
            flight.miss(&rest[*at]);
        }
        let (done, all_done) = oneshot::channel();
        let flight = Arc::new(flight);
        let batch = Arc::new(Batch {
            flight: Arc::downgrade(&flight),
            arena: Arc::downgrade(arena),
            owner,
            space: Space::of(arena.contract()),
            deadline: limits.deadline,
            metrics: self.metrics.promotions.clone(),
            timer: ReadTimer::start(&self.disk_paces[drive], &self.metrics.operations.disk_read),
            _done: done,
        });
        let mut drives = HashSet::new();
        for block in flight.blocks() {
            let promotion = Promotion { batch: Arc::clone(&batch), block: *block };
            match disk.read(block, arena.region().geometry().block_bytes, move |tier| promotion.run(tier)) {
                Some(drive) => _ = drives.insert(drive),
                None => self.metrics.promotions.busy.inc(),
            }
        }
        let disk = Arc::clone(disk);
        self.tasks.spawn(async move {
            disk.await_reads(&drives, all_done).await;
            drop(flight);
        });
        Some(begun)
    }

    /// Removes from `wanted` the blocks that the engine is expected to compute sooner than they are read, and returns
    /// them; the caller marks them as asked for. If a probe is due, some of them also stay in `wanted`, with the
    /// time of a stall at least.
    pub(super) fn leave_to_compute(
        &self,
        arena: &Arena,
        rest: &[BlockHash],
        wanted: &mut Vec<usize>,
        pace: &Mutex<Pace>,
        limits: &mut Limits,
    ) -> Vec<usize> {
        let Some(computing) = limits.computing.filter(|_| !wanted.is_empty()) else { return Vec::new() };
        let now = Instant::now();
        let each = arena.region().geometry().block_bytes as f64 / pace.lock().bytes_per_s(now);
        // The engine would also compute the blocks here that follow a gap. Others count as neither gain nor loss.
        let bring = rest.iter().enumerate().map(|(at, block)| match wanted.binary_search(&at) {
            Ok(_) => Duration::from_secs_f64(each),
            Err(_) if arena.tier().lists(block) => Duration::ZERO,
            Err(_) => computing,
        });
        let worth = arbiter::worth(Duration::ZERO, bring, computing);
        let computed = wanted.split_off(wanted.partition_point(|at| *at < worth));
        self.metrics.decisions.read.inc_by(wanted.len() as u64);
        self.metrics.decisions.compute.inc_by(computed.len() as u64);
        if !computed.is_empty() && pace.lock().probe(now) {
            wanted.extend(arbiter::probed(&computed));
            limits.deadline = limits.deadline.max(now + self.timeouts.stall);
        }
        computed
    }

    /// Whether a block of a flight is worth waiting for: not if it is read from a drive that hangs.
    pub(super) fn may_land(&self, flight: &Shared, block: &BlockHash) -> bool {
        flight.source() != Source::Disk || self.disk.as_ref().is_none_or(|disk| !disk.hangs_on(block))
    }

    /// Pins the landed blocks that continue the run, and returns how many there are.
    pub(super) fn pin_landed(
        &self,
        arena: &Arc<Arena>,
        rest: &[BlockHash],
        asked: &[Asked],
        run: &mut Vec<(PinnedBlock, Source)>,
    ) -> usize {
        let more = arena.pin_leading(rest);
        let count = more.len();
        let tier = self.disk.as_ref().and_then(|disk| disk.tier());
        let is_on_disk = |block| tier.as_ref().is_some_and(|tier| tier.contains(block));
        for ((pinned, asked), block) in more.into_iter().zip(asked).zip(rest) {
            // If another load fetched the block, its source is a guess.
            let source = if asked.objects {
                Source::Object
            } else if asked.devices && !asked.disk && !asked.peers || !self.has_sources() {
                Source::Host
            } else if !asked.peers && (asked.disk || is_on_disk(block)) {
                Source::Disk
            } else if self.remote.is_some() {
                Source::Peer
            } else if self.objects.is_some() {
                Source::Object
            } else {
                Source::Disk
            };
            run.push((pinned, source));
        }
        count
    }
}

impl Promotion {
    /// Reads the block; returns whether that succeeded.
    fn run(self, tier: &DiskTier) -> bool {
        let Batch { flight, arena, owner, space, deadline, metrics, timer, .. } = &*self.batch;
        let Some(arena) = arena.upgrade().filter(|_| flight.upgrade().is_some_and(|flight| flight.goes_on(*deadline)))
        else {
            metrics.late.inc();
            return false;
        };
        let Some(slot) = arena.reserve(*owner, &[self.block]).pop() else {
            metrics.space.inc();
            return false;
        };
        // Without a slot, the block has arrived in the meantime, or is in flight from another source.
        let Some(mut slot) = slot else { return false };
        let Some(checksum) = tier.read(&self.block, space, slot.bytes_mut()) else {
            metrics.lost.inc();
            return false;
        };
        metrics.landed.inc();
        timer.add(slot.bytes_mut().len());
        let pinned = slot.commit(checksum);
        if let Some(flight) = flight.upgrade() {
            flight.land(&self.block, pinned);
        }
        true
    }
}

impl Drop for Promotion {
    /// Runs after the slot was committed or released: a load that is notified of the miss no longer finds the block in
    /// flight.
    fn drop(&mut self) {
        if let Some(flight) = self.batch.flight.upgrade() {
            flight.miss(&self.block);
        }
    }
}

impl ReadTimer {
    /// Starts measuring. The results go to `pace` and to the histogram `seconds`.
    pub(super) fn start(pace: &Arc<Mutex<Pace>>, seconds: &Histogram) -> Self {
        Self { began: Instant::now(), bytes: AtomicU64::new(0), pace: Arc::clone(pace), seconds: seconds.clone() }
    }

    /// Adds the bytes of a block that was read.
    pub(super) fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Drop for ReadTimer {
    fn drop(&mut self) {
        let now = Instant::now();
        let bytes = *self.bytes.get_mut();
        if bytes > 0 {
            let took = now - self.began;
            self.seconds.observe(took.as_secs_f64());
            self.pace.lock().observe(Measurement { start: Duration::ZERO, took, bytes }, now);
        }
    }
}
