//! Server side of a fetch.
//!
//! ```text
//!  request ─► poll_wanted ─► (read it from where blocks are) ─► handle_block ─► poll_transmit …   until poll_wanted is None
//! ```
//! Only one block is held at a time: the next one is requested only after `poll_transmit` has returned everything
//! before it, so that a slow reader pins one block and not all of them. Block bytes are never copied, but compressed if
//! the caller wants that: a piece at a time, when `poll_transmit` returns it.

use std::collections::VecDeque;

use bytes::Bytes;
use weft_compress::Compressor;
use weft_types::{BlockHash, Checksum};

use crate::fetch::check_request;
use crate::{BlockRefusal, Frame, PIECE_BYTES, ProtocolError};

/// A fetch that is being answered.
#[derive(Debug)]
pub struct Serve {
    hashes: Bytes,
    block_bytes: u64,
    asked: u32,
    turn: u32,
    out: VecDeque<Outgoing>,
    compressor: Compressor,
    compresses: bool,
}

/// What is sent next.
#[derive(Debug)]
enum Outgoing {
    Bytes(Bytes),
    /// What is left of a block that is compressed.
    Pieces {
        index: u32,
        checksum: Checksum,
        left: Bytes,
    },
}

/// The source returned a block with another length than requested. The peer gets `WrongLayout`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("source gave {got} bytes for block {block}: {expected} expected")]
pub struct SourceError {
    /// The block.
    pub block: BlockHash,
    /// Length requested.
    pub expected: u64,
    /// Length of the block that the source returned.
    pub got: u64,
}

impl Serve {
    /// Begins to answer a request, given the fields of its [`Frame::Fetch`] and its body.
    ///
    /// # Errors
    /// The fields are out of range or do not match the body.
    pub fn new(blocks: u32, block_bytes: u64, hashes: Bytes) -> Result<Self, ProtocolError> {
        check_request(blocks, block_bytes, hashes.len() as u64)?;
        let out = VecDeque::with_capacity(3);
        let compressor = Compressor::default();
        Ok(Self { hashes, block_bytes, asked: blocks, turn: 0, out, compressor, compresses: false })
    }

    /// Whether the blocks handed over from now on are compressed. At first they are not. The peer must speak
    /// [`crate::PACKED_SINCE`].
    pub fn set_compresses(&mut self, compresses: bool) {
        self.compresses = compresses;
    }

    /// Size that each block must have, in bytes.
    #[must_use]
    pub fn block_bytes(&self) -> u64 {
        self.block_bytes
    }

    /// Returns the next block to send, once everything before it was returned by [`Serve::poll_transmit`]. Pass the
    /// block to [`Serve::handle_block`].
    #[must_use]
    pub fn poll_wanted(&self) -> Option<BlockHash> {
        (self.out.is_empty() && self.turn < self.asked).then(|| self.hash_of(self.turn))
    }

    /// The blocks that have yet to be passed to [`Serve::handle_block`].
    pub fn remaining(&self) -> impl Iterator<Item = BlockHash> {
        (self.turn..self.asked).map(|index| self.hash_of(index))
    }

    /// Takes the block that [`Serve::poll_wanted`] returned, or the reason why it is not available.
    ///
    /// # Errors
    /// The block has another length than requested. The peer is notified, and the fetch continues.
    ///
    /// # Panics
    /// If [`Serve::poll_wanted`] would return `None`.
    pub fn handle_block(&mut self, block: Result<(Bytes, Checksum), BlockRefusal>) -> Result<(), SourceError> {
        let hash = self.poll_wanted().expect("a block is handed over only when one is wanted");
        let index = self.turn;
        let expected = self.block_bytes;
        self.turn += 1;
        let outcome = match block {
            Ok((bytes, checksum)) if bytes.len() as u64 == expected => {
                if self.compresses {
                    self.out.push_back(Outgoing::Pieces { index, checksum, left: bytes });
                } else {
                    self.out.push_back(header(Frame::Data { index, len: expected, checksum }));
                    self.out.push_back(Outgoing::Bytes(bytes));
                }
                Ok(())
            }
            Ok((bytes, _)) => {
                self.out.push_back(header(Frame::Decline { index, refusal: BlockRefusal::WrongLayout }));
                Err(SourceError { block: hash, expected, got: bytes.len() as u64 })
            }
            Err(refusal) => {
                self.out.push_back(header(Frame::Decline { index, refusal }));
                Ok(())
            }
        };
        if self.turn == self.asked {
            self.out.push_back(header(Frame::Done));
        }
        outcome
    }

    /// Returns the next bytes to send. Compresses up to [`PIECE_BYTES`].
    pub fn poll_transmit(&mut self) -> Option<Bytes> {
        match self.out.pop_front()? {
            Outgoing::Bytes(bytes) => Some(bytes),
            Outgoing::Pieces { index, checksum, mut left } => {
                let piece = left.split_to(left.len().min(PIECE_BYTES));
                let mut packed = Vec::new();
                let body = if self.compressor.compress(&piece, &mut packed) { packed.into() } else { piece };
                let len = body.len() as u64;
                if !left.is_empty() {
                    self.out.push_front(Outgoing::Pieces { index, checksum, left });
                }
                self.out.push_front(Outgoing::Bytes(body));
                Some(Bytes::copy_from_slice(&Frame::Packed { index, len, checksum }.encode()))
            }
        }
    }

    fn hash_of(&self, index: u32) -> BlockHash {
        let at = index as usize * BlockHash::LEN;
        let bytes = self.hashes[at..at + BlockHash::LEN].try_into().expect("the body has 32 bytes a block");
        BlockHash::from_bytes(bytes)
    }
}

fn header(frame: Frame) -> Outgoing {
    Outgoing::Bytes(Bytes::copy_from_slice(&frame.encode()))
}
