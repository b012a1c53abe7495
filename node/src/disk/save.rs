//! The last writes of a node that stops: the blocks that would be lost with its memory, such as all values of the Redis
//! port. They are admitted as if they were about to be evicted, the most valuable first.
//!
//! Blocks of attached engines are left out: the engines keep their memory for the next daemon.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_store::Arena;
use weft_store::disk::Compression;
use weft_types::ByteSize;

use super::demote::Demoter;
use super::open_drives::OpenDrives;

/// Share of the time that a stop has for new writes: three quarters. The rest is for the batch that is being written, and
/// for sealing the last segment, of up to a GiB.
const WRITES_SHARE: (u32, u32) = (3, 4);

/// Pause of a writer that waits for the others: it takes their blocks if they fail.
const IDLE_PAUSE: Duration = Duration::from_millis(1);

/// What a node that stops has to save.
pub(super) struct Ending {
    /// The most valuable ones first.
    arenas: Vec<Arc<Arena>>,
    until: Instant,
    saved: Mutex<Saved>,
    /// Blocks that were written when the arenas last offered their rest; `None` before the first time.
    offered_at: Mutex<Option<u64>>,
}

/// What all drives together have saved.
#[derive(Clone, Copy, Debug, Default)]
struct Saved {
    blocks: u64,
    bytes: u64,
    /// The gravest of all.
    end: End,
}

/// Why no more was saved.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum End {
    #[default]
    Declined,
    Refused,
    Full,
    Late,
    Failed,
}

impl Ending {
    /// `within`: the time that the stop has.
    pub(super) fn new(arenas: Vec<Arc<Arena>>, within: Duration) -> Self {
        let (share, whole) = WRITES_SHARE;
        Self {
            arenas,
            until: Instant::now() + within / whole * share,
            saved: Mutex::default(),
            offered_at: Mutex::default(),
        }
    }

    /// Logs how much was saved to these drives, and how much is lost.
    pub(super) fn log(&self, drives: &OpenDrives) {
        let Saved { blocks: saved, bytes, end } = *self.saved.lock();
        let bytes = ByteSize::from_bytes(bytes);
        let mut lost = 0;
        for arena in &self.arenas {
            let blocks: Vec<_> = arena.tier().blocks().collect();
            lost += blocks.iter().filter(|block| !drives.contains(block)).count();
        }
        if lost == 0 {
            tracing::info!(saved, %bytes, "saved all of host memory that ends with this process to the disk tier");
        } else if end == End::Declined {
            tracing::info!(saved, %bytes, lost, "saved a part of host memory to the disk tier: {end}");
        } else {
            tracing::warn!(saved, %bytes, lost, "saved only a part of host memory to the disk tier: {end}");
        }
    }
}

impl Demoter<'_> {
    /// Saves what is left in host memory, together with the other drives. Object storage gets none of it: its uploads
    /// end with the node.
    pub(super) fn save(&mut self, ending: &Ending) {
        // There is little time, and flash is faster than one thread that compresses.
        self.writer.set_compression(Compression::Never);
        let before = self.writer.tier().stats();
        let end = self.save_all(ending);
        let now = self.writer.tier().stats();
        let mut saved = ending.saved.lock();
        saved.blocks += now.stored_blocks - before.stored_blocks;
        saved.bytes += now.stored_bytes - before.stored_bytes;
        saved.end = saved.end.max(end);
    }

    fn save_all(&mut self, ending: &Ending) -> End {
        let begun = self.writer.next_segment();
        let refused = self.demotes.metrics.refused.get();
        while Instant::now() < ending.until {
            let Some(batch) = self.next_batch() else {
                if !self.take_rest(ending) {
                    return if self.demotes.metrics.refused.get() > refused { End::Refused } else { End::Declined };
                }
                std::thread::sleep(IDLE_PAUSE);
                continue;
            };
            // The last blocks would replace the first ones, which are worth more.
            if !self.writer.has_room(begun, batch.iter().map(|one| one.block.bytes).sum()) {
                return End::Full;
            }
            if !self.write(batch) {
                return End::Failed;
            }
        }
        End::Late
    }

    /// Takes further blocks from the arenas. Returns whether any drive has something left to write.
    fn take_rest(&self, ending: &Ending) -> bool {
        let mut intake = self.demotes.intake.lock();
        let mut offered_at = ending.offered_at.lock();
        if offered_at.is_some() && ending.arenas.iter().any(|arena| intake.take(self.disk, arena, None) > 0) {
            return true;
        }
        if offered_at.is_some() && self.disk.backlog.bytes() > 0 {
            return true;
        }
        // Clients of the Redis port may have set values while others were written: look again.
        let before = offered_at.replace(self.demotes.metrics.stored.get());
        if before == *offered_at {
            return false;
        }
        for arena in &ending.arenas {
            arena.tier().offer_rest(before.is_none());
        }
        true
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused => "it refused the rest: the blocks are too large, or their tenant was removed",
            Self::Late => "there was no time for the rest; `--drain` gives more",
            Self::Full => "it has no room for the rest; `disk.size` gives more",
            Self::Declined => "drives of peers have the rest, or `disk.admission` or `disk.write_budget` leaves it out",
            Self::Failed => "its device failed; check the device and the kernel's log",
        })
    }
}
