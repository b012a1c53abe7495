//! The result of a run.

use weft_engine_model::Sources;

use crate::Request;

/// Results of one simulated run.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// Times to first token in seconds, ascending.
    pub ttft_s: Vec<f64>,
    /// Of these, the times of prompts that bring the result of a tool, ascending.
    pub after_tool_s: Vec<f64>,
    /// Times to the last token in seconds, ascending.
    pub answer_s: Vec<f64>,
    /// Prompt tokens by source.
    pub tokens: Tokens,
    /// For each replica, the duration of all steps that computed prompts, in seconds.
    pub busy_s: Vec<f64>,
    /// Time from the first arrival to the last one.
    pub span_s: f64,
    /// Time from the first arrival to the last first token.
    pub work_s: f64,
    /// Bytes fetched from peers.
    pub fetched_bytes: f64,
}

/// Prompt tokens by source.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tokens {
    /// All prompt tokens.
    pub input: u64,
    /// Found in device memory.
    pub device: u64,
    /// Loaded from host memory.
    pub host: u64,
    /// Fetched from a peer.
    pub peer: u64,
}

impl Run {
    /// Counts a prompt's tokens. `from_peer`: blocks of those that were loaded.
    pub(crate) fn count(&mut self, request: &Request, block_tokens: u32, sources: Sources, from_peer: usize) {
        let tokens = |blocks: usize| blocks as u64 * u64::from(block_tokens);
        self.tokens.input += u64::from(request.input_tokens);
        self.tokens.device += tokens(sources.device);
        self.tokens.host += tokens(sources.loaded - from_peer);
        self.tokens.peer += tokens(from_peer);
    }

    /// Share of prompt tokens that were not computed.
    #[must_use]
    pub fn hit_rate(&self) -> f64 {
        let Tokens { input, device, host, peer } = self.tokens;
        (device + host + peer) as f64 / (input as f64).max(1.0)
    }

    /// Mean time to first token.
    #[must_use]
    pub fn mean_s(&self) -> f64 {
        self.ttft_s.iter().sum::<f64>() / (self.ttft_s.len() as f64).max(1.0)
    }

    /// Time to first token that this share of requests did not exceed.
    #[must_use]
    pub fn quantile_s(&self, share: f64) -> f64 {
        quantile(&self.ttft_s, share)
    }

    /// The same, for prompts that bring the result of a tool.
    #[must_use]
    pub fn after_tool_quantile_s(&self, share: f64) -> f64 {
        quantile(&self.after_tool_s, share)
    }

    /// Mean and 95th percentile of the time to the first token, and of the time to the last one.
    #[must_use]
    pub fn waits_s(&self) -> [f64; 4] {
        let mean = |all: &[f64]| all.iter().sum::<f64>() / (all.len() as f64).max(1.0);
        let [first, last] = [&self.ttft_s, &self.answer_s].map(|all| [mean(all), quantile(all, 0.95)]);
        [first[0], first[1], last[0], last[1]]
    }

    /// Busy time of the busiest replica, relative to the mean.
    #[must_use]
    pub fn imbalance(&self) -> f64 {
        let busiest = self.busy_s.iter().copied().fold(0.0, f64::max);
        busiest / self.mean_busy_s().max(f64::MIN_POSITIVE)
    }

    /// Share of the time that prefills were busy.
    #[must_use]
    pub fn utilisation(&self) -> f64 {
        self.mean_busy_s() / self.work_s.max(f64::MIN_POSITIVE)
    }

    /// Prefill work relative to the capacity until the last arrival. Above 1, the backlog grew.
    #[must_use]
    pub fn load(&self) -> f64 {
        self.mean_busy_s() / self.span_s.max(f64::MIN_POSITIVE)
    }

    fn mean_busy_s(&self) -> f64 {
        self.busy_s.iter().sum::<f64>() / (self.busy_s.len() as f64).max(1.0)
    }
}

/// The value that this share of ascending ones does not exceed.
fn quantile(ascending: &[f64], share: f64) -> f64 {
    let rank = (share * ascending.len() as f64).ceil() as usize;
    ascending.get(rank.max(1) - 1).copied().unwrap_or(0.0)
}
