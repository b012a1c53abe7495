//! Rows with their arrivals, as simulations in virtual time replay them.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::ensure;
use weft_route_sim::{Turn, Workload};

use super::{Row, spread};

/// Most tokens of a request, prompt and answer. Larger ones are left out, as if the model had a context of that length.
pub(crate) const TOKENS_MAX: u64 = 200_000;
/// Seed of the arrivals inside a step of a trace.
const SEED: u64 = 1;

/// Rows in the order of their arrival.
#[derive(Debug)]
pub(crate) struct Rows {
    /// Name of the trace, or `generated`.
    pub(crate) name: String,
    rows: Vec<Row>,
    arrivals: Vec<Duration>,
    /// Whether a later turn of a session is sent after the answer before it, instead of at its arrival time.
    closed: bool,
    block_tokens: u32,
}

impl Rows {
    pub(crate) fn new(name: String, mut rows: Vec<Row>, closed: bool, block_tokens: u32) -> anyhow::Result<Self> {
        ensure!(!rows.is_empty(), "the trace has no requests");
        let arrivals = spread(&mut rows, SEED);
        Ok(Self { name, rows, arrivals, closed, block_tokens })
    }

    /// When each row arrives in the trace, counted from the first.
    pub(crate) fn arrivals(&self) -> &[Duration] {
        &self.arrivals
    }

    /// Converts the rows to a workload that is `speed` times as fast. Requests over `tokens_max` tokens, or
    /// [`TOKENS_MAX`], are left out.
    pub(crate) fn at(&self, speed: f64, tokens_max: u64) -> Workload {
        let mut sessions = HashMap::new();
        let tokens_max = tokens_max.min(TOKENS_MAX);
        let kept = self.rows.iter().zip(&self.arrivals).filter(|(row, _)| row.tokens() <= tokens_max);
        let turns = kept.map(|(row, arrival)| {
            let next = sessions.len() as u64;
            let session = row.session_id.as_ref().filter(|_| self.closed);
            let session = session.map(|session| *sessions.entry(session).or_insert(next));
            // The first turn of a session has an arrival time, the others follow an answer.
            let follows = session.is_some_and(|session| session < next);
            let after = if follows { Duration::from_millis(row.think_ms) } else { *arrival };
            Turn {
                after_s: after.as_secs_f64() / speed,
                session,
                input_tokens: row.input_length,
                output_tokens: row.output_length,
                calls_tool: row.calls_tool,
                blocks: row.hash_ids.clone(),
            }
        });
        Workload::new(turns, self.block_tokens)
    }
}
