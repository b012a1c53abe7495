//! Makes one pool of the cluster's memory (docs/adr/0069). A node *lodges* the blocks that it is about to evict at a
//! *lender*: a peer with memory that no engine of its own needs.
//!
//! ```text
//!   Lodger ── Lodge: these blocks of this contract ──►  Lender: is there a vacancy? Has the caller had all clears?
//!     ▲      ◄───────── fetch, as for a drain ────────────┤ yes
//!     └───── which it lacks, and its vacancy now ─────────┘
//! ```
//!
//! # Bounds
//! A node lodges [`lodger::LANES`] runs at a time, and a lender takes as many. While others fetch over the same link, that
//! takes an eighth of the time at most. What is not lodged in time is evicted, as without lenders.

mod lender;
mod lenders;
mod lodge;
mod lodger;

pub(crate) use lender::Lender;
pub use lodge::{Lodge, LodgeRequest, LodgeResponse};
pub(crate) use lodger::Lodger;
