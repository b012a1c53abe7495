//! Whether a request waits in the router, because all engines are full, or because their memory is [reserved](reserve).
//!
//! In an engine's queue, a request is bound to that engine. But nobody knows where responses will end first, and what is
//! cached now may be evicted by its turn. So requests wait in a [`Line`](crate::Line), and each engine's queue is kept
//! just long enough that it is never idle.
//!
//! A request whose prefix is in use at an engine does not wait for its turn, unless the batch limit is what is scarce there.
//! Now it needs little memory and prefill there; later it would need all of both, at the expense of everybody who waits.
//! Nor does one wait that finds its context where memory is reserved for that.

pub(crate) mod line;
mod reserve;

use std::time::{Duration, Instant};

use crate::estimate::speeds::LATENCY_SECONDS;
use crate::fleet::decide::{Scored, answering};
use crate::{Ask, Candidate, Considered, Fleet, Hold, Policy, Waited};

/// A request is sent if it would wait for room no longer than this share of the time that it was held. So none is held
/// forever, and of several routers, the one whose request has waited longest fills the next gap.
const SHARE_AT_ENGINE: f64 = 0.2;
/// A wait of so many steps is no reason to hold a request: that is within the error of the prediction.
const STEPS_MIN: f64 = 8.0;
/// Engines count as full only if one has let a request wait so recently. Estimates alone are not enough: a model may need
/// less memory for a token than it seems, and a limit that was learnt by mistake would never be exceeded.
const LATE_WITHIN: Duration = Duration::from_secs(10);

impl Fleet {
    /// Whether any request may have to be held. Far cheaper than [`Fleet::holds`].
    #[must_use]
    pub fn may_hold(&self, now: Instant) -> bool {
        matches!(self.policy, Policy::Weft | Policy::Approximate) && is_recent(now, self.crowded)
    }

    /// Whether a request that has `waited` so long goes on waiting.
    pub fn holds(&mut self, now: Instant, ask: &Ask, candidates: &[Candidate<'_>], waited: Waited) -> Option<Hold> {
        if !self.may_hold(now) {
            return None;
        }
        let scored = self.score(now, ask, answering(candidates), None);
        let Scored { prefixes, considered, .. } = &scored;
        if considered.len() < 2 {
            return None;
        }
        let picked = self.pick(&scored, None, 0)?;
        let everywhere = prefixes.iter().map(|prefix| prefix.shared_tokens).min()?;
        let has_room = !self.are_full(now, considered, waited.own);
        let hold = Hold { shared_tokens: everywhere.saturating_add(ask.tokens / 2), has_room };
        if prefixes[picked].shared_tokens > hold.shared_tokens && !considered[picked].estimate.is_batch_bound() {
            return None;
        }
        let reserve = self.reserve(now, &scored, picked);
        // Once the first in line has waited for too long, nothing is reserved: all wait equally long.
        let reserves = reserve.kv_demand_max < 1.0 && waited.first.unwrap_or(waited.own) < reserve.within;
        if reserves && considered[picked].terms.computed_tokens < (ask.tokens - everywhere) / 2 {
            return None;
        }
        let takes_reserve = |one: &Considered| one.in_flight > 1 && one.terms.kv_demand > reserve.after(waited.own);
        let is_held = !has_room || waited.first.is_some() || reserves && considered.iter().all(takes_reserve);
        is_held.then_some(hold)
    }

    /// Whether a request that has been `held` so long would wait for room at every engine.
    fn are_full(&self, now: Instant, considered: &[Considered], held: Duration) -> bool {
        // Other routers may not have found the engines full yet, and send requests that came later.
        let held_seconds = held.as_secs_f64() / self.own_share(considered);
        let is_full = |one: &Considered| {
            // A request has to be on its way before there is room.
            let ahead = STEPS_MIN * one.estimate.tpot_seconds + LATENCY_SECONDS;
            one.estimate.queued > 0 && one.terms.room_seconds > SHARE_AT_ENGINE * held_seconds + ahead
        };
        let was_late = |one: &Considered| self.engines.get(&one.endpoint).is_some_and(|it| is_recent(now, it.late));
        considered.iter().all(is_full) && considered.iter().any(was_late)
    }

    /// This router's share of the requests at these engines, with the one that is scored. The other routers may fill the
    /// room that it leaves.
    fn own_share(&self, considered: &[Considered]) -> f64 {
        let engines = considered.iter().filter_map(|one| self.engines.get(&one.endpoint));
        let own: f64 = engines.map(|engine| f64::from(engine.own_requests().0)).sum();
        (own + 1.0) / (considered.iter().map(|one| f64::from(one.in_flight)).sum::<f64>() + 1.0)
    }
}

fn is_recent(now: Instant, late: Option<Instant>) -> bool {
    late.is_some_and(|late| now.saturating_duration_since(late) < LATE_WITHIN)
}
