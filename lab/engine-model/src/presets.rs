//! Speeds of common models on common GPUs, calculated from their published sizes and rates.
//!
//! The shares of these rates that engines reach, and the fixed times, are chosen so that the results match published
//! measurements of vLLM and TensorRT-LLM. `tests/model/published.rs` has these measurements, with their sources.

use crate::Speeds;

/// Bytes of a weight, and of a number in the KV cache.
const NUMBER_BYTES: f64 = 2.0;
/// Share of a GPU's published operations that computing a prompt reaches. vLLM 0.20 computes prompts of 28,650 tokens
/// with 0.69 of them on an A100, vLLM 0.7 with 0.65 on an H100.
const COMPUTE_SHARE: f64 = 0.65;
/// Share of the published memory bandwidth at which weights and KV cache are read. On an L4, where other times hardly
/// matter, a step of vLLM takes as long as reading the weights with 0.87 of it.
const BANDWIDTH_SHARE: f64 = 0.9;
/// Time of each layer in a step, in seconds, in which little memory is read: small operations, and the gaps between
/// them. It explains why answers on an A100 and an H100 take 2 and 1.2 ms per token longer than reading the weights.
const LAYER_S: f64 = 50e-6;
/// The same if several GPUs share the layer: they exchange their results twice. A model with 80 layers on eight H200
/// takes 8 ms per token longer than reading the weights.
const SHARED_LAYER_S: f64 = 100e-6;
/// Share of a GPU's memory that vLLM uses by default (`gpu_memory_utilization`).
const MEMORY_SHARE: f64 = 0.9;
/// Memory for activations and CUDA graphs, in bytes.
const ACTIVATION_BYTES: f64 = 2e9;

/// A GPU, by NVIDIA's data sheet.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Gpu {
    /// Name in settings and reports.
    pub name: &'static str,
    /// Bandwidth of its memory, in bytes per second.
    pub bytes_per_s: f64,
    /// Operations per second with 16-bit numbers, without sparsity.
    pub flops_per_s: f64,
    /// Size of its memory, in bytes.
    pub memory_bytes: f64,
}

/// A language model with 16-bit weights and KV cache, by its `config.json`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Model {
    /// Name in settings and reports.
    pub name: &'static str,
    /// Number of weights.
    pub parameters: f64,
    /// Number of layers.
    pub layers: f64,
    /// Size of a head, times the number of heads.
    pub width: f64,
    /// Size of a head, times the number of keys and values: several heads share one.
    pub kv_width: f64,
}

impl Gpu {
    /// All GPUs with a preset: those for SXM sockets, where there are several of a name. Data sheets state the operations
    /// of some with sparsity, which doubles them.
    pub const ALL: [Self; 5] = [
        Self { name: "l4", bytes_per_s: 300e9, flops_per_s: 121e12, memory_bytes: 24e9 },
        Self { name: "l40s", bytes_per_s: 864e9, flops_per_s: 362e12, memory_bytes: 48e9 },
        Self { name: "a100", bytes_per_s: 2.039e12, flops_per_s: 312e12, memory_bytes: 80e9 },
        Self { name: "h100", bytes_per_s: 3.35e12, flops_per_s: 989e12, memory_bytes: 80e9 },
        Self { name: "h200", bytes_per_s: 4.8e12, flops_per_s: 989e12, memory_bytes: 141e9 },
    ];

    /// The GPU with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|gpu| gpu.name == name)
    }

    /// Defaults of `vllm serve` on this GPU for the tokens that a step computes (`max_num_batched_tokens`), and for the
    /// requests that run at the same time (`max_num_seqs`), by `get_batch_defaults` in `vllm/engine/arg_utils.py` of
    /// vLLM 0.32.
    #[must_use]
    pub fn batch_defaults(&self) -> (u32, u32) {
        /// 70 GiB.
        const LARGE_BYTES: f64 = 75.2e9;
        if self.memory_bytes >= LARGE_BYTES && self.name != "a100" { (8192, 1024) } else { (2048, 256) }
    }
}

impl Model {
    /// All models with a preset.
    pub const ALL: [Self; 3] = [
        Self { name: "llama-3.1-8b", parameters: 8.03e9, layers: 32.0, width: 4096.0, kv_width: 1024.0 },
        Self { name: "qwen3-32b", parameters: 32.8e9, layers: 64.0, width: 8192.0, kv_width: 1024.0 },
        Self { name: "llama-3.1-70b", parameters: 70.6e9, layers: 80.0, width: 8192.0, kv_width: 1024.0 },
    ];

    /// The model with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::ALL.iter().find(|model| model.name == name)
    }

    /// Bytes of the KV cache for each token.
    #[must_use]
    pub fn kv_bytes(&self) -> f64 {
        2.0 * self.layers * self.kv_width * NUMBER_BYTES
    }
}

/// Speeds of a model on so many GPUs that share its layers (tensor parallelism).
#[must_use]
pub fn speeds(model: &Model, gpu: &Gpu, gpus: u32) -> Speeds {
    let bytes_per_s = gpu.bytes_per_s * f64::from(gpus) * BANDWIDTH_SHARE;
    let flops_per_s = gpu.flops_per_s * f64::from(gpus) * COMPUTE_SHARE;
    let layer_s = if gpus > 1 { SHARED_LAYER_S } else { LAYER_S };
    // One multiplication and one addition for each weight.
    let token_s = 2.0 * model.parameters / flops_per_s;
    Speeds {
        step_s: model.parameters * NUMBER_BYTES / bytes_per_s + model.layers * layer_s,
        // The token of an answer is computed like one of a prompt.
        request_s: token_s,
        context_s: model.kv_bytes() / bytes_per_s,
        token_s,
        // The same for each number of a key, and for each of a value.
        pair_s: 4.0 * model.layers * model.width / flops_per_s,
    }
}

/// Tokens whose KV cache fits beside the weights.
#[must_use]
pub fn kv_tokens(model: &Model, gpu: &Gpu, gpus: u32) -> u64 {
    let memory_bytes = gpu.memory_bytes * f64::from(gpus) * MEMORY_SHARE;
    let free_bytes = memory_bytes - model.parameters * NUMBER_BYTES - ACTIVATION_BYTES * f64::from(gpus);
    (free_bytes.max(0.0) / model.kv_bytes()) as u64
}
