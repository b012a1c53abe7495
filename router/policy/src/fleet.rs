//! The router's knowledge of its endpoints: what it sent to each, and how fast their first tokens came.
//!
//! [`Fleet::decide`] books a request at an endpoint. The caller then reports the request's first token, how many tokens
//! its answer has, and its end. The fleet learns from all of them.

mod batch;
mod cache_size;
mod decide;
mod endpoint;
mod evictions;
mod freed;
mod hand_over;
mod held;
mod hold;
mod lost;
mod overflow;
mod prefixes;
mod reserve;
mod room;
mod running;
mod scale;
mod scattered;
mod seen;
mod speeds;
mod unseen;
mod waiting;
mod work;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use weft_types::EndpointId;

use self::batch::Batch;
use self::cache_size::Probe;
use self::endpoint::Endpoint;
use self::waiting::Prompt;
use crate::by_name::ByName;
use crate::coming::Coming;
use crate::lengths::Lengths;
use crate::links::Links;
use crate::next_step::{MissedSteps, Phase};
use crate::other_routers::OtherRouters;
use crate::popular::Popular;
use crate::{ComingPrompt, Load, Pace, Policy, Priors, Terms, Ticket};

/// All endpoints of one router, with the requests routed to them. Time is always passed in by the caller.
#[derive(Debug)]
pub struct Fleet {
    policy: Policy,
    priors: Priors,
    endpoints: ByName<Endpoint>,
    /// Boxed, since the map moves its entries.
    requests: BTreeMap<Ticket, Box<Routed>>,
    next_ticket: u64,
    links: Links,
    other_routers: OtherRouters,
    coming: Coming,
    lengths: Lengths,
    popular: Popular,
    missed_steps: MissedSteps,
    /// When a request last waited at an endpoint for longer than its prompt explains, or took memory that is reserved.
    crowded: Option<Instant>,
    reserve_within: Duration,
}

/// An endpoint, as shown to operators.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EndpointView {
    /// Name of the endpoint.
    pub endpoint: EndpointId,
    /// Requests that the endpoint is answering.
    pub in_flight: u32,
    /// Requests of these that have no first token yet.
    pub waiting: u32,
    /// Learnt speed of prefill, in tokens a second.
    pub prefill_tokens_per_second: f64,
    /// Learnt speed of loads from its node's tiers, in tokens a second.
    pub local_tokens_per_second: f64,
    /// Learnt speed of fetches from other nodes, in tokens a second.
    pub peer_tokens_per_second: f64,
}

/// A request that has not ended, and the situation when it was routed.
#[derive(Debug)]
struct Routed {
    endpoint: EndpointId,
    terms: Terms,
    tokens: u32,
    /// Leading tokens of these that a request there had, too.
    shared_tokens: u32,
    /// Number that stands for its model and tenant.
    space: u64,
    streamed: bool,
    routed: Instant,
    /// The endpoint had no other prefill waiting, so this one could begin at once.
    alone: bool,
    /// The endpoint had other requests.
    beside_others: bool,
    /// How far the step there had got; `None` if there was none.
    phase: Option<Phase>,
    /// A fetch could begin at once.
    links_free: bool,
    /// Requests of other routers may have been ahead of it, so that the duration of its own prefill is unknown.
    behind_others: bool,
    /// It may have waited for room, which says nothing about the endpoint's speed.
    may_block: bool,
    /// Tokens of context that ran there, with its own.
    context_tokens: f64,
    /// [`Work::predicted`](work::Work::predicted) there.
    work_done: f64,
    /// Measurement from its first token, if the endpoint's speed is learnt only when the request ends: until then, the
    /// engine may report how many tokens it computed.
    batch: Option<Batch>,
    /// What it shows of the size of the endpoint's cache.
    probe: Option<Probe>,
}

impl Fleet {
    /// Tokens of a stream after which they are reported for the first time. So an endpoint's speed is known before its
    /// first answer ends.
    pub const COUNTED_FIRST: u32 = 16;
    /// Tokens between later reports, from which the memory that long answers take is known.
    pub const COUNTED_EVERY: u32 = 128;

    /// A fleet without endpoints. Each one is added when it is a candidate for the first time.
    #[must_use]
    pub fn new(policy: Policy, priors: Priors) -> Self {
        Self {
            policy,
            priors,
            endpoints: ByName::from_iter([]),
            requests: BTreeMap::new(),
            next_ticket: 0,
            links: Links::default(),
            other_routers: OtherRouters::default(),
            coming: Coming::default(),
            lengths: Lengths::default(),
            popular: Popular::default(),
            missed_steps: MissedSteps::default(),
            crowded: None,
            reserve_within: Duration::ZERO,
        }
    }

    /// Reports the first token of a streamed answer.
    pub fn first_token(&mut self, now: Instant, ticket: Ticket) {
        self.first_token_unsure(now, ticket, 0);
    }

    /// Like [`Fleet::first_token`], if the router only guessed that the endpoint had the first `unsure_tokens` of the
    /// prompt cached. The endpoint's speed is then learnt when the request ends, because [`Fleet::computed`] may have
    /// reported the computed tokens by then.
    pub fn first_token_unsure(&mut self, now: Instant, ticket: Ticket, unsure_tokens: u32) {
        let Some(routed) = self.requests.get_mut(&ticket) else { return };
        self.links.over(now, ticket);
        let Some(endpoint) = self.endpoints.get_mut(&routed.endpoint) else { return };
        let Some(took) = endpoint.first_token(now, ticket) else { return };
        if !self.priors.learn {
            return;
        }
        let whole = now.saturating_duration_since(routed.routed);
        let took = took.min(whole);
        endpoint.fade(now, &self.priors);
        if !routed.behind_others {
            endpoint.learn_loading(took, whole, routed, &self.priors);
            if let Some(probe) = &mut routed.probe {
                probe.first_token(took, whole);
            }
            let has_waited_only_for_a_step = routed.alone && !routed.may_block && routed.terms.fetch_seconds == 0.0;
            if let Some(phase) = routed.phase.filter(|_| has_waited_only_for_a_step) {
                self.missed_steps.observe(phase, whole.as_secs_f64(), routed.terms.prefill_seconds);
            }
        }
        let computed = match unsure_tokens {
            0 => [routed.terms.computed_tokens; 2],
            // What another request there had cannot have been evicted.
            unsure => [unsure, routed.shared_tokens.min(unsure)].map(|cached| routed.tokens.saturating_sub(cached)),
        };
        let work = computed.map(|tokens| self.priors.work(routed.tokens, tokens));
        let wait_seconds = routed.phase.filter(|_| routed.alone).map_or(0.0, |phase| self.missed_steps.wait(phase));
        let mut next = Batch::of(routed, work, took, wait_seconds + endpoint.step_seconds());
        next.unsure = (unsure_tokens > 0).then_some(ticket);
        for batch in endpoint.complete_batches(next) {
            match batch.unsure.and_then(|ticket| self.requests.get_mut(&ticket)) {
                Some(routed) => routed.batch = Some(batch),
                None => endpoint.learn_computing(batch),
            }
        }
    }

    /// Reports how many tokens of a prompt the engine computed. This only replaces a guess; it has no effect otherwise.
    pub fn computed(&mut self, ticket: Ticket, tokens: u32) {
        let Some(routed) = self.requests.get_mut(&ticket) else { return };
        if let Some(batch) = &mut routed.batch {
            batch.work = [self.priors.work(routed.tokens, tokens); 2];
        }
        if let Some(probe) = &mut routed.probe {
            probe.computed(tokens);
        }
    }

    /// Reports how many tokens a prompt has by the engine's count.
    pub fn counted(&mut self, ticket: Ticket, tokens: u32) {
        let Some(routed) = self.requests.get(&ticket) else { return };
        if let Some(endpoint) = self.endpoints.get_mut(&routed.endpoint) {
            endpoint.scale.observe(routed.tokens, tokens);
        }
    }

    /// Reports how many tokens a streamed answer has by now: see [`Fleet::COUNTED_FIRST`] and [`Fleet::COUNTED_EVERY`].
    pub fn generated(&mut self, now: Instant, ticket: Ticket, tokens: u32) {
        let Some(routed) = self.requests.get(&ticket) else { return };
        let Some(endpoint) = self.endpoints.get_mut(&routed.endpoint) else { return };
        if routed.streamed {
            endpoint.generated(now, ticket, tokens);
        } else {
            endpoint.generated_at_once(now, ticket, tokens, routed, self.lengths.expected(routed.space));
        }
    }

    /// Reports how many tokens an answer has in all, just before [`Fleet::ended`].
    pub fn generated_all(&mut self, now: Instant, ticket: Ticket, tokens: u32) {
        self.generated(now, ticket, tokens);
        if let Some(routed) = self.requests.get(&ticket) {
            self.lengths.add(routed.space, tokens);
        }
    }

    /// Reports that a request ended, successfully or not.
    pub fn ended(&mut self, now: Instant, ticket: Ticket) {
        let Some(routed) = self.requests.remove(&ticket) else { return };
        self.links.over(now, ticket);
        let Some(endpoint) = self.endpoints.get_mut(&routed.endpoint) else { return };
        if let Some(batch) = routed.batch {
            endpoint.fade(now, &self.priors);
            endpoint.learn_computing(batch);
        }
        if let Some(probe) = &routed.probe {
            endpoint.cache_size.learn(probe);
        }
        endpoint.ended(now, ticket);
        if endpoint.removed && endpoint.in_flight == 0 {
            self.endpoints.retain(|name, _| *name != routed.endpoint);
        }
    }

    /// Takes the load that another router reports per endpoint, which replaces its last report. `router`: any number,
    /// always the same for one router.
    pub fn update_remote_load(&mut self, now: Instant, router: usize, loads: Vec<(EndpointId, Load)>) {
        for (name, load) in &loads {
            if let (Some(adapter), Some(endpoint)) = (load.adapter, self.endpoints.get_mut(name)) {
                endpoint.adapters.sent(adapter);
            }
        }
        self.other_routers.update(now, router, loads);
    }

    /// Load that this router puts on each endpoint, to be reported to other routers.
    pub fn loads(&mut self, now: Instant) -> Vec<(EndpointId, Load)> {
        for (name, endpoint) in self.endpoints.entries_mut() {
            endpoint.advance(now, self.other_routers.load(now, name), &self.priors);
        }
        let busy: Vec<_> = self.endpoints.entries().iter().filter(|(_, endpoint)| endpoint.in_flight > 0).collect();
        let load = |(at, (name, endpoint)): (usize, &&(EndpointId, Endpoint))| {
            let next = (busy.len() > 1).then(|| &busy[(at + 1) % busy.len()].1.prefixes);
            (name.clone(), endpoint.load(now, next))
        };
        busy.iter().enumerate().map(load).collect()
    }

    /// Prompts that were sent since the report that ended with this number, at first 0, and that wait to be computed: to
    /// be reported to other routers. Returns the number to ask with next.
    pub fn coming_after(&self, now: Instant, number: u64) -> (Vec<ComingPrompt>, u64) {
        // After a restart, numbers begin anew.
        let from = Ticket(if number > self.next_ticket { 0 } else { number });
        let waiting = self
            .endpoints
            .entries()
            .iter()
            .flat_map(|(name, endpoint)| endpoint.waiting.since(from).map(move |prompt| (name, prompt)));
        let is_worth_it = |(_, prompt): &(_, &Prompt)| {
            prompt.computed_tokens >= ComingPrompt::TOKENS_MIN && !prompt.beginning.chunks().is_empty()
        };
        let mut waiting: Vec<_> = waiting.filter(is_worth_it).collect();
        waiting.sort_unstable_by_key(|(_, prompt)| prompt.ticket);
        let mut chunks = 0;
        let mut next = self.next_ticket;
        let mut coming = Vec::new();
        for (name, prompt) in waiting {
            chunks += prompt.beginning.chunks().len();
            if chunks > ComingPrompt::CHUNKS_MAX && !coming.is_empty() {
                next = prompt.ticket.0;
                break;
            }
            coming.push(ComingPrompt {
                endpoint: name.clone(),
                seconds: prompt.due.saturating_duration_since(now).as_secs_f64(),
                space: prompt.beginning.space(),
                chunk_tokens: prompt.beginning.chunk_tokens(),
                chunks: prompt.beginning.chunks().to_vec(),
            });
        }
        (coming, next)
    }

    /// Takes such a report of another router.
    pub fn add_remote_coming(&mut self, now: Instant, coming: Vec<ComingPrompt>) {
        self.coming.add(now, coming);
    }

    /// Takes what another router reports of the pace of answers, which replaces its last report. `router`: as in
    /// [`Fleet::update_remote_load`].
    pub fn update_remote_paces(&mut self, now: Instant, router: usize, paces: Vec<(EndpointId, Pace)>) {
        self.other_routers.update_paces(now, router, paces);
    }

    /// What the pace of this router's answers has shown about the endpoints, to be reported to other routers.
    pub fn paces(&mut self, now: Instant) -> Vec<(EndpointId, Pace)> {
        for (_, endpoint) in self.endpoints.entries_mut() {
            endpoint.fade(now, &self.priors);
        }
        let seen = self.endpoints.entries().iter().filter(|(_, endpoint)| endpoint.pace.is_known());
        seen.map(|(name, endpoint)| (name.clone(), endpoint.pace)).collect()
    }

    /// Time that a request that came now would wait at least, whichever of these endpoints it went to. Zero if there
    /// are no endpoints.
    #[must_use]
    pub fn least_wait<'e>(&self, now: Instant, endpoints: impl Iterator<Item = &'e EndpointId>) -> Duration {
        let wait = |name: &'e EndpointId| {
            let own = self.endpoints.get(name).map_or(0.0, |endpoint| endpoint.waiting.least_seconds(now));
            own + self.other_routers.load(now, name).least_wait_seconds
        };
        let least = endpoints.map(wait).min_by(f64::total_cmp).unwrap_or(0.0);
        Duration::try_from_secs_f64(least).unwrap_or(Duration::MAX)
    }

    /// Forgets the endpoints for which `keep` is false. Each is kept until its last request has ended, in case it comes
    /// back before that.
    pub fn retain(&mut self, keep: impl Fn(&EndpointId) -> bool) {
        self.endpoints.retain(|name, endpoint| {
            endpoint.removed = !keep(name);
            !endpoint.removed || endpoint.in_flight > 0
        });
    }

    /// All endpoints that were ever candidates, as shown to operators.
    #[must_use]
    pub fn view(&self) -> Vec<EndpointView> {
        let view = |(name, endpoint): &(EndpointId, Endpoint)| EndpointView {
            endpoint: name.clone(),
            in_flight: endpoint.in_flight,
            waiting: endpoint.waiting.count(),
            prefill_tokens_per_second: endpoint.rates.prefill.tokens_per_second(),
            local_tokens_per_second: endpoint.rates.local.tokens_per_second(),
            peer_tokens_per_second: endpoint.rates.peer.tokens_per_second(),
        };
        self.endpoints.entries().iter().map(view).collect()
    }

    /// Learnt speed of an endpoint's prefill, in tokens a second; `None` if it was never a candidate.
    #[must_use]
    pub fn prefill_tokens_per_second(&self, endpoint: &EndpointId) -> Option<f64> {
        self.endpoints.get(endpoint).map(|endpoint| endpoint.rates.prefill.tokens_per_second())
    }
}
