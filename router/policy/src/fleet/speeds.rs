//! What answers show of an endpoint's speeds: first tokens how fast it loads cached tokens, the others how long its steps take.
//! For the speed of prompts, see [`batch`](super::batch).

use std::time::{Duration, Instant};

use super::Routed;
use super::endpoint::Endpoint;
use crate::pace::Observation;
use crate::{Priors, Ticket};

impl Endpoint {
    /// A streamed answer has so many tokens by now. That shows how long a step takes, and how much memory it needs.
    pub(super) fn generated(&mut self, now: Instant, ticket: Ticket, tokens: u32) {
        /// Fewer tokens show little: they may have come in one piece.
        const TOKENS_MIN: u32 = 8;
        self.go_on(now);
        self.running.count(ticket, tokens);
        if tokens >= TOKENS_MIN
            && let Some(observation) = self.running.since_first_token(ticket, tokens, self.work.seen())
        {
            self.pace.observe(observation);
        }
    }

    /// The same from an answer in one piece. Its first token is not seen, so all the time counts, with its own prompt and
    /// those ahead of it. That shows little if it is far shorter than the expected `length`, or may have waited for room.
    pub(super) fn generated_at_once(
        &mut self,
        now: Instant,
        ticket: Ticket,
        tokens: u32,
        routed: &Routed,
        length: f64,
    ) {
        /// Least share of the time that is not for loading cached tokens, whose duration is only predicted.
        const SHARE_MIN: f64 = 0.3;
        /// Least part of the expected length, chosen in the simulator.
        const LENGTH_MIN: f64 = 0.1;
        self.go_on(now);
        let may_have_waited = routed.may_block || !self.running.has_run_through(ticket);
        let running = self.running.since_first_token(ticket, tokens, 0.0);
        // If prompts are computed faster than was assumed, their queue would otherwise seem to grow forever.
        self.has_begun(now, ticket);
        if f64::from(tokens) > (LENGTH_MIN * length).max(1.0) && !(may_have_waited && self.pace.is_known()) {
            let whole = now.saturating_duration_since(routed.routed).as_secs_f64();
            let between = self.context_tokens(0.0).midpoint(routed.context_tokens);
            self.pace.observe(Observation {
                steps: tokens,
                seconds: (whole - routed.terms.fetch_seconds).max(SHARE_MIN * whole),
                context_tokens: running.map_or(between, |running| running.context_tokens),
                work: self.work.predicted() - routed.work_done,
            });
        }
    }

    /// Learns from a first token that `took` so long after its turn, and the `whole` time after its routing.
    pub(super) fn learn_loading(&mut self, took: Duration, whole: Duration, routed: &Routed, priors: &Priors) {
        let terms = &routed.terms;
        let rest = Duration::try_from_secs_f64(priors.load_start_ms / 1e3 + terms.prefill_seconds).unwrap_or_default();
        // A load behind a queue is hidden by the wait, and loads from two sources cannot be told apart.
        match (terms.local_tokens, terms.peer_tokens) {
            // Others may overtake a request while it loads, so the time since its routing counts.
            (tokens @ 1.., 0) if routed.alone => self.rates.local.observe(tokens, whole.saturating_sub(rest)),
            // A request that was overtaken took longer than its fetch. It would make links look slower than they are,
            // and leave them idle.
            (0, tokens @ 1..) if routed.alone && routed.links_free && took == whole => {
                self.rates.peer.observe(tokens, took.saturating_sub(rest));
            }
            _ => {}
        }
    }
}
