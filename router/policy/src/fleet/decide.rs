//! A routing decision: estimates and scores each endpoint that could answer, picks the cheapest, and books the request
//! there.

use std::time::{Duration, Instant};

use smallvec::SmallVec;
use weft_types::EndpointId;

use super::Fleet;
use crate::estimate::engine::{Common, EngineState};
use crate::holders::Holders;
use crate::score::{PrefixMatch, score};
use crate::{Ask, Candidate, Considered, Decision, Overlap, ScoringContext, Terms, Ticket};

/// Endpoints, with the cost of a request at each. The three lists are in the same order.
pub(crate) struct Scored<'c, 'a> {
    pub(crate) candidates: SmallVec<&'c Candidate<'a>, 8>,
    pub(crate) prefixes: SmallVec<PrefixMatch, 8>,
    pub(crate) considered: Vec<Considered>,
    pub(crate) context: ScoringContext,
}

impl Fleet {
    /// Picks an endpoint for a request, and books the request there. `dice` is any random number. Returns `None` if no
    /// candidate is usable.
    pub fn decide(&mut self, now: Instant, ask: &Ask, candidates: &[Candidate<'_>], dice: u64) -> Option<Decision> {
        self.decide_near(now, ask, candidates, None, dice)
    }

    /// Like [`Fleet::decide`], but among endpoints with the same cost, prefers `near`: the one that served the
    /// request's session before.
    pub fn decide_near(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: &[Candidate<'_>],
        near: Option<&EndpointId>,
        dice: u64,
    ) -> Option<Decision> {
        let scored = self.score(now, ask, answering(candidates), near);
        let picked = self.pick(&scored, near, dice)?;
        self.count_recompute(now, ask, &scored, picked);
        self.popular.add(now, &ask.beginning, scored.context.prefix_tokens);
        Some(self.book(now, ask, scored, picked))
    }

    pub(crate) fn score<'c, 'a: 'c>(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: impl Iterator<Item = &'c Candidate<'a>>,
        near: Option<&EndpointId>,
    ) -> Scored<'c, 'a> {
        let candidates: SmallVec<_, 8> = candidates.collect();
        let (mut considered, mut prefixes) = self.estimate(now, ask, &candidates);
        if ask.adapter.is_some() {
            spread_adapters(&considered, &mut prefixes);
        }
        let context = ScoringContext::new(
            ask.tokens,
            self.lengths.expected(ask.beginning.space()),
            considered.iter().map(|one| &one.estimate).zip(&prefixes),
            |tokens| self.popular.followers(now, &ask.beginning, tokens),
            &self.weights,
        );
        for (one, prefix) in considered.iter_mut().zip(&mut prefixes) {
            prefix.evicts &= near != Some(&one.endpoint);
            one.terms = score(&context, &one.estimate, prefix, &self.weights, &self.priors);
            if prefix.guessed_tokens > prefix.overlap.device_tokens {
                let overlap = Overlap { device_tokens: prefix.guessed_tokens, ..Overlap::default() };
                let alone =
                    score(&context, &one.estimate, &PrefixMatch { overlap, ..*prefix }, &self.weights, &self.priors);
                one.terms.cost_without_nodes_seconds = alone.cost_without_nodes_seconds;
            }
        }
        Scored { candidates, prefixes, considered, context }
    }

    /// The record of each candidate, not scored yet, and what it has of the prompt.
    fn estimate(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: &[&Candidate<'_>],
    ) -> (Vec<Considered>, SmallVec<PrefixMatch, 8>) {
        let new = || EngineState::new(now, &self.priors);
        for Candidate { endpoint, .. } in candidates {
            let engine = self.engines.get_or_insert_with(endpoint, new);
            engine.advance(now, self.other_routers.load(now, endpoint), &self.priors);
            self.crowded = self.crowded.max(engine.late);
        }
        let engines: SmallVec<_, 8> = candidates.iter().filter_map(|one| self.engines.get(&one.endpoint)).collect();
        let common = Common::of(engines.iter().copied(), &self.priors);
        drop(engines);
        let mut considered = Vec::with_capacity(candidates.len());
        let mut prefixes = SmallVec::with_capacity(candidates.len());
        // Endpoints with the same model key share one slice of nodes, which is searched once for all of them.
        let mut holders: SmallVec<Holders<'_>, 1> = SmallVec::new();
        for candidate in candidates {
            let engine = self.engines.get_or_insert_with(&candidate.endpoint, new);
            engine.compare(candidate, &common, &self.priors);
            let estimate = engine.estimate(now, Some(candidate), ask.tokens, &common);
            let own = engine.find(ask, candidate, &common);
            let at = holders.iter().position(|known| known.are(candidate.nodes)).unwrap_or_else(|| {
                holders.push(Holders::new(candidate.nodes, |node| self.links.sends_in(now, node)));
                holders.len() - 1
            });
            let (mut overlap, peer) = holders[at].overlap(candidate.node.as_ref(), own.overlap.device_tokens);
            // A chat that another node has more of has moved there. Its former node lists what is left of it.
            if !candidate.reported && overlap.peer_tokens > overlap.local_tokens {
                overlap.device_tokens = overlap.device_tokens.min(overlap.local_tokens.max(own.shared_tokens));
            }
            let coming = self.coming.tokens(now, &candidate.endpoint, &ask.beginning);
            overlap.device_tokens = overlap.device_tokens.max(coming);
            let link = peer.as_ref().zip(candidate.node.as_ref());
            let link_seconds = link.map_or(0.0, |(from, to)| self.links.free_in(now, from, to));
            prefixes.push(PrefixMatch { overlap, link_seconds, ..own });
            considered.push(Considered {
                endpoint: candidate.endpoint.clone(),
                in_flight: estimate.in_flight(),
                avoided_seconds: 0.0,
                overlap,
                peer,
                estimate,
                terms: Terms::default(),
            });
        }
        (considered, prefixes)
    }

    /// Books a request at the `picked` endpoint.
    pub(super) fn book(&mut self, now: Instant, ask: &Ask, scored: Scored<'_, '_>, picked: usize) -> Decision {
        let Scored { candidates, prefixes, considered, context } = scored;
        let candidate = candidates[picked];
        let chosen = &considered[picked];
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let engine = self.engines.get_or_insert_with(&candidate.endpoint, || EngineState::new(now, &self.priors));
        let mut booking = engine.book(now, ticket, ask, (candidate, chosen), &self.priors);
        if let (tokens @ 1.., Some(from), Some(to)) = (chosen.terms.peer_tokens, &chosen.peer, &candidate.node) {
            booking.links_free = prefixes[picked].link_seconds == 0.0;
            let takes = Duration::from_secs_f64(f64::from(tokens) / chosen.estimate.peer_tokens_per_second);
            // The first token shows that the fetch is over. It is only seen if the response is streamed.
            self.links.book(now, from, to, takes, ask.streamed.then_some(ticket));
        }
        self.requests.insert(ticket, Box::new(booking));
        Decision { picked, considered, context, ticket }
    }
}

/// The usable candidates, without those that compute prompts for others, unless there are no others.
pub(crate) fn answering<'c, 'a>(candidates: &'c [Candidate<'a>]) -> impl Iterator<Item = &'c Candidate<'a>> {
    let usable = candidates.iter().filter(|candidate| candidate.usable);
    let has_others = usable.clone().any(|candidate| !candidate.prefills);
    usable.filter(move |candidate| !(candidate.prefills && has_others))
}

/// Ignores the time to load an adapter at endpoints that have far fewer requests than others. Short prompts hardly ever
/// wait, so one endpoint would otherwise get all requests for an adapter, and decode them slowly.
fn spread_adapters(considered: &[Considered], prefixes: &mut [PrefixMatch]) {
    /// This many requests more or less do not slow an endpoint down.
    const FEW: f64 = 4.0;
    let mean = considered.iter().map(|one| f64::from(one.in_flight)).sum::<f64>() / considered.len() as f64;
    for (one, prefix) in considered.iter().zip(prefixes) {
        if 2.0 * f64::from(one.in_flight) < mean - FEW {
            prefix.adapter_seconds = 0.0;
        }
    }
}
