//! How many tokens prompts have for an engine, relative to what the router counts.
//!
//! Without a tokenizer, the router estimates tokens from bytes, which is far off for code or Chinese. Speeds are learnt in
//! the router's tokens, so the error cancels out there. But the size of the engine's memory is in the engine's.

use super::ewma::Ewma;

/// The engine's tokens for one of the router's, in the last 20 prompts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scale(Ewma<20>);

impl Scale {
    /// A prompt counts as at most this many times longer or shorter than expected, whatever an engine says.
    const ERROR_MAX: f64 = 4.0;

    pub(super) fn observe(&mut self, router_tokens: u32, engine_tokens: u32) {
        if router_tokens > 0 && engine_tokens > 0 {
            let ratio = f64::from(engine_tokens) / f64::from(router_tokens);
            self.0.add(ratio.clamp(1.0 / Self::ERROR_MAX, Self::ERROR_MAX), router_tokens.into());
        }
    }

    /// The engine's tokens for so many of the router's.
    pub(super) fn of(&self, router_tokens: f64) -> f64 {
        // As if both had agreed on a short prompt.
        router_tokens * self.0.mean(1.0, 100.0)
    }
}
