//! A device in memory that fails as real ones do, reproducibly from a seed.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::sync::{Arc, Barrier};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::Device;
use crate::disk::format::PAGE_BYTES;

/// How often each fault occurs, in thousandths of the calls.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    /// A write is acknowledged but never happens, not even with a sync.
    pub(crate) lost: u32,
    /// A write goes to another offset, maybe over other blocks.
    pub(crate) misdirected: u32,
    /// A write or a read flips a bit.
    pub(crate) flipped: u32,
    /// A read or a sync fails.
    pub(crate) failed: u32,
    /// A write stops half way, and fails.
    pub(crate) torn: u32,
    /// A segment cannot be created.
    pub(crate) full: u32,
}

/// Segments in memory. Writes are durable after the next sync; until then, [`FaultyDevice::crash`] may lose any of
/// their pages.
#[derive(Debug)]
pub(crate) struct FaultyDevice(Mutex<State>);

#[derive(Debug)]
struct State {
    dice: ChaCha8Rng,
    faults: Faults,
    /// What reads see.
    segments: BTreeMap<u32, Vec<u8>>,
    /// What is left after a crash.
    durable: BTreeMap<u32, Vec<u8>>,
    /// Pages written since the last sync.
    pending: Vec<(u32, usize, Vec<u8>)>,
    /// The next write of this segment's first record waits at the barrier twice.
    held_up: Option<(u32, Arc<Barrier>)>,
}

impl FaultyDevice {
    /// An empty device.
    pub(crate) fn new(seed: u64, faults: Faults) -> Self {
        Self(Mutex::new(State {
            dice: ChaCha8Rng::seed_from_u64(seed),
            faults,
            segments: BTreeMap::new(),
            durable: BTreeMap::new(),
            pending: Vec::new(),
            held_up: None,
        }))
    }

    /// Simulates a loss of power: of the pages that were not synced, some are lost.
    pub(crate) fn crash(&self) {
        let state = &mut *self.0.lock();
        for (segment, at, page) in std::mem::take(&mut state.pending) {
            if state.dice.random()
                && let Some(bytes) = state.durable.get_mut(&segment)
            {
                bytes[at..at + PAGE_BYTES].copy_from_slice(&page);
            }
        }
        state.segments = state.durable.clone();
    }

    /// Changes how often each fault occurs.
    pub(crate) fn set_faults(&self, faults: Faults) {
        self.0.lock().faults = faults;
    }

    /// Makes the next write of a segment's first record wait at the returned barrier twice, so that a test can act in
    /// between.
    pub(crate) fn hold_up(&self, segment: u32) -> Arc<Barrier> {
        let barrier = Arc::new(Barrier::new(2));
        self.0.lock().held_up = Some((segment, Arc::clone(&barrier)));
        barrier
    }

    /// Flips a bit of the stored data.
    pub(crate) fn flip(&self, segment: u32, at: usize) {
        let state = &mut *self.0.lock();
        for image in [&mut state.segments, &mut state.durable] {
            if let Some(byte) = image.get_mut(&segment).and_then(|bytes| bytes.get_mut(at)) {
                *byte ^= 4;
            }
        }
    }
}

impl State {
    fn happens(&mut self, thousandths: u32) -> bool {
        thousandths > 0 && self.dice.random_range(0..1000) < thousandths
    }

    fn flip_bit(&mut self, bytes: &mut [u8]) {
        let at = self.dice.random_range(0..bytes.len());
        bytes[at] ^= 1 << self.dice.random_range(0..8);
    }

    /// Bytes of a segment from `offset` on; an error if there are fewer.
    fn range(&mut self, segment: u32, offset: u64, len: usize) -> io::Result<&mut [u8]> {
        let bytes = self.segments.get_mut(&segment).ok_or(io::ErrorKind::NotFound)?;
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.checked_add(len).ok_or(io::ErrorKind::UnexpectedEof)?;
        bytes.get_mut(start..end).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn write(&mut self, segment: u32, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.range(segment, offset, bytes.len())?.copy_from_slice(bytes);
        let start = usize::try_from(offset).expect("it is in memory");
        for (page, at) in bytes.chunks(PAGE_BYTES).zip((start..).step_by(PAGE_BYTES)) {
            self.pending.push((segment, at, page.to_vec()));
        }
        Ok(())
    }
}

impl Device for FaultyDevice {
    fn segments(&self) -> io::Result<Vec<u32>> {
        Ok(self.0.lock().segments.keys().copied().collect())
    }

    fn create(&self, segment: u32, bytes: u64) -> io::Result<()> {
        let state = &mut *self.0.lock();
        if state.happens(state.faults.full) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let bytes = usize::try_from(bytes).expect("small segments");
        state.segments.entry(segment).or_insert_with(|| vec![0; bytes]);
        state.durable.entry(segment).or_insert_with(|| vec![0; bytes]);
        Ok(())
    }

    fn remove(&self, segment: u32) -> io::Result<()> {
        let state = &mut *self.0.lock();
        state.segments.remove(&segment);
        state.durable.remove(&segment);
        state.pending.retain(|(other, _, _)| *other != segment);
        Ok(())
    }

    fn bytes(&self, segment: u32) -> io::Result<u64> {
        let state = self.0.lock();
        Ok(state.segments.get(&segment).ok_or(io::ErrorKind::NotFound)?.len() as u64)
    }

    fn read(&self, segment: u32, offset: u64, into: &mut [IoSliceMut<'_>]) -> io::Result<()> {
        let state = &mut *self.0.lock();
        if state.happens(state.faults.failed) {
            return Err(io::Error::other("EIO"));
        }
        let mut at = offset;
        for buffer in into {
            assert!(crate::disk::pages::is_aligned(buffer), "direct I/O would refuse this buffer");
            let from = state.range(segment, at, buffer.len())?;
            buffer.copy_from_slice(from);
            at += buffer.len() as u64;
            if state.happens(state.faults.flipped) {
                state.flip_bit(buffer);
            }
        }
        Ok(())
    }

    fn write(&self, segment: u32, offset: u64, from: &mut [IoSlice<'_>]) -> io::Result<()> {
        let is_first = |(held_up, _): &mut (u32, _)| (*held_up, PAGE_BYTES as u64) == (segment, offset);
        let held_up = self.0.lock().held_up.take_if(is_first);
        if let Some((_, barrier)) = held_up {
            barrier.wait();
            barrier.wait();
        }
        let state = &mut *self.0.lock();
        assert!(from.iter().all(|buffer| crate::disk::pages::is_aligned(buffer)), "direct I/O would refuse this");
        let mut bytes = from.iter().flat_map(|buffer| buffer.iter().copied()).collect::<Vec<_>>();
        if state.happens(state.faults.torn) {
            let pages = state.dice.random_range(0..bytes.len() / PAGE_BYTES);
            state.write(segment, offset, &bytes[..pages * PAGE_BYTES])?;
            return Err(io::Error::other("EIO"));
        }
        if state.happens(state.faults.lost) {
            return Ok(());
        }
        if state.happens(state.faults.flipped) {
            state.flip_bit(&mut bytes);
        }
        if state.happens(state.faults.misdirected) {
            let page = state.dice.random_range(0..16) * PAGE_BYTES as u64;
            // A write beyond the end of the segment is lost.
            drop(state.write(segment, page, &bytes));
            return Ok(());
        }
        state.write(segment, offset, &bytes)
    }

    fn sync(&self, segment: u32) -> io::Result<()> {
        let state = &mut *self.0.lock();
        if state.happens(state.faults.failed) {
            return Err(io::Error::other("EIO"));
        }
        let (synced, pending) =
            std::mem::take(&mut state.pending).into_iter().partition(|(other, _, _)| *other == segment);
        state.pending = pending;
        for (segment, at, page) in synced {
            if let Some(bytes) = state.durable.get_mut(&segment) {
                bytes[at..at + PAGE_BYTES].copy_from_slice(&page);
            }
        }
        Ok(())
    }

    fn is_direct(&self) -> bool {
        true
    }
}
