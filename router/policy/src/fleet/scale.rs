//! How many tokens prompts have for an engine, relative to what the router counts.
//!
//! Without a tokenizer, the router estimates tokens from bytes, which is far off for code or Chinese. Speeds are learnt in
//! the router's tokens, so the error cancels out there. But the size of the engine's memory is in the engine's.

/// Ratio of two decaying sums.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scale {
    engine_tokens: f64,
    router_tokens: f64,
}

impl Scale {
    /// Weight that earlier prompts keep when a new one is added: the last 20 count.
    const KEPT: f64 = 0.95;
    /// A prompt counts as at most this many times longer or shorter than expected, whatever an engine says.
    const ERROR_MAX: f64 = 4.0;

    pub(super) fn observe(&mut self, router_tokens: u32, engine_tokens: u32) {
        if router_tokens > 0 && engine_tokens > 0 {
            let expected = f64::from(router_tokens);
            let counted = f64::from(engine_tokens).clamp(expected / Self::ERROR_MAX, expected * Self::ERROR_MAX);
            self.engine_tokens = self.engine_tokens * Self::KEPT + counted;
            self.router_tokens = self.router_tokens * Self::KEPT + expected;
        }
    }

    /// The engine's tokens for so many of the router's.
    pub(super) fn of(&self, router_tokens: f64) -> f64 {
        router_tokens * (self.engine_tokens / self.router_tokens)
    }
}

impl Default for Scale {
    /// As if both had agreed on one prompt.
    fn default() -> Self {
        Self { engine_tokens: 1000.0, router_tokens: 1000.0 }
    }
}
