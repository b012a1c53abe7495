//! Speed of the simulated accelerator, as users configure it: by everyday figures, by the names of a model and its GPUs,
//! or by measured speeds. [`weft_engine_model`] calculates the time of each step from it.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_engine_model::{Gpu, Model, kv_tokens, speeds};
use weft_service::config::duration;

use crate::config::InvalidConfig;

/// Speed of the simulated accelerator. The defaults correspond to an 8-billion-parameter model on one H100-class
/// device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Pace {
    /// Prompt tokens computed per second, at least 1, without the fixed time of each step. Default 20000.
    pub prefill_tokens_per_s: u32,
    /// Has no effect any more: a prompt takes at least one step, and `decode_step` is the fixed time of every step.
    #[serde(with = "duration")]
    pub prefill_overhead: Duration,
    /// Has no effect any more: requests that decode slow down prompts because they share their steps.
    pub prefill_slowdown: f64,
    /// Fixed time of every step. In a step, each answer gets a token, and the rest of `max_num_batched_tokens` are
    /// computed for prompts. Default 8ms.
    #[serde(with = "duration")]
    pub decode_step: Duration,
    /// Time that each running request adds to a step. Default 60us.
    #[serde(with = "duration")]
    pub decode_slowdown: Duration,
    /// Factor by which all simulated times are divided, greater than 0, also those of `preset` and `speeds`. Default 1.
    /// Far above 100, measurements show the speed of the host and not of the model.
    pub speed: f64,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            prefill_tokens_per_s: 20_000,
            prefill_overhead: Duration::from_millis(5),
            prefill_slowdown: 0.004,
            decode_step: Duration::from_millis(8),
            decode_slowdown: Duration::from_micros(60),
            speed: 1.0,
        }
    }
}

impl Pace {
    /// The speeds before they are multiplied by `speed`.
    pub(crate) fn speeds(&self) -> weft_engine_model::Speeds {
        weft_engine_model::Speeds {
            step_s: self.decode_step.as_secs_f64(),
            request_s: self.decode_slowdown.as_secs_f64(),
            context_s: 0.0,
            token_s: 1.0 / f64::from(self.prefill_tokens_per_s),
            pair_s: 0.0,
        }
    }
}

/// A model on GPUs, by their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Preset {
    /// Model: `llama-3.1-8b`, `qwen3-32b` or `llama-3.1-70b`. No default.
    pub model: String,
    /// GPU: `l4`, `l40s`, `a100`, `h100` or `h200`. No default.
    pub gpu: String,
    /// Number of GPUs that share the model by tensor parallelism. Default 1.
    #[serde(default = "default_gpus")]
    pub gpus: u32,
}

fn default_gpus() -> u32 {
    1
}

/// What is known of a [`Preset`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    pub(crate) speeds: weft_engine_model::Speeds,
    /// Tokens whose KV cache fits beside the weights.
    pub(crate) device_tokens: u64,
    /// As [`Gpu::batch_defaults`] returns them.
    pub(crate) batch_defaults: (u32, u32),
}

impl Preset {
    pub(crate) fn look_up(&self) -> Result<Known, InvalidConfig> {
        let unknown = |setting, got: &str, known: Vec<&str>| {
            InvalidConfig::new(setting, got, format!("one of {}, or measured `speeds`", known.join(", ")))
        };
        let model = Model::named(&self.model)
            .ok_or_else(|| unknown("preset.model", &self.model, Model::ALL.iter().map(|model| model.name).collect()))?;
        let gpu = Gpu::named(&self.gpu)
            .ok_or_else(|| unknown("preset.gpu", &self.gpu, Gpu::ALL.iter().map(|gpu| gpu.name).collect()))?;
        match kv_tokens(model, gpu, self.gpus) {
            0 => {
                let expected = format!("enough to hold the weights of {} on {}", self.model, self.gpu);
                Err(InvalidConfig::new("preset.gpus", self.gpus, expected))
            }
            device_tokens => {
                Ok(Known { speeds: speeds(model, gpu, self.gpus), device_tokens, batch_defaults: gpu.batch_defaults() })
            }
        }
    }
}

/// Measured speeds, in seconds. `weft bench speeds` prints those of a real engine in this form.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Speeds {
    /// Fixed time of every step. No default.
    pub step_s: f64,
    /// Time that each running request adds to a step. No default.
    pub request_s: f64,
    /// Time that each token of context adds to a step, for each request that has it. No default.
    pub context_s: f64,
    /// Time to compute a token of a prompt. No default.
    pub token_s: f64,
    /// Time to compare a token of a prompt with an earlier one. No default.
    pub pair_s: f64,
}

impl Speeds {
    pub(crate) fn check(&self) -> Result<weft_engine_model::Speeds, InvalidConfig> {
        let Self { step_s, request_s, context_s, token_s, pair_s } = *self;
        let named = [
            ("speeds.step_s", step_s),
            ("speeds.request_s", request_s),
            ("speeds.context_s", context_s),
            ("speeds.token_s", token_s),
            ("speeds.pair_s", pair_s),
        ];
        match named.into_iter().find(|(_, speed)| !(speed.is_finite() && *speed >= 0.0)) {
            Some((setting, got)) => Err(InvalidConfig::new(setting, got, "a number of at least 0")),
            None => Ok(weft_engine_model::Speeds { step_s, request_s, context_s, token_s, pair_s }),
        }
    }
}
