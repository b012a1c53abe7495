//! Fetches blocks by RDMA, from arena to arena, over RoCE or InfiniBand.
//!
//! ```text
//!   reader                            mutual TLS                        holder
//!   queue pair ── Connect: its address ──────────────────────────────► queue pair, while that subscription lasts
//!   slots      ── Lend: hashes ──────────────────────────────────────► pins, while that subscription lasts
//!              ◄─ address, key and checksum of each block ───────────
//!              ◄══════════ RDMA READ, not encrypted ══════════════════ arena
//!   verify, commit
//! ```
//! Each port is a [`Rail`](weft_transport::Rail), so whatever fails here goes on over TLS. libibverbs is loaded at run time.
//!
//! # Invariants
//! - no memory is remotely writable, and only a peer that was authenticated has a queue pair that can read any;
//! - a slot is given back only after the queue pair that writes into it is idle or destroyed. Otherwise, a late read would
//!   overwrite whichever block has the slot by then;
//! - a block counts only if its checksum matches. A read succeeds even if the holder has evicted the block meanwhile, which
//!   it may once the loan has ended.
//!
//! # Absent on purpose
//! - EFA, which has no reliable connections; memory of GPUs, which engines copy to themselves.

#![expect(unsafe_code, reason = "calls of libibverbs")]

mod config;
mod connections;
mod holder;
mod memory;
mod messages;
mod port;
mod queue_pair;
mod rdma;
mod reader;
mod registration;
mod sysfs;
mod verbs;

pub use config::RdmaConfig;
pub use messages::{Accepted, ConnectRequest, LendRequest, Loan};
pub use rdma::Rdma;
