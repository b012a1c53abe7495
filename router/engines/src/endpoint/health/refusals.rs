//! Decides whether an engine that returns 429 or 503 is full. The request may be the cause instead: vLLM 0.32 refuses one
//! whose `n` exceeds `--max-num-queued-reqs` even while it is idle (`v1/engine/async_llm.py`).

use std::time::Instant;

use tracing::warn;

use crate::endpoint::Endpoint;

/// The refusals of one engine.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refusals {
    /// When it last refused a request, whoever was to blame, if it has taken none since.
    pub(super) last: Option<Instant>,
    /// Those since it last took a request that count against it.
    blamed: u32,
    /// Time until which others are preferred. Kept until it takes a request after that time.
    pub(super) full_until: Option<Instant>,
}

impl Refusals {
    /// So many in a row make it full. Trying it costs a round trip, while passing it over moves all of its chats.
    const BLAMED_MAX: u32 = 2;

    /// It has taken a request.
    pub(super) fn end(&mut self, now: Instant) {
        // A full engine still responds to the requests that it has.
        *self = Self { full_until: self.full_until.filter(|until| now < *until), ..Self::default() };
    }
}

impl Endpoint {
    /// Whether it has refused a request in the last seconds, and taken none since.
    pub fn has_just_refused(&self, now: Instant) -> bool {
        self.health.lock().refusals.last.is_some_and(|last| now < last + Self::AVOIDED_FOR)
    }

    /// Counts a refusal against it: another engine has taken that request, or none was asked.
    pub fn blame_for_refusal(&self, now: Instant) {
        let mut health = self.health.lock();
        let refusals = &mut health.refusals;
        refusals.blamed = refusals.blamed.saturating_add(refusals.last.is_some().into());
        let is_full = refusals.blamed >= Refusals::BLAMED_MAX;
        drop(health);
        if is_full {
            self.full(now, "it refuses one request after another");
        }
    }

    /// Records that the endpoint is full, so that others are preferred for a while.
    pub fn full(&self, now: Instant, reason: &str) {
        self.health.lock().refusals.full_until = Some(now + Self::AVOIDED_FOR);
        if self.refusals.is_due() {
            let within = Self::AVOIDED_FOR;
            warn!(endpoint = %self.id, url = %self.url,
                "an endpoint is full: {reason}. Others are preferred for {within:?}. Further cases within a minute are \
                 only counted in the metrics");
        }
    }
}
