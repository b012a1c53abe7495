//! KV memory that is kept free of new prompts, so that sessions find their contexts when they go on.
//!
//! An engine gives all its memory to the requests that it can run. The context of an agent is then evicted within the seconds
//! that its tool takes. Computing it again slows down all answers, so that still more run at once, and the fleet stays in
//! that state at a load that it could serve.
//!
//! Fewer requests at once have a price, too: each bears more of the time in which a step reads the weights. That share is
//! proportional to 1 / fill. The time for lost contexts is taken to grow by a factor of e with each quarter of the memory. So
//! their sum is least where fill² = ¼ · share at full memory / lost time.
//!
//! The wait for that falls on the requests with new prompts. So it is limited in proportion to the lost time: it may be
//! worth seconds to keep the long contexts of agents, but not those of short chats.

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
    /// Mean of [`Lost`] over the endpoints.
    fn lost_seconds(&self) -> f64 {
        self.snapshots.iter().map(|snapshot| snapshot.lost.0).sum::<f64>() / self.snapshots.len() as f64
    }

    /// Share of its memory that the requests at this endpoint should fill at most. 1 or more: nothing is reserved.
    pub(super) fn fill_max(&self, index: usize) -> f64 {
        /// Share of the memory with which the lost time grows by a factor of e: see above.
        const GROWS_WITH: f64 = 0.25;
        let Snapshot { step, in_flight, crowding, .. } = &self.snapshots[index];
        let lost = self.lost_seconds();
        let share = self.outlook.length * step.empty * crowding.fill / (f64::from(*in_flight) + 1.0);
        if lost > 0.0 && share > 0.0 { (GROWS_WITH * share / lost).sqrt() } else { f64::INFINITY }
    }
}

impl Fleet {
    /// Sets how long a new prompt is [held](Fleet::holds) at most, so that sessions keep their contexts. Zero, the
    /// default: that depends on how much they lose.
    #[must_use]
    pub fn reserving(self, within: Duration) -> Self {
        Self { reserve_within: within, ..self }
    }

    /// How long a new prompt is held at most.
    pub(super) fn reserve_within(&self, weighed: &Weighed<'_, '_>) -> Duration {
        /// Seconds for each one that a request loses: that delays all the others at its endpoint, which are about as many.
        const FOR_EACH_LOST: f64 = 24.0;
        /// The loss is an estimate. This limits what a wrong one costs.
        const SECONDS_MAX: f64 = 10.0;
        if !self.reserve_within.is_zero() {
            return self.reserve_within;
        }
        let seconds = FOR_EACH_LOST * weighed.lost_seconds() * weighed.own_share();
        Duration::try_from_secs_f64(seconds.min(SECONDS_MAX)).unwrap_or_default()
    }

    /// Learns what was lost of a prompt that goes to the `picked` endpoint.
    pub(super) fn count_lost(&mut self, now: Instant, ask: &Ask, weighed: &Weighed<'_, '_>, picked: usize) {
        /// Fewer tokens take about a step, which is not worth a search at all endpoints.
        const TOKENS_MIN: u32 = 256;
        let snapshot = &weighed.snapshots[picked];
        let fill = snapshot.crowding.fill;
        if fill == 0.0 {
            return;
        }
        let cached = ask.tokens.saturating_sub(weighed.considered[picked].terms.computed_tokens);
        let lost_at = |snapshot: &Snapshot<'_, '_>| {
            let endpoint = self.endpoints.get(&snapshot.candidate.endpoint)?;
            let memory = endpoint.room.memory_tokens()?;
            // What an engine was sent does not count if it was found to keep nothing.
            let had = if snapshot.candidate.reported { ask.tokens } else { snapshot.candidate.device_tokens };
            let (tokens, [in_use, allocated]) = endpoint.freed.find(&ask.beginning, cached..had)?;
            // No reserve would have kept it after a long pause, or if it was lost although there was memory to spare.
            let chance = if in_use + allocated > memory / 2.0 { 1.0 - allocated / memory } else { 0.0 };
            Some(chance * snapshot.rates.prefill.seconds_for(self.priors.work(tokens, tokens - cached)))
        };
        let is_little = ask.tokens - cached < TOKENS_MIN;
        let lost = if is_little { 0.0 } else { weighed.snapshots.iter().filter_map(lost_at).fold(0.0, f64::max) };
        if let Some(endpoint) = self.endpoints.get_mut(&snapshot.candidate.endpoint) {
            endpoint.lost.add(lost);
        }
        if weighed.fill_max(picked) < fill.min(1.0) {
            self.crowded = Some(now);
        }
    }
}
