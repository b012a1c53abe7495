//! The disk tier of a node: a store on each drive, opened in the background, written by one thread, read by several.
//!
//! ```text
//!   arenas ── used, leased, or about to be evicted ─► Intake ─► Backlog of a Drive ─► its Demoter (a thread)
//!   a load that misses host memory ─► Reads (a queue) of the block's Drive ─► readers (threads) ── into a slot ─► arena
//! ```
//!
//! # Invariants
//! - a block is on one drive at most, so that the drives' changes add up to those of one holder;
//! - only a drive's threads wait for its device: a load waits for a read as it does for a peer, until its deadline;
//! - a read that hangs costs the loads that wait for it their deadline, and then keeps only its slot: while it hangs,
//!   no other read of that drive is started;
//! - a write that hangs or fails keeps blocks from that drive only: the others take them, or else object storage;
//! - a drive that fails repeatedly, or at start, is set aside: its blocks are reported as gone, and it is not used until
//!   the next start;
//! - until the drives are open, the tier is reported as empty, and the node serves with those that are;
//! - a node that is drained saves the blocks whose memory ends with it, within the time that its end has.

mod backlog;
mod demote;
mod drive;
mod intake;
mod mounts;
mod open_drives;
mod parts;
mod reads;
mod record;
mod save;
mod speed;
mod start;
#[cfg(test)]
mod tests;
mod wakeup;
mod wear;
mod withdrawal;

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use weft_service::log_limit::OnceAMinute;
use weft_store::disk::{DiskHeld, DiskStats, DiskTier, DriveView};
use weft_store::{Arena, LeasedKeys, TierChange};
use weft_types::{BlockHash, ByteSize, Checksum, Owner};

use self::backlog::Backlog;
pub(crate) use self::demote::Demotes;
pub(crate) use self::drive::{Drive, Phase};
pub(crate) use self::intake::Intake;
use self::intake::PeerDrives;
pub(crate) use self::open_drives::OpenDrives;
pub use self::record::DriveRecord;
use self::save::Ending;
pub use self::start::DiskFault;
pub(crate) use self::start::{Owners, Prepare, check, memory, start};
pub(crate) use self::wakeup::Wakeup;
use self::wear::Wear;
use self::withdrawal::Withdrawal;

/// How often to check whether a device hangs: every second. A thread that waits for it cannot report that.
const WATCH_EVERY: Duration = Duration::from_secs(1);

/// A node's disk tier.
pub(crate) struct Disk {
    capacity: ByteSize,
    drives: Vec<Drive>,
    wakeup: Arc<Wakeup>,
    backlog: Backlog,
    pub(crate) wear: Wear,
    peer_drives: OnceLock<PeerDrives>,
    /// Blocks that are being written. While this is locked, no drive begins to write a block that another has dropped.
    writing: Mutex<HashSet<BlockHash>>,
    /// Locked for writing while a drive that was opened is compared with the others: no block is claimed meanwhile.
    joining: RwLock<()>,
    /// The blocks of a whole drive came, and that was not reported yet.
    lost: AtomicBool,
    /// `None` until the blocks are listed, which a node without metadata never does. Locked after `writing`.
    withdrawal: Mutex<Option<Withdrawal>>,
    /// Blocks that leases pin.
    leased: Mutex<Arc<LeasedKeys>>,
    /// What to save when the node stops; `None` unless it is drained.
    ending: Mutex<Option<Arc<Ending>>>,
    changed: Arc<dyn Fn() + Send + Sync>,
}

/// The right to write a block, which no drive has.
struct Claim<'a> {
    disk: &'a Disk,
    block: BlockHash,
}

impl Disk {
    fn new(
        capacity: ByteSize,
        wear: Wear,
        drives: Vec<Drive>,
        wakeup: Arc<Wakeup>,
        changed: Arc<dyn Fn() + Send + Sync>,
    ) -> Self {
        Self {
            capacity,
            backlog: Backlog::new(drives.len()),
            wear,
            peer_drives: OnceLock::new(),
            drives,
            wakeup,
            writing: Mutex::default(),
            joining: RwLock::default(),
            lost: AtomicBool::new(false),
            withdrawal: Mutex::default(),
            leased: Mutex::default(),
            ending: Mutex::default(),
            changed,
        }
    }

    /// Configured disk space.
    pub(crate) fn capacity(&self) -> ByteSize {
        self.capacity
    }

    /// All drives, in the order of the configuration.
    pub(crate) fn drives(&self) -> &[Drive] {
        &self.drives
    }

    /// The first of these phases that any drive is in: opening, hangs, open, aside, closed.
    pub(crate) fn phase(&self) -> Phase {
        let phases: Vec<_> = self.drives.iter().map(Drive::phase).collect();
        let order = [Phase::Opening, Phase::Hangs, Phase::Open, Phase::Aside];
        order.into_iter().find(|phase| phases.contains(phase)).unwrap_or(Phase::Closed)
    }

    /// The drives that are in use.
    pub(crate) fn tier(&self) -> Option<OpenDrives> {
        OpenDrives::of(self.drives.iter().filter_map(Drive::tier))
    }

    /// The store of the drive with this folder, if that is in use.
    pub(crate) fn store_in(&self, folder: &Path) -> Option<Arc<DiskTier>> {
        self.drives.iter().find(|drive| drive.path() == folder)?.tier()
    }

    /// The drives that can be read now.
    pub(crate) fn readable(&self) -> Option<OpenDrives> {
        OpenDrives::of(self.drives.iter().filter(|drive| !drive.reads.hang()).filter_map(Drive::tier))
    }

    /// Whether the block is on a drive of which some read takes far too long.
    pub(crate) fn hangs_on(&self, block: &BlockHash) -> bool {
        let mut hanging = self.drives.iter().filter(|drive| drive.reads.hang());
        hanging.any(|drive| drive.tier().is_some_and(|tier| tier.contains(block)))
    }

    /// Waits until reads are done, or one of their drives hangs: it may answer hours later.
    pub(crate) async fn await_reads(&self, drives: &HashSet<usize>, mut through: oneshot::Receiver<()>) {
        let hang = || drives.iter().any(|drive| self.drives[*drive].reads.hang());
        while timeout(WATCH_EVERY, &mut through).await.is_err() && !hang() {}
    }

    /// Whether some writer takes what the arenas offer, now or as soon as its drive is open.
    pub(crate) fn takes_offers(&self) -> bool {
        self.drives.iter().any(Drive::takes_offers)
    }

    /// Sets how the writers find out what the drives of peers have.
    pub(crate) fn ask_peers_by(&self, ask: PeerDrives) {
        self.peer_drives.get_or_init(|| ask);
    }

    /// For each drive that is slow, how many times as long it takes as the others; else 1.
    pub(crate) fn slowdowns(&self) -> Vec<f64> {
        let reads = speed::slowdowns(self.drives.iter().map(|drive| &drive.read_speed));
        let writes = speed::slowdowns(self.drives.iter().map(|drive| &drive.write_speed));
        reads.into_iter().zip(writes).map(|(read, write)| read.max(write)).collect()
    }

    /// The drives that can be given blocks now.
    fn views(&self) -> Vec<Option<DriveView>> {
        let view = |((number, drive), slowdown): ((usize, &Drive), f64)| {
            drive.is_writing().then(|| DriveView {
                weight: drive.part.bytes as f64 / slowdown,
                has_unused_room: slowdown <= 1.0 && drive.has_unused_room.load(Ordering::Relaxed),
                lag_seconds: self.backlog.lag(number).as_secs(),
            })
        };
        self.drives.iter().enumerate().zip(self.slowdowns()).map(view).collect()
    }

    /// The number of the drive that has a block.
    pub(crate) fn drive_of(&self, block: &BlockHash) -> Option<usize> {
        self.drives.iter().position(|drive| drive.tier().is_some_and(|tier| tier.contains(block)))
    }

    /// Totals of the drives that are in use.
    pub(crate) fn held(&self) -> DiskHeld {
        self.tier().map(|tier| tier.held()).unwrap_or_default()
    }

    /// Counters of all drives, and how long the last one took to open; `None` until the blocks on disk are known.
    pub(crate) fn stats(&self) -> Option<(DiskStats, Option<Duration>)> {
        if self.drives.iter().any(|drive| drive.phase() == Phase::Opening) {
            return None;
        }
        let each = self.drives.iter().filter_map(Drive::stats);
        each.reduce(|(all, longest), (stats, took)| (all.and(stats), longest.max(took)))
    }

    /// Queues `job` to read a block, on a thread of its drive that may block. The job returns whether it succeeded.
    /// Returns the number of the drive. `None` if its queue is full, or the block is gone: then the job is dropped.
    pub(crate) fn read(
        &self,
        block: &BlockHash,
        bytes: u64,
        job: impl FnOnce(&DiskTier) -> bool + Send + 'static,
    ) -> Option<usize> {
        let drive = self.drive_of(block)?;
        self.drives[drive].reads.submit(reads::Job { bytes, run: Box::new(job) }).then_some(drive)
    }

    /// Changes since this was last called; `None` if there were too many to keep: then [`Disk::cut`] has to be called.
    pub(crate) fn take_changes(&self) -> Option<Vec<TierChange>> {
        let writing = self.writing.lock();
        let is_lost = self.lost.swap(false, Ordering::Relaxed);
        let mut listed = self.withdrawal.lock();
        let withdrawal = listed.get_or_insert_default();
        withdrawal.step();
        let tiers = self.drives.iter().filter_map(Drive::tier).chain(withdrawal.tiers());
        let changes = tiers.map(|tier| tier.take_changes()).collect();
        let is_complete = withdrawal.drop_done();
        let goes_on = withdrawal.tiers().next().is_some();
        drop((listed, writing));
        if goes_on {
            (self.changed)();
        }
        merged(changes).filter(|_| is_complete && !is_lost)
    }

    /// Passes every block to `each`, and takes the changes up to then, both as of one moment.
    pub(crate) fn cut(&self, mut each: impl FnMut(BlockHash)) -> Option<Vec<TierChange>> {
        let writing = self.writing.lock();
        let is_lost = self.lost.swap(false, Ordering::Relaxed);
        let mut tiers: Vec<_> = self.drives.iter().filter_map(Drive::tier).collect();
        tiers.extend(self.withdrawal.lock().get_or_insert_default().tiers());
        let (cuts, changes): (Vec<_>, Vec<_>) = tiers.iter().map(|tier| tier.begin_cut()).unzip();
        drop(writing);
        for cut in cuts {
            cut.list(&mut each);
        }
        merged(changes).filter(|_| !is_lost)
    }

    /// Waits until all removals are recorded on these drives, so that the blocks stay away after a restart; `false` if
    /// they are not after `within`.
    pub(crate) fn settled(&self, drives: &[Arc<DiskTier>], within: Duration) -> bool {
        let until = Instant::now() + within;
        self.wakeup.wake_all();
        drives.iter().all(|tier| tier.settled(until.saturating_duration_since(Instant::now())))
    }

    /// Replaces the set of blocks that leases pin.
    pub(crate) fn set_leased(&self, leased: Arc<LeasedKeys>) {
        let mut current = self.leased.lock();
        for tier in self.drives.iter().filter_map(Drive::tier) {
            tier.set_leased(Arc::clone(&leased));
        }
        *current = leased;
    }

    /// The blocks that leases pin, with their contracts and owners.
    pub(crate) fn leased_blocks(&self) -> Vec<(BlockHash, Checksum, Owner)> {
        let leased = Arc::clone(&self.leased.lock());
        self.drives.iter().filter_map(Drive::tier).flat_map(|tier| tier.among(&leased)).collect()
    }

    /// Saves the blocks of these arenas, in this order, when the node stops, which is about to happen and may take
    /// `within`.
    pub(crate) fn save_at_stop(&self, arenas: Vec<Arc<Arena>>, within: Duration) {
        *self.ending.lock() = Some(Arc::new(Ending::new(arenas, within)));
    }

    /// Claims a block, to write it; `None` if a drive has it, or is writing it.
    fn claim(&self, block: &BlockHash) -> Option<Claim<'_>> {
        let _joined = self.joining.read();
        let mut writing = self.writing.lock();
        let is_on_disk = self.drives.iter().filter_map(Drive::tier).any(|tier| tier.contains(block));
        for failed in self.withdrawal.lock().iter().flat_map(Withdrawal::tiers) {
            failed.remove(block);
        }
        (!is_on_disk && writing.insert(*block)).then(|| Claim { disk: self, block: *block })
    }

    /// Begins to use a drive. Blocks that another drive has too are removed from both: they were written again while
    /// one of the two was not in use, and a value of the Redis port may have changed meanwhile.
    fn open(&self, drive: usize, tier: Arc<DiskTier>, took: Duration) {
        let joining = self.joining.write();
        if let Some(others) = self.tier() {
            for block in self.writing.lock().iter() {
                tier.remove(block);
            }
            tier.for_each(|block, _| {
                if others.remove(block) {
                    tier.remove(block);
                }
            });
        }
        let leased = self.leased.lock();
        tier.set_leased(Arc::clone(&leased));
        let writing = self.writing.lock();
        if self.tier().is_some() {
            self.lost.store(true, Ordering::Relaxed);
        }
        self.drives[drive].open(tier, took);
        drop((writing, leased, joining));
        (self.changed)();
    }

    /// Updates the count of a drive's failures after an operation, and sets it aside if there are too many.
    fn judge(&self, drive: usize, tier: &DiskTier, went_well: bool) {
        if self.drives[drive].has_failed(tier, went_well) {
            self.set_aside(drive, tier.stats());
        }
    }

    /// Like [`Disk::judge`], after a write of this many blocks; `None` if it failed. Writing none says nothing about the
    /// device.
    fn judge_write(&self, drive: usize, tier: &DiskTier, written: Option<usize>) {
        if written != Some(0) {
            self.drives[drive].refuses_writes.store(written.is_none(), Ordering::Relaxed);
        }
        self.judge(drive, tier, matches!(written, Some(1..)));
    }

    fn set_aside(&self, drive: usize, stats: DiskStats) {
        self.wear.remove(drive);
        let drive = &self.drives[drive];
        let writing = self.writing.lock();
        if let (Some(tier), Some(withdrawal)) = (drive.tier(), &mut *self.withdrawal.lock()) {
            withdrawal.add(tier);
        }
        let was_used = drive.set_aside(stats);
        drop(writing);
        if was_used {
            tracing::error!(drive = %drive.path().display(),
                "a drive of the disk tier has failed, and is not used until the next start: check its device");
        }
        (self.changed)();
    }

    /// Warns when a device begins to hang.
    async fn watch(self: Arc<Self>, drive: usize) {
        let drive = &self.drives[drive];
        let mut hung = false;
        let lines = OnceAMinute::default();
        loop {
            sleep(WATCH_EVERY).await;
            if let Some(tier) = drive.tier() {
                drive.reads.note_written(tier.stats().written_bytes);
            }
            if !self.drives.iter().any(|drive| drive.tier().is_some() && !drive.reads.write_hangs()) {
                self.backlog.clear();
            }
            let hangs = drive.phase() == Phase::Hangs;
            if hangs && !hung {
                // The blocks of the other drives may not have been reported yet.
                (self.changed)();
            }
            if hangs && !hung && lines.is_due() {
                tracing::warn!(drive = %drive.path().display(),
                    "a drive of the disk tier hangs, and is not used until it answers: check the device and the kernel's \
                     log");
            }
            hung = hangs;
        }
    }

    fn stop(&self) {
        self.wakeup.stop();
        for drive in &self.drives {
            drive.reads.close();
        }
    }

    /// Logs what was saved, and drops the stores.
    fn close(&self) {
        let ending = self.ending.lock().take();
        if let (Some(ending), Some(drives)) = (ending, self.tier()) {
            ending.log(&drives);
        }
        for drive in &self.drives {
            drive.close();
        }
        self.withdrawal.lock().take();
    }
}

/// The changes of all drives as those of one; `None` if any had too many. A block may have left one drive and come to
/// another, and the logs do not tell in which order: so only what has changed in the end is listed.
fn merged(each: Vec<Option<Vec<TierChange>>>) -> Option<Vec<TierChange>> {
    let mut each: Vec<_> = each.into_iter().collect::<Option<_>>()?;
    each.retain(|changes| !changes.is_empty());
    if each.len() <= 1 {
        return Some(each.pop().unwrap_or_default());
    }
    let mut gained = HashMap::<BlockHash, i32>::new();
    for change in each.into_iter().flatten() {
        match change {
            TierChange::Stored(block) => *gained.entry(block).or_default() += 1,
            TierChange::Removed(block) => *gained.entry(block).or_default() -= 1,
        }
    }
    let change = |(block, gained)| match gained {
        0 => None,
        1.. => Some(TierChange::Stored(block)),
        _ => Some(TierChange::Removed(block)),
    };
    Some(gained.into_iter().filter_map(change).collect())
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.disk.writing.lock().remove(&self.block);
    }
}

impl std::fmt::Debug for Disk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Disk").field("capacity", &self.capacity).field("phase", &self.phase()).finish_non_exhaustive()
    }
}
