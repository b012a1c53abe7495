//! weft's wire protocol over QUIC: frames, the version handshake, and both sides of a block transfer. Pure logic,
//! without sockets, clocks or tasks.
//!
//! ```text
//! connection   both ends open one unidirectional stream:   Hello                        (versions they speak)
//! call         Call + request        ──►  Reply + response  |  Refuse + message
//! subscription Subscribe + request   ──►  Accept, then Reply + item, again and again, Done  |  Refuse + message
//! fetch        Fetch + block hashes  ──►  for each block in order: Data + its bytes, or Decline;  Done  |  Refuse + message
//!                                         instead of Data, since version 2: Packed + a compressed piece, again and again
//! ```
//! Every request has a bidirectional stream of its own, and everything on a stream is a sequence of [`Frame`]s: 32
//! bytes, little-endian, then as many bytes of body as the header says.
//!
//! # Invariants
//! - numbers ([`FrameType`], [`RefusalCode`], [`BlockRefusal`], [`codes`]) are wire identity: append, never renumber,
//!   never reuse;
//! - for any input, decoding returns a value or a typed error, and allocates no more memory than bytes have arrived, and
//!   [`PIECE_BYTES`];
//! - a block is complete for its receiver only if its index and length match the request, and its checksum matches its
//!   bytes.
//!
//! # Absent on purpose
//! - credit and cancel frames: QUIC's flow control and stream resets do both;
//! - deadlines: the caller resets its stream, and the server's handler is dropped.

pub mod codes;
pub mod record;

mod error;
mod fetch;
mod frame;
mod refusal;
mod serve;
mod version;

pub use error::ProtocolError;
pub use fetch::{Fetch, FetchEvent};
pub use frame::{Frame, FrameType};
pub use refusal::{BlockRefusal, Refusal, RefusalCode};
pub use serve::{Serve, SourceError};
pub use version::{NoCommonVersion, PACKED_SINCE, VersionRange};

/// Application protocol (ALPN) of the TLS handshake. It changes only when releases become fully incompatible;
/// neighbouring releases negotiate a [`VersionRange`] instead.
pub const ALPN: &[u8] = b"weft/1";

/// Maximum number of blocks in one fetch. 65,536 cover a prompt of a million tokens in 16-token blocks, and make a 2
/// MiB request.
pub const FETCH_BLOCKS_MAX: usize = 65_536;

/// Largest block: 256 MiB. A 256-token block of a 400-KiB-a-token model has 100 MiB.
pub const BLOCK_BYTES_MAX: u64 = 256 << 20;

/// Bytes of a block that are compressed at a time: 512 KiB, part of the protocol. That takes 0.2 ms, as long as encrypting
/// half of them, so that it can be done between other tasks. Finding the type of a piece's elements takes as long for
/// any size: a tenth of the time here.
pub const PIECE_BYTES: usize = 512 << 10;

/// Maximum length of a refusal's text, in bytes. Longer texts are truncated.
pub const REFUSAL_BYTES_MAX: usize = 1024;
