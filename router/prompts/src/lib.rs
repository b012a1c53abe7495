//! The prompts that a router gets: what a body asks for, its tokens, and how much of them is cached where.
//!
//! ```text
//!                   ┌─► tokens, if there is a tokenizer ────────────┬─► block hashes ──► Residency: who holds how much
//!  body ──► Scan ───┤            ┌─► Conversations: engines' blocks ─┘
//!                   └─► Outline ─┤            ▲──────────── Tracker ◄── the engine's node
//!                                ├─► Turns: what its client has changed
//!                                └─► History: which endpoint was sent what
//! ```
//! The members of a new API path's prompt belong to `prompt/surface.rs` and `scan.rs`, its parts to `content/item.rs`.
//!
//! # Absent on purpose
//! - where a prompt goes: `weft_policy` decides that.

pub mod caller;
pub mod content;
pub mod conversations;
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
pub mod tag;
pub mod tracker;
pub mod turns;

mod under_key;
mod walk;
