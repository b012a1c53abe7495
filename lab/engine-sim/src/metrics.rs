//! Metrics of the engine. Most have vLLM's names, so that dashboards and routers for vLLM also work with the simulated
//! engine. The others have values that only the simulated engine knows.

use prometheus::core::Collector;
use prometheus::{Gauge, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, Opts, Registry};
use weft_engine_model::Limits;

use crate::usage::{Source, Usage};

/// Upper bounds of time histograms in seconds, the same as vLLM's for time to first token.
const SECONDS: [f64; 22] = [
    0.001, 0.005, 0.01, 0.02, 0.04, 0.06, 0.08, 0.1, 0.25, 0.5, 0.75, 1.0, 2.5, 5.0, 7.5, 10.0, 20.0, 40.0, 80.0,
    160.0, 640.0, 2560.0,
];

/// Metrics of one engine.
#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) running: IntGauge,
    pub(crate) waiting: IntGauge,
    pub(crate) kv_usage: Gauge,
    prefix_queries: IntCounter,
    prefix_hits: IntCounter,
    external_queries: IntCounter,
    external_hits: IntCounter,
    prompt_tokens: IntCounter,
    pub(crate) generation_tokens: IntCounter,
    finished: IntCounterVec,
    time_to_first_token: Histogram,
    request_latency: Histogram,
    pub(crate) verified_bytes: IntCounter,
    pub(crate) mismatched_blocks: IntCounter,
    pub(crate) skipped_stores: IntCounter,
}

/// Reason why a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Finish {
    /// The answer reached its natural end.
    Stop,
    /// The answer reached `max_tokens`.
    Length,
    /// The client disconnected, or the request failed.
    Abort,
}

impl Finish {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Stop => "stop",
            Self::Length => "length",
            Self::Abort => "abort",
        }
    }
}

/// Registers the size of the KV memory, which routers read.
pub(crate) fn register_memory(registry: &Registry, limits: &Limits) -> Result<(), prometheus::Error> {
    let memory = Opts::new("vllm:cache_config_info", "Size of the device's KV cache.")
        .const_label("block_size", limits.block_tokens.to_string())
        .const_label("engine", "0")
        .const_label("kv_cache_size_tokens", (limits.blocks as u64 * u64::from(limits.block_tokens)).to_string())
        .const_label("num_gpu_blocks", limits.blocks.to_string());
    add(registry, IntGauge::with_opts(memory)?)?.set(1);
    Ok(())
}

impl Metrics {
    /// Creates and registers the metrics.
    pub(crate) fn register(registry: &Registry, model: &str) -> Result<Self, prometheus::Error> {
        let opts = |name: &str, help: &str| Opts::new(name, help).const_label("model_name", model);
        let counter = |name, help| add(registry, IntCounter::with_opts(opts(name, help))?);
        let gauge = |name, help| add(registry, IntGauge::with_opts(opts(name, help))?);
        let seconds = |name: &str, help: &str| {
            let opts = HistogramOpts { common_opts: opts(name, help), buckets: SECONDS.to_vec() };
            add(registry, Histogram::with_opts(opts)?)
        };
        let finished = opts("vllm:request_success_total", "Requests that ended, by reason.");
        let usage = opts("vllm:kv_cache_usage_perc", "Share of device blocks in use, 0 to 1.");
        Ok(Self {
            running: gauge("vllm:num_requests_running", "Requests in prefill or decode.")?,
            waiting: gauge("vllm:num_requests_waiting", "Requests waiting to run.")?,
            kv_usage: add(registry, Gauge::with_opts(usage)?)?,
            prefix_queries: counter("vllm:prefix_cache_queries_total", "Prompt tokens looked up on the device.")?,
            prefix_hits: counter("vllm:prefix_cache_hits_total", "Prompt tokens found on the device.")?,
            external_queries: counter(
                "vllm:external_prefix_cache_queries_total",
                "Prompt tokens requested from the node.",
            )?,
            external_hits: counter("vllm:external_prefix_cache_hits_total", "Prompt tokens loaded through the node.")?,
            prompt_tokens: counter("vllm:prompt_tokens_total", "Prompt tokens of requests that got a first token.")?,
            generation_tokens: counter("vllm:generation_tokens_total", "Tokens generated.")?,
            finished: add(registry, IntCounterVec::new(finished, &["finished_reason"])?)?,
            time_to_first_token: seconds("vllm:time_to_first_token_seconds", "Arrival to first token.")?,
            request_latency: seconds("vllm:e2e_request_latency_seconds", "Arrival to last token.")?,
            verified_bytes: counter("weft_engine_verified_bytes_total", "KV bytes that were loaded and verified.")?,
            mismatched_blocks: counter(
                "weft_engine_mismatched_blocks_total",
                "Loaded blocks with wrong bytes. Must stay 0.",
            )?,
            skipped_stores: counter(
                "weft_engine_skipped_stores_blocks_total",
                "Blocks that were not stored because the queue was full.",
            )?,
        })
    }

    /// Records the first token of a request.
    pub(crate) fn first_token(&self, usage: &Usage, after_seconds: f64) {
        let device = usage.tokens(Source::Device);
        self.prefix_queries.inc_by(usage.prompt_tokens);
        self.prefix_hits.inc_by(device);
        self.external_queries.inc_by(usage.prompt_tokens - device);
        self.external_hits.inc_by(usage.cached_tokens() - device);
        self.prompt_tokens.inc_by(usage.prompt_tokens);
        self.time_to_first_token.observe(after_seconds);
    }

    /// Records the end of a request.
    pub(crate) fn finished(&self, finish: Finish, after_seconds: f64) {
        self.finished.with_label_values(&[finish.as_str()]).inc();
        self.request_latency.observe(after_seconds);
    }
}

fn add<C: Collector + Clone + 'static>(registry: &Registry, collector: C) -> Result<C, prometheus::Error> {
    registry.register(Box::new(collector.clone()))?;
    Ok(collector)
}
