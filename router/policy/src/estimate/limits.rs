//! How much an engine can run at the same time: its batch limit, and its KV memory.
//!
//! Many engines tell the size of their memory, and some their [batch limit](crate::Places). The rest is [seen](super::seen)
//! from first tokens.

use std::time::Instant;

use super::held::Held;
use super::seen::{FirstTokens, Seen};

/// An engine's limits, as of the last decision.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    /// As the engine has told it, or its evictions have shown it.
    pub(super) memory_tokens: Option<f64>,
    /// As the engine or its gauges have told it.
    pub(super) batch_limit: Option<u32>,
    pub(super) first_tokens: FirstTokens,
}

impl Limits {
    /// Whether so much can run at the same time, for all that the engine has told.
    pub(super) fn fit(&self, held: Held) -> bool {
        self.batch_limit.is_none_or(|limit| held.requests <= f64::from(limit))
            && self.memory_tokens.is_none_or(|tokens| held.tokens <= tokens)
    }

    /// A first token is late while so much is `running`. `wanted`: that, and its request.
    pub(super) fn missed(&mut self, now: Instant, running: Held, wanted: Held) {
        /// From this share of its memory on, an engine may be out of it: tokens may be estimated, and others may use it.
        const NEARLY_FULL: f64 = 0.7;
        if self.memory_tokens.is_none_or(|tokens| wanted.tokens < NEARLY_FULL * tokens) {
            self.first_tokens.missed(now, running, wanted);
        }
    }

    /// Batch limit and memory, told or seen. `all`: see [`Seen::at_any`].
    pub(super) fn known(&self, all: &Seen) -> (Option<u32>, Option<f64>) {
        let Held { requests, tokens } = self.first_tokens.seen.limits(all, self.memory_tokens.is_some());
        let batch_limit = self.batch_limit.or(requests.is_finite().then_some(requests as u32));
        (batch_limit, self.memory_tokens.or(tokens.is_finite().then_some(tokens)))
    }
}
