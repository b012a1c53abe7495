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

pub(crate) use arrivals::spread;
pub(crate) use bound::{Bound, BoundCounter};
pub(crate) use expand::Expander;
pub(crate) use rows::{Rows, TOKENS_MAX};
pub(crate) use weft_trace::{Row, SessionId, write};

/// Reads a whole trace for a replay, and says on standard error what it made of it. Returns the rows, and the tokens of
/// their blocks.
pub(crate) fn read(path: &std::path::Path, block_tokens: u32) -> anyhow::Result<(Vec<Row>, u32)> {
    let weft_trace::Trace { rows, summary } = weft_trace::read(path, block_tokens).map_err(|error| {
        let needs_plan = error.to_string().replace("--trace-block-tokens", "").contains(" --");
        anyhow::Error::from(error).context(if needs_plan {
            "only `weft plan` has options for such a trace: convert it to Mooncake's format"
        } else {
            "cannot replay the trace"
        })
    })?;
    for left_out in &summary.left_out {
        eprintln!("{}: left out {left_out}", path.display());
    }
    Ok((rows, summary.block_tokens))
}
