//! Receives the bytes of a fetch directly into reserved slots, and commits each block once it is complete and verified.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::Instant;
use weft_store::ReservedSlot;
use weft_transport::{BlockRefusal, BlockSink};
use weft_types::{BlockHash, Checksum};

use super::flights::Flight;
use super::pace::Measurement;
use crate::metrics::Metrics;

/// Slots of one fetch.
pub(crate) struct ArenaSink {
    /// One per block; `None` once the block has landed, or will not.
    slots: Vec<Option<ReservedSlot>>,
    blocks: Vec<BlockHash>,
    flight: Arc<Flight>,
    metrics: Metrics,
    stats: Arc<FetchStats>,
}

/// Progress and result of a fetch, shared with the task that began it.
#[derive(Debug)]
pub(crate) struct FetchStats {
    began: Instant,
    /// Arrival of the first bytes.
    first: OnceLock<Instant>,
    bytes: AtomicU64,
    /// Number of blocks whose checksum did not match.
    corrupt: AtomicU64,
    /// Blocks that arrived intact.
    landed: Mutex<HashSet<BlockHash>>,
}

impl ArenaSink {
    /// Creates a sink with one slot for each block.
    pub(crate) fn new(
        blocks: Vec<BlockHash>,
        slots: Vec<Option<ReservedSlot>>,
        flight: Arc<Flight>,
        metrics: Metrics,
    ) -> (Self, Arc<FetchStats>) {
        let stats = Arc::new(FetchStats {
            began: Instant::now(),
            first: OnceLock::new(),
            bytes: AtomicU64::new(0),
            corrupt: AtomicU64::new(0),
            landed: Mutex::default(),
        });
        (Self { slots, blocks, flight, metrics, stats: Arc::clone(&stats) }, stats)
    }
}

impl FetchStats {
    /// Measured speed; `None` if nothing arrived.
    pub(crate) fn seen(&self, now: Instant) -> Option<Measurement> {
        let first = *self.first.get()?;
        Some(Measurement { start: first - self.began, took: now - first, bytes: self.bytes.load(Ordering::Relaxed) })
    }

    /// Number of blocks that arrived corrupt, and were refused.
    pub(crate) fn corrupt(&self) -> u64 {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// Takes the set of blocks that landed, including those that are gone again.
    pub(crate) fn take_landed(&self) -> HashSet<BlockHash> {
        std::mem::take(&mut *self.landed.lock())
    }
}

impl BlockSink for ArenaSink {
    fn chunk(&mut self, index: usize, offset: u64, bytes: &[u8]) {
        self.written(bytes.len() as u64);
        let Some(slot) = self.slots.get_mut(index) else { return };
        if slot.as_mut().is_some_and(|writer| writer.write_at(offset, bytes).is_err()) {
            // The peer sends more bytes than the block has, so it is not this block.
            *slot = None;
        }
    }

    fn complete(&mut self, index: usize, checksum: Checksum) {
        if let Some(slot) = self.slots.get_mut(index).and_then(Option::take) {
            self.flight.land(&self.blocks[index], slot.commit(checksum));
            self.stats.landed.lock().insert(self.blocks[index]);
        }
    }

    fn refused(&mut self, index: usize, refusal: BlockRefusal) {
        if let Some(slot) = self.slots.get_mut(index) {
            *slot = None;
        }
        match refusal {
            BlockRefusal::Corrupt => {
                self.metrics.fetch_failures.corrupt.inc();
                self.stats.corrupt.fetch_add(1, Ordering::Relaxed);
            }
            _ => self.metrics.fetch_failures.gone.inc(),
        }
    }

    fn memory(&mut self, index: usize) -> Option<&mut [u8]> {
        Some(self.slots.get_mut(index)?.as_mut()?.bytes_mut())
    }

    fn written(&mut self, bytes: u64) {
        self.stats.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.stats.first.get_or_init(Instant::now);
    }
}
