//! The last writes of a node that stops: the blocks that would be lost with its memory, such as all values of the Redis
//! port. First come those that the admission rule accepts, as it does when blocks leave host memory. All others follow
//! while the disk has unused room: they evict none that have proved useful.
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

/// What a node that stops has to save.
pub(super) struct Ending {
    /// The most valuable ones first.
    arenas: Vec<Arc<Arena>>,
    until: Instant,
    saved: Mutex<Saved>,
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
    Done,
    /// Only for blocks that the admission rule did not accept.
    NoUnusedRoom,
    Full,
    Late,
    Failed,
}

impl Ending {
    /// `within`: the time that the stop has.
    pub(super) fn new(arenas: Vec<Arc<Arena>>, within: Duration) -> Self {
        let (share, whole) = WRITES_SHARE;
        Self { arenas, until: Instant::now() + within / whole * share, saved: Mutex::default() }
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
        } else if end == End::NoUnusedRoom {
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
        let end = match self.save_admitted(ending) {
            End::Done => self.save_others(ending),
            end => end,
        };
        let now = self.writer.tier().stats();
        let mut saved = ending.saved.lock();
        saved.blocks += now.stored_blocks - before.stored_blocks;
        saved.bytes += now.stored_bytes - before.stored_bytes;
        saved.end = saved.end.max(end);
    }

    /// Saves what nobody has requested yet.
    fn save_others(&mut self, ending: &Ending) -> End {
        for arena in &ending.arenas {
            arena.tier().offer_rest(true);
            loop {
                if Instant::now() >= ending.until {
                    return End::Late;
                }
                if !self.writer.has_unused_room(self.batch_bytes(arena)) {
                    return End::NoUnusedRoom;
                }
                match self.demote(arena, None) {
                    (_, false) => return End::Failed,
                    (0, true) => break,
                    _ => {}
                }
            }
        }
        End::Done
    }

    fn save_admitted(&mut self, ending: &Ending) -> End {
        let begun = self.writer.next_segment();
        loop {
            let stored = self.writer.tier().stats().stored_blocks;
            for arena in &ending.arenas {
                arena.tier().offer_rest(false);
                loop {
                    if Instant::now() >= ending.until {
                        return End::Late;
                    }
                    // The last blocks would replace the first ones, which are worth more.
                    if !self.writer.has_room(begun, self.batch_bytes(arena)) {
                        return End::Full;
                    }
                    match self.demote(arena, None) {
                        (_, false) => return End::Failed,
                        (0, true) => break,
                        _ => {}
                    }
                }
            }
            // Clients of the Redis port may have set values meanwhile: look again.
            if self.writer.tier().stats().stored_blocks == stored {
                return End::Done;
            }
        }
    }

    /// Most bytes that the next batch of an arena has.
    fn batch_bytes(&self, arena: &Arena) -> u64 {
        let blocks = arena.tier().held().complete.min(self.batch_blocks(arena));
        blocks as u64 * arena.region().geometry().block_bytes
    }
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Done => "it refused the rest: the blocks are too large, or their tenant was removed",
            Self::Late => "there was no time for the rest; `--drain` gives more",
            Self::Full => "it has no room for the rest; `disk.size` gives more",
            Self::NoUnusedRoom => "the rest was never requested, and the disk is full of blocks that were",
            Self::Failed => "its device failed; check the device and the kernel's log",
        })
    }
}
