//! The blocks that wait for each drive's writer.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_store::OfferedBlock;

/// Blocks that wait for all drives together: 8,192, twice what host memory counts as about to be evicted. Further offers
/// stay there.
const WAITING_MAX: usize = 8192;

/// A block that was admitted.
#[derive(Debug)]
pub(super) struct Admitted {
    pub(super) block: OfferedBlock,
    /// It is not worth evicting another.
    pub(super) needs_unused_room: bool,
    pub(super) since: Instant,
}

/// A queue for each drive.
#[derive(Debug)]
pub(super) struct Backlog(Mutex<Vec<VecDeque<Admitted>>>);

impl Backlog {
    pub(super) fn new(drives: usize) -> Self {
        Self(Mutex::new(std::iter::repeat_with(VecDeque::new).take(drives).collect()))
    }

    /// Number of blocks that may be added.
    pub(super) fn room(&self) -> usize {
        WAITING_MAX.saturating_sub(self.0.lock().iter().map(VecDeque::len).sum())
    }

    /// Bytes of all blocks.
    pub(super) fn bytes(&self) -> u64 {
        self.0.lock().iter().flatten().map(|admitted| admitted.block.bytes).sum()
    }

    /// How long the next block of a drive has waited.
    pub(super) fn lag(&self, drive: usize) -> Duration {
        self.0.lock()[drive].front().map_or(Duration::ZERO, |next| next.since.elapsed())
    }

    /// Adds blocks, each for a drive.
    pub(super) fn extend(&self, blocks: impl Iterator<Item = (usize, Admitted)>) {
        let mut queues = self.0.lock();
        for (drive, admitted) in blocks {
            queues[drive].push_back(admitted);
        }
    }

    /// Takes the next blocks of a drive that are of one arena: as many as `count` says of the first one, at most.
    pub(super) fn take(&self, drive: usize, count: impl FnOnce(&OfferedBlock) -> usize) -> Option<Vec<Admitted>> {
        let queue = &mut self.0.lock()[drive];
        let first = &queue.front()?.block;
        let count = queue.iter().take(count(first)).take_while(|other| other.block.is_beside(first)).count();
        Some(queue.drain(..count).collect())
    }

    /// Drops all blocks.
    pub(super) fn clear(&self) {
        for queue in self.0.lock().iter_mut() {
            queue.clear();
        }
    }
}
