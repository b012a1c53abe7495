//! The interface between an engine and its node daemon: shared memory, and the unix socket that hands it over.
//!
//! ```text
//!   engine process                                   node daemon
//!   ┌───────────────┐   Hello ─────────────────────►  ┌──────────────┐
//!   │ Region (open) │   ◄── Welcome + 2 descriptors   │ Region       │
//!   │  rw │ ro      │   Reserve/Commit, Load/Release  │ (created)    │
//!   └──┬──┴──┬──────┘                                 └──────┬───────┘
//!      └─────┴──────────── the same memfd ──────────────────┘
//! ```
//!
//! # Invariants
//! - only this crate touches mapped memory, and everything that it offers is safe to call;
//! - inside one process, a slot has one [`SlotWriter`] or any number of [`SlotReader`]s, never both. A word per slot
//!   keeps count, and a borrow that would break the rule is refused;
//! - between processes, the daemon's protocol ensures the same: a slot, or each part of one, has one writer between
//!   *reserve* and *commit*, and only readers while it is pinned. A process that has the writable descriptor could
//!   break that, so engines that share a region have to trust each other (docs/adr/0032);
//! - a mapping outlives the daemon that made it, so a loaded block stays readable whatever happens to the daemon. A
//!   daemon that takes the memory over writes into no slot that engines may still have, until all mappings from before
//!   are gone.
//!
//! # Absent on purpose
//! - which block is in which slot, and who pinned it: that is `weft-store`;
//! - any retry, reconnect or timeout: those are the callers' policy.

#![expect(
    unsafe_code,
    reason = "mapping memory is this crate's purpose; raw memory is in mapping.rs, and borrowed by region.rs, journal.rs and given_out.rs alone; peer.rs and socket.rs have descriptors watched"
)]

mod announcement;
mod backing;
mod description;
mod frame;
mod geometry;
mod given_out;
mod hashes;
mod identity;
mod inner;
mod journal;
mod layout;
mod listener;
mod lives;
mod mapping;
mod memory;
mod message;
pub mod parallel;
mod peer;
mod region;
mod socket;
mod verdicts;

pub use announcement::{AnnouncePrefill, AnnouncePrompt, AnnounceResponse};
pub use backing::{Back, Recall, Withdraw};
pub use description::{Describe, Described, DescribedRow, Description, InTiers};
pub use frame::{Frame, FrameError, FrameReader, FrameWriter, recv_with_descriptors, send_with_descriptors};
pub use geometry::{Geometry, GeometryError, SlotIndex};
pub use identity::{Identity, InvalidDigest, one_line};
pub use inner::{INNER_ENDS_MAX, InnerEnd, LoadWithin, LoadedWithin};
pub use journal::{SlotJournal, SlotRecord};
pub use layout::{ChooseLayout, ChosenLayout};
pub use listener::{ListenError, SocketPolicy, check_path, listen};
pub use mapping::can_populate;
pub use memory::{Memory, Span};
pub use message::{
    AttachmentId, BLOCKS_PER_MESSAGE_MAX, Commit, CommitSlot, Committed, Counts, Detach, DeviceChanged, Draining,
    Hello, Identified, Identify, Join, Kind, Lineage, Load, LoadAfter, Loaded, LoadedAfter, LoadedSlot, LoadedUsable,
    Loading, Mismatch, OLDEST, Off, Prefill, Profile, Refused, Release, Replace, Reserve, Reserved, ReservedBlock,
    Revise, Serving, ServingQuery, SlotRef, Source, ToEngine, ToNode, Touch, UnidentifiedReason, VERSION, Welcome,
};
pub use peer::PeerProcess;
pub use region::{BorrowError, Region, RegionError, SlotReader, SlotWriter};
pub use socket::{SocketReader, SocketWriter, split};
pub use verdicts::{Checked, Standing, Verdicts};
