//! One drive of the disk tier: its store, and whether its device works.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use weft_store::disk::{DiskStats, DiskTier};

use super::reads::Reads;
use super::speed::Speed;

/// Failures of the device in a row after which it is set aside: 8. One bad sector costs its block; a device that is
/// gone fails every time.
const FAULTS_MAX: u64 = 8;

/// Loads in a row that computed what a drive has, from which on it counts as too slow.
const DECLINED_MAX: u64 = 8;

/// A drive's part of `disk.size`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part {
    /// No more than its file system has.
    pub(super) bytes: u64,
    /// It is meant to fill that file system, and the size is reached all the same.
    pub(crate) fills_drive: bool,
    /// The drive was mounted at the last start, and is not now.
    pub(crate) is_unmounted: bool,
}

/// A folder with a store of its own.
pub(crate) struct Drive {
    path: PathBuf,
    state: RwLock<State>,
    pub(super) reads: Reads,
    /// Failures of the device since its last success.
    faults: AtomicU64,
    /// Failures of the store that were counted already.
    counted: AtomicU64,
    /// The last write failed.
    pub(super) refuses_writes: AtomicBool,
    /// Its writer neither pauses nor has ended.
    pub(super) has_writer: AtomicBool,
    pub(super) has_unused_room: AtomicBool,
    pub(crate) part: Part,
    pub(super) read_speed: Speed,
    pub(super) write_speed: Speed,
    declined_loads: AtomicU64,
}

enum State {
    Opening,
    Open(Arc<DiskTier>, Duration),
    /// The device failed. Has the counters up to then.
    Aside(DiskStats),
    Closed,
}

/// State of a drive, or of all together, as operators see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The index is being built from what is on disk.
    Opening,
    /// In use.
    Open,
    /// A read, a write or the opening takes far too long. While reads hang, no others are started.
    Hangs,
    /// Not in use until the next start: the device failed.
    Aside,
    /// The node is stopping.
    Closed,
}

impl Phase {
    /// Every phase.
    pub(crate) const ALL: [Self; 5] = [Self::Opening, Self::Open, Self::Hangs, Self::Aside, Self::Closed];

    /// Name of the phase.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Opening => "opening",
            Self::Open => "open",
            Self::Hangs => "hangs",
            Self::Aside => "aside",
            Self::Closed => "closed",
        }
    }
}

impl Drive {
    pub(super) fn new(path: PathBuf, part: Part, reads: Reads) -> Self {
        Self {
            path,
            state: RwLock::new(State::Opening),
            reads,
            faults: AtomicU64::new(0),
            counted: AtomicU64::new(0),
            refuses_writes: AtomicBool::new(false),
            has_writer: AtomicBool::new(true),
            has_unused_room: AtomicBool::new(true),
            part,
            read_speed: Speed::default(),
            write_speed: Speed::default(),
            declined_loads: AtomicU64::new(0),
        }
    }

    /// Its folder.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Current phase.
    pub(crate) fn phase(&self) -> Phase {
        match &*self.state.read() {
            State::Opening if self.reads.opening_hangs() => Phase::Hangs,
            State::Opening => Phase::Opening,
            State::Open(..) if self.reads.hang() || self.reads.write_hangs() => Phase::Hangs,
            State::Open(..) => Phase::Open,
            State::Aside(_) => Phase::Aside,
            State::Closed => Phase::Closed,
        }
    }

    /// The store, while it is in use.
    pub(crate) fn tier(&self) -> Option<Arc<DiskTier>> {
        match &*self.state.read() {
            State::Open(tier, _) => Some(Arc::clone(tier)),
            _ => None,
        }
    }

    /// Whether its writer takes what the arenas offer, now or as soon as the store is open.
    pub(super) fn takes_offers(&self) -> bool {
        match &*self.state.read() {
            State::Opening => !self.reads.opening_hangs(),
            State::Open(..) => !self.reads.write_hangs() && !self.refuses_writes.load(Ordering::Relaxed),
            State::Aside(_) | State::Closed => false,
        }
    }

    /// Whether blocks that wait for it are written soon.
    pub(super) fn is_writing(&self) -> bool {
        self.has_writer.load(Ordering::Relaxed) && !self.reads.write_stalls() && self.tier().is_some()
    }

    /// Notes whether a load reads what the drive has, or leaves it to the engine.
    pub(crate) fn note_load(&self, is_read: bool) {
        match is_read {
            true => self.declined_loads.store(0, Ordering::Relaxed),
            false => _ = self.declined_loads.fetch_add(1, Ordering::Relaxed),
        }
    }

    /// Whether engines compute blocks sooner than it reads them.
    pub(crate) fn is_slower_than_engines(&self) -> bool {
        self.declined_loads.load(Ordering::Relaxed) >= DECLINED_MAX
    }

    /// Counters of the store, and how long it took to open; `None` while it is being opened.
    pub(crate) fn stats(&self) -> Option<(DiskStats, Option<Duration>)> {
        match &*self.state.read() {
            State::Open(tier, took) => Some((tier.stats(), Some(*took))),
            State::Aside(stats) => Some((*stats, None)),
            State::Opening | State::Closed => None,
        }
    }

    pub(super) fn open(&self, tier: Arc<DiskTier>, took: Duration) {
        let mut state = self.state.write();
        if matches!(*state, State::Opening) {
            *state = State::Open(tier, took);
        }
    }

    /// Updates the count of failures after an operation. Returns whether there are too many. Calls for which something
    /// had run out, such as file descriptors, say nothing about the device.
    pub(super) fn has_failed(&self, tier: &DiskTier, went_well: bool) -> bool {
        let faults = tier.stats().faults();
        let more = faults.saturating_sub(self.counted.fetch_max(faults, Ordering::Relaxed));
        if more == 0 && went_well {
            self.faults.store(0, Ordering::Relaxed);
        }
        more > 0 && self.faults.fetch_add(more, Ordering::Relaxed) + more >= FAULTS_MAX
    }

    /// Stops using it. `false` if it was not in use, nor being opened.
    pub(super) fn set_aside(&self, stats: DiskStats) -> bool {
        let mut state = self.state.write();
        let was_used = matches!(*state, State::Opening | State::Open(..));
        if was_used {
            *state = State::Aside(stats);
        }
        was_used
    }

    /// Drops the store, which unlocks its folder. A drive that was set aside stays in that state.
    pub(super) fn close(&self) {
        let mut state = self.state.write();
        if !matches!(*state, State::Aside(_)) {
            *state = State::Closed;
        }
    }
}
