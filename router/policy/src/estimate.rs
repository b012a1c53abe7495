//! Estimates: one plain record for each engine, made of what the router has sent there and how the responses came.
//!
//! ```text
//!   requests in flight ─► waiting, running, prefixes ─► running, queued, KV usage ─┐
//!   first tokens ───────► rate ───────────────────────► prefill rate              ├─► EngineEstimate
//!   later tokens ───────► step ───────────────────────► TPOT                      │
//!   late first tokens ──► limits ─────────────────────► batch limit, KV capacity ─┘
//! ```
//! Engines of a model are usually alike. So what one has shown counts for all ([`engine::Common`]), until their own responses show
//! a difference: a new engine gets its part at once.

mod adapters;
pub(crate) mod booking;
mod cache_guess;
mod cache_size;
pub(crate) mod coming;
mod copies;
pub(crate) mod engine;
mod ewma;
mod freed;
mod held;
pub(crate) mod lengths;
mod limits;
pub(crate) mod links;
mod median;
pub(crate) mod other_routers;
pub(crate) mod places;
pub(crate) mod popular;
mod prefixes;
pub(crate) mod rate;
mod running;
mod scale;
mod seen;
pub(crate) mod speeds;
mod step;
mod waiting;
mod work;

use serde::Serialize;

/// What the router knows of an engine at some moment. Requests of other routers are included.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct EngineEstimate {
    /// Requests that are being decoded.
    pub running: u32,
    /// Requests that have no first token yet.
    pub queued: u32,
    /// Most requests that run at the same time; `None` if that is unknown.
    pub batch_limit: Option<u32>,
    /// Expected wait at a batch limit that is not known yet, as a share of the decode time of a response.
    pub batch_limit_risk: f64,
    /// Tokens for which it has KV memory; `None` if that is unknown.
    pub kv_capacity_tokens: Option<f64>,
    /// Share of that memory which the running requests take; 0 if its size is unknown.
    pub kv_usage: f64,
    /// Tokens for which all its requests need memory, those of a common prefix once.
    pub kv_tokens: f64,
    /// Mean tokens of a prompt that are freed when its response ends; `None` if this router has no request there.
    pub kv_tokens_per_request: Option<f64>,
    /// Seconds until the first step that a request sent now can be part of.
    pub next_step_seconds: f64,
    /// Seconds to compute the prompts of the queued requests.
    pub queue_seconds: f64,
    /// Speed of prefill without any context, in tokens a second.
    pub prefill_tokens_per_second: f64,
    /// Speed of loads from its node's tiers, in tokens a second.
    pub local_tokens_per_second: f64,
    /// Speed of fetches from other nodes, in tokens a second.
    pub peer_tokens_per_second: f64,
    /// Time per output token: the duration of a step with what runs there, without any prefill.
    pub tpot_seconds: f64,
    /// Seconds by which each further token of context lengthens a step.
    pub tpot_seconds_per_context_token: f64,
    /// Cost of copying a token to its node, relative to computing it: it grows as recent copies fill the node's tiers.
    pub copy_pressure: f64,
    /// Median difference between the predicted TTFT of its latest requests and the real one, in seconds.
    pub ttft_error_seconds: f64,
}

impl EngineEstimate {
    /// Requests there that have not ended.
    #[must_use]
    pub fn in_flight(&self) -> u32 {
        self.running.saturating_add(self.queued)
    }

    /// Whether its requests take more of the batch limit than of the KV memory, so that it does not help to save memory.
    pub(crate) fn is_batch_bound(&self) -> bool {
        self.batch_limit.is_some_and(|limit| f64::from(self.running.max(1)) / f64::from(limit) > self.kv_usage)
    }
}
