//! Parameters of a simulation: engines, their memories, and the links between them.

use std::time::Duration;

use weft_engine_model::{Gpu, Limits, Model, Speeds, kv_tokens, speeds};
use weft_policy::Weights;

/// A fleet of replicas, all with the same model.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Setup {
    /// Number of engine replicas. At most 64.
    pub replicas: usize,
    /// Replicas that share a node, and so its memory, disk and network. The last node may have fewer.
    pub node_replicas: usize,
    /// Properties of each engine.
    pub engine: Engine,
    /// How much faster than [`Setup::engine`] each replica is. The list begins anew for further replicas.
    pub factors: &'static [f64],
    /// Replicas that serve only for a part of the run.
    pub part: Option<Part>,
    /// Host memory of each node, if blocks are also kept there.
    pub host: Option<Host>,
    /// Disk of each node, if blocks that leave host memory are kept there. It needs host memory.
    pub disk: Option<Disk>,
    /// Bandwidth of each node's link in each direction, in bytes per second; 0 if nodes do not fetch from each other.
    pub peer_bytes_per_s: f64,
    /// Delay until the index is updated with stored and evicted blocks, in seconds.
    pub index_lag_s: f64,
    /// Mean time from a router to an engine's scheduler and back, in seconds. Each request takes between half of it and one
    /// and a half times as long.
    pub latency_s: f64,
    /// Speed of prompts that weft's policy assumes until it has learnt the true one, as a multiple of that. `None`: a
    /// router's default, whatever the engines are.
    pub rate_error: Option<f64>,
    /// Share of answers that are not streamed. A router sees their end, but not their first token.
    pub unstreamed: f64,
    /// Routers in front of the engines. Each gets a part of the requests at random.
    pub routers: usize,
    /// Whether engines report their caches. If not, routers know only what they sent, as with a router alone in front of
    /// its engines.
    pub reports: bool,
    /// Whether engines say how large their KV memory is and how much of each prompt it had, and have gauges, as vLLM can.
    pub tells_memory: bool,
    /// Setting `admission.reserve_within` of weft's routers.
    pub reserve_within: Duration,
    /// Weights of weft's routers.
    pub weights: Weights,
}

/// The speed and the limits of an engine.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Engine {
    /// How long its steps take.
    pub speeds: Speeds,
    /// Tokens that a step computes at most.
    pub step_tokens: u32,
    /// Requests that run at the same time.
    pub requests: u32,
    /// Capacity of device memory for KV blocks, in tokens.
    pub device_tokens: u64,
    /// KV bytes per token.
    pub kv_bytes: f64,
    /// Whether queued prompts are computed in the order of the priorities that the router sent, instead of their
    /// arrival.
    pub by_priority: bool,
    /// As in [`Limits`].
    pub plans_ahead: bool,
}

/// The last replicas of a fleet, which serve only between two times.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Part {
    /// How many they are.
    pub replicas: usize,
    /// When they join, in seconds.
    pub from_s: f64,
    /// From when on they get no new requests, in seconds.
    pub until_s: f64,
}

/// Host memory of a node. All computed blocks are written to it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Host {
    /// Capacity in tokens.
    pub tokens: u64,
    /// Speed of loads to the device, in bytes per second.
    pub bytes_per_s: f64,
}

/// Disk of a node. It takes what leaves host memory, within its budget of writes.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Disk {
    /// Capacity in tokens.
    pub tokens: u64,
    /// How often it may be written in a day.
    pub writes_per_day: f64,
    /// Speed of reads, in bytes per second.
    pub bytes_per_s: f64,
}

impl Engine {
    /// An engine with vLLM's limits for a model on so many GPUs.
    #[must_use]
    pub fn of(model: &Model, gpu: &Gpu, gpus: u32) -> Self {
        let (step_tokens, requests) = gpu.batch_defaults();
        Self {
            speeds: speeds(model, gpu, gpus),
            step_tokens,
            requests,
            device_tokens: kv_tokens(model, gpu, gpus),
            kv_bytes: model.kv_bytes(),
            by_priority: false,
            plans_ahead: true,
        }
    }

    /// An engine with 16-bit weights that computes so many tokens of a prompt per second, and is otherwise as fast in
    /// proportion as a model with 8 billion parameters on an H100. `kv_bytes`: size of its KV cache per token.
    #[must_use]
    pub fn computing(tokens_per_s: f64, kv_bytes: f64, device_tokens: u64) -> Self {
        let model = Model::named("llama-3.1-8b").expect("it has a preset");
        let like = Self::of(model, Gpu::named("h100").expect("it has a preset"), 1);
        let mut speeds = like.speeds.times(tokens_per_s * like.speeds.token_s);
        speeds.context_s *= kv_bytes / like.kv_bytes;
        Self { speeds, device_tokens, kv_bytes, ..like }
    }

    /// Tokens of a prompt that it computes per second, as long as attention takes little time.
    #[must_use]
    pub fn tokens_per_s(&self) -> f64 {
        1.0 / self.speeds.token_s
    }

    /// Tokens of the largest request that an engine can hold, prompt and answer: its device memory consists of whole
    /// blocks.
    #[must_use]
    pub fn request_tokens_max(&self, block_tokens: u32) -> u64 {
        self.device_tokens - self.device_tokens % u64::from(block_tokens)
    }

    /// Seconds to compute so many tokens of a prompt after `cached` ones, apart from the steps that this takes.
    #[must_use]
    pub fn compute_s(&self, cached: u64, tokens: u64) -> f64 {
        let cached = cached as f64;
        let tokens = tokens as f64;
        tokens * (self.speeds.token_s + self.speeds.pair_s * (cached + tokens / 2.0))
    }

    pub(crate) fn limits(&self, block_tokens: u32) -> Limits {
        Limits {
            plans_ahead: self.plans_ahead,
            step_tokens: self.step_tokens,
            requests: self.requests,
            block_tokens,
            blocks: (self.device_tokens / u64::from(block_tokens)) as usize,
        }
    }
}

impl Setup {
    /// Round-trip time of a fetch from a peer, in seconds.
    pub const PEER_RTT_S: f64 = 0.002;
    /// The index has one bit per replica.
    pub const REPLICAS_MAX: usize = 64;

    /// The same fleet with a node for each engine. It has host memory for four times the engine's KV cache, loads at
    /// 25 GB/s, and fetches from peers at 3 GB/s.
    #[must_use]
    pub fn with_nodes(self) -> Self {
        let host = Host { tokens: 4 * self.engine.device_tokens, bytes_per_s: 25e9 };
        Self { host: Some(host), peer_bytes_per_s: 3e9, ..self }
    }

    /// Number of nodes.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.replicas.div_ceil(self.node_replicas)
    }

    /// Node of a replica.
    #[must_use]
    pub fn node(&self, replica: usize) -> usize {
        replica / self.node_replicas
    }

    /// Capacity of a node's tiers, in tokens.
    #[must_use]
    pub fn tier_tokens(&self) -> u64 {
        self.host.map_or(0, |host| host.tokens) + self.disk.map_or(0, |disk| disk.tokens)
    }

    /// How much faster than [`Setup::engine`] a replica is.
    #[must_use]
    pub fn factor(&self, replica: usize) -> f64 {
        self.factors[replica % self.factors.len()]
    }

    /// Whether a replica takes new requests.
    #[must_use]
    pub fn serves(&self, replica: usize, now_s: f64) -> bool {
        match self.part {
            Some(part) if replica + part.replicas >= self.replicas => (part.from_s..part.until_s).contains(&now_s),
            _ => true,
        }
    }
}

impl Default for Engine {
    /// A model with 16 billion parameters on one large GPU.
    fn default() -> Self {
        Self::computing(20_000.0, 131_072.0, 400_000)
    }
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            replicas: 8,
            node_replicas: 1,
            engine: Engine::default(),
            factors: &[1.0],
            part: None,
            host: None,
            disk: None,
            peer_bytes_per_s: 0.0,
            index_lag_s: 0.0,
            latency_s: 0.0,
            rate_error: Some(1.0),
            unstreamed: 0.0,
            routers: 1,
            reports: true,
            tells_memory: true,
            reserve_within: Duration::ZERO,
            weights: Weights::DEFAULT,
        }
    }
}
