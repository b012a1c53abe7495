//! KV memory that is kept free of new prompts, so that sessions find their contexts when they go on.
//!
//! An engine gives all its memory to the requests that it can run. The context of an agent is then evicted within the seconds
//! that its tool takes. Computing it again slows down all answers, so that still more run at once, and the fleet stays in
//! that state at a load that it could serve.
//!
//! Fewer requests at once have a price, too: each bears more of the time in which a step reads the weights. That share is
//! proportional to 1 / fill. The time for lost contexts is taken to grow by a factor of e with each quarter of the memory. So
//! their sum is least where fill² = ¼ · share at full memory / lost time.

use std::time::{Duration, Instant};

use super::Fleet;
use super::decide::{Snapshot, Weighed};
use crate::Ask;

/// Mean time of an endpoint's latest requests for tokens that were evicted soon after their last use, in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lost(f64);

impl Lost {
    /// Requests that count.
    const REQUESTS: f64 = 10.0;

    fn add(&mut self, seconds: f64) {
        self.0 += (seconds - self.0) / Self::REQUESTS;
    }

    /// Lets this much time pass: an endpoint that gets no requests loses nothing.
    pub(super) fn fade(&mut self, elapsed: Duration) {
        /// Time after which a loss counts for a third.
        const SECONDS: f64 = 60.0;
        self.0 /= 1.0 + elapsed.as_secs_f64() / SECONDS;
    }
}

impl Weighed<'_, '_> {
    /// Share of its memory that the requests at this endpoint should fill at most. 1 or more: nothing is reserved.
    pub(super) fn fill_max(&self, index: usize) -> f64 {
        /// Share of the memory with which the lost time grows by a factor of e: see above.
        const GROWS_WITH: f64 = 0.25;
        let Snapshot { step, in_flight, crowding, .. } = &self.snapshots[index];
        let lost = self.snapshots.iter().map(|snapshot| snapshot.lost.0).sum::<f64>() / self.snapshots.len() as f64;
        let share = self.outlook.length * step.empty * crowding.fill / (f64::from(*in_flight) + 1.0);
        if lost > 0.0 && share > 0.0 { (GROWS_WITH * share / lost).sqrt() } else { f64::INFINITY }
    }
}

impl Fleet {
    /// Sets how long a new prompt is [held](Fleet::holds) at most, so that sessions keep their contexts. By default, it is not.
    #[must_use]
    pub fn reserving(self, within: Duration) -> Self {
        Self { reserve_within: within, ..self }
    }

    /// Learns what was lost of a prompt that goes to the `picked` endpoint.
    pub(super) fn count_lost(&mut self, now: Instant, ask: &Ask, weighed: &Weighed<'_, '_>, picked: usize) {
        let snapshot = &weighed.snapshots[picked];
        let fill = snapshot.crowding.fill;
        if fill == 0.0 || self.reserve_within.is_zero() {
            return;
        }
        let cached = ask.tokens.saturating_sub(weighed.considered[picked].terms.computed_tokens);
        let lost_at = |snapshot: &Snapshot<'_, '_>| {
            let endpoint = self.endpoints.get(&snapshot.candidate.endpoint)?;
            let (tokens, allocated) = endpoint.freed.find(&ask.beginning, cached..ask.tokens)?;
            // After a long pause, no reserve would have kept it.
            let chance = 1.0 - allocated / endpoint.room.memory_tokens()?;
            Some(chance * snapshot.rates.prefill.seconds_for(self.priors.work(tokens, tokens - cached)))
        };
        let lost = weighed.snapshots.iter().filter_map(lost_at).fold(0.0, f64::max);
        if let Some(endpoint) = self.endpoints.get_mut(&snapshot.candidate.endpoint) {
            endpoint.lost.add(lost);
        }
        if weighed.fill_max(picked) < fill.min(1.0) {
            self.crowded = Some(now);
        }
    }
}
