//! Simulates a fleet of engines in virtual time, to see in seconds instead of hours how a routing rule handles a
//! workload.
//!
//! ```text
//!  Workload (rows of block ids) ──► World: events in virtual time ──► Run: times to first token, tokens by source, busy time
//!                                     │   ▲
//!                            View ────┤   │ Choice
//!                                     ▼   │
//!             Rule: weft_policy::Fleet itself, other routers' rules, bounds that nobody can reach
//! ```
//!
//! Engines are those of [`weft_engine_model`], the tiers of nodes those of [`weft_store`], with their eviction policy. The
//! speeds are calculated: trust the ratios between rules more than the absolute times.
//!
//! # Invariants
//! - the same setup, workload, rule and seed give the same run;
//! - a run answers every request: a workload with one that no engine can hold is an error;
//! - no rule sees more than a router could: the index as it was `index_lag_s` ago, and its own routing decisions. The
//!   only exception is the pooled oracle, whose memory does not exist in reality.
//!
//! # Absent on purpose
//! - tokens: a trace names blocks, and caches and routers need nothing else.

mod conversations;
mod disk;
mod fleets;
mod index;
mod links;
mod node;
mod random;
mod replica;
mod rules;
mod run;
mod sample;
mod setup;
mod traffic;
mod variation;
mod view;
mod workload;
mod world;

pub use conversations::{Conversations, mix};
pub use fleets::fleets;
pub use random::RandomFleet;
pub use rules::{NAMES, rule};
pub use run::{Run, Tokens};
pub use sample::Sample;
pub use setup::{Disk, Engine, Host, Part, Setup};
pub use traffic::Traffic;
pub use variation::Variation;
pub use view::{Choice, EngineView, Peer, Rule, View};
pub use workload::{Request, TooLarge, Turn, Workload};
pub use world::simulate;
