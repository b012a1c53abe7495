//! The router's metrics.

mod answers;
mod tenants;

use prometheus::{Gauge, Histogram, IntCounter, IntGauge, IntGaugeVec, Registry};
use weft_engines::buckets::{buckets, signed_buckets};
use weft_engines::by_model::ByModel;
use weft_engines::endpoint::State;
use weft_prompts::keeper::KeepCounts;
use weft_prompts::prefetch_hints::HintCounts;
use weft_prompts::tracker::TrackCounts;
use weft_types::{by_label, metrics};

pub(crate) use self::answers::ShownAnswers;
use self::tenants::Tenants;
use crate::usage::Usage;

/// Adds one to a gauge, until this is dropped.
pub(crate) struct Counted<'g>(&'g IntGauge);

impl<'g> Counted<'g> {
    pub(crate) fn new(gauge: &'g IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Counters of a router, `weft_router_*`.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) by_model: ByModel,
    pub(crate) tenants: Tenants,
    pub(crate) overall: Overall,
}

metrics! {
    /// Metrics of all models and tenants together.
    pub(crate) struct Overall {
        /// Time to pick an endpoint, after the request has arrived and left the queue: template, tokens, hashes,
        /// lookup, cost.
        decision: Histogram("weft_router_decision_seconds", buckets(20e-6, 18)),
        /// Prompt tokens expected to be cached, minus those that the engine reports as cached.
        hit_error: Histogram("weft_router_hit_error_tokens", signed_buckets(64.0)),
        /// Predicted minus actual time to first token.
        ttft_error: Histogram("weft_router_ttft_error_seconds", signed_buckets(1e-3)),
        /// Prompts for which the engine counts another number of tokens than the router.
        token_mismatches: IntCounter("weft_router_token_mismatches_total"),
        /// Retries of requests at another endpoint.
        retries: IntCounter("weft_router_retries_total"),
        /// Other routers that report their requests in flight.
        other_routers: IntGauge("weft_router_other_routers"),
        /// Requests that other routers have in flight, as last reported.
        others_in_flight: IntGauge("weft_router_others_in_flight_requests"),
        /// Known endpoints, by state. full, late: others are preferred; unheard: it has not listed its models yet;
        /// failing: it fails requests, but still gets them, since no other endpoint serves its model; out: it fails
        /// probes or requests, and gets none; asleep: vLLM sleeps; paused: by an operator; unready: its pod is
        /// terminating or not ready; replaced: another engine has its address; faulty: it computes wrong KV, and others are
        /// preferred.
        endpoints: IntGaugeVec("weft_router_endpoints"; "state"),
        /// Pods that were given weft and are ready, but whose engine has not attached to a node. One counts if it is in
        /// a Service of engines, or if no such pod of its namespace has attached.
        unattached_pods: IntGauge("weft_router_unattached_pods"),
        hints: HintCounts,
        keeps: KeepCounts,
        engine_prompts: TrackCounts,
        handed_over: HandedOver,
        /// Time since the last message from the metadata group, updated at each probe interval; 0 without metadata.
        index_age: Gauge("weft_router_index_age_seconds"),
    }
}

by_label! {
    /// Prompts that an engine computed for another one, by whether all blocks were stored when the other one got the
    /// request.
    pub(crate) struct HandedOver("weft_router_handed_over_total"; "outcome") {
        stored,
        missing,
    }
}

impl Metrics {
    /// Registers all metrics. `counted_tenants`: how many tenants are counted by name.
    pub(crate) fn register(registry: &Registry, counted_tenants: usize) -> Self {
        Self {
            by_model: ByModel::register(registry),
            tenants: Tenants::register(registry, counted_tenants),
            overall: Overall::register(registry),
        }
    }

    /// Compares the engine's counts of a prompt with what was predicted. `tokens`: the router's count, if it has one.
    pub(crate) fn used(&self, tokens: Option<u32>, hit_tokens: u32, usage: &Usage) {
        if tokens.is_some_and(|tokens| tokens != usage.prompt_tokens) {
            self.overall.token_mismatches.inc();
        }
        if let Some(cached) = usage.cached_tokens {
            self.overall.hit_error.observe(f64::from(hit_tokens) - f64::from(cached));
        }
    }

    /// Counts a prompt that an endpoint computed for another one. `is_stored`: all of it was available when the other
    /// one got the request.
    pub(crate) fn handed_over(&self, is_stored: bool) {
        let counts = &self.overall.handed_over;
        if is_stored { counts.stored.inc() } else { counts.missing.inc() }
    }

    /// Sets the number of endpoints in each state.
    pub(crate) fn endpoints(&self, all: &[State]) {
        for state in State::ALL {
            let count = all.iter().filter(|one| **one == state).count();
            let gauge = self.overall.endpoints.with_label_values(&[state.as_str()]);
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }
}
