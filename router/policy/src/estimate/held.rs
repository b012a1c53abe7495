//! The two things of which an engine has only so much: places for requests, and KV memory.

/// Requests at an endpoint, and the tokens for which they need KV memory.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Held {
    pub(super) requests: f64,
    pub(super) tokens: f64,
}

impl Held {
    pub(super) const UNLIMITED: Self = Self { requests: f64::INFINITY, tokens: f64::INFINITY };

    /// With one more request, of so many tokens.
    pub(super) fn with(self, tokens: f64) -> Self {
        Self { requests: self.requests + 1.0, tokens: self.tokens + tokens }
    }

    pub(super) fn max(self, other: Self) -> Self {
        Self { requests: self.requests.max(other.requests), tokens: self.tokens.max(other.tokens) }
    }
}
