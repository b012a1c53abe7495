//! KV memory that is kept free of new prompts, so that sessions find their contexts when they go on.
//!
//! An engine gives all its memory to the requests that it can run. The context of an agent is then evicted within the seconds
//! that its tool takes. Computing it again slows down all responses, so that still more run at once, and the fleet stays in
//! that state at a load that it could serve.
//!
//! Smaller batches have a price, too: each request bears more of the time in which a step reads the weights. That share is
//! proportional to 1 / demand. The time to recompute contexts is taken to grow by a factor of e with each quarter of the
//! memory. So their sum is least where demand² = ¼ · share at full memory / recompute time.
//!
//! The wait for that falls on the requests with new prompts. So it is limited in proportion to the recompute time: it may be
//! worth seconds to keep the long contexts of agents, but not those of short chats.

use std::time::{Duration, Instant};

use crate::fleet::decide::Scored;
use crate::{Ask, Fleet};

/// Requests of an engine over which its recompute time is averaged.
const REQUESTS: f64 = 10.0;
/// Share of the memory with which the recompute time grows by a factor of e.
const GROWS_WITH: f64 = 0.25;
/// Seconds that a new prompt may wait for each one that a request spends on recomputing: that delays all the others at its
/// engine, which are about as many.
const WAIT_PER_RECOMPUTE: f64 = 14.0;
/// Longest such wait, which limits what a wrong estimate costs.
const WAIT_SECONDS_MAX: f64 = 10.0;

/// How much memory is reserved, and for how long.
pub(super) struct Reserve {
    /// Share of its memory that the requests at an engine should fill at most. 1 or more: nothing is reserved.
    pub(super) kv_demand_max: f64,
    /// Longest time for which a new prompt is held.
    pub(super) within: Duration,
}

impl Reserve {
    /// Share of the memory that a request may fill once it has `waited` so long.
    pub(super) fn after(&self, waited: Duration) -> f64 {
        self.kv_demand_max + (1.0 - self.kv_demand_max) * waited.div_duration_f64(self.within)
    }
}

impl Fleet {
    /// The reserve that suits the `picked` engine.
    pub(super) fn reserve(&self, now: Instant, scored: &Scored<'_, '_>, picked: usize) -> Reserve {
        let Scored { considered, context, .. } = scored;
        let engines = considered.iter().filter_map(|one| self.engines.get(&one.endpoint));
        let recompute = engines.map(|engine| engine.recompute_seconds.get(now)).sum::<f64>() / considered.len() as f64;
        let one = &considered[picked];
        let base_step = self.engines.get(&one.endpoint).map_or(0.0, |engine| engine.base_step_seconds());
        let share = context.output_tokens * base_step * one.terms.kv_demand / (f64::from(one.in_flight) + 1.0);
        if !(recompute > 0.0 && share > 0.0) {
            return Reserve { kv_demand_max: f64::INFINITY, within: Duration::ZERO };
        }
        let seconds = (WAIT_PER_RECOMPUTE * recompute * self.own_share(considered)).min(WAIT_SECONDS_MAX);
        let within = if self.reserve_within.is_zero() { Duration::from_secs_f64(seconds) } else { self.reserve_within };
        Reserve { kv_demand_max: (GROWS_WITH * share / recompute).sqrt(), within }
    }

    /// Learns how much of a prompt that goes to the `picked` engine was evicted, and is computed again.
    pub(crate) fn count_recompute(&mut self, now: Instant, ask: &Ask, scored: &Scored<'_, '_>, picked: usize) {
        /// Fewer tokens take about a step, which is not worth a search at all engines.
        const TOKENS_MIN: u32 = 256;
        let one = &scored.considered[picked];
        if one.terms.kv_demand == 0.0 {
            return;
        }
        let cached = ask.tokens.saturating_sub(one.terms.computed_tokens);
        let searched = scored.candidates.iter().take_while(|_| one.terms.computed_tokens >= TOKENS_MIN);
        let evicted =
            searched.filter_map(|at| self.engines.get(&at.endpoint)?.evicted_seconds(ask, at, cached, &self.priors));
        let seconds = evicted.fold(0.0, f64::max);
        if let Some(engine) = self.engines.get_mut(&one.endpoint) {
            let mean = engine.recompute_seconds.get(now);
            engine.recompute_seconds.set(now, mean + (seconds - mean) / REQUESTS);
        }
        if self.reserve(now, scored, picked).kv_demand_max < one.terms.kv_demand.min(1.0) {
            self.crowded = Some(now);
        }
    }
}
