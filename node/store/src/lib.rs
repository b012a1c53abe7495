//! Storage of a node: the host tier in shared memory, and the disk tier ([`disk`]) below it.
//!
//! There is no runtime here. All I/O goes through [`disk::Device`]. Only the disk tier reads clocks: everything else is
//! told the time.
//!
//! ```text
//!            reserve ─► Reserved ─ commit ─► Complete ─ remove, pinned ─► Evicting
//!   Free ◄── abort ─────────┘                   │                             │
//!     ▲                                         ▼                             ▼
//!     └──────────── evicted or removed, not pinned ◄──────────── last unpin ──┘
//! ```
//!
//! [`HostTier`] is this state machine, without any memory. An [`Arena`] puts a [`weft_attach::Region`] behind it. A
//! [`Ledger`] is what one engine holds of an arena, so that an engine can give back only what it took.
//!
//! # Invariants
//! - a slot is in one state, and a block has at most one slot;
//! - a block is not evicted while it is pinned, reserved or being written, or while a lease or a promise to a client keeps it;
//! - only `Complete` blocks are found. Those that an engine backs are reported, too. If several ranks write a block, it
//!   is complete when all have written their parts;
//! - the [`ChangeLog`] has every block that was stored or removed, in order, or says that it overflowed.
//!
//! # Absent on purpose
//! - the object tier: it is `weft-node`'s, which has a runtime; it writes [`disk::format`];
//! - asking which other nodes have a block before it is evicted: the tier knows which blocks another node
//!   has copied ([`HostTier::cede`]), and no more.

mod arena;
mod at_rest;
mod budget;
mod changes;
pub mod disk;
mod ledger;
mod numa;
mod offered;
mod places;
mod policy;
mod recent;
mod tenants;
mod tier;

pub use arena::{Arena, PinnedBlock, ReservedSlot, TierGuard};
pub use at_rest::{AtRestKeys, AtRestSecrets, Unreadable};
pub use budget::{BudgetError, MemoryBudget, MemoryShare};
pub use changes::{ChangeLog, TierChange};
pub use ledger::{Committed, Ledger, LedgerError};
pub use offered::OfferedBlock;
pub use places::PlaceTable;
pub use policy::{EvictionPolicy, HitYield, Lru, Standing};
pub use tenants::{Account, TenantShare, Tenants};
pub use tier::{
    Cleared, DeviceId, Durations, Held, HostTier, LeasedKeys, Offer, Pinned, PromptEnds, Recaller, Reservation,
    SlotError, Turnover, Use, Vacancy, Written,
};
