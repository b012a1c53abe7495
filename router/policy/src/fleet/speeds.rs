//! What answers show of an endpoint's speeds: first tokens how fast it computes and loads prompts, the others how long its
//! steps take.

use std::time::{Duration, Instant};

use super::Routed;
use super::endpoint::Endpoint;
use crate::pace::Observation;
use crate::{Priors, Ticket};

/// Measurement of an endpoint's speed, from a first token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Prefill {
    /// Time since the request's turn came, or since it was routed if that was later.
    pub(super) took: Duration,
    /// Time since the request was routed.
    pub(super) whole: Duration,
    /// Least and most tokens that may have been computed.
    pub(super) computed: [u32; 2],
}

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
        self.go_on(now);
        let may_have_waited = routed.may_block || !self.running.has_run_through(ticket);
        let running = self.running.since_first_token(ticket, tokens, 0.0);
        // If prompts are computed faster than was assumed, their queue would otherwise seem to grow forever.
        self.has_begun(now, ticket);
        if f64::from(tokens) > (length / 10.0).max(1.0) && !(may_have_waited && self.pace.is_known()) {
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

    /// Learns from the first token of a request.
    pub(super) fn learn(&mut self, prefill: Prefill, routed: &Routed, priors: &Priors) {
        let Prefill { took, whole, computed } = prefill;
        let terms = &routed.terms;
        let loading = |took| beyond(took, priors.load_start_ms / 1e3 + terms.prefill_seconds);
        match (terms.local_tokens, terms.peer_tokens) {
            (0, 0) if !routed.may_block => {
                // Its own step, and on average half of one that was under way.
                let steps = if routed.alone && routed.beside_others { 1.5 } else { 1.0 };
                let work = computed.map(|tokens| priors.work(routed.tokens, tokens));
                self.learn_computing(work, beyond(took, steps * self.step_seconds()), routed.beside_others);
            }
            // A load behind a queue is hidden by the wait, and loads from two sources cannot be told apart. Others may
            // overtake a request while it loads, so the time since its routing counts.
            (tokens @ 1.., 0) if routed.alone => self.rates.local.observe(tokens, loading(whole)),
            // A request that was overtaken took longer than its fetch. It would make links look slower than they are,
            // and leave them idle.
            (0, tokens @ 1..) if routed.alone && routed.links_free && took == whole => {
                self.rates.peer.observe(tokens, loading(took));
            }
            _ => {}
        }
    }

    /// Learns from a prompt whose [work](Priors::work) was between `least` and `most`. If the time that it `took` is
    /// consistent with the current rate, nothing changes.
    fn learn_computing(&mut self, [least, most]: [u32; 2], took: Duration, beside_others: bool) {
        let seconds = took.as_secs_f64();
        let work = match [least, most].map(|work| self.rates.prefill.seconds_for(work)) {
            [soonest, _] if seconds <= soonest => least,
            [_, latest] if seconds >= latest => most,
            _ => return,
        };
        // When a first token comes depends on the steps around it, which would drown less than a step of computing.
        let step = self.step_seconds();
        if self.prefill.seconds_for(work) >= step || seconds > Self::LATE_STEPS * step {
            self.rates.prefill.observe(work, if beside_others { self.credible(took, work) } else { took });
        }
    }

    /// The time that so much work `took` beside other requests, as far as it counts. It may have been a wait at a limit that
    /// is not known yet. If that counted as computing, the next wait would not seem late, and the limit would stay unknown.
    fn credible(&self, took: Duration, work: u32) -> Duration {
        /// Most by which a prompt counts as slower than predicted. An endpoint that is slower shows it with several.
        const SLOWDOWN_MAX: f64 = 3.0;
        /// So many seconds count in any case: a wait for room lasts longer, and a prompt of another router about as long.
        const SECONDS_MIN: f64 = 0.25;
        let most = (SLOWDOWN_MAX * self.prefill.seconds_for(work)).max(SECONDS_MIN);
        Duration::try_from_secs_f64(most).map_or(took, |most| took.min(most))
    }
}

fn beyond(took: Duration, seconds: f64) -> Duration {
    took.saturating_sub(Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or_default())
}
