//! Configuration of a simulated engine.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_engine_model::Limits;
use weft_service::address;
use weft_service::config::duration;
use weft_types::{Contract, EndpointId, ModelKey};

use crate::accelerator::Settings;
use crate::speeds::{Pace, Preset, Speeds};

/// Configuration of one simulated engine replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// Name of this endpoint, which must be unique in the cluster. No default.
    pub endpoint: EndpointId,
    /// Address that the OpenAI API listens on. Default 127.0.0.1:8000; port 0 selects a free port.
    #[serde(default = "default_addr", deserialize_with = "address::own")]
    pub addr: SocketAddr,
    /// Base URL under which routers reach this engine. Default: `http://` and the bound address.
    #[serde(default)]
    pub url: Option<String>,
    /// Unix socket of the node daemon. Without it, this is a plain engine, which computes all blocks that are not on
    /// its device.
    #[serde(default)]
    pub node_socket: Option<PathBuf>,
    /// Boot counter, which must increase with each start. Default: milliseconds since 1970 at start. This only fails if
    /// the clock was set back between two starts; the node then refuses the engine with an error that says so.
    #[serde(default)]
    pub incarnation: Option<u64>,
    /// Folder with `tokenizer.json` and the chat template. No default.
    pub model_folder: PathBuf,
    /// Model names that requests may use. Requests without a model get the first one. Default `sim-8b`.
    #[serde(default = "default_served_models")]
    pub served_models: Vec<String>,
    /// Parameters that must be equal for engines to share KV blocks. If you set it, set all of `model`, `revision`,
    /// `adapter`, `salt`, `layout` and `block_tokens`. The salt is used for requests that have none.
    #[serde(default = "default_model_key")]
    pub model_key: ModelKey,
    /// KV bytes per token. Default 256, so that a whole cluster fits on a laptop; an 8B model with grouped-query
    /// attention has 131072.
    #[serde(default = "default_kv_bytes_per_token")]
    pub kv_bytes_per_token: u32,
    /// Size of the device's KV memory in tokens, rounded down to whole blocks. Requests whose prompt and output do not
    /// fit into it are refused. Default: what the GPUs of `preset` have, or 400000.
    #[serde(default)]
    pub device_tokens: Option<u64>,
    /// Maximum number of requests that run at the same time, as in vLLM. Default: vLLM's for the GPU of `preset`, which is
    /// 1024 on an H100 or H200 and 256 on others, or 256.
    #[serde(default)]
    pub max_num_seqs: Option<u32>,
    /// Maximum number of tokens that a step computes, as in vLLM. Longer prompts take several steps. Default: vLLM's for
    /// the GPU of `preset`, which is 8192 on an H100 or H200 and 2048 on others, or 2048.
    #[serde(default)]
    pub max_num_batched_tokens: Option<u32>,
    /// Whether each step is planned during the one before, as vLLM and SGLang do on GPUs. A request that arrives at a busy
    /// engine then waits for one more step. Default true.
    #[serde(default = "default_async_scheduling")]
    pub async_scheduling: bool,
    /// Speed of the simulated accelerator in everyday figures.
    #[serde(default)]
    pub pace: Pace,
    /// Speed and KV memory of a common model on common GPUs, such as `{ model = "llama-3.1-8b", gpu = "l4", gpus = 1 }`,
    /// instead of `pace`.
    #[serde(default)]
    pub preset: Option<Preset>,
    /// Measured speeds of a real engine, as `weft bench speeds` prints them, instead of `pace` or those of `preset`.
    #[serde(default)]
    pub speeds: Option<Speeds>,
    /// Engine whose health check and first bytes of a stream are simulated: `vllm` (default) or `sglang`. SGLang
    /// generates a token for a health check, which takes a second or more.
    #[serde(default)]
    pub like: Like,
    /// Whether `/metrics` has the size of the KV memory, as vLLM's does. Without it, a router has to learn that from the
    /// answers. Default true.
    #[serde(default = "default_tells_memory")]
    pub tells_memory: bool,
    /// Maximum wait for blocks from the node. It is never longer than computing the blocks would take. Default none: a load
    /// ends when no block has arrived for 2s.
    #[serde(default, with = "duration::optional")]
    pub load_deadline: Option<Duration>,
    /// Whether the node may drop what the device has, which the engine then writes back, as vLLM's connector does. Default
    /// true.
    #[serde(default = "default_write_back")]
    pub write_back: bool,
    /// Maximum wait for any other response of the node. Default 1s.
    #[serde(default = "default_node_deadline", with = "duration")]
    pub node_deadline: Duration,
    /// Tokens per server-sent event. Default 1, as in real engines. Higher values are for thousands of tokens per
    /// second, where a measurement would otherwise show the cost of JSON instead of caching.
    #[serde(default = "default_event_tokens")]
    pub event_tokens: usize,
    /// Maximum number of requests that wait to run. Further ones are answered with 503. Default 4096.
    #[serde(default = "default_waiting_max")]
    pub waiting_max: usize,
}

/// A real engine with habits of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Like {
    /// vLLM.
    #[default]
    Vllm,
    /// SGLang.
    Sglang,
}

/// Tokens in the KV memory of a device, unless they are configured.
const DEVICE_TOKENS: u64 = 400_000;
/// The same for `max_num_batched_tokens` and `max_num_seqs`: vLLM's defaults on most GPUs.
const BATCH_DEFAULTS: (u32, u32) = (2048, 256);

fn default_addr() -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, 8000))
}

fn default_served_models() -> Vec<String> {
    vec!["sim-8b".to_owned()]
}

fn default_model_key() -> ModelKey {
    ModelKey {
        model: "sim-8b".to_owned(),
        revision: "sim-1".to_owned(),
        layout: "sim:u8:L1:H1:D1:tp1".to_owned(),
        ..ModelKey::default()
    }
}

fn default_kv_bytes_per_token() -> u32 {
    256
}

fn default_async_scheduling() -> bool {
    true
}

fn default_tells_memory() -> bool {
    true
}

fn default_write_back() -> bool {
    true
}

fn default_node_deadline() -> Duration {
    Duration::from_secs(1)
}

fn default_event_tokens() -> usize {
    1
}

fn default_waiting_max() -> usize {
    4096
}

/// Error for an invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting} is {got}: expected {expected}")]
pub struct InvalidConfig {
    /// Name of the setting.
    pub setting: &'static str,
    /// The configured value.
    pub got: String,
    /// Description of valid values.
    pub expected: String,
}

impl InvalidConfig {
    pub(crate) fn new(setting: &'static str, got: impl ToString, expected: impl Into<String>) -> Self {
        Self { setting, got: got.to_string(), expected: expected.into() }
    }
}

impl Config {
    /// A configuration with the default of every setting that has one.
    #[must_use]
    pub fn new(endpoint: EndpointId, model_folder: PathBuf) -> Self {
        Self {
            endpoint,
            addr: default_addr(),
            url: None,
            node_socket: None,
            incarnation: None,
            model_folder,
            served_models: default_served_models(),
            model_key: default_model_key(),
            kv_bytes_per_token: default_kv_bytes_per_token(),
            device_tokens: None,
            max_num_seqs: None,
            max_num_batched_tokens: None,
            pace: Pace::default(),
            preset: None,
            speeds: None,
            like: Like::default(),
            tells_memory: default_tells_memory(),
            async_scheduling: default_async_scheduling(),
            load_deadline: None,
            write_back: default_write_back(),
            node_deadline: default_node_deadline(),
            event_tokens: default_event_tokens(),
            waiting_max: default_waiting_max(),
        }
    }

    /// Checks for settings that the engine cannot run with.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), InvalidConfig> {
        self.accelerator().map(drop)
    }

    /// Checks the configuration, and returns what the accelerator can do.
    pub(crate) fn accelerator(&self) -> Result<Settings, InvalidConfig> {
        let preset = self.preset.as_ref().map(Preset::look_up).transpose()?;
        let (step_tokens, requests) = preset.map_or(BATCH_DEFAULTS, |known| known.batch_defaults);
        let step_tokens = self.max_num_batched_tokens.unwrap_or(step_tokens);
        let requests = self.max_num_seqs.unwrap_or(requests);
        let positive = [
            ("kv_bytes_per_token", self.kv_bytes_per_token as usize),
            ("max_num_seqs", requests as usize),
            ("max_num_batched_tokens", step_tokens as usize),
            ("pace.prefill_tokens_per_s", self.pace.prefill_tokens_per_s as usize),
            ("event_tokens", self.event_tokens),
            ("waiting_max", self.waiting_max),
        ];
        if let Some((setting, got)) = positive.into_iter().find(|(_, got)| *got == 0) {
            return Err(InvalidConfig::new(setting, got, "at least 1"));
        }
        if self.served_models.is_empty() {
            return Err(InvalidConfig::new("served_models", "[]", "at least one name"));
        }
        let speed = self.pace.speed;
        let slowdown = self.pace.prefill_slowdown;
        if !(speed.is_finite() && speed > 0.0) {
            return Err(InvalidConfig::new("pace.speed", speed, "a number over 0"));
        }
        if !(slowdown.is_finite() && slowdown >= 0.0) {
            return Err(InvalidConfig::new("pace.prefill_slowdown", slowdown, "a number of at least 0"));
        }
        let measured = self.speeds.as_ref().map(Speeds::check).transpose()?;
        let speeds = measured.or(preset.map(|known| known.speeds)).unwrap_or_else(|| self.pace.speeds());
        Ok(Settings {
            speeds: speeds.times(speed),
            limits: Limits {
                step_tokens,
                requests,
                block_tokens: self.model_key.block_tokens.get(),
                blocks: self
                    .blocks(self.device_tokens.or(preset.map(|known| known.device_tokens)).unwrap_or(DEVICE_TOKENS))?,
                plans_ahead: self.async_scheduling,
            },
            waiting_max: self.waiting_max,
            steps_at_once: u32::try_from(self.event_tokens).unwrap_or(u32::MAX),
        })
    }

    /// Number of blocks in a KV memory of so many tokens. Requests count their tokens in 32 bits.
    fn blocks(&self, device_tokens: u64) -> Result<usize, InvalidConfig> {
        match u32::try_from(device_tokens).map(|tokens| tokens / self.model_key.block_tokens.get()) {
            Err(_) | Ok(0) => {
                let expected = "at least one block, and at most 4 billion tokens";
                Err(InvalidConfig::new("device_tokens", device_tokens, expected))
            }
            Ok(blocks) => Ok(blocks as usize),
        }
    }

    /// KV bytes per block.
    #[must_use]
    pub fn block_bytes(&self) -> usize {
        self.model_key.block_tokens.tokens() * self.kv_bytes_per_token as usize
    }

    /// The contract between this engine and its node, with one part and one rank.
    #[must_use]
    pub fn contract(&self, tokenizer: &str, chat_template: &str) -> Contract {
        let model_key = ModelKey { adapter: String::new(), salt: String::new(), ..self.model_key.clone() };
        Contract {
            aliases: self.served_models.clone(),
            tokenizer: tokenizer.to_owned(),
            chat_template: chat_template.to_owned(),
            ..Contract::of_one_rank(model_key, self.block_bytes() as u64)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn config() -> Config {
        Config::new("e1".parse().unwrap(), PathBuf::new())
    }

    fn error(change: impl FnOnce(&mut Config)) -> String {
        let mut config = config();
        change(&mut config);
        config.check().unwrap_err().to_string()
    }

    fn preset(model: &str, gpu: &str) -> Option<Preset> {
        Some(Preset { model: model.to_owned(), gpu: gpu.to_owned(), gpus: 1 })
    }

    #[test]
    fn an_invalid_setting_is_named_in_the_error() {
        assert_eq!(config().check(), Ok(()));
        assert_eq!(error(|config| config.pace.speed = 0.0), "pace.speed is 0: expected a number over 0");
        assert_eq!(error(|config| config.max_num_seqs = Some(0)), "max_num_seqs is 0: expected at least 1");
        assert!(error(|config| config.pace.prefill_slowdown = -0.1).starts_with("pace.prefill_slowdown is -0.1"));
        assert!(error(|config| config.device_tokens = Some(63)).starts_with("device_tokens is 63"));
        assert!(error(|config| config.device_tokens = Some(1 << 40)).starts_with("device_tokens is 1099511627776"));
        let negative = Speeds { step_s: 0.01, request_s: 0.0, context_s: -1.0, token_s: 0.0, pair_s: 0.0 };
        assert!(error(|config| config.speeds = Some(negative)).starts_with("speeds.context_s is -1"));
    }

    #[test]
    fn an_unknown_preset_is_refused_with_the_known_ones() {
        let unknown = error(|config| config.preset = preset("gpt", "l4"));
        assert!(unknown.contains("preset.model is gpt: expected one of llama-3.1-8b, qwen3-32b"), "{unknown}");
        let unknown = error(|config| config.preset = preset("qwen3-32b", "tpu"));
        assert!(unknown.contains("preset.gpu is tpu: expected one of l4, l40s"), "{unknown}");
        let large = error(|config| config.preset = preset("llama-3.1-70b", "h100"));
        assert_eq!(large, "preset.gpus is 1: expected enough to hold the weights of llama-3.1-70b on h100");
    }

    #[test]
    fn measured_speeds_go_before_a_preset_and_a_preset_before_the_pace() {
        let mut config = config();
        config.pace = Pace { decode_step: Duration::from_millis(6), speed: 2.0, ..Pace::default() };
        let of_pace = config.accelerator().unwrap();
        assert!((of_pace.speeds.step_s - 0.003).abs() < 1e-12, "{of_pace:?}");
        assert_eq!(of_pace.limits.blocks, 400_000 / 64);
        config.preset = preset("llama-3.1-8b", "l4");
        let of_preset = config.accelerator().unwrap();
        assert!((0.02..0.04).contains(&of_preset.speeds.step_s), "half of reading 16 GB at 300 GB/s: {of_preset:?}");
        assert!(of_preset.limits.blocks < 1000, "{of_preset:?}");
        assert_eq!((of_preset.limits.step_tokens, of_preset.limits.requests), (2048, 256));
        config.preset = preset("llama-3.1-8b", "h100");
        let of_h100 = config.accelerator().unwrap();
        assert_eq!((of_h100.limits.step_tokens, of_h100.limits.requests), (8192, 1024));
        config.device_tokens = Some(640);
        config.speeds = Some(Speeds { step_s: 1.0, request_s: 0.0, context_s: 0.0, token_s: 0.0, pair_s: 0.0 });
        let measured = config.accelerator().unwrap();
        assert_eq!((measured.speeds.step_s, measured.limits.blocks), (0.5, 10));
    }
}
