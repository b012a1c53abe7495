//! The library that engines link: attaches to the node daemon, and loads and stores blocks through shared memory. It
//! does not depend on QUIC.
//!
//! ```text
//!   store   reserve ──► copy into the slot ──► checksum ──► commit      one round trip a batch each
//!   load    pin     ──► read in place      ──► drop: release, batched
//! ```
//!
//! # Invariants
//! - weft never keeps an engine waiting: every call has a deadline. A daemon that is gone or hangs costs one deadline,
//!   and then nothing until it answers again;
//! - weft never makes an engine fail: a load that is impossible is a miss, and a store that is impossible is refused;
//! - a [`LoadedBlock`] is readable as long as it lives, whatever happens to the daemon. The mapping is ours, and while
//!   the daemon lives, the pin keeps the slot from being written. A restarted daemon takes the memory over, and writes
//!   into none of our slots before we have dropped all blocks from before.
//!
//! # Absent on purpose
//! - policy: the engine decides what to store and when to load.

mod announce;
mod backing;
mod client;
mod device;
mod error;
mod identity;
mod layout;
mod link;
mod loaded;
mod off;
mod order;
mod outbox;
mod pending_call;
mod replace;
mod revision;
mod silence;
mod store;
mod supervisor;
mod tier_feed;

pub use client::{AttachConfig, NodeClient};
pub use error::AttachError;
pub use identity::IdentityReport;
pub use layout::chooses_newest;
pub use loaded::{LoadedBlock, LoadedPrefix};
pub use off::report_off;
pub use store::Stored;
pub use tier_feed::{TierEvent, TierFeed};
pub use weft_attach::{
    ChooseLayout, Description, Identity, InnerEnd, Profile, Region, Serving, Source as LoadSource, Standing,
    UnidentifiedReason, Verdicts,
};
pub use weft_numbers::{NumberType, Numbers};
