//! The prefix index: block → holders, and how many leading blocks of a prompt each holder has. Pure.
//!
//! ```text
//!   node ── Report ──► directory ──► PrefixIndex            (authoritative, one a metadata member)
//!                          └─ DirectoryChange ──► PrefixIndex  (a follower's copy, one a router)
//! ```
//!
//! Both sides use the same [`PrefixIndex`], so both give the same answer to [`PrefixIndex::leading`]. It has one
//! writer, its owner; [`IndexReader`]s read it from any thread and never wait for the writer. This crate also defines
//! the records that feed it: [`Report`] with its fixed [`layout`], and [`DirectoryChange`].
//!
//! In a large cluster, holders list only some of their blocks ([`Level`]). [`IndexReader::estimate`] includes them.
//!
//! ```text
//!   key ──► table ──► slot ──► set        table: hash table, 9 bytes a block
//!             (asked once a run: the      slab:  slots in the order in which blocks were stored, 21 bytes a block
//!              slots that follow have     sets:  each set of holders once; a slot has the set's id
//!              the keys that follow)
//! ```
//!
//! # Invariants
//! - a retired holder never appears in an answer, from the moment it was retired;
//! - a holder's number is reused only when none of its entries is left, so that no entry can be attributed to the next
//!   holder with this number;
//! - answers, sweeps and refusals depend only on the changes applied, never on the layout in memory. Only the order of
//!   [`PrefixIndex::runs`] depends on that.
//!
//! # Absent on purpose
//! - hashes of tokens: a block arrives as an [`IndexKey`](weft_types::IndexKey);
//! - generations and incarnations: the directory fences before it applies;
//! - releasing memory: an index never shrinks, and reuses its memory for new blocks.

pub mod layout;

mod atomic;
mod change;
mod chunks;
mod digests;
mod estimate;
mod frozen;
mod key;
mod level;
mod prefix_index;
mod reader;
mod report;
mod room;
mod sets;
mod shared;
mod slab;
mod table;
mod walk;

pub use change::DirectoryChange;
pub use digests::{Digests, PartitionId, Partitions};
pub use estimate::Sighting;
pub use frozen::{Frozen, Run};
pub use level::Level;
pub use prefix_index::build::{Builder, Duplicate};
pub use prefix_index::{Effect, PrefixIndex, Stats};
pub use reader::IndexReader;
pub use report::{Change, Report, ReportAck, ReportForm};
pub use walk::Match;
