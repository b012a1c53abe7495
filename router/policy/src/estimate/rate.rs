//! Speeds that are learnt from measurements.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::step::{EQUAL, Step};

/// Tokens per second, as the ratio of two decaying sums, so that a long prompt weighs more than a short one.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Rate {
    tokens: f64,
    seconds: f64,
    /// Part of `tokens` that was not measured, but is left of the prior.
    believed: f64,
}

/// Assumed speeds of an endpoint, until they are measured.
///
/// Overestimating a speed by a factor of 2 costs up to 43 % of mean time to first token, underestimating it by as much
/// up to 6 %, so the defaults are low.
///
/// Fields that serde skips are learnt soon, or matter little. Only simulations and tests set them.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Priors {
    /// Speed at which an engine computes a prompt, in tokens per second. Default 10,000: half of what an
    /// 8-billion-parameter model does on one large GPU. With the default, the speed of answers corrects it.
    pub prefill_tokens_per_second: f64,
    /// Speed at which an engine loads cached tokens from its own node, in tokens per second. Default 100,000: 13 GB/s
    /// with 128 KiB per token.
    #[serde(skip)]
    pub local_tokens_per_second: f64,
    /// Speed at which cached tokens are fetched from another node, in tokens per second. Default 15,000: 2 GB/s with
    /// 128 KiB per token.
    #[serde(skip)]
    pub peer_tokens_per_second: f64,
    /// Duration of a step that computes no prompt, as the number of prompt tokens that are computed in that time.
    /// Default 200: reading the weights takes as long as computing 150 to 250 tokens on common GPUs.
    #[serde(skip)]
    pub step_tokens: f64,
    /// Context beside which a token takes twice as long to compute, in tokens: attention then needs as many FLOPs as the
    /// weights. Default 32,768: 2 · parameters / (4 · layers · width) is 31,000 for Llama 3.1 8B, and 54,000 for 70B.
    #[serde(skip)]
    pub attention_tokens: f64,
    /// Time that every load from a node takes in addition to its tokens, in milliseconds. Default 2.
    #[serde(skip)]
    pub load_start_ms: f64,
    /// Whether these speeds are replaced by what is measured with each engine's answers. Default true.
    #[serde(skip)]
    pub learn: bool,
}

impl Priors {
    /// Work to compute the last tokens of a prompt, as the number of tokens without any context that take as long.
    pub(crate) fn work(&self, prompt_tokens: u32, computed_tokens: u32) -> u32 {
        let context = f64::from(prompt_tokens) - f64::from(computed_tokens) / 2.0;
        (f64::from(computed_tokens) * (1.0 + context.max(0.0) / self.attention_tokens)) as u32
    }

    /// The step that is assumed until answers show it.
    pub(crate) fn step(&self) -> Step {
        self.step_of(self.step_tokens / self.prefill_tokens_per_second.max(1.0), 0.0, 0.0)
    }

    /// The step with the usual proportions that takes so many seconds with this context and this work.
    pub(crate) fn step_of(&self, seconds: f64, context_tokens: f64, work: f64) -> Step {
        /// Size of a token's KV cache relative to that of the weights. It is 8e-6 for models with 8 billion parameters, and
        /// 2e-6 for those with 70 billion.
        const EACH: f64 = 8e-6;
        let prompt = self.step_tokens.max(1.0).recip();
        let empty = seconds / (1.0 + EACH * context_tokens + prompt * work);
        Step { base: empty, per_context_token: empty * EACH, per_prefill_token: empty * prompt }
    }

    /// Speed of prompts in tokens per second, if it is set to another than the default. That holds until first tokens show it.
    pub(crate) fn configured_prefill(&self) -> Option<f64> {
        let is_set = !self.learn || self.prefill_tokens_per_second != Self::default().prefill_tokens_per_second;
        is_set.then(|| self.prefill_tokens_per_second.max(1.0))
    }

    /// Speed of prompts at engines with such a step, in tokens per second, if neither a setting nor first tokens tell it.
    /// Those of non-streamed answers never do.
    ///
    /// Without a step, nothing was answered yet. The engines then count as slow: if they are not, that shows at once. Slow
    /// ones that counted as fast would seem to be done with their first prompts, and get long queues behind them.
    pub(crate) fn prefill_by(&self, step: Option<Step>) -> f64 {
        /// Common GPUs and models are at most so many times faster or slower than the default.
        const FACTOR_MAX: f64 = 5.0;
        let assumed = self.prefill_tokens_per_second;
        step.map_or(0.0, |step| step.per_prefill_token.recip()).max(assumed / FACTOR_MAX).min(assumed * FACTOR_MAX)
    }
}

impl Default for Priors {
    fn default() -> Self {
        Self {
            prefill_tokens_per_second: 10_000.0,
            local_tokens_per_second: 100_000.0,
            peer_tokens_per_second: 15_000.0,
            step_tokens: 200.0,
            attention_tokens: 32_768.0,
            load_start_ms: 2.0,
            learn: true,
        }
    }
}

/// Learnt speeds of one endpoint.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Rates {
    /// Speed of prefill.
    pub(crate) prefill: Rate,
    /// Speed of loads from the node's own tiers.
    pub(crate) local: Rate,
    /// Speed of fetches from other nodes.
    pub(crate) peer: Rate,
}

impl Rates {
    /// Time after which a measurement counts for a third. An endpoint that was slow once gets no requests, and could
    /// never show that it has recovered. This way, it is tried again after some minutes.
    const SECONDS: f64 = 60.0;

    pub(crate) fn new(priors: &Priors) -> Self {
        Self {
            prefill: Rate::prior(priors.prefill_tokens_per_second),
            local: Rate::prior(priors.local_tokens_per_second),
            peer: Rate::prior(priors.peer_tokens_per_second),
        }
    }

    /// Lets this much time pass, which moves the rates towards the priors.
    pub(crate) fn fade(&mut self, elapsed: Duration, priors: &Priors) {
        let kept = (-elapsed.as_secs_f64() / Self::SECONDS).exp();
        let before = Self::new(priors);
        self.prefill.fade(kept, before.prefill);
        self.local.fade(kept, before.local);
        self.peer.fade(kept, before.peer);
    }
}

impl Rate {
    /// The prior counts as much as one prompt with this many tokens.
    const PRIOR_TOKENS: f64 = 2048.0;
    /// Weight that earlier observations keep when a new one is added: the last 20 make up seven eighths.
    const KEPT: f64 = 0.9;
    /// Observations with fewer tokens are ignored: timing errors would dominate them.
    const TOKENS_MIN: u32 = 128;
    /// An observation counts as at most this many times faster than the current rate. One wrong prediction of where a
    /// prefix was cached must not make an endpoint look infinitely fast.
    const SPEEDUP_MAX: f64 = 4.0;

    pub(crate) fn prior(tokens_per_second: f64) -> Self {
        let tokens = Self::PRIOR_TOKENS;
        let tokens_per_second = tokens_per_second.max(1.0);
        Self { tokens, seconds: tokens / tokens_per_second, believed: tokens }
    }

    fn fade(&mut self, kept: f64, prior: Self) {
        self.tokens = prior.tokens + (self.tokens - prior.tokens) * kept;
        self.seconds = prior.seconds + (self.seconds - prior.seconds) * kept;
        self.believed = prior.believed + (self.believed - prior.believed) * kept;
    }

    /// Measured tokens, and the seconds that they took. `prior`: the speed that was assumed initially.
    pub(crate) fn measured(&self, prior: f64) -> [f64; 2] {
        [self.tokens - self.believed, self.seconds - self.believed / prior].map(|sum| sum.max(0.0))
    }

    /// Mean speed of several endpoints, in tokens per second; `None` until it was measured.
    pub(crate) fn common<'r>(all: impl Iterator<Item = &'r Self>, prior: f64) -> Option<f64> {
        let [tokens, seconds] = all.fold([0.0; 2], |[tokens, seconds], rate| {
            let [more_tokens, more_seconds] = rate.measured(prior);
            [tokens + more_tokens, seconds + more_seconds]
        });
        (tokens >= f64::from(Self::TOKENS_MIN)).then(|| tokens / seconds)
    }

    /// The rate as it would be if that `common` speed had been the prior in place of `prior`. An endpoint that is nearly
    /// as fast counts as equal.
    pub(crate) fn among(self, common: f64, prior: f64) -> Self {
        let own = Self { seconds: self.seconds - self.believed * (1.0 / prior - 1.0 / common), ..self };
        let is_equal = (own.tokens_per_second() / common - 1.0).abs() < EQUAL;
        if is_equal { Self::prior(common) } else { own }
    }

    /// Speed in tokens per second.
    pub(crate) fn tokens_per_second(&self) -> f64 {
        self.tokens / self.seconds
    }

    /// Seconds for this many tokens.
    pub(crate) fn seconds_for(&self, tokens: u32) -> f64 {
        f64::from(tokens) / self.tokens_per_second()
    }

    /// Learns from an observation: `tokens` took this long.
    pub(crate) fn observe(&mut self, tokens: u32, took: Duration) {
        if tokens < Self::TOKENS_MIN {
            return;
        }
        let seconds = took.as_secs_f64().max(self.seconds_for(tokens) / Self::SPEEDUP_MAX);
        self.tokens = self.tokens * Self::KEPT + f64::from(tokens);
        self.seconds = self.seconds * Self::KEPT + seconds;
        self.believed *= Self::KEPT;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_moves_to_what_is_seen() {
        let mut rate = Rate::prior(10_000.0);
        for _ in 0..40 {
            rate.observe(4000, Duration::from_secs_f64(4000.0 / 2_500.0));
        }
        let learnt = rate.tokens_per_second();
        assert!((2_450.0..2_600.0).contains(&learnt), "{learnt}");
    }

    #[test]
    fn the_duration_of_steps_corrects_the_default_speed_of_prompts_but_not_one_that_was_set() {
        let priors = Priors::default();
        let speeds = [0.1, 0.008, 1e-6].map(|step| priors.prefill_by(Some(priors.step_of(step, 0.0, 0.0))).round());
        assert_eq!(speeds, [2_000.0, 25_000.0, 50_000.0]);
        assert_eq!(priors.prefill_by(None), 2_000.0, "nothing was answered yet");
        let set = Priors { prefill_tokens_per_second: 300.0, ..priors };
        assert_eq!([priors.configured_prefill(), set.configured_prefill()], [None, Some(300.0)]);
    }

    #[test]
    fn few_tokens_teach_nothing_and_one_answer_too_fast_not_much() {
        let mut rate = Rate::prior(10_000.0);
        rate.observe(Rate::TOKENS_MIN - 1, Duration::from_secs(100));
        assert_eq!(rate, Rate::prior(10_000.0));
        rate.observe(2048, Duration::ZERO);
        assert!(rate.tokens_per_second() < 10_000.0 * Rate::SPEEDUP_MAX, "{rate:?}");
    }
}
