//! Registers the arena with the driver, so that the device reads and writes its slots directly.
//!
//! ```text
//!   Region ── Pins ── Registration ── Memory, which stays mapped
//! ```
//!
//! Registering takes about 0.1 s a GB (vllm#51080), and holds a lock of the driver that other processes of the host need
//! for their own calls (TensorRT-LLM#17429). So a thread registers a piece at a time, and copies use each as soon as it
//! is registered. What is in other slots is copied through a buffer ([`crate::buffer`]).
//!
//! # Invariants
//! - no copy waits for a registration;
//! - only memory that the node has populated is registered: the driver would fault in the rest, and the kernel would
//!   charge it to the engine's control group;
//! - registering is bounded in bytes and in time, and ends before the GPU, which keeps an entry for each page, is full;
//! - a process registers only the part of each slot that it copies;
//! - memory is unregistered when the region is dropped. No copy is in flight then, since a copy borrows the region.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_attach::{Memory, Region};

use crate::device::Gpu;
use crate::driver;
use crate::error::Refused;

/// Most memory of a region that a process registers by default: 128 GiB, a rank's part of 1 TiB on eight GPUs. At 8 bytes for
/// each page of 4 KiB, that takes 256 MiB of the GPU: half of what vLLM 0.36 leaves to others.
pub const PINNED_BYTES_MAX: u64 = 128 << 30;

/// Memory of the GPU that has to be free for another piece to be registered: the other half.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Time in the driver that each GiB of the limit allows: 32 s by default, over twice the usual.
const TIME_PER_GIB: Duration = Duration::from_millis(250);

/// Memory registered per call: 64 MiB, which holds the driver's lock for some 6 ms.
const PIECE_BYTES: u64 = 64 << 20;

/// Smallest part of a slot that is registered alone: 1 MiB. With smaller ones, the number of calls would cost more than
/// the bytes that it saves.
const PART_BYTES_MIN: u64 = 1 << 20;

/// Registrations begin and end at multiples of this, the largest page of the supported machines that is not a huge one.
const PAGE: u64 = 1 << 16;

/// The companion of a region: its registration, from the first copy on.
#[derive(Debug, Default)]
struct Pins(OnceLock<Arc<Registration>>);

/// Memory that is registered with the driver, until this is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    gpu: Gpu,
    /// Keeps the memory mapped.
    memory: Arc<Memory>,
    pieces: Pieces,
    bytes_max: u64,
    /// For each piece, whether the device reads and writes it directly.
    pinned: Box<[AtomicBool]>,
    /// Whether a thread registers pieces, or none has to.
    runs: AtomicBool,
    progress: Mutex<Progress>,
}

#[derive(Debug, Default)]
struct Progress {
    /// The first piece that is not registered.
    next: usize,
    /// The driver has refused a piece, so no further one is tried.
    refused: bool,
    /// A bound was reached, with the same effect.
    is_bounded: bool,
    bytes: u64,
    in_driver: Duration,
}

impl Progress {
    /// Why a piece of so many `bytes` is not registered, and what to do.
    fn bound(&self, bytes: u64, bytes_max: u64, free_bytes: u64) -> Option<&'static str> {
        if self.bytes + bytes > bytes_max {
            Some(
                "the limit is reached: raise the connector's pinned_bytes, and leave 2 MiB of the GPU free for each GiB",
            )
        } else if self.in_driver > TIME_PER_GIB.mul_f64(bytes_max.div_ceil(1 << 30) as f64) {
            Some("the driver takes too long: give the node huge pages, or raise the connector's pinned_bytes")
        } else {
            (free_bytes < FREE_BYTES_MIN).then_some("the GPU is nearly full: lower --gpu-memory-utilization")
        }
    }
}

/// How a region is divided into pieces.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Pieces {
    slots: u32,
    slot_bytes: u64,
    /// Slots of a piece.
    each: u32,
    /// The bytes of a piece that are registered.
    window: Range<u64>,
}

impl Registration {
    /// The registration of a region, which may have no pieces yet.
    pub(crate) fn of<'a>(gpu: &Gpu, region: &'a Region, bytes_max: u64) -> &'a Arc<Self> {
        let new = || {
            let pieces = Pieces::new(region.geometry().slots, region.geometry().slot_bytes, region.window());
            let pinned = (0..pieces.count()).map(|_| AtomicBool::new(false)).collect();
            let memory = Arc::clone(region.memory());
            let runs = AtomicBool::new(false);
            Arc::new(Self { gpu: gpu.clone(), memory, pieces, bytes_max, pinned, runs, progress: Mutex::default() })
        };
        region.companion::<Pins>().0.get_or_init(new)
    }

    /// The address at which the device accesses what this process has at `address`, if that is registered.
    pub(crate) fn reach(&self, address: usize) -> Option<usize> {
        let (write, read) = self.memory.spans();
        let offset = write.offset(address).or_else(|| read?.offset(address))?;
        let piece = self.pinned.get(self.pieces.of(offset as u64))?;
        piece.load(Ordering::Acquire).then_some(write.base + offset)
    }

    /// Has a thread register what the node has populated, unless one does so. Never waits.
    pub(crate) fn begin(self: &Arc<Self>, region: &Arc<Region>) {
        if self.runs.swap(true, Ordering::AcqRel) {
            return;
        }
        let registration = Arc::clone(self);
        let region = Arc::downgrade(region);
        let run = move || {
            registration.advance(&region);
            let progress = registration.progress.lock();
            let is_over = progress.refused || progress.is_bounded || progress.next == registration.pinned.len();
            registration.runs.store(is_over, Ordering::Release);
        };
        if let Err(error) = thread::Builder::new().name("weft-pin".to_owned()).spawn(run) {
            tracing::warn!(%error, "cannot start a thread to pin the arena: copies to and from the GPU are slower");
        }
    }

    /// Registers what the node has populated, within the bounds. Returns whether the driver has refused nothing. Blocks
    /// while another thread does so.
    pub(crate) fn advance(&self, region: &Weak<Region>) -> bool {
        let mut progress = self.progress.lock();
        let before = progress.next;
        while !progress.refused && !progress.is_bounded && progress.next < self.pinned.len() {
            let piece = progress.next;
            let is_populated = |region: Arc<Region>| region.is_populated(self.pieces.slots(piece));
            if !region.upgrade().is_some_and(is_populated) {
                break;
            }
            let (base, bytes) = self.range(piece);
            if let Some(reason) = progress.bound(bytes as u64, self.bytes_max, self.gpu.free_bytes().unwrap_or(0)) {
                progress.is_bounded = true;
                tracing::warn!(
                    pinned_bytes = progress.bytes,
                    reason,
                    "the rest of the arena is not pinned, and its copies take about five times as long"
                );
                break;
            }
            let begun = Instant::now();
            match self.gpu.within(|| driver::register(base, bytes)) {
                Ok(()) => {
                    self.pinned[piece].store(true, Ordering::Release);
                    progress.next += 1;
                    progress.bytes += bytes as u64;
                    progress.in_driver += begun.elapsed();
                }
                Err(error) => {
                    progress.refused = true;
                    warn(&error, piece, self.pinned.len());
                }
            }
        }
        if progress.next > before {
            tracing::info!(pieces = progress.next, of = self.pinned.len(), took = ?progress.in_driver, "arena pinned");
        }
        !progress.refused
    }

    /// Bytes that are registered. Blocks while a thread registers more.
    pub(crate) fn bytes(&self) -> u64 {
        self.progress.lock().bytes
    }

    /// Address and length of a piece, in whole pages.
    fn range(&self, piece: usize) -> (usize, usize) {
        let Range { start, end } = self.pieces.bytes(piece);
        let (write, _) = self.memory.spans();
        let offset = |bytes: u64| usize::try_from(bytes).expect("it is mapped, so it fits an address");
        (write.base + offset(start), offset(end - start))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        for piece in (0..self.progress.get_mut().next).rev() {
            let (base, _) = self.range(piece);
            self.gpu.ending("registration", || driver::unregister(base));
        }
    }
}

impl Drop for Pins {
    fn drop(&mut self) {
        let Some(registration) = self.0.take() else { return };
        // The last reference to a region may be dropped by a thread that must not block, and unpinning memory takes
        // about as long as pinning it.
        let unpinning = thread::Builder::new().name("weft-unpin".to_owned()).spawn(move || drop(registration));
        if let Err(error) = unpinning {
            tracing::debug!(%error, "cannot start a thread to unpin memory: unpinned it in the current one");
        }
    }
}

impl Pieces {
    /// Divides a region of which a process uses the bytes `window` of each slot.
    fn new(slots: u32, slot_bytes: u64, window: Range<u64>) -> Self {
        let part = window.end - window.start;
        if part >= PART_BYTES_MIN && part <= slot_bytes / 2 {
            let window = window.start / PAGE * PAGE..window.end.next_multiple_of(PAGE).min(slot_bytes);
            return Self { slots, slot_bytes, each: 1, window };
        }
        // The driver refuses a piece that shares a page with another.
        let whole_pages = PAGE >> slot_bytes.trailing_zeros().min(PAGE.trailing_zeros());
        let each = u32::try_from((PIECE_BYTES / slot_bytes).max(1).next_multiple_of(whole_pages))
            .unwrap_or(u32::MAX)
            .clamp(1, slots);
        Self { slots, slot_bytes, each, window: 0..u64::from(each) * slot_bytes }
    }

    fn count(&self) -> usize {
        self.slots.div_ceil(self.each) as usize
    }

    /// The piece that has this byte of the region.
    fn of(&self, offset: u64) -> usize {
        usize::try_from(offset / (self.slot_bytes * u64::from(self.each))).expect("fewer pieces than bytes")
    }

    /// The slots of a piece.
    fn slots(&self, piece: usize) -> Range<u32> {
        let first = u32::try_from(piece).expect("fewer pieces than slots") * self.each;
        first..first.saturating_add(self.each).min(self.slots)
    }

    /// The bytes of the region that are registered as a piece.
    fn bytes(&self, piece: usize) -> Range<u64> {
        let slots = self.slots(piece);
        let start = u64::from(slots.start) * self.slot_bytes;
        let end = u64::from(slots.end) * self.slot_bytes;
        start + self.window.start..end.min(start + self.window.end)
    }
}

fn warn(error: &Refused, piece: usize, pieces: usize) {
    tracing::warn!(
        %error,
        pinned = piece,
        pieces,
        "the driver does not pin the arena, so copies to and from the GPU take about five times as long: the kernel's \
         log (`dmesg`) may say why. Confidential computing does not allow it"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_is_registered_in_pieces_of_whole_slots() {
        let pieces = Pieces::new(20, 8 << 20, 0..8 << 20);
        assert_eq!((pieces.each, pieces.count()), (8, 3));
        assert_eq!((pieces.slots(2), pieces.bytes(2)), (16..20, 128 << 20..160 << 20));
        assert_eq!((pieces.of(0), pieces.of((64 << 20) - 1), pieces.of(64 << 20)), (0, 0, 1));
        assert_eq!(Pieces::new(3, 100 << 20, 0..100 << 20).count(), 3, "slots larger than a piece");
        let deepseek = Pieces::new(100, 61 * 64 * 1152, 0..61 * 64 * 1152);
        assert_eq!(deepseek.bytes(1).start % PAGE, 0);
    }

    #[test]
    fn a_slow_driver_is_given_half_a_minute() {
        let bound = |seconds| {
            let progress = Progress { in_driver: Duration::from_secs(seconds), ..Progress::default() };
            progress.bound(PIECE_BYTES, PINNED_BYTES_MAX, u64::MAX).is_some()
        };
        assert_eq!([31, 33].map(bound), [false, true]);
    }

    #[test]
    fn a_rank_registers_its_part_of_each_slot() {
        // One of 8 ranks: a 70-billion-parameter model has 2.5 MiB of a block on each.
        let part = 5 << 19;
        let pieces = Pieces::new(1000, 8 * part, 2 * part..3 * part);
        assert_eq!((pieces.count(), pieces.bytes(7)), (1000, 58 * part..59 * part));
        // Parts that begin within a page share it with those of other ranks.
        let pieces = Pieces::new(9, 4 << 20, (1 << 20) + 5..(2 << 20) + 5);
        assert_eq!(pieces.bytes(0), 1 << 20..(2 << 20) + (1 << 16));
        // Small parts are not worth a call each.
        assert_eq!(Pieces::new(9, 1 << 20, 0..1 << 17).count(), 1);
    }
}
