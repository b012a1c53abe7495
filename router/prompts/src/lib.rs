//! The prompts that a router gets: what a body asks for, its tokens, and how much of them is cached where.
//!
//! ```text
//!  body ──► Scan ──► Prompts: tokens → block hashes ──► Residency: who holds how much
//!                       │                 ▲
//!                       └── fingerprints ─┴► History: which endpoint was sent what
//! ```
//! The members of a new API path's prompt belong to `prompt/surface.rs` and `scan.rs`.
//!
//! # Absent on purpose
//! - where a prompt goes: `weft_policy` decides that.

pub mod caller;
pub mod content;
pub mod fingerprints;
pub mod history;
pub mod keeper;
pub mod nodes;
pub mod prefetch_hints;
pub mod promise;
pub mod prompt;
pub mod retention;
pub mod scan;
pub mod sessions;

mod walk;
