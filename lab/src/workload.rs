//! Workloads: requests as traces of block ids, and the prompts made from them.
//!
//! ```text
//!   trace file, or a log of requests ────┐
//!   generator (seeded, fitted) ─────────┴─► rows ─► arrivals ─► expander ─► prompts of token ids, or chat text
//!                                                                   └─────► bound of an infinite cache
//! ```
//!
//! A trace contains block ids instead of text: equal ids mean equal tokens. That keeps what matters to a cache, namely
//! which requests share which prefix and when, but nothing that anybody wrote.

mod arrivals;
mod bound;
mod expand;
pub(crate) mod generate;
mod quantiles;
mod rows;
mod trace;

pub(crate) use arrivals::spread;
pub(crate) use bound::{Bound, BoundCounter};
pub(crate) use expand::Expander;
pub(crate) use rows::{Rows, TOKENS_MAX};
pub(crate) use trace::{Prefixes, Row, SessionId, Trace, read, read_text, write};
