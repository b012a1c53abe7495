//! How many requests an endpoint was sent in its last few steps.
//!
//! If it gets several in each step, their first tokens come at once. Right after that, few wait there, so it would get
//! all that come next. They would wait for a whole step, and make the next one longer. So those that were sent lately
//! count as waiting, and steps stay equally long.

use std::time::Instant;

/// A count in which earlier requests weigh less.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrivals {
    count: f64,
    at: Instant,
}

impl Arrivals {
    /// Steps after which a request counts half.
    const STEPS: f64 = 4.0;

    pub(super) fn new(now: Instant) -> Self {
        Self { count: 0.0, at: now }
    }

    pub(super) fn add(&mut self, now: Instant, step_seconds: f64) {
        *self = Self { count: self.count(now, step_seconds) + 1.0, at: now };
    }

    /// Only so many requests are left at the endpoint: those that have ended delay nobody.
    pub(super) fn limit(&mut self, in_flight: u32) {
        self.count = self.count.min(in_flight.into());
    }

    /// Requests that count as waiting: those beyond one for each step, once for each step in which they count.
    pub(super) fn waiting(&self, now: Instant, step_seconds: f64) -> f64 {
        if self.count <= Self::STEPS {
            return 0.0;
        }
        Self::STEPS * (self.count(now, step_seconds) - Self::STEPS).max(0.0)
    }

    fn count(&self, now: Instant, step_seconds: f64) -> f64 {
        let steps = now.saturating_duration_since(self.at).as_secs_f64() / step_seconds.max(f64::MIN_POSITIVE);
        // Cheaper than an exponential decay, and nearly the same if requests come often.
        self.count / (1.0 + steps / Self::STEPS)
    }
}
