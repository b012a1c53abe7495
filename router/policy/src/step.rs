//! How long the steps of an endpoint take. With each step, every running answer gets one token.
//!
//! A step reads the weights of the model and the KV cache of all running requests, and may compute prompts. So its duration
//! is linear in the tokens of context that run, and in the [work](crate::Priors::work) for prompts.

/// Endpoints whose speeds differ by less count as equal. Measurements of equal ones scatter that much, and a router that
/// believed them would load those endpoints unequally.
pub(crate) const EQUAL: f64 = 0.2;

/// Duration of a step, in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Step {
    /// Without any context or prompt.
    pub(crate) empty: f64,
    /// More for each token of context.
    pub(crate) each: f64,
    /// More for each token of work.
    pub(crate) prompt: f64,
    /// Factor by which prompts have made the steps longer lately.
    pub(crate) stretch: f64,
}

impl Step {
    /// Seconds for a step that computes no prompt, with so many tokens of context.
    pub(crate) fn seconds(&self, context_tokens: f64) -> f64 {
        self.empty + self.each * context_tokens
    }

    pub(crate) fn times(&self, factor: f64) -> Self {
        Self { empty: self.empty * factor, each: self.each * factor, prompt: self.prompt * factor, ..*self }
    }

    /// A step beside which prompts take no time.
    #[cfg(test)]
    pub(crate) const fn of(empty: f64, each: f64) -> Self {
        Self { empty, each, prompt: 0.0, stretch: 1.0 }
    }
}
