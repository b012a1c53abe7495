//! State of one endpoint: the requests that were sent there, and its learnt speed.

use std::time::{Duration, Instant};

use super::batch::Batch;
use super::cache_size::CacheSize;
use super::freed::Freed;
use super::held::Held;
use super::lost::Lost;
use super::overflow::Taken;
use super::prefixes::Prefixes;
use super::room::{Demand, Room};
use super::running::Running;
use super::scale::Scale;
use super::seen::{FirstTokens, Seen};
use super::unseen::Preempted;
use super::waiting::{Prompt, WaitingPrompts};
use super::work::Work;
use crate::adapters::Adapters;
use crate::copies::Copies;
use crate::next_step::Phase;
use crate::rate::{Rate, Rates};
use crate::score::Crowding;
use crate::step::{EQUAL, Step};
use crate::{Ask, Beginning, Load, Pace, Priors, Terms, Ticket};

/// What the router knows about an endpoint.
#[derive(Debug)]
pub(super) struct Endpoint {
    /// Learnt speeds, as of `at`.
    pub(super) rates: Rates,
    pub(super) pace: Pace,
    /// Its last first tokens, if more may come with the same step.
    pub(super) batch: Option<Batch>,
    at: Instant,
    /// Duration of its steps and speed of its prefill, as of the last decision.
    pub(super) step: Step,
    pub(super) prefill: Rate,
    /// When a step was last seen to end: a first token came, or an answer ended.
    pub(super) stepped: Option<Instant>,
    /// When a first token last came among prompts whose own are never seen.
    blurred: Option<Instant>,
    pub(super) in_flight: u32,
    pub(super) waiting: WaitingPrompts,
    pub(super) running: Running,
    pub(super) work: Work,
    pub(super) preempted: Preempted,
    /// When it was last [presumed](Endpoint::presume) which answers run.
    pub(super) presumed: Instant,
    pub(super) room: Room,
    pub(super) first_tokens: FirstTokens,
    pub(super) prefixes: Prefixes,
    pub(super) freed: Freed,
    pub(super) cache_size: CacheSize,
    pub(super) lost: Lost,
    pub(super) scale: Scale,
    /// Tokens that were recently copied to its node, although another node had them.
    pub(super) copies: Copies,
    /// Adapters of the requests that the endpoint was sent, including those of other routers.
    pub(super) adapters: Adapters,
    /// Adapter of the last request that this router sent here.
    adapter: Option<u64>,
    /// Last request that this router sent here, for round robin.
    pub(super) last: Option<Ticket>,
    /// Requests of other routers there, as of the last decision.
    others: Load,
    /// When a request was last found to wait for longer than its prompt explains.
    pub(super) late: Option<Instant>,
    /// The endpoint was removed, and is only kept for the requests that it still has.
    pub(super) removed: bool,
}

impl Endpoint {
    /// Memory that a request takes beyond its tokens: a prefix is shared in whole blocks, and the last block is partly
    /// empty. Two of vLLM's blocks of 16 tokens.
    pub(super) const SLACK_TOKENS: f64 = 32.0;
    /// A first token may be late by so many steps before the endpoint counts as full.
    const LATE_STEPS: f64 = 4.0;
    /// The way to an engine's scheduler and back may take so long, however fast its steps are: through the network, and a
    /// server that parses and tokenises for many requests at once.
    pub(super) const LATENCY_SECONDS: f64 = 0.1;

    /// An endpoint without any measurements.
    pub(super) fn new(now: Instant, priors: &Priors) -> Self {
        Self {
            rates: Rates::new(priors),
            pace: Pace::default(),
            batch: None,
            at: now,
            step: priors.step(),
            prefill: Rates::new(priors).prefill,
            stepped: None,
            blurred: None,
            in_flight: 0,
            waiting: WaitingPrompts::new(now),
            running: Running::new(now),
            work: Work::new(now),
            preempted: Preempted::default(),
            presumed: now,
            room: Room::default(),
            first_tokens: FirstTokens::default(),
            prefixes: Prefixes::default(),
            freed: Freed::default(),
            cache_size: CacheSize::default(),
            lost: Lost::default(),
            scale: Scale::default(),
            copies: Copies::default(),
            adapters: Adapters::default(),
            adapter: None,
            last: None,
            others: Load::default(),
            late: None,
            removed: false,
        }
    }

    /// Lets time pass until now. `others`: requests of other routers there.
    pub(super) fn advance(&mut self, now: Instant, others: Load, priors: &Priors) {
        self.fade(now, priors);
        self.learn_last_batch(now);
        self.others = others;
        let requests = f64::from(others.in_flight.saturating_sub(others.waiting));
        let tokens = others.held_tokens as f64 * requests / f64::from(others.in_flight.max(1));
        self.go_on(now);
        self.running.beside(Held { requests, tokens });
        self.work.beside(others.work_per_second);
        self.presume(now);
        self.waiting.beside(others.wait_seconds);
        // The first tokens of other routers prove what fits, too. A limit that was learnt by mistake would otherwise last:
        // they keep the endpoint above it, and this router never tries it again.
        if others.in_flight > 0 && others.waiting == 0 && self.waiting.count() == 0 && self.first_tokens.are_seen() {
            self.first_tokens.came(now, self.held_by_running());
        }
        // Until its answers have shown its speed, the predictions are too uncertain.
        if self.waiting.count() > 0 && self.pace.is_known() && !self.running.is_idle() {
            self.find_late(now);
        }
    }

    /// Lets answers and prompts go on until now.
    pub(super) fn go_on(&mut self, now: Instant) {
        self.running.go_on(now, &self.step);
        self.work.go_on(now, self.prefill.tokens_per_second());
    }

    /// Takes the speeds that follow from comparing it with the other endpoints.
    pub(super) fn set_speeds(&mut self, step: Step, prefill: Rate) {
        self.step = step;
        if (prefill.tokens_per_second() / self.prefill.tokens_per_second() - 1.0).abs() > EQUAL {
            self.waiting.predict_anew(self.step_seconds(), &prefill);
        }
        self.prefill = prefill;
    }

    /// Whether its learnt speed of prompts is too rough to tell it from other endpoints: the time for prompts that are not
    /// streamed is only predicted, and counts for their neighbours if that is wrong.
    pub(super) fn is_blurred(&self, now: Instant) -> bool {
        /// About as long as a measurement counts at a busy endpoint.
        const WITHIN: Duration = Duration::from_secs(10);
        self.blurred.is_some_and(|at| now.saturating_duration_since(at) < WITHIN)
    }

    /// Time by which a first token may be late without any fault of the endpoint.
    pub(super) fn tolerated_seconds(&self) -> f64 {
        Self::LATE_STEPS * self.step_seconds() + Self::LATENCY_SECONDS
    }

    /// Takes note if the next first token is later than the prompts there explain.
    fn find_late(&mut self, now: Instant) {
        let tolerated = Duration::try_from_secs_f64(self.tolerated_seconds()).unwrap_or(Duration::MAX);
        let Some(late) = self.waiting.late(now, tolerated) else { return };
        self.late = Some(now);
        let running = self.held_by_running();
        let wanted = running.with(self.scale.of(late.own_tokens.into()));
        if !self.room.is_nearly_full(wanted) {
            self.first_tokens.missed(now, running, wanted);
        }
    }

    /// Tokens of context that run there. `typical`: those of a request, if only other routers have any there.
    pub(super) fn context_tokens(&self, typical: f64) -> f64 {
        self.running.context_tokens(typical)
    }

    /// Tokens of the answers that run there, so far.
    pub(super) fn generated_tokens(&self) -> f64 {
        self.running.generated()
    }

    /// The same, with those that were preempted.
    fn generated_by_all(&self) -> f64 {
        self.running.generated() + self.preempted.generated()
    }

    /// Duration of a step with what runs there.
    pub(super) fn step_seconds(&self) -> f64 {
        self.step.seconds(self.context_tokens(0.0))
    }

    /// How far its step has got; `None` if it is idle. `last_token`: as in [`Candidate`](crate::Candidate).
    pub(super) fn phase(&self, now: Instant, last_token: Option<Instant>) -> Option<Phase> {
        if self.in_flight == 0 && self.others.in_flight == 0 {
            return None;
        }
        let step_seconds = self.step_seconds();
        let since = self.stepped.max(last_token).map(|began| now.saturating_duration_since(began).as_secs_f64());
        let left_seconds = since.map(|since| step_seconds - since).filter(|left| *left > 0.0);
        Some(Phase { step_seconds, left_seconds })
    }

    /// All requests there, including those of other routers.
    fn held(&self) -> Held {
        let requests = f64::from(self.in_flight) + f64::from(self.others.in_flight);
        let prompts = self.scale.of(self.prefixes.tokens() as f64);
        let tokens = prompts + self.generated_by_all() + self.others.held_tokens as f64;
        Held { requests, tokens: tokens + Self::SLACK_TOKENS * requests }
    }

    /// The KV memory that they take. `length`: of an answer. Lengths vary so much that one which has run for a while has
    /// about as much left as a new one.
    pub(super) fn taken(&self, length: f64) -> Taken {
        let Held { requests, tokens } = self.held();
        Taken { tokens, generated: self.generated_by_all(), growth: requests * length }
    }

    /// Those of them that run.
    pub(super) fn held_by_running(&self) -> Held {
        let Held { requests, tokens } = self.held();
        let running = self.running.requests();
        let Load { held_tokens, waiting, in_flight, .. } = self.others;
        let of_others = held_tokens as f64 * f64::from(waiting) / f64::from(in_flight.max(1));
        let own = self.scale.of(self.waiting.own_tokens()) + self.preempted.tokens();
        let waiting = own + of_others + Self::SLACK_TOKENS * (requests - running);
        Held { requests: running, tokens: (tokens - waiting).max(0.0) }
    }

    /// How crowded it would be with a request whose prompt needs memory for `own_tokens`. `length`: of an answer.
    pub(super) fn crowding(&self, own_tokens: u32, length: f64, all: &Seen) -> Crowding {
        let added_tokens = self.scale.of(own_tokens.into());
        let held = self.held().with(added_tokens);
        let prompt_tokens = self.scale.of(match self.in_flight {
            0 => own_tokens.into(),
            count => self.prefixes.own_tokens() as f64 / f64::from(count),
        });
        let demand = Demand { held, added_tokens, running: self.held_by_running(), prompt_tokens, length };
        self.room.crowding(demand, &self.first_tokens.seen, all)
    }

    /// Books a request that is routed here. `reported`: as in [`Candidate`](crate::Candidate). Returns whether its prefill
    /// can begin at once.
    pub(super) fn book(
        &mut self,
        now: Instant,
        ticket: Ticket,
        ask: &Ask,
        terms: &Terms,
        reported: bool,
        priors: &Priors,
    ) -> bool {
        self.adapter = ask.adapter;
        if let Some(adapter) = ask.adapter {
            self.adapters.sent(adapter);
        }
        self.last = Some(ticket);
        self.in_flight += 1;
        let own_tokens = self.prefixes.add(ticket, ask);
        let Terms { computed_tokens, prefill_seconds, fetch_seconds, .. } = *terms;
        let due = Duration::from_secs_f64(self.waiting.least_seconds(now).max(fetch_seconds) + prefill_seconds);
        // Of a guess, only what other requests there have in common with it is sure to be cached.
        let guessed_tokens = if reported { 0 } else { own_tokens.saturating_sub(computed_tokens) };
        let work = priors.work(ask.tokens, computed_tokens);
        let prompt = Prompt {
            ticket,
            tokens: ask.tokens,
            own_tokens,
            computed_tokens,
            work,
            prefill_seconds,
            adapter_seconds: terms.adapter_seconds,
            computing_seconds: terms.adapter_seconds + self.prefill.seconds_for(work),
            evicted_seconds: self.prefill.seconds_for(priors.work(ask.tokens, guessed_tokens)),
            beginning: if terms.peer_tokens == 0 { ask.beginning.clone() } else { Beginning::default() },
            streamed: ask.streamed,
            loaded: now + Duration::from_secs_f64(fetch_seconds),
            due: now + due,
        };
        let new_tokens = computed_tokens + terms.local_tokens + terms.peer_tokens;
        self.freed.allocate(self.scale.of(new_tokens.into()));
        let reused = ask.tokens.saturating_sub(own_tokens)..ask.tokens.saturating_sub(new_tokens);
        self.freed.reuse(&ask.beginning, reused, self.scale.of(1.0));
        self.work.send(work);
        let alone = self.waiting.add(now, prompt);
        self.waiting.beside(self.others.wait_seconds);
        alone
    }

    /// Handles the first token of a request. Returns how long its prefill took, if it was awaited.
    pub(super) fn first_token(&mut self, now: Instant, ticket: Ticket) -> Option<Duration> {
        self.stepped = Some(now);
        if self.waiting.has_unseen() {
            self.blurred = Some(now);
        }
        let took = self.has_begun(now, ticket)?;
        self.resume_before(ticket);
        self.first_tokens.came(now, self.held_by_running());
        Some(took)
    }

    /// An answer has shown that it has begun, and so have those ahead of it. Returns how long its prefill took, if it
    /// was taken to wait.
    pub(super) fn has_begun(&mut self, now: Instant, ticket: Ticket) -> Option<Duration> {
        let (took, begun) = self.waiting.first_token(now, ticket)?;
        for prompt in &begun {
            self.begin(now, prompt);
        }
        Some(took)
    }

    /// Another endpoint computes the prompt of this request.
    pub(super) fn relieved(&mut self, now: Instant, ticket: Ticket) {
        if let Some(prompt) = self.waiting.leave(now, ticket) {
            self.begin(now, &Prompt { work: 0, ..prompt });
        }
    }

    /// The answer to this prompt begins.
    pub(super) fn begin(&mut self, now: Instant, prompt: &Prompt) {
        self.go_on(now);
        self.work.begin(prompt.work);
        if !prompt.streamed {
            self.running.delay(self.prefill.seconds_for(prompt.work));
        }
        let unseen_tokens = (!prompt.streamed).then(|| self.scale.of(prompt.own_tokens.into()));
        self.running.begin(prompt.ticket, prompt.tokens, self.work.seen(), unseen_tokens);
    }

    /// Removes a request that has ended.
    pub(super) fn ended(&mut self, now: Instant, ticket: Ticket) {
        self.stepped = Some(now);
        let freed = self.prefixes.remove(ticket);
        self.waiting.leave(now, ticket);
        self.running.go_on(now, &self.step);
        self.freed.allocate(self.running.end(ticket) + self.preempted.end(ticket));
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some((prompt, tokens)) = freed {
            if u64::from(tokens.start) > self.prefixes.common_tokens() {
                self.waiting.recount(&self.prefixes);
            }
            // What running answers have generated is allocated when they end.
            self.freed.add(&prompt, tokens, self.held().tokens - self.running.generated());
        }
        self.presume(now);
    }

    /// This router's load there. `elsewhere`: its prompts at another endpoint, if any has some.
    pub(super) fn load(&self, now: Instant, elsewhere: Option<&Prefixes>) -> Load {
        let tokens = elsewhere.map_or(self.prefixes.own_tokens(), |elsewhere| self.prefixes.tokens_beside(elsewhere));
        Load {
            in_flight: self.in_flight,
            waiting: self.waiting.count().saturating_add(self.preempted.count()),
            wait_seconds: self.waiting.seconds(now),
            least_wait_seconds: self.waiting.least_seconds(now),
            adapter: self.adapter,
            held_tokens: (self.scale.of(tokens as f64) + self.generated_by_all()) as u64,
            work_per_second: self.work.own_per_second(),
        }
    }

    /// Ages the learnt speeds until now.
    pub(super) fn fade(&mut self, now: Instant, priors: &Priors) {
        /// Speeds fade in minutes: each decision need not do that for every endpoint.
        const AT_ONCE: Duration = Duration::from_millis(10);
        let elapsed = now.saturating_duration_since(self.at);
        if elapsed >= AT_ONCE {
            self.rates.fade(elapsed, priors);
            self.pace.fade(elapsed);
            self.cache_size.fade(elapsed);
            self.lost.fade(elapsed);
            self.work.fade(elapsed);
            self.at = now;
        }
    }
}
