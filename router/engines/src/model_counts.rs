//! Counters of one model.

use std::sync::Arc;
use std::time::Duration;

use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};
use weft_policy::Terms;
use weft_types::metrics;

use crate::buckets::buckets;
use crate::outcome::Outcome;

/// Where matched tokens were expected to come from.
pub(crate) const SOURCES: [&str; 3] = ["device", "local", "peer"];

/// How much of a prompt was expected to be cached.
const HITS: [&str; 3] = ["miss", "partial", "full"];

/// Buckets for the time per output token, narrow where latency targets are.
const TPOT_SECONDS: [f64; 14] = [0.005, 0.01, 0.015, 0.02, 0.03, 0.04, 0.05, 0.075, 0.1, 0.15, 0.2, 0.3, 0.5, 1.0];

/// Counters of one model.
#[derive(Debug)]
pub struct ModelCounts {
    /// In the order of [`Outcome::ALL`].
    pub requests: [IntCounter; Outcome::ALL.len()],
    /// Requests in flight, including those that wait.
    pub in_flight: IntGauge,
    /// Requests that wait in the router's queue, for an engine, or for room there.
    pub waiting: IntGauge,
    /// In the order of `HITS`.
    ttft: [Histogram; HITS.len()],
    tpot: Histogram,
    answer: Histogram,
    /// Tokens of the prompts that engines accepted.
    pub prompt_tokens: IntCounter,
    /// In the order of `SOURCES`.
    pub matched_tokens: [IntCounter; SOURCES.len()],
    output_tokens: IntCounter,
}

metrics! {
    /// The metrics from which [`ModelCounts`] are made.
    pub struct Families {
        /// Requests, by outcome. Those for an adapter count as its model's; (none): those for no known model.
        requests: IntCounterVec("weft_router_requests_total"; "outcome", "model"),
        /// Requests in flight, including those that wait.
        in_flight: IntGaugeVec("weft_router_in_flight_requests"; "model"),
        /// Requests that wait in the router: in its queue, for room at an engine, or for their model to have one.
        waiting: IntGaugeVec("weft_router_admission_waiting_requests"; "model"),
        /// Time from when the whole request has arrived to the first byte of a streamed answer, by how much of the
        /// prompt was expected to be cached. full: nine tenths or more.
        ttft: HistogramVec("weft_router_ttft_seconds", buckets(1e-3, 18); "hit", "model"),
        /// Time per output token: from the first byte of a streamed answer to its end, divided by the tokens after the
        /// first.
        tpot: HistogramVec("weft_router_tpot_seconds", TPOT_SECONDS.to_vec(); "model"),
        /// Time from when the whole request has arrived to the last byte of its answer, without answers that broke off.
        answer: HistogramVec("weft_router_answer_seconds", buckets(1e-3, 18); "model"),
        /// Tokens of routed prompts, without those that one engine computed and stored for another.
        prompt_tokens: IntCounterVec("weft_router_prompt_tokens_total"; "model"),
        /// Prompt tokens expected to be cached, by source. device: the engine's memory; local: its own node; peer:
        /// another node.
        matched_tokens: IntCounterVec("weft_router_matched_tokens_total"; "source", "model"),
        /// Tokens of answers, as counted by the engine. If a stream does not report them, they are estimated from its text.
        output_tokens: IntCounterVec("weft_router_output_tokens_total"; "model"),
    }
}

impl ModelCounts {
    /// Counts a request that has ended.
    pub fn ended(&self, outcome: Outcome) {
        self.requests[outcome as usize].inc();
    }

    /// Counts a prompt with this many `tokens` that an engine accepted, and where they were expected to come from.
    pub fn taken(&self, tokens: u32, terms: &Terms) {
        self.prompt_tokens.inc_by(u64::from(tokens));
        let device = tokens.saturating_sub(terms.computed_tokens + terms.local_tokens + terms.peer_tokens);
        for (matched, tokens) in self.matched_tokens.iter().zip([device, terms.local_tokens, terms.peer_tokens]) {
            matched.inc_by(u64::from(tokens));
        }
    }

    /// Counts how long the first byte of a streamed answer took, by how many of the prompt's `tokens` were to be
    /// computed.
    pub fn first_byte(&self, took: Duration, tokens: u32, computed: u32) {
        self.ttft[hit(tokens, computed)].observe(took.as_secs_f64());
    }

    /// Counts the `tokens` of an answer that has ended; `streamed`: time since the first of them, if it was streamed.
    pub fn wrote(&self, tokens: u32, streamed: Option<Duration>) {
        self.output_tokens.inc_by(u64::from(tokens));
        if let (Some(took), 2..) = (streamed, tokens) {
            self.tpot.observe(took.as_secs_f64() / f64::from(tokens - 1));
        }
    }

    /// Records how long an answer took that was passed on completely.
    pub fn passed_on(&self, took: Duration) {
        self.answer.observe(took.as_secs_f64());
    }
}

impl Families {
    /// Creates the counters of a model. Their series exist from then on, at zero.
    pub fn of(&self, model: &str) -> Arc<ModelCounts> {
        Arc::new(ModelCounts {
            requests: Outcome::ALL.map(|outcome| self.requests.with_label_values(&[outcome.as_str(), model])),
            in_flight: self.in_flight.with_label_values(&[model]),
            waiting: self.waiting.with_label_values(&[model]),
            ttft: HITS.map(|hit| self.ttft.with_label_values(&[hit, model])),
            tpot: self.tpot.with_label_values(&[model]),
            answer: self.answer.with_label_values(&[model]),
            prompt_tokens: self.prompt_tokens.with_label_values(&[model]),
            matched_tokens: SOURCES.map(|source| self.matched_tokens.with_label_values(&[source, model])),
            output_tokens: self.output_tokens.with_label_values(&[model]),
        })
    }
}

/// Index in `HITS`.
fn hit(tokens: u32, computed: u32) -> usize {
    match computed {
        _ if computed >= tokens => 0,
        // The last tokens of a prompt fill no block, and are always computed.
        _ if computed > tokens / 10 => 1,
        _ => 2,
    }
}
