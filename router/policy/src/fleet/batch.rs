//! Learns how fast an endpoint computes prompts, from their first tokens.
//!
//! Prompts that are computed in one step have their first tokens together: the first seems to take all the time, and the
//! others none. So only their sum shows the speed.

use std::time::{Duration, Instant};

use super::Routed;
use super::endpoint::Endpoint;
use crate::Ticket;

/// Prompts whose first tokens came with one step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Batch {
    /// Least and most [work](crate::Priors::work) that they may have been.
    pub(super) work: [u32; 2],
    /// Time for them, with the steps.
    seconds: f64,
    /// The part of that which the steps take in any case.
    step_seconds: f64,
    beside_others: bool,
    /// None of them has loaded tokens, or may have waited for room or for other routers' prompts.
    is_clear: bool,
    /// Its only request, if the engine may yet report how much of that it computed.
    pub(super) unsure: Option<Ticket>,
}

impl Batch {
    /// One prompt, whose first token `took` so long after its turn. `step_seconds`: its own step, and the wait for that.
    pub(super) fn of(routed: &Routed, work: [u32; 2], took: Duration, step_seconds: f64) -> Self {
        let has_loaded = routed.terms.local_tokens > 0 || routed.terms.peer_tokens > 0;
        Self {
            work,
            seconds: took.as_secs_f64(),
            step_seconds,
            beside_others: routed.beside_others,
            is_clear: !(has_loaded || routed.may_block || routed.behind_others),
            unsure: None,
        }
    }

    fn add(&mut self, next: Self) {
        self.work = [0, 1].map(|bound| self.work[bound].saturating_add(next.work[bound]));
        self.seconds += next.seconds;
        self.is_clear &= next.is_clear;
        self.unsure = None;
    }
}

impl Endpoint {
    /// Takes the `next` first token. Returns the batches that are complete: the one before, unless this one belongs to it,
    /// and its own, if no further prompt waits.
    pub(super) fn complete_batches(&mut self, next: Batch) -> impl Iterator<Item = Batch> + use<> {
        let is_same_step = self.is_within_step(next.seconds);
        let before = match &mut self.batch {
            Some(batch) if is_same_step => {
                batch.add(next);
                None
            }
            batch => batch.replace(next),
        };
        before.into_iter().chain(self.batch.take_if(|_| self.waiting.count() == 0))
    }

    /// Learns from the last batch, if its step is over. The next first token may be far off, just where the speed is wrong.
    pub(super) fn learn_last_batch(&mut self, now: Instant) {
        let Some((batch, stepped)) = self.batch.zip(self.stepped) else { return };
        if batch.unsure.is_none() && !self.is_within_step(now.saturating_duration_since(stepped).as_secs_f64()) {
            self.batch = None;
            self.learn_computing(batch);
        }
    }

    /// Whether first tokens that are so many seconds apart came with one step.
    fn is_within_step(&self, seconds: f64) -> bool {
        seconds < self.step_seconds() / 2.0
    }

    /// Nothing changes if the time for the batch is consistent with the current speed.
    pub(super) fn learn_computing(&mut self, batch: Batch) {
        let Batch { work: [least, most], beside_others, is_clear, .. } = batch;
        let seconds = (batch.seconds - batch.step_seconds).max(0.0);
        let work = match [least, most].map(|work| self.rates.prefill.seconds_for(work)) {
            _ if !is_clear => return,
            [soonest, _] if seconds <= soonest => least,
            [_, latest] if seconds >= latest => most,
            _ => return,
        };
        // When a first token comes also depends on the steps around it, and on the latency. These would drown a short prompt:
        // an endpoint that got some would look slow, and get only short ones from then on.
        let noise_seconds = self.step_seconds().max(Self::LATENCY_SECONDS);
        if self.prefill.seconds_for(work) >= noise_seconds || seconds > self.tolerated_seconds() {
            let seconds = if beside_others { seconds.min(self.credible_seconds(work)) } else { seconds };
            self.rates.prefill.observe(work, Duration::from_secs_f64(seconds));
        }
    }

    /// Most time that counts for so much work beside other requests. More may have been a wait at a limit that is not known
    /// yet. If that counted as computing, the next wait would not seem late, and the limit would stay unknown.
    fn credible_seconds(&self, work: u32) -> f64 {
        /// Most by which a prompt counts as slower than predicted. An endpoint that is slower shows it with several.
        const SLOWDOWN_MAX: f64 = 3.0;
        /// So many seconds count in any case: a wait for room lasts longer, and a prompt of another router about as long.
        const SECONDS_MIN: f64 = 0.25;
        (SLOWDOWN_MAX * self.prefill.seconds_for(work)).max(SECONDS_MIN)
    }
}
