//! The disk tier: blocks in append-only segments on local flash, found again after a crash.
//!
//! ```text
//!   DiskWriter ── batches ──► Device (files, direct I/O) ◄── any thread ── DiskTier::read ──► a slot of the arena
//!        │                                                                      ▲
//!        └──────────────► Index: block ─► segment, page ────────────────────────┘
//! ```
//!
//! # Invariants
//! - a block is served only if the record read with it belongs to this store, segment and generation, names the
//!   requested hash (all 32 bytes), contract and parts, and the data matches the checksum made by its writer. Any doubt
//!   is a miss: the block is dropped and counted;
//! - only whole segments are overwritten, oldest first, and a footer is written only after the records that it lists
//!   are synced;
//! - the index lists only what was written; after a crash it lists what was found, and a torn end is cut off;
//! - one thread writes to the device, and any number read from it; no lock is held during I/O. These threads also
//!   compress blocks, and restore them.
//!
//! # Absent on purpose
//! - io_uring: for blocks this large, blocking threads read and write as fast (docs/adr/0025);
//! - threads and retries: those are up to the owner of the writer. Clocks are read only by callers that wait until
//!   removals are on disk ([`DiskTier::settled`]), and to measure whether compression pays;
//! - a scrub, as there is for memory ([`crate::Arena::verify`]): a block is verified whenever it is read;
//! - erasing: the bytes of a removed block stay on the device until their segment is reused. The block is no longer
//!   found, even after a restart ([`DiskWriter::write_tombstones`]).

pub mod format;

mod admission;
mod compression;
mod cut;
mod device;
mod index;
mod lock;
mod pages;
mod placement;
mod recovery;
mod removed;
mod shortage;
mod stats;
mod tier;
mod write_budget;
mod writer;

pub use admission::{Admission, AdmissionRule, Candidate, Prospect};
pub use compression::{Compression, compress};
pub use device::{Device, FileDevice, FileDeviceError};
pub use index::INDEXED_BYTES;
pub use lock::FolderLock;
pub use pages::{PageBuffer, is_aligned};
pub use placement::{DriveView, Placement, runs};
pub use shortage::Shortage;
pub use stats::DiskStats;
pub use tier::{DiskCut, DiskError, DiskHeld, DiskOptions, DiskTier, SegmentHeld};
pub use write_budget::{Supply, WriteBudget};
pub use writer::{Appended, DiskBlock, DiskWriter, WriteError};

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
