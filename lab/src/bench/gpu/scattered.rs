//! A cache whose pages all have the same size, with as much room between them.

use std::time::{Duration, Instant};

use anyhow::ensure;
use weft_gpu::{Cache, Copier, DeviceBuffer, Gpu, Layer, Pages, Row, Stream};

use super::arena::Arena;
use super::{BLOCK_BYTES, BLOCKS};
use crate::bench::measure::Effort;

/// Layers of the model, where pieces are small enough.
const LAYERS: usize = 32;

/// What is between the pages, and has to stay there.
const GUARD: u8 = 0xa5;

pub(super) struct Scattered {
    copier: Copier,
    rows: Vec<Row>,
    layers: Vec<DeviceBuffer>,
    stream: Stream,
    piece: usize,
}

impl Scattered {
    pub(super) fn new(gpu: &Gpu, piece: usize) -> anyhow::Result<Self> {
        let layers = LAYERS.min(BLOCK_BYTES / piece);
        let ratio = BLOCK_BYTES / piece / layers;
        let pages = ratio * BLOCKS;
        let stride = 2 * piece;
        let layers = (0..layers).map(|_| DeviceBuffer::new(gpu, pages * stride)).collect::<Result<Vec<_>, _>>()?;
        let addresses: Vec<_> = layers.iter().map(|buffer| Layer { address: buffer.address() }).collect();
        let laid_out = Pages { count: u32::try_from(pages)?, bytes: piece, stride: stride as u64 };
        let cache = Cache::new(gpu, &addresses, laid_out, ratio)?;
        let mut rows = Vec::new();
        for number in 0..BLOCKS {
            let numbers = number * ratio..(number + 1) * ratio;
            rows.push(Row::new(0, &numbers.map(u32::try_from).collect::<Result<Vec<_>, _>>()?));
        }
        Ok(Self { copier: Copier::new(cache)?, rows, layers, stream: Stream::new(gpu)?, piece })
    }

    /// Pins the arena. Returns whether the driver accepts it, and how long that took.
    pub(super) fn pin(&self, arena: &Arena) -> (bool, Duration) {
        let began = Instant::now();
        (self.copier.pin(&arena.region), began.elapsed())
    }

    pub(super) fn pinned_bytes(&self, arena: &Arena) -> u64 {
        self.copier.pinned_bytes(&arena.region)
    }

    /// Bytes per second of loads.
    pub(super) fn load(&self, effort: Effort, arena: &Arena) -> anyhow::Result<f64> {
        rate(effort, || {
            let rows: Vec<_> = self.rows.iter().cloned().zip(arena.readers(&arena.turn())?).collect();
            Ok(self.copier.load(&arena.region, &rows, None)?)
        })
    }

    /// Bytes per second of stores.
    pub(super) fn store(&self, effort: Effort, arena: &Arena) -> anyhow::Result<f64> {
        rate(effort, || {
            let mut writers = arena.writers(&arena.turn())?;
            let mut rows: Vec<_> =
                self.rows.iter().cloned().zip(writers.iter_mut().map(|writer| &mut **writer)).collect();
            Ok(self.copier.store(&arena.region, &mut rows, None)?)
        })
    }

    /// Copies all slots to the device and back. Returns how many bytes it has compared.
    pub(super) fn verify(&self, arena: &Arena) -> anyhow::Result<u64> {
        let mut compared = 0;
        for _ in 0..arena.turns() {
            for layer in &self.layers {
                layer.fill(0, layer.bytes(), GUARD, &self.stream)?;
            }
            self.stream.synchronize()?;
            let turn = arena.turn();
            let rows: Vec<_> = self.rows.iter().cloned().zip(arena.readers(&turn)?).collect();
            self.copier.load(&arena.region, &rows, None)?;
            let expected: Vec<_> = rows.iter().map(|(_, slot)| slot.to_vec()).collect();
            drop(rows);
            compared += self.compare(&expected)?;

            let mut slots = arena.writers(&turn)?;
            for slot in &mut slots {
                slot.fill(GUARD);
            }
            let mut rows: Vec<_> = self.rows.iter().cloned().zip(slots.iter_mut().map(|slot| &mut **slot)).collect();
            self.copier.store(&arena.region, &mut rows, None)?;
            for (slot, expected) in slots.iter().zip(&expected) {
                ensure!(**slot == **expected, "a stored block differs, with pieces of {} bytes", self.piece);
                compared += expected.len() as u64;
            }
        }
        Ok(compared)
    }

    /// Compares the pages on the device with the blocks that were loaded into them, and what is between them with what
    /// was there before.
    fn compare(&self, blocks: &[Vec<u8>]) -> anyhow::Result<u64> {
        let ratio = BLOCK_BYTES / self.piece / self.layers.len();
        let mut compared = 0;
        for (number, layer) in self.layers.iter().enumerate() {
            let mut bytes = vec![0; layer.bytes()];
            layer.read(0, &mut bytes)?;
            for (page, bytes) in bytes.chunks(2 * self.piece).enumerate() {
                let (loaded, guard) = bytes.split_at(self.piece);
                let expected = &blocks[page / ratio][(number * ratio + page % ratio) * self.piece..][..self.piece];
                ensure!(
                    loaded == expected,
                    "page {page} of layer {number} differs, with pieces of {} bytes",
                    self.piece
                );
                ensure!(guard.iter().all(|byte| *byte == GUARD), "bytes behind page {page} of layer {number} changed");
                compared += bytes.len() as u64;
            }
        }
        Ok(compared)
    }
}

/// Bytes per second when blocks are transferred repeatedly.
fn rate(effort: Effort, mut transfer: impl FnMut() -> anyhow::Result<()>) -> anyhow::Result<f64> {
    // Warm up: some resources are created at first use.
    transfer()?;
    let mut failed = None;
    let rate = effort.rate(|| {
        failed = failed.take().or_else(|| transfer().err());
        BLOCKS * BLOCK_BYTES
    });
    failed.map_or(Ok(rate), Err)
}
