//! Blocks that lie in pieces in an engine's host memory: copied between there and the node's memory by several threads.
//!
//! One thread copies 7 to 10 GB/s, a fifth of what a GPU's link transfers.
#![expect(unsafe_code, reason = "engines name their memory by address; SAFETY comments say what the caller promises")]

use std::thread;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft_gpu::Piece;

/// Threads that copy: 4, which come close to the speed of a link.
const THREADS: usize = 4;

/// Fewest bytes for which threads are started: 4 MiB, which one thread copies in half a millisecond.
const THREADS_FROM: usize = 4 << 20;

/// The pieces of some blocks, in order. The caller guarantees that they are its memory, and that nobody else uses them
/// until the call that takes them returns.
pub(crate) struct Pieces {
    of_all: Vec<(usize, usize)>,
    /// Number of pieces of a block.
    each: usize,
    block_bytes: usize,
}

/// One side of a copy.
pub(crate) trait Side: Send {
    /// Copies between these bytes and the piece at `address`.
    fn copy(&mut self, offset: usize, address: usize, bytes: usize);
}

impl Pieces {
    /// Checks `(address, bytes)` of each piece: as many for each of `blocks` blocks, with `block_bytes` together.
    pub(crate) fn of(of_all: Vec<(usize, usize)>, blocks: usize, block_bytes: usize) -> PyResult<Self> {
        let each = of_all.len() / blocks.max(1);
        let is_whole = |block: &[(usize, usize)]| {
            let sum = block.iter().try_fold(0_usize, |sum, (_, bytes)| sum.checked_add(*bytes));
            sum == Some(block_bytes) && block.iter().all(|(address, _)| *address != 0)
        };
        if each * blocks != of_all.len() || !of_all.chunks(each.max(1)).all(is_whole) {
            return Err(PyValueError::new_err(format!(
                "{} pieces for {blocks} blocks: expected as many for each block, with {block_bytes} bytes together",
                of_all.len()
            )));
        }
        Ok(Self { of_all, each, block_bytes })
    }

    /// Copies blocks to their pieces, the first ones if there are fewer.
    pub(crate) fn fill(&self, blocks: &[&[u8]]) {
        self.copy(blocks.iter().copied().enumerate().collect());
    }

    /// Copies pieces to their blocks, which are given by number.
    pub(crate) fn take(&self, blocks: &mut [(usize, &mut [u8])]) {
        self.copy(blocks.iter_mut().map(|(number, block)| (*number, &mut **block)).collect());
    }

    fn copy<S: Side>(&self, mut blocks: Vec<(usize, S)>) {
        let copy = |some: &mut [(usize, S)]| {
            for (number, block) in some {
                let mut offset = 0;
                for (address, bytes) in &self.of_all[*number * self.each..(*number + 1) * self.each] {
                    block.copy(offset, *address, *bytes);
                    offset += bytes;
                }
            }
        };
        if blocks.len() * self.block_bytes < THREADS_FROM {
            return copy(&mut blocks);
        }
        let share = blocks.len().div_ceil(THREADS);
        thread::scope(|scope| {
            for some in blocks.chunks_mut(share) {
                scope.spawn(|| copy(some));
            }
        });
    }
}

/// Copies between a block and its pieces in this thread. The caller guarantees the same as for [`Pieces`].
pub(crate) fn copy_pieces(mut block: impl Side, pieces: &[Piece]) {
    for piece in pieces {
        block.copy(piece.offset, piece.address as usize, piece.bytes);
    }
}

impl Side for &[u8] {
    fn copy(&mut self, offset: usize, address: usize, bytes: usize) {
        let from = &self[offset..offset + bytes];
        // SAFETY: the piece is memory of the caller's (see `Pieces`).
        unsafe { std::ptr::with_exposed_provenance_mut::<u8>(address).copy_from(from.as_ptr(), bytes) };
    }
}

impl Side for &mut [u8] {
    fn copy(&mut self, offset: usize, address: usize, bytes: usize) {
        let to = &mut self[offset..offset + bytes];
        // SAFETY: as above.
        unsafe { to.as_mut_ptr().copy_from(std::ptr::with_exposed_provenance(address), bytes) };
    }
}
