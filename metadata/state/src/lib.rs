//! The replicated directory: nodes, endpoints and holders, and which holder has which block. Pure.
//!
//! ```text
//!   log ── Command ──► Directory::apply ──► Outcome            to the caller
//!                              └──────────► DirectoryChange…   to followers, in log order
//! ```
//!
//! Every replica applies the same commands in the same order and must come to the same state and outcomes.
//! So nothing here reads a clock (time is a [`LogTime`](weft_types::LogTime) that the leader stamped into the command),
//! uses random numbers, or iterates over collections that are not ordered by key.
//!
//! # Invariants
//! - a lookup names only holders that are currently granted: retiring a holder masks all its entries at once;
//! - a report is applied once, in the order of its number, and only if it comes from the current generation and
//!   incarnation of its holder;
//! - a holder number is granted again only after the sweep has removed the last entry of its previous generation;
//! - a tenant's leases never exceed its budget, and each lasts until its end;
//! - an operator's request is executed once, however often it is sent;
//! - an endpoint belongs to one node for as long as that node reports for it;
//! - endpoints that nodes report for agree on the contract of each model key.
//!
//! # Absent on purpose
//! - liveness: only the leader tracks, in memory, which nodes are alive. The loss of a node arrives here as
//!   [`Command::Expire`];
//! - enforcement of quotas and leases: the directory records what was agreed, and nodes enforce it;
//! - eviction: lookups are not in the log, so the directory cannot know what is worth keeping. It refuses blocks beyond
//!   its [`Limits`], and counts them.
//!
//! The encoding of commands and snapshots:
#![doc = include_str!("../../../docs/metadata-format.md")]

mod accounts;
mod command;
mod contracts;
mod digests;
mod directory;
mod endpoints;
mod holder_numbers;
mod limits;
mod new_group;
mod nodes;
mod operate;
mod outcome;
mod reports;
mod snapshot;
mod sweep_due;

pub use accounts::{Accounts, Leases, Revocation, Tenants};
pub use command::{Command, CommandError};
pub use directory::Directory;
pub use limits::Limits;
pub use outcome::{Applied, Outcome};
pub use snapshot::{FrozenDirectory, SnapshotError};
pub use weft_index::{DirectoryChange, ReportAck};
