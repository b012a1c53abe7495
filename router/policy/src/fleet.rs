//! The router's engines, and the requests in flight there.
//!
//! [`Fleet::decide`] books a request at an endpoint. The caller then reports the request's first token, how many tokens
//! its response has, and its end. The estimates follow from these.

pub(crate) mod decide;
mod hand_over;
mod other_routers;
mod pick;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;
use weft_types::EndpointId;

use crate::by_name::ByName;
use crate::estimate::booking::Booking;
use crate::estimate::coming::Coming;
use crate::estimate::engine::{Common, EngineState};
use crate::estimate::lengths::Lengths;
use crate::estimate::links::Links;
use crate::estimate::other_routers::OtherRouters;
use crate::estimate::popular::Popular;
use crate::{EngineEstimate, Policy, Priors, Ticket, Weights};

/// All endpoints of one router, with the requests routed to them. Time is always passed in by the caller.
#[derive(Debug)]
pub struct Fleet {
    pub(crate) policy: Policy,
    pub(crate) priors: Priors,
    weights: Weights,
    pub(crate) engines: ByName<EngineState>,
    /// Boxed, since the map moves its entries.
    requests: BTreeMap<Ticket, Box<Booking>>,
    next_ticket: u64,
    links: Links,
    other_routers: OtherRouters,
    coming: Coming,
    lengths: Lengths,
    popular: Popular,
    /// When a request last waited at an engine for longer than its prompt explains, or took memory that is reserved.
    pub(crate) crowded: Option<Instant>,
    pub(crate) reserve_within: Duration,
}

/// An endpoint, as shown to operators.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EndpointView {
    /// Name of the endpoint.
    pub endpoint: EndpointId,
    /// Requests of this router that the endpoint is answering.
    pub in_flight: u32,
    /// Requests of these that have no first token yet.
    pub waiting: u32,
    /// Speed of prefill by its own first tokens alone, in tokens a second.
    pub prefill_tokens_per_second: f64,
    /// Learnt speed of loads from its node's tiers, in tokens a second.
    pub local_tokens_per_second: f64,
    /// Learnt speed of fetches from other nodes, in tokens a second.
    pub peer_tokens_per_second: f64,
    /// Its record. Speeds and told limits are those of the last decision.
    pub estimate: EngineEstimate,
}

impl Fleet {
    /// Tokens of a stream after which they are reported for the first time. So an engine's TPOT is known before its
    /// first response ends.
    pub const COUNTED_FIRST: u32 = 16;
    /// Tokens between later reports, from which the memory that long responses take is known.
    pub const COUNTED_EVERY: u32 = 128;

    /// A fleet without endpoints. Each one is added when it is a candidate for the first time.
    #[must_use]
    pub fn new(policy: Policy, priors: Priors) -> Self {
        Self {
            policy,
            priors,
            weights: Weights::DEFAULT,
            engines: ByName::from_iter([]),
            requests: BTreeMap::new(),
            next_ticket: 0,
            links: Links::default(),
            other_routers: OtherRouters::default(),
            coming: Coming::default(),
            lengths: Lengths::default(),
            popular: Popular::default(),
            crowded: None,
            reserve_within: Duration::ZERO,
        }
    }

    /// The same fleet with other weights, to find what a term earns.
    #[must_use]
    pub fn weighing(self, weights: Weights) -> Self {
        Self { weights, ..self }
    }

    /// Sets how long a new prompt is [held](Fleet::holds) at most, so that sessions keep their contexts. Zero, the
    /// default: that depends on how much they lose.
    #[must_use]
    pub fn reserving(self, within: Duration) -> Self {
        Self { reserve_within: within, ..self }
    }

    /// Reports the first token of a streamed response.
    pub fn first_token(&mut self, now: Instant, ticket: Ticket) {
        self.first_token_unsure(now, ticket, 0);
    }

    /// Like [`Fleet::first_token`], if the router only guessed that the endpoint had the first `unsure_tokens` of the
    /// prompt cached. The endpoint's speed is then learnt when the request ends, because [`Fleet::computed`] may have
    /// reported the computed tokens by then.
    pub fn first_token_unsure(&mut self, now: Instant, ticket: Ticket, unsure_tokens: u32) {
        self.links.over(now, ticket);
        let priors = self.priors;
        if let Some((booking, engine)) = self.booked(ticket) {
            engine.first_token(now, ticket, booking, unsure_tokens, &priors);
        }
    }

    /// Reports how many tokens of a prompt the engine computed. This only replaces a guess; it has no effect otherwise.
    pub fn computed(&mut self, ticket: Ticket, tokens: u32) {
        if let Some(booking) = self.requests.get_mut(&ticket) {
            booking.computed(tokens, &self.priors);
        }
    }

    /// Reports how many tokens a prompt has by the engine's count.
    pub fn counted(&mut self, ticket: Ticket, tokens: u32) {
        if let Some((booking, engine)) = self.booked(ticket) {
            engine.counted(booking, tokens);
        }
    }

    /// Reports how many tokens a streamed response has by now: see [`Fleet::COUNTED_FIRST`] and [`Fleet::COUNTED_EVERY`].
    pub fn generated(&mut self, now: Instant, ticket: Ticket, tokens: u32) {
        let Some(booking) = self.requests.get(&ticket) else { return };
        if let Some(engine) = self.engines.get_mut(&booking.endpoint) {
            engine.generated(now, ticket, booking, tokens, self.lengths.expected(booking.space));
        }
    }

    /// Reports how many tokens a response has in all, just before [`Fleet::ended`].
    pub fn generated_all(&mut self, now: Instant, ticket: Ticket, tokens: u32) {
        self.generated(now, ticket, tokens);
        if let Some(booking) = self.requests.get(&ticket) {
            self.lengths.add(booking.space, tokens);
        }
    }

    /// Reports that a request ended, successfully or not.
    pub fn ended(&mut self, now: Instant, ticket: Ticket) {
        let Some(booking) = self.requests.remove(&ticket) else { return };
        self.links.over(now, ticket);
        let Some(engine) = self.engines.get_mut(&booking.endpoint) else { return };
        engine.ended(now, ticket, &booking, &self.priors);
        if engine.removed && engine.own_requests().0 == 0 {
            self.engines.retain(|name, _| *name != booking.endpoint);
        }
    }

    /// Time that a request that came now would wait at least, whichever of these endpoints it went to. Zero if there
    /// are no endpoints.
    #[must_use]
    pub fn least_wait<'e>(&self, now: Instant, endpoints: impl Iterator<Item = &'e EndpointId>) -> Duration {
        let wait = |name: &'e EndpointId| {
            let own = self.engines.get(name).map_or(0.0, |engine| engine.least_wait_seconds(now));
            own + self.other_routers.load(now, name).least_wait_seconds
        };
        let least = endpoints.map(wait).min_by(f64::total_cmp).unwrap_or(0.0);
        Duration::try_from_secs_f64(least).unwrap_or(Duration::MAX)
    }

    /// Forgets the endpoints for which `keep` is false. Each is kept until its last request has ended, in case it comes
    /// back before that.
    pub fn retain(&mut self, keep: impl Fn(&EndpointId) -> bool) {
        self.engines.retain(|name, engine| {
            engine.removed = !keep(name);
            !engine.removed || engine.own_requests().0 > 0
        });
    }

    /// All endpoints that were ever candidates, as shown to operators.
    #[must_use]
    pub fn view(&self, now: Instant) -> Vec<EndpointView> {
        let view = |(name, engine): &(EndpointId, EngineState)| {
            // Only a decision knows which engines serve the same model.
            let estimate = engine.estimate(now, None, 0, &Common::of([engine].into_iter(), &self.priors));
            let (in_flight, waiting) = engine.own_requests();
            EndpointView {
                endpoint: name.clone(),
                in_flight,
                waiting,
                prefill_tokens_per_second: engine.measured_prefill(),
                local_tokens_per_second: estimate.local_tokens_per_second,
                peer_tokens_per_second: estimate.peer_tokens_per_second,
                estimate,
            }
        };
        self.engines.entries().iter().map(view).collect()
    }

    /// Learnt speed of an endpoint's prefill, in tokens a second; `None` if it was never a candidate.
    #[must_use]
    pub fn prefill_tokens_per_second(&self, endpoint: &EndpointId) -> Option<f64> {
        self.engines.get(endpoint).map(EngineState::measured_prefill)
    }

    fn booked(&mut self, ticket: Ticket) -> Option<(&mut Booking, &mut EngineState)> {
        let booking = self.requests.get_mut(&ticket)?;
        let engine = self.engines.get_mut(&booking.endpoint)?;
        Some((booking, engine))
    }
}
