//! The state of one engine: the requests that were sent there, and what their responses have shown.

mod responses;

use std::time::{Duration, Instant};

use super::EngineEstimate;
use super::adapters::Adapters;
use super::booking::Booking;
use super::cache_guess::{CacheGuess, Lookup};
use super::cache_size::CacheSize;
use super::copies::Copies;
use super::ewma::DecayingSum;
use super::held::Held;
use super::limits::Limits;
use super::median::Median;
use super::prefixes::Prefixes;
use super::running::Running;
use super::seen::Seen;
use super::speeds::{CommonSpeeds, Speeds, tolerated_seconds};
use super::step::EQUAL;
use super::waiting::{Prompt, WaitingPrompts};
use super::work::Work;
use crate::score::PrefixMatch;
use crate::{Ask, Beginning, Candidate, ComingPrompt, Considered, Load, Overlap, Priors, Ticket};

/// Memory that a request takes beyond its tokens: a prefix is shared in whole blocks, and the last block is partly empty.
/// Two of vLLM's blocks of 16 tokens.
const SLACK_TOKENS: f64 = 32.0;

/// What the router knows about an engine.
#[derive(Debug)]
pub(crate) struct EngineState {
    /// This router's requests: all of them, those without a first token, and those with one.
    prefixes: Prefixes,
    waiting: WaitingPrompts,
    running: Running,
    in_flight: u32,
    /// Requests of other routers, as of the last decision.
    others: Load,
    work: Work,
    speeds: Speeds,
    ttft_error: Median<15>,
    limits: Limits,
    cache: CacheGuess,
    copies: Copies,
    adapters: Adapters,
    /// Ticket and adapter of the last request that this router sent here.
    last: Option<(Ticket, Option<u64>)>,
    /// When a step was last seen to end: a first token came, or a response ended.
    stepped: Option<Instant>,
    /// When the estimates were last aged, and when it was last presumed which responses have begun.
    faded: Instant,
    presumed: Instant,
    /// When a request was last found to wait for longer than its prompt explains.
    pub(crate) late: Option<Instant>,
    /// Mean seconds that its latest requests spent on contexts that were evicted soon after their last use.
    pub(crate) recompute_seconds: DecayingSum<60>,
    /// The endpoint was removed, and is only kept for the requests that it still has.
    pub(crate) removed: bool,
}

/// What the engines of a model have shown together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Common {
    speeds: CommonSpeeds,
    seen: Seen,
    cache_size: CacheSize,
    mean_in_flight: f64,
    /// The engines' tokens for one of the router's. A new prompt is equally long at all of them.
    mean_scale: f64,
}

impl Common {
    pub(crate) fn of<'e>(all: impl Iterator<Item = &'e EngineState> + Clone, priors: &Priors) -> Self {
        let has_stepped = all.clone().any(|one| one.stepped.is_some());
        let is_shared = all.clone().any(|one| one.others.in_flight > 0);
        let in_flight: f64 = all.clone().map(|one| one.held().requests).sum();
        let count = all.clone().count().max(1) as f64;
        Self {
            speeds: CommonSpeeds::of(all.clone().map(|one| &one.speeds), has_stepped, is_shared, priors),
            seen: Seen::at_any(all.clone().map(|one| &one.limits.first_tokens.seen)),
            cache_size: CacheSize::of_all(all.clone().map(|one| one.cache.size)),
            mean_in_flight: in_flight / count,
            mean_scale: all.map(|one| one.cache.scale.of(1.0)).sum::<f64>() / count,
        }
    }
}

impl EngineState {
    /// An engine without any measurements.
    pub(crate) fn new(now: Instant, priors: &Priors) -> Self {
        Self {
            prefixes: Prefixes::default(),
            waiting: WaitingPrompts::new(now),
            running: Running::new(now),
            in_flight: 0,
            others: Load::default(),
            work: Work::new(now),
            speeds: Speeds::new(priors),
            ttft_error: Median::default(),
            limits: Limits::default(),
            cache: CacheGuess::default(),
            copies: Copies::default(),
            adapters: Adapters::default(),
            last: None,
            stepped: None,
            faded: now,
            presumed: now,
            late: None,
            recompute_seconds: DecayingSum::default(),
            removed: false,
        }
    }

    /// Lets time pass until now. `others`: requests of other routers there.
    pub(crate) fn advance(&mut self, now: Instant, others: Load, priors: &Priors) {
        self.fade(now, priors);
        self.others = others;
        let requests = f64::from(others.in_flight.saturating_sub(others.waiting));
        let tokens = others.held_tokens as f64 * requests / f64::from(others.in_flight.max(1));
        self.go_on(now);
        self.running.beside(Held { requests, tokens });
        self.work.beside(others.work_per_second);
        self.presume_first_tokens(now);
        self.waiting.beside(others.wait_seconds);
        // The first tokens of other routers prove what fits, too. A limit that was learnt by mistake would otherwise last:
        // they keep the engine above it, and this router never tries it again.
        let none_waits = others.waiting == 0 && self.waiting.count() == 0;
        if others.in_flight > 0 && none_waits && self.limits.first_tokens.are_seen() {
            self.limits.first_tokens.came(now, self.held_by_running());
        }
        // Until its responses have shown its speed, the predictions are too uncertain.
        if self.waiting.count() > 0 && self.speeds.regression.is_known() && !self.running.is_idle() {
            self.find_late(now);
        }
    }

    /// Takes the limits that the engine tells, and the speeds that follow from comparing it with the others.
    pub(crate) fn compare(&mut self, candidate: &Candidate<'_>, common: &Common, priors: &Priors) {
        let before = self.speeds.prefill.tokens_per_second();
        self.speeds.compare(&common.speeds, priors);
        if (self.speeds.prefill.tokens_per_second() / before - 1.0).abs() > EQUAL {
            self.waiting.predict_anew(self.tpot_seconds(), &self.speeds.prefill);
        }
        let most_tokens = self.limits.first_tokens.seen.most_tokens();
        self.limits.batch_limit = candidate.places;
        self.limits.memory_tokens = match candidate.memory_tokens {
            0 => self.cache.size.tokens(&common.cache_size).map(|tokens| tokens.max(most_tokens)),
            told => Some(told as f64),
        };
    }

    /// Its record. `candidate`: `None` outside a decision. `prompt_tokens`: those of a typical request.
    pub(crate) fn estimate(
        &self,
        now: Instant,
        candidate: Option<&Candidate<'_>>,
        prompt_tokens: u32,
        common: &Common,
    ) -> EngineEstimate {
        let held = self.held();
        let running = self.held_by_running();
        let (batch_limit, kv_capacity_tokens) = self.limits.known(&common.seen);
        let risk = || common.seen.unseen_wait(held.requests, common.mean_in_flight);
        let tpot_seconds = self.speeds.step.seconds(self.running.context_tokens(prompt_tokens.into()));
        let own_tokens = || self.cache.scale.of(self.prefixes.own_tokens() as f64 / f64::from(self.in_flight));
        let told_peer_rate = candidate.and_then(|candidate| candidate.peer_tokens_per_second);
        EngineEstimate {
            running: running.requests as u32,
            queued: self.waiting.count().saturating_add(self.others.waiting),
            batch_limit,
            batch_limit_risk: if self.limits.batch_limit.is_none() { risk() } else { 0.0 },
            kv_capacity_tokens,
            kv_usage: kv_capacity_tokens.map_or(0.0, |capacity| running.tokens / capacity),
            kv_tokens: held.tokens,
            kv_tokens_per_request: (self.in_flight > 0).then(own_tokens),
            next_step_seconds: self.next_step_seconds(now, candidate.and_then(|candidate| candidate.last_token)),
            queue_seconds: self.waiting.seconds(now) + self.others.wait_seconds,
            prefill_tokens_per_second: self.speeds.prefill.tokens_per_second(),
            local_tokens_per_second: self.speeds.measured.local.tokens_per_second(),
            peer_tokens_per_second: told_peer_rate.unwrap_or(self.speeds.measured.peer.tokens_per_second()),
            tpot_seconds,
            tpot_seconds_per_context_token: self.speeds.step.per_context_token,
            copy_pressure: self.copies.weight(now, candidate.map_or(0, |candidate| candidate.tier_tokens)),
            ttft_error_seconds: self.ttft_error.get(),
        }
    }

    /// What the engine itself has of a prompt, or will have computed by the request's turn.
    pub(crate) fn find(&self, ask: &Ask, candidate: &Candidate<'_>, common: &Common) -> PrefixMatch {
        let shared_tokens = self.prefixes.shared_tokens(ask);
        let lookup = Lookup { ask, candidate, shared_tokens, output_tokens: self.running.generated() };
        let cached = self.cache.cached_tokens(lookup, self.limits.memory_tokens, &common.cache_size);
        // A guess includes the prompts that wait there, unless the engine was found to keep nothing.
        let most = if candidate.reported { shared_tokens } else { shared_tokens.min(candidate.device_tokens) };
        let coming = if most > 0 { self.waiting.coming(&ask.beginning).min(most) } else { 0 };
        PrefixMatch {
            overlap: Overlap { device_tokens: cached.max(coming), ..Overlap::default() },
            guessed_tokens: cached.max(coming),
            shared_tokens,
            added_kv_tokens: common.mean_scale * f64::from(ask.tokens - shared_tokens),
            evicts: !self.cache.freed.is_unused(ask.tokens, self.limits.memory_tokens.unwrap_or(0.0) as u64),
            adapter_seconds: ask.adapter.map_or(0.0, |adapter| self.adapters.load_seconds(adapter)),
            link_seconds: 0.0,
        }
    }

    /// Books a request that is routed here.
    pub(crate) fn book(
        &mut self,
        now: Instant,
        ticket: Ticket,
        ask: &Ask,
        (candidate, picked): (&Candidate<'_>, &Considered),
        priors: &Priors,
    ) -> Booking {
        /// Share of its own prefill from which other routers' prompts would make the engine look slower than the rest.
        const BLURS: f64 = 0.2;
        let Considered { terms, estimate, overlap, .. } = picked;
        let shared_tokens = self.prefixes.shared_tokens(ask);
        let context_tokens = self.running.context_tokens(ask.tokens.into()) + f64::from(ask.tokens);
        let prefill = self.speeds.prefill;
        let seconds_for = |tokens| prefill.seconds_for(priors.work(ask.tokens, tokens));
        let lookup = Lookup { ask, candidate, shared_tokens, output_tokens: self.running.generated() };
        let probe = self.cache.probe(lookup, seconds_for, self.tpot_seconds()).filter(|_| priors.learn);
        if candidate.tier_tokens > 0 {
            self.copies.add(now, overlap.copied_tokens());
        }
        self.sent_adapter(ask.adapter);
        self.last = Some((ticket, ask.adapter));
        self.in_flight += 1;
        let own_tokens = self.prefixes.add(ticket, ask);
        let due_seconds = self.waiting.least_seconds(now).max(terms.fetch_seconds) + terms.prefill_seconds;
        // Of a guess, only what other requests there have in common with it is sure to be cached.
        let guessed_tokens = if candidate.reported { 0 } else { own_tokens.saturating_sub(terms.computed_tokens) };
        let work = priors.work(ask.tokens, terms.computed_tokens);
        let prompt = Prompt {
            ticket,
            tokens: ask.tokens,
            own_tokens,
            computed_tokens: terms.computed_tokens,
            work,
            prefill_seconds: terms.prefill_seconds,
            adapter_seconds: terms.adapter_seconds,
            computing_seconds: terms.compute_seconds,
            evicted_seconds: seconds_for(guessed_tokens),
            beginning: if terms.peer_tokens == 0 { ask.beginning.clone() } else { Beginning::default() },
            streamed: ask.streamed,
            loaded: now + Duration::from_secs_f64(terms.fetch_seconds),
            due: now + Duration::from_secs_f64(due_seconds),
        };
        let new_tokens = terms.computed_tokens + terms.local_tokens + terms.peer_tokens;
        self.cache.freed.allocate(self.cache.scale.of(new_tokens.into()));
        let reused = ask.tokens.saturating_sub(own_tokens)..ask.tokens.saturating_sub(new_tokens);
        self.cache.freed.reuse(&ask.beginning, reused, self.cache.scale.of(1.0));
        self.work.send(work);
        let is_first = self.waiting.add(now, prompt);
        self.waiting.beside(self.others.wait_seconds);
        Booking {
            endpoint: picked.endpoint.clone(),
            space: ask.beginning.space(),
            terms: *terms,
            tokens: ask.tokens,
            shared_tokens,
            streamed: ask.streamed,
            routed: now,
            is_first,
            beside_others: picked.in_flight > 0,
            links_free: true,
            behind_others: self.others.waiting > 0 || self.others.wait_seconds > BLURS * terms.prefill_seconds,
            may_block: estimate.batch_limit.is_some_and(|limit| picked.in_flight >= limit) || terms.kv_demand > 0.95,
            context_tokens,
            work_done: self.work.predicted(),
            prefill: None,
            probe,
        }
    }

    /// Some router has sent it a request for this adapter.
    pub(crate) fn sent_adapter(&mut self, adapter: Option<u64>) {
        if let Some(adapter) = adapter {
            self.adapters.sent(adapter);
        }
    }

    /// The last request that this router sent there.
    pub(crate) fn last_ticket(&self) -> Option<Ticket> {
        self.last.map(|(ticket, _)| ticket)
    }

    /// Requests of this router there, and those of them that have no first token.
    pub(crate) fn own_requests(&self) -> (u32, u32) {
        (self.in_flight, self.waiting.count())
    }

    /// The prefill rate that its own first tokens have shown, in tokens a second.
    pub(crate) fn measured_prefill(&self) -> f64 {
        self.speeds.measured.prefill.tokens_per_second()
    }

    /// Whether the prefill rate of its last record is more than an assumption.
    pub(crate) fn is_prefill_known(&self) -> bool {
        self.speeds.is_prefill_known
    }

    /// Seconds of a step in which it reads the weights of the model.
    pub(crate) fn base_step_seconds(&self) -> f64 {
        self.speeds.step.base
    }

    /// Seconds that a request that came now would wait at least for this router's prompts.
    pub(crate) fn least_wait_seconds(&self, now: Instant) -> f64 {
        self.waiting.least_seconds(now)
    }

    /// This router's load there.
    pub(crate) fn load(&self, now: Instant) -> Load {
        Load {
            in_flight: self.in_flight,
            waiting: self.waiting.count(),
            wait_seconds: self.waiting.seconds(now),
            least_wait_seconds: self.waiting.least_seconds(now),
            adapter: self.last.and_then(|(_, adapter)| adapter),
            held_tokens: (self.cache.scale.of(self.prefixes.own_tokens() as f64) + self.running.generated()) as u64,
            work_per_second: self.work.own_per_second(),
        }
    }

    /// The queued prompts from this ticket on that are worth telling other routers, with the time when each is due.
    pub(crate) fn coming_from(&self, from: Ticket) -> impl Iterator<Item = (Ticket, Instant, &Beginning)> {
        let long = self.waiting.since(from).filter(|prompt| prompt.computed_tokens >= ComingPrompt::TOKENS_MIN);
        let known = long.filter(|prompt| !prompt.beginning.chunks().is_empty());
        known.map(|prompt| (prompt.ticket, prompt.due, &prompt.beginning))
    }

    /// Seconds to compute those tokens of a prompt after the `cached` ones that the engine had, and evicted soon after
    /// their last use; times the chance that a reserve of memory would have kept them.
    pub(crate) fn evicted_seconds(
        &self,
        ask: &Ask,
        candidate: &Candidate<'_>,
        cached: u32,
        priors: &Priors,
    ) -> Option<f64> {
        let memory = self.limits.memory_tokens?;
        // What an engine was sent does not count if it was found to keep nothing.
        let had = if candidate.reported { ask.tokens } else { candidate.device_tokens };
        let (tokens, [in_use, allocated]) = self.cache.freed.find(&ask.beginning, cached..had)?;
        // No reserve would have kept it after a long pause, or if it was lost although there was memory to spare.
        let chance = if in_use + allocated > memory / 2.0 { 1.0 - allocated / memory } else { 0.0 };
        Some(chance * self.speeds.prefill.seconds_for(priors.work(tokens, tokens - cached)))
    }

    /// An engine takes in requests only between two steps, and has planned the next one before a step ends, as vLLM 0.32
    /// and SGLang 0.5 do on GPUs. Each step ends with a token for every stream, which shows how much of it is left.
    fn next_step_seconds(&self, now: Instant, last_token: Option<Instant>) -> f64 {
        /// With less left of a step, a request is still on its way when the next one is planned.
        const LEAD_SECONDS: f64 = 0.003;
        if self.in_flight == 0 && self.others.in_flight == 0 {
            return 0.0;
        }
        let step = self.tpot_seconds();
        let since = self.stepped.max(last_token).map(|began| now.saturating_duration_since(began).as_secs_f64());
        let left = since.map(|since| step - since).filter(|left| *left > 0.0);
        left.map_or(1.5 * step, |left| left + if left < LEAD_SECONDS { 2.0 * step } else { step })
    }

    /// Takes note if the next first token is later than the prompts there explain.
    fn find_late(&mut self, now: Instant) {
        let tolerated = Duration::try_from_secs_f64(tolerated_seconds(self.tpot_seconds())).unwrap_or(Duration::MAX);
        let Some(late) = self.waiting.late(now, tolerated) else { return };
        self.late = Some(now);
        let running = self.held_by_running();
        let wanted = running.with(self.cache.scale.of(late.own_tokens.into()));
        self.limits.missed(now, running, wanted);
    }

    /// Lets decoding and prefill go on until now.
    fn go_on(&mut self, now: Instant) {
        self.running.go_on(now, &self.speeds.step);
        self.work.go_on(now, self.speeds.prefill.tokens_per_second());
    }

    /// Ages what was learnt until now.
    fn fade(&mut self, now: Instant, priors: &Priors) {
        let elapsed = now.saturating_duration_since(self.faded);
        // Speeds fade in minutes: each decision need not do that for every engine.
        if elapsed >= Duration::from_millis(10) {
            self.speeds.fade(elapsed, priors);
            self.cache.size.fade(elapsed);
            self.faded = now;
        }
    }

    fn tpot_seconds(&self) -> f64 {
        self.speeds.step.seconds(self.running.context_tokens(0.0))
    }

    /// All requests there, including those of other routers.
    fn held(&self) -> Held {
        let requests = f64::from(self.in_flight) + f64::from(self.others.in_flight);
        let prompts = self.cache.scale.of(self.prefixes.tokens() as f64);
        let tokens = prompts + self.running.generated() + self.others.held_tokens as f64;
        Held { requests, tokens: tokens + SLACK_TOKENS * requests }
    }

    /// Those of them that run.
    fn held_by_running(&self) -> Held {
        let Held { requests, tokens } = self.held();
        let running = self.running.requests();
        let Load { held_tokens, waiting, in_flight, .. } = self.others;
        let of_others = held_tokens as f64 * f64::from(waiting) / f64::from(in_flight.max(1));
        let queued = self.cache.scale.of(self.waiting.own_tokens()) + of_others + SLACK_TOKENS * (requests - running);
        Held { requests: running, tokens: (tokens - queued).max(0.0) }
    }
}
