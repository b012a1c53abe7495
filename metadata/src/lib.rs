//! The metadata service: a Raft group that agrees on the roster and on which holder has which block.
//!
//! ```text
//!          nodes, routers, operators                    other members
//!                    │ methods 20–49                          ▲ methods 1–7
//!   Fabric ──────────┼────────────────────────────────────────┤
//!                    ▼                                        ▼
//!   service  joins · reports batched · liveness · watch ─ group ─ openraft ─┬─► log      (durable, one sync per batch)
//!                    ▲                                                      └─► machine  (Directory, snapshots)
//!                    └──────────── lookups, change feed ◄──────────────────────────┘
//! ```
//!
//! # Invariants
//! - acknowledged commands are committed: durable on a majority, and applied here;
//! - openraft's types are private to this crate; clients use `weft-metadata-proto`;
//! - the sender of a request is identified by its certificate alone, whatever the request says.
//!
//! # Design decisions
//! - **One port.** Raft and the service share the fabric's UDP port and the process's runtime: a member transfers no KV
//!   data, so no bulk traffic delays Raft. Blocking work runs elsewhere: the log's writer on its own thread, snapshots
//!   and disk reads on the blocking pool.
//! - **Own leadership transfer.** Released members do not know openraft's; ours is three steps that Raft always allows.
//!   Draining the leader costs a few syncs instead of an election.
//! - **Early elections.** In openraft, a member that refuses a candidate because its own log is longer waits for
//!   its timeout, and often loses the election to that candidate's next, higher vote. Here it starts an election as
//!   soon as it has refused (`raft/early_election.rs`).
//!
//! Files on disk:
#![doc = include_str!("../../docs/log-format.md")]

mod bootstrap;
mod config;
mod configured_members;
mod error;
mod group;
mod group_binding;
mod join;
mod leader_transfer;
mod log;
mod machine;
mod member;
mod membership_changes;
mod metrics;
mod new_group;
mod notes;
mod raft;
mod runtime;
mod service;
mod store;
#[cfg(feature = "testing")]
pub mod testing;
mod volume;

pub use config::{Config, ConfigError, RaftConfig, SnapshotConfig, WalConfig};
pub use error::StoreError;
pub use member::{BindError, Metadata};
pub use new_group::staged::stage_restore;
pub use new_group::{RecoveryError, StateSummary, check_backup, recover, restore, verify_backup};
