//! Memory that a node needs for the bookkeeping of each block in host memory, and whether it stays constant while
//! blocks come and go.

use anyhow::{Context, ensure};
use weft_types::{Checksum, Owner};

use crate::bench::engine;
use crate::bench::machine;
use crate::bench::outcome::Bar;

/// Slots of the smallest possible size: 256 MiB in all.
const SLOTS: usize = 1 << 16;
const BLOCK_BYTES: usize = 4 << 10;
/// Blocks stored before each measurement. Once the arena is full, each of them evicts another.
const STORED: u64 = 1_000_000;
/// Blocks per call.
const BATCH: u64 = 64;

/// Private memory of the process per slot, after a million blocks and after a million more.
pub(super) fn measure() -> anyhow::Result<[Bar; 2]> {
    let arena = engine::arena(BLOCK_BYTES, SLOTS)?;
    let empty = machine::own_memory().context("cannot read the memory use of this process")?;
    let mut each = [0.0; 2];
    for (round, each) in (0..).zip(&mut each) {
        for first in (round * STORED..(round + 1) * STORED).step_by(BATCH as usize) {
            let blocks: Vec<_> = (first..first + BATCH).map(engine::block).collect();
            let slots = arena.reserve(Owner::NOBODY, &blocks);
            ensure!(slots.len() == blocks.len(), "a full arena made no room");
            for slot in slots.into_iter().flatten() {
                drop(slot.commit(Checksum::from_u64(0)));
            }
            // A node takes the changes when it reports them.
            drop(arena.tier().changes().take());
        }
        let now = machine::own_memory().context("it told before")?;
        *each = now.saturating_sub(empty) as f64 / SLOTS as f64;
    }
    let after = Bar::value("bookkeeping_a_million_later", each[1], "B/block").against(each[0]).at_most(1.05);
    Ok([Bar::value("bookkeeping", each[0], "B/block"), after])
}
