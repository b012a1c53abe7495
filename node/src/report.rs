//! Reports to metadata which blocks this node's holders hold.
//!
//! ```text
//!   arenas ────────► Outbox (Host) ──┐
//!   disk tier ─────► Outbox (Disk) ──┤
//!   engine 1 ──────► Outbox (Device) ┼─► Reporter ─► metadata leader ─► acknowledged after commit
//!   engine 2 ──────► Outbox (Device) ┘      ▲  ▲
//!   KeepAlive ─── "join again" ─────────────┘  └─ Pace: which holder is compared next
//! ```
//!
//! # Invariants
//! - reports under one grant are numbered from 1, and kept until they are acknowledged; only a *resync* skips numbers,
//!   and says so;
//! - a loss (an overflow, or a missing report that is no longer kept) leads to a resync under the same grant: the
//!   blocks held are compared with those listed, and the partitions that differ are replaced;
//! - the same comparison runs on a timer, to find losses that went unnoticed;
//! - a restart, a fence and the first join lead to a new grant, under which the holder is listed anew;
//! - a holder lists all of its blocks, unless the leader says that the directory has room only for a sample;
//! - engines that ended while the node was down are removed from the roster once the remaining ones have had time to
//!   attach again.

mod allowance;
mod comparison;
mod contents;
mod device;
mod extras;
mod held;
mod holders;
mod keep_alive;
mod listing;
mod newest;
mod openings;
mod outbox;
mod pace;
mod reporter;
mod return_period;

pub(crate) use device::DeviceHeld;
pub(crate) use openings::Openings;
pub(crate) use reporter::{Attached, Reporter, ReporterHandle, Sources, Terms, Verdict, refused};
pub use {
    comparison::{Compared, compare},
    held::Held,
    outbox::{Answered, Outbox},
    pace::Pace,
};
