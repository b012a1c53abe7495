//! Time that is lost on contexts which were evicted soon after their last use, and are computed again.
//!
//! It shows that the caches are too small for the sessions that are under way. Then each token that is computed costs more,
//! and memory is [reserved](super::reserve).

use std::time::{Duration, Instant};

use super::Fleet;
use super::decide::{Snapshot, Weighed, mean_in_flight};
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

/// Mean of [`Lost`] over these endpoints.
pub(super) fn mean_seconds(snapshots: &[Snapshot<'_, '_>]) -> f64 {
    snapshots.iter().map(|snapshot| snapshot.lost.0).sum::<f64>() / snapshots.len() as f64
}

/// Share of their time that these endpoints lose. `length`: of an answer.
pub(super) fn wasted(snapshots: &[Snapshot<'_, '_>], length: f64) -> f64 {
    let lost = mean_seconds(snapshots);
    if lost > 0.0 {
        let step = snapshots.iter().map(Snapshot::duration_of_step).sum::<f64>() / snapshots.len() as f64;
        // Little's law gives the requests that an endpoint gets in a second.
        lost * mean_in_flight(snapshots) / (length * step).max(f64::MIN_POSITIVE)
    } else {
        0.0
    }
}

impl Fleet {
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
