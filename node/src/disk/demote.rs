//! The thread that writes to a drive: it takes its turn at what the arenas offer (`intake.rs`), and appends the blocks that
//! wait for its drive in batches. At the end, it saves what is left (`save.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prometheus::Histogram;
use weft_store::disk::format::Space;
use weft_store::disk::{Candidate, DiskBlock, DiskWriter};
use weft_store::{Arena, OfferedBlock, PinnedBlock};

use super::backlog::Admitted;
use super::reads::WRITER;
use super::wakeup::Duty;
use super::{Disk, Intake};
use crate::arenas::Arenas;
use crate::metrics::{Demotions, advance};
use crate::object::Objects;

/// Bytes of a batch: 16 MiB, one write. The blocks stay pinned until they are written.
const BATCH_BYTES: u64 = 16 << 20;

/// Blocks of a batch: 256, as many as fit into one write.
const BATCH_BLOCKS: u64 = 256;

/// How often to ask the arenas for offers when nothing is stored: blocks that are only loaded again are offered, too.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Pause after a failed write, multiplied by the failures in a row, up to [`FAILURES_COUNTED`].
const FAILED_PAUSE: Duration = Duration::from_secs(1);

/// Most failures that lengthen the pause: it grows to half a minute.
const FAILURES_COUNTED: u32 = 30;

/// One in so many slots of an arena may be pinned by the writers of all drives together: an eighth, as by one.
const PINNED_SHARE: u64 = 8;

/// What the writer threads need to move blocks from host memory to disk.
pub(crate) struct Demotes {
    pub(crate) arenas: Arc<Arenas>,
    pub(crate) intake: Mutex<Intake>,
    pub(crate) metrics: Demotions,
    /// How long each batch takes.
    pub(crate) seconds: Histogram,
    /// Gets everything that is offered, too.
    pub(crate) objects: Option<Arc<Objects>>,
}

/// A thread's state.
pub(super) struct Demoter<'a> {
    pub(super) disk: &'a Disk,
    pub(super) drive: usize,
    pub(super) writer: DiskWriter,
    pub(super) demotes: &'a Demotes,
}

impl Demoter<'_> {
    /// Writes until it is stopped, or the drive is set aside.
    pub(super) fn run(mut self) {
        let wakeup = &self.disk.wakeup;
        let mut failures = 0_u32;
        let drive = &self.disk.drives[self.drive];
        let mut is_idle = true;
        self.note_room(1);
        while self.is_in_use() {
            let duty = wakeup.wait(self.drive, if is_idle { LOOK_EVERY } else { Duration::ZERO });
            // A reader may have set the drive aside meanwhile.
            if duty == Duty::Stop || !self.is_in_use() {
                break;
            }
            let faults = self.writer.tier().stats().faults();
            let is_recorded = self.round(duty);
            let written = self.next_batch().map(|batch| self.write(batch));
            is_idle = written.is_none();
            if is_recorded && written != Some(false) {
                failures = 0;
                continue;
            }
            // If the device is not at fault, something has run out that may be back at any moment.
            let is_at_fault = self.writer.tier().stats().faults() > faults;
            failures = if is_at_fault { (failures + 1).min(FAILURES_COUNTED) } else { 1 };
            if self.is_in_use() {
                drive.has_writer.store(false, Ordering::Relaxed);
                wakeup.pause(self.drive, FAILED_PAUSE * failures);
                drive.has_writer.store(true, Ordering::Relaxed);
            }
        }
        wakeup.leave(self.drive);
        if self.is_in_use() {
            let ending = self.disk.ending.lock().clone();
            if let Some(ending) = ending {
                self.save(&ending);
            }
            drive.has_writer.store(false, Ordering::Relaxed);
            self.write_tombstones();
        }
        if let Err(error) = self.writer.seal() {
            tracing::warn!(%error,
                "the disk tier's last segment could not be sealed: the next start has to read all of it");
        }
    }

    fn is_in_use(&self) -> bool {
        self.disk.drives[self.drive].tier().is_some()
    }

    /// Looks after the drive, and takes the arenas' offers if it has the turn. Returns whether the device succeeded.
    fn round(&mut self, duty: Duty) -> bool {
        let succeeded = self.write_tombstones();
        let arenas = &self.demotes.arenas;
        let tenants = arenas.tenants();
        let uses = self.disk.tier().map(|drives| drives.uses(&tenants)).unwrap_or_default();
        self.writer.tier().trim(&tenants, &uses);
        if duty != Duty::Offers {
            return succeeded;
        }
        let mut intake = self.demotes.intake.lock();
        for arena in arenas.offering() {
            if intake.take(self.disk, &arena, self.demotes.objects.as_deref()) > 0 {
                self.disk.wakeup.wake();
            }
        }
        // Under the lock, which keeps two writers from adding the same difference.
        advance(&self.demotes.metrics.missed, arenas.evicted().missed);
        succeeded
    }

    /// The next blocks for this drive, or else those of one that does not write.
    pub(super) fn next_batch(&self) -> Option<Vec<Admitted>> {
        let drives = &self.disk.drives;
        let count = |first: &OfferedBlock| {
            let slots = first.arena().map_or(u32::MAX, |arena| arena.region().geometry().slots);
            let share = u64::from(slots) / PINNED_SHARE / drives.len() as u64;
            usize::try_from((BATCH_BYTES / first.bytes).min(share).clamp(1, BATCH_BLOCKS)).unwrap_or(1)
        };
        let stranded = (0..drives.len()).filter(|other| !drives[*other].is_writing());
        std::iter::once(self.drive).chain(stranded).find_map(|drive| self.disk.backlog.take(drive, count))
    }

    /// Writes the blocks of a batch that are still in host memory. Returns whether the device succeeded.
    pub(super) fn write(&mut self, batch: Vec<Admitted>) -> bool {
        let Self { disk, demotes, .. } = *self;
        let Some(arena) = batch.first().and_then(|first| first.block.arena()) else { return true };
        let _descent = demotes.arenas.descent.read();
        self.note_room(batch.iter().map(|one| one.block.bytes).sum());
        // A prompt is finished where it was begun, as long as another drive has room for what comes next.
        let has_room =
            disk.drives.iter().any(|drive| drive.is_writing() && drive.has_unused_room.load(Ordering::Relaxed));
        let mut admitted = Vec::with_capacity(batch.len());
        let mut claims = Vec::with_capacity(batch.len());
        for Admitted { block, needs_unused_room, .. } in batch {
            let Some(pinned) = block.pin() else { continue };
            match disk.claim(&block.candidate.block) {
                None => demotes.metrics.present.inc(),
                Some(_) if needs_unused_room && !has_room => demotes.metrics.unearned.inc(),
                Some(claim) => {
                    admitted.push((block.candidate, pinned));
                    claims.push(claim);
                }
            }
        }
        admitted.is_empty() || self.append(&arena, admitted)
    }

    fn note_room(&self, bytes: u64) {
        self.disk.drives[self.drive].has_unused_room.store(self.writer.has_unused_room(bytes), Ordering::Relaxed);
    }

    /// Records removals on disk. Returns whether that succeeded.
    fn write_tombstones(&mut self) -> bool {
        if self.writer.tier().settled(Duration::ZERO) {
            return true;
        }
        // This may reclaim a segment, and so rewrite blocks elsewhere on disk.
        let _descent = self.demotes.arenas.descent.read();
        let outcome = self.on_device(DiskWriter::write_tombstones);
        self.disk.judge_write(self.drive, self.writer.tier(), outcome.as_ref().ok().copied());
        if let Err(error) = &outcome {
            tracing::warn!(%error, "removed blocks may return after a restart");
        }
        outcome.is_ok()
    }

    /// Runs a call that waits for the device. The other drives take the offers meanwhile.
    fn on_device<T>(&mut self, call: impl FnOnce(&mut DiskWriter) -> T) -> T {
        self.disk.wakeup.leave(self.drive);
        let drive = &self.disk.drives[self.drive];
        let before = self.writer.tier().stats();
        let begun = Instant::now();
        let outcome = drive.reads.watched(WRITER, || call(&mut self.writer));
        let after = self.writer.tier().stats();
        self.disk.wear.spend(after.written_bytes - before.written_bytes);
        if after.stored_blocks > before.stored_blocks {
            drive.write_speed.add(begun.elapsed(), after.written_bytes - before.written_bytes);
        }
        self.note_room(1);
        outcome
    }

    fn append(&mut self, arena: &Arena, admitted: Vec<(Candidate, PinnedBlock)>) -> bool {
        let space = Space::of(arena.contract());
        let all = admitted.len() as u64;
        let readable = admitted.into_iter().filter_map(|(candidate, pinned)| {
            let checksum = pinned.checksum();
            let slot = pinned.slot();
            match pinned.into_bytes() {
                Ok(bytes) => Some((candidate, checksum, slot, bytes)),
                Err(error) => {
                    tracing::error!(%error, block = ?candidate.block,
                        "a complete block is being written to: not copying it to disk");
                    None
                }
            }
        });
        let readable: Vec<_> = readable.collect();
        let blocks: Vec<_> = readable
            .iter()
            .map(|(candidate, checksum, _, bytes)| DiskBlock {
                block: candidate.block,
                owner: candidate.owner,
                checksum: *checksum,
                space: &space,
                bytes: bytes.as_ref(),
            })
            .collect();
        let timer = self.demotes.seconds.start_timer();
        let outcome = self.on_device(|writer| writer.append(&blocks));
        timer.observe_duration();
        // A caller that removed a block while it was being written did not find it on disk yet.
        let host = arena.tier();
        let removed: Vec<_> = readable.iter().filter(|(_, _, slot, _)| !host.is_complete(*slot)).collect();
        drop(host);
        for (candidate, ..) in removed {
            self.writer.tier().remove(&candidate.block);
        }
        self.disk.judge_write(self.drive, self.writer.tier(), outcome.as_ref().ok().map(|done| done.stored));
        match outcome {
            Ok(done) => {
                self.demotes.metrics.stored.inc_by(done.stored as u64);
                self.demotes.metrics.present.inc_by(done.present as u64);
                self.demotes.metrics.refused.inc_by(done.refused as u64);
                true
            }
            Err(error) => {
                tracing::warn!(%error, blocks = all, "cannot write blocks to the disk tier");
                self.demotes.metrics.failed.inc_by(all);
                false
            }
        }
    }
}
