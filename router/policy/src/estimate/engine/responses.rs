//! How an engine's state follows its responses: their first tokens, their later ones, and their ends.

use std::time::{Duration, Instant};

use super::{EngineState, SLACK_TOKENS};
use crate::estimate::booking::Booking;
use crate::estimate::speeds::Prefill;
use crate::estimate::step::Observation;
use crate::estimate::waiting::Prompt;
use crate::{Priors, Ticket};

impl EngineState {
    /// The first token of a stream has come. `unsure_tokens`: leading tokens of the prompt that were only guessed to be
    /// cached.
    pub(crate) fn first_token(
        &mut self,
        now: Instant,
        ticket: Ticket,
        booking: &mut Booking,
        unsure_tokens: u32,
        priors: &Priors,
    ) {
        self.stepped = Some(now);
        let Some(took) = self.has_begun(now, ticket) else { return };
        self.limits.first_tokens.came(now, self.held_by_running());
        let whole = now.saturating_duration_since(booking.routed);
        self.ttft_error.add((whole.as_secs_f64() - booking.terms.ttft_seconds()).abs());
        if !priors.learn || booking.behind_others {
            return;
        }
        let took = took.min(whole);
        self.fade(now, priors);
        self.speeds.learn_loading(took, whole, booking, priors);
        if let Some(probe) = &mut booking.probe {
            probe.first_token(took, whole);
        }
        let Booking { terms, tokens, shared_tokens, .. } = *booking;
        if terms.local_tokens > 0 || terms.peer_tokens > 0 || booking.may_block {
            return;
        }
        let computed = match unsure_tokens {
            0 => [terms.computed_tokens; 2],
            // What another request there had cannot have been evicted.
            unsure => [unsure, shared_tokens.min(unsure)].map(|cached| tokens.saturating_sub(cached)),
        };
        let steps_seconds = self.tpot_seconds() + if booking.is_first { terms.wait_seconds } else { 0.0 };
        let prefill = Prefill {
            work: computed.map(|computed| priors.work(tokens, computed)),
            seconds: (took.as_secs_f64() - steps_seconds).max(0.0),
            beside_others: booking.beside_others,
        };
        match unsure_tokens {
            0 => self.speeds.learn_prefill(prefill, self.tpot_seconds()),
            _ => booking.prefill = Some(prefill),
        }
    }

    /// The engine counts so many tokens in a prompt.
    pub(crate) fn counted(&mut self, booking: &Booking, tokens: u32) {
        self.cache.scale.observe(booking.tokens, tokens);
    }

    /// A response has so many tokens by now. That shows the TPOT, and how much memory it takes. `expected`: output tokens
    /// of a typical one.
    pub(crate) fn generated(&mut self, now: Instant, ticket: Ticket, booking: &Booking, tokens: u32, expected: f64) {
        /// Fewer tokens of a stream show little: they may have come in one piece.
        const TOKENS_MIN: u32 = 8;
        self.go_on(now);
        let observation = if booking.streamed {
            self.running.count(ticket, tokens);
            self.running.since_first_token(ticket, tokens, self.work.seen()).filter(|_| tokens >= TOKENS_MIN)
        } else {
            // One that is far shorter than usual has taken most of its time for the prompt.
            self.generated_at_once(now, ticket, booking, tokens)
                .filter(|_| f64::from(tokens) > (expected / 10.0).max(1.0))
        };
        if let Some(observation) = observation {
            self.speeds.learn_step(observation);
        }
    }

    /// Another engine computes the prompt of this request.
    pub(crate) fn relieved(&mut self, now: Instant, ticket: Ticket) {
        if let Some(prompt) = self.waiting.leave(now, ticket) {
            self.begin(now, &Prompt { work: 0, ..prompt });
        }
    }

    /// A request has ended, successfully or not.
    pub(crate) fn ended(&mut self, now: Instant, ticket: Ticket, booking: &Booking, priors: &Priors) {
        if let Some(prefill) = booking.prefill {
            self.fade(now, priors);
            self.speeds.learn_prefill(prefill, self.tpot_seconds());
        }
        if let Some(probe) = &booking.probe {
            self.cache.size.learn(probe);
        }
        self.stepped = Some(now);
        let freed = self.prefixes.remove(ticket);
        self.waiting.leave(now, ticket);
        self.running.go_on(now, &self.speeds.step);
        self.cache.freed.allocate(self.running.end(ticket));
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some((prompt, tokens)) = freed {
            if u64::from(tokens.start) > self.prefixes.common_tokens() {
                self.waiting.recount(&self.prefixes);
            }
            // Output tokens count as allocated when their responses end.
            let in_use = self.held().tokens - self.running.generated();
            self.cache.freed.add(&prompt, tokens, in_use);
        }
        self.presume_first_tokens(now);
    }

    /// Nothing is seen of a response that is not streamed until it ends. So the router does what the engine does: it begins
    /// them in order when they are due, as far as there is room.
    pub(super) fn presume_first_tokens(&mut self, now: Instant) {
        let last = std::mem::replace(&mut self.presumed, now);
        // Nothing shows that an engine which has never responded begins anything.
        while let Some(next) = self.waiting.next_unseen(now).filter(|_| self.stepped.is_some()) {
            let tokens = self.cache.scale.of(next.own_tokens.into()) + SLACK_TOKENS;
            if !self.running.is_idle() && !self.limits.fit(self.held_by_running().with(tokens)) {
                return;
            }
            let Some(begun) = self.waiting.presume_first_token() else { return };
            self.begin(now, &begun);
            // Where requests are rare, that was many steps ago. No engine's steps are shorter than a millisecond.
            let seconds = now.saturating_duration_since(begun.due.max(last)).as_secs_f64();
            self.running.count(begun.ticket, (seconds / self.tpot_seconds().max(1e-3)) as u32);
        }
    }

    /// What a response in one piece shows. Its first token is not seen, so all the time counts, with its own prompt and
    /// those ahead of it. `None` if it may have waited for room.
    fn generated_at_once(
        &mut self,
        now: Instant,
        ticket: Ticket,
        booking: &Booking,
        tokens: u32,
    ) -> Option<Observation> {
        /// Least share of the time that is not for loading cached tokens, whose duration is only predicted.
        const SHARE_MIN: f64 = 0.3;
        let running = self.running.since_first_token(ticket, tokens, 0.0);
        // If prompts are computed faster than was assumed, their queue would otherwise seem to grow forever.
        let was_queued = self.has_begun(now, ticket).is_some();
        if (booking.may_block || was_queued) && self.speeds.regression.is_known() {
            return None;
        }
        let whole = now.saturating_duration_since(booking.routed).as_secs_f64();
        let between = self.running.context_tokens(0.0).midpoint(booking.context_tokens);
        Some(Observation {
            steps: tokens,
            seconds: (whole - booking.terms.fetch_seconds).max(SHARE_MIN * whole),
            context_tokens: running.map_or(between, |running| running.context_tokens),
            work: self.work.predicted() - booking.work_done,
        })
    }

    /// A response has shown that it has begun, and so have those ahead of it. Returns how long its prefill took, if it
    /// was taken to be queued.
    fn has_begun(&mut self, now: Instant, ticket: Ticket) -> Option<Duration> {
        let (took, begun) = self.waiting.first_token(now, ticket)?;
        for prompt in &begun {
            self.begin(now, prompt);
        }
        Some(took)
    }

    /// The response to this prompt begins.
    fn begin(&mut self, now: Instant, prompt: &Prompt) {
        self.go_on(now);
        self.work.begin(prompt.work);
        self.running.begin(prompt.ticket, prompt.tokens, self.work.seen());
    }
}
