//! The engines behind a router: which there are, what they serve, whether they are healthy, and how to reach them.
//!
//! ```text
//!  metadata's roster ──┐
//!  Discovery ──────────┴─► Engines ──► Models: name → endpoints     Endpoint: health, connections
//!                             │                                        ▲
//!                             └──► Published: KV events ──► Residency   └── Upstream: requests, probes
//! ```
//! A health check for a new kind of engine belongs to `endpoint`, a source of engines to `discovery`.
//!
//! # Absent on purpose
//! - prompts and callers: an engine gets bytes.

pub mod announcement;
pub mod buckets;
pub mod by_model;
pub mod discovery;
pub mod endpoint;
pub mod engines;
pub mod faults;
pub mod invalid_config;
pub mod kv_events;
pub mod model_counts;
pub mod models;
pub mod outcome;
pub mod pieces;
pub mod residency;
pub mod salt_mask;
mod services;
pub mod sleep;
pub mod tls;
mod unattached;
pub mod upstream;
pub mod wake_flag;
