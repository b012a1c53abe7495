//! How long a step takes.

/// Speeds of a model on a device, in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Speeds {
    /// Reading the weights, once in each step.
    pub step_s: f64,
    /// What each running request adds to a step, such as the choice of its token.
    pub request_s: f64,
    /// Reading the KV cache of one token, in each step for each request that attends to it.
    pub context_s: f64,
    /// Computing one token of a prompt.
    pub token_s: f64,
    /// Comparing one token of a prompt with one before it. In long prompts, this takes longer than the rest.
    pub pair_s: f64,
}

/// What a step computes.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct Work {
    pub(crate) requests: u32,
    /// Tokens whose KV cache is read, for each request that reads it.
    pub(crate) context_tokens: u64,
    /// Tokens of prompts that are computed.
    pub(crate) prompt_tokens: u32,
    /// Pairs of a computed token and an earlier one.
    pub(crate) pairs: f64,
}

impl Speeds {
    /// Speeds of a device that is so many times as fast.
    #[must_use]
    pub fn times(&self, factor: f64) -> Self {
        Self {
            step_s: self.step_s / factor,
            request_s: self.request_s / factor,
            context_s: self.context_s / factor,
            token_s: self.token_s / factor,
            pair_s: self.pair_s / factor,
        }
    }

    /// Seconds for so many steps, of which the first one computes `work`, and in which requests otherwise only decode:
    /// with each step, the context of every request grows by a token.
    pub(crate) fn seconds(&self, work: &Work, steps: u32) -> f64 {
        let steps = f64::from(steps);
        let prompts = self.token_s * f64::from(work.prompt_tokens) + self.pair_s * work.pairs;
        steps * self.first_s(work) + self.growth_s(work) * steps * (steps - 1.0) / 2.0 + prompts
    }

    /// Number of steps that begin within `seconds`.
    pub(crate) fn steps_within(&self, work: &Work, seconds: f64) -> u32 {
        let first = self.first_s(work);
        let growth = self.growth_s(work);
        if growth <= 0.0 {
            return (seconds / first).ceil() as u32;
        }
        // The inverse of the sum above.
        let half = first - growth / 2.0;
        let steps = ((half * half + 2.0 * growth * seconds).sqrt() - half) / growth;
        steps.ceil() as u32
    }

    /// Seconds for the first step without its prompts.
    fn first_s(&self, work: &Work) -> f64 {
        self.step_s + self.request_s * f64::from(work.requests) + self.context_s * work.context_tokens as f64
    }

    /// Seconds by which each step is longer than the one before it.
    fn growth_s(&self, work: &Work) -> f64 {
        self.context_s * f64::from(work.requests)
    }
}
