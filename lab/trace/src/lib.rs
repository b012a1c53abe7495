//! Reads traces and logs of requests as people have them, in one pass and bounded memory. `docs/workloads.md` lists the
//! formats.
//!
//! ```text
//!   file ──► text ──► records ──► requests ──► rows, and a summary of what was understood
//!      open      records     request      reader
//! ```
//!
//! # Invariants
//! - a record becomes a row, or is counted in the summary with the reason why not;
//! - what can be read in two ways is an error that names the option that decides it;
//! - of a prompt's text, only fingerprints are kept.

mod blocks;
mod clock;
mod dates;
mod engine_log;
mod histories;
mod json;
mod names;
mod numbers;
mod open;
mod options;
mod prompt;
mod reader;
mod records;
mod request;
mod row;
mod summary;
mod table;
#[cfg(test)]
mod tests;

pub use options::{Options, TimeUnit};
pub use reader::{Entry, Trace, TraceError, read, stream};
pub use row::{Row, SessionId, write};
pub use summary::{LeftOut, Omission, Prefixes, Summary};
