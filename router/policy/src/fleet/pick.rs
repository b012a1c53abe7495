//! Picks one of the scored endpoints, by the fleet's policy.

use smallvec::SmallVec;
use weft_types::EndpointId;

use super::Fleet;
use super::decide::Scored;
use crate::estimate::engine::EngineState;
use crate::{Considered, Policy};

impl Fleet {
    /// Costs that differ by less count as equal. Predictions are no more accurate than that, and routers that do not
    /// know of each other must not all pick the same endpoint.
    const TIE_SECONDS: f64 = 1e-3;

    /// A gain counts if it is so many times the median errors of the two predictions: two standard deviations.
    const ERRORS: f64 = 3.0;

    /// Index of the best endpoint by the fleet's policy. If several are equally good, `dice` decides.
    pub(crate) fn pick(&self, scored: &Scored<'_, '_>, near: Option<&EndpointId>, dice: u64) -> Option<usize> {
        let considered = &scored.considered;
        let cost = |one: &Considered| one.terms.cost_seconds;
        let in_flight = |one: &Considered| f64::from(one.in_flight);
        let last = |name: &EndpointId| self.engines.get(name).and_then(EngineState::last_ticket);
        let all = Shortlist { considered, indices: (0..considered.len()).collect() };
        let best = match self.policy {
            // Of endpoints with equal costs, the one with the fewest requests in flight. Then the one that got none for
            // longest: its cache is the oldest, and a session there is least likely to go on.
            Policy::Weft | Policy::Approximate => {
                let last = |one: &Considered| last(&one.endpoint).map_or(-1.0, |ticket| ticket.0 as f64);
                all.least(cost, Self::TIE_SECONDS).prefer(near).least(in_flight, 0.0).least(last, 0.0)
            }
            Policy::LeastRequests => all.least(in_flight, 0.0).prefer(near),
            Policy::LeastTokens => all.least(|one| one.terms.wait_seconds, 0.0).prefer(near),
            Policy::LongestPrefix => {
                let held = |one: &Considered| f64::from(one.overlap.device_tokens.max(one.overlap.local_tokens));
                all.least(|one| -held(one), 0.0).prefer(near).least(in_flight, 0.0)
            }
            Policy::RoundRobin => {
                let turn = |index: &usize| (last(&considered[*index].endpoint), &considered[*index].endpoint);
                return all.indices.into_iter().min_by_key(turn);
            }
        };
        let count = u64::try_from(best.indices.len()).ok().filter(|count| *count > 0)?;
        let best = best.indices[usize::try_from(dice % count).ok()?];
        let is_by_cost = matches!(self.policy, Policy::Weft | Policy::Approximate);
        Some(if is_by_cost { Self::home_if_in_doubt(scored, best) } else { best })
    }

    /// Keeps a chat at the engine that has most of it, unless the `cheapest` one is ahead by more than the predictions for
    /// both are usually off. A move takes room at two engines for sure, and its gain may be imaginary.
    fn home_if_in_doubt(scored: &Scored<'_, '_>, cheapest: usize) -> usize {
        let Scored { considered, context, .. } = scored;
        let held = |one: &Considered| one.overlap.device_tokens.max(one.overlap.local_tokens);
        let other = &considered[cheapest];
        // What a request in flight has too, such as a system prompt, is no chat's own.
        let common = held(other).max(context.prefix_tokens);
        let most = considered.iter().map(held).max().unwrap_or(0);
        let is_within_error = |home: &Considered| {
            let error = home.estimate.ttft_error_seconds + other.estimate.ttft_error_seconds;
            home.terms.cost_seconds - other.terms.cost_seconds < Self::ERRORS * context.ttft_weight * error
        };
        let homes =
            considered.iter().enumerate().filter(|(_, one)| held(one) == most && most > common && is_within_error(one));
        let best = homes.min_by(|(_, a), (_, b)| a.terms.cost_seconds.total_cmp(&b.terms.cost_seconds));
        best.map_or(cheapest, |(index, _)| index)
    }
}

/// Endpoints that are left to pick from, as indices into `considered`.
struct Shortlist<'c> {
    considered: &'c [Considered],
    indices: SmallVec<usize, 8>,
}

impl Shortlist<'_> {
    /// Keeps the endpoints whose `key` is at most `tie` above the lowest. If no key is a number, all are kept: a wrong estimate
    /// must not make the router refuse requests.
    fn least(mut self, key: impl Fn(&Considered) -> f64, tie: f64) -> Self {
        if self.indices.len() > 1 {
            // `min` turns NaN into infinity.
            let of = |index: &usize| key(&self.considered[*index]).min(f64::INFINITY);
            let least = self.indices.iter().map(of).fold(f64::INFINITY, f64::min);
            self.indices.retain(|index| of(index) <= least + tie);
        }
        self
    }

    /// Keeps only this endpoint, if it is on the list.
    fn prefer(mut self, endpoint: Option<&EndpointId>) -> Self {
        let is_preferred = |index: &usize| Some(&self.considered[*index].endpoint) == endpoint;
        if self.indices.iter().any(is_preferred) {
            self.indices.retain(|index| is_preferred(index));
        }
        self
    }
}
