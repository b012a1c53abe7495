//! Whether a request waits in the router, because all endpoints are full, or because their memory is
//! [reserved](super::reserve).
//!
//! In an engine's queue, a request is bound to that engine, and to its place. But nobody knows where answers will end
//! first, and what is cached now may be evicted by its turn. So requests wait in a [`Line`](crate::Line), and each
//! endpoint's queue is kept just long enough that it is never idle.
//!
//! A request whose prefix is in use at an endpoint does not wait for its turn, unless it is places that are scarce there. Now
//! it needs little memory and computing there; later it would need all of both, at the expense of everybody who waits. Nor
//! does one wait that finds its context where memory is reserved for that.

use std::time::{Duration, Instant};

use super::Fleet;
use super::decide::{Snapshot, Weighed, answering};
use super::endpoint::Endpoint;
use crate::score::Scarce;
use crate::{Ask, Candidate, Considered, Hold, Policy, Waited};

/// A request is sent if it would wait for room no longer than this share of the time that it was held. So none is held
/// forever, and of several routers, the one whose request has waited longest fills the next gap.
const SHARE_AT_ENGINE: f64 = 0.2;
/// A wait of so many steps is no reason to hold a request: that is within the error of the prediction.
const STEPS_MIN: f64 = 8.0;
/// Endpoints count as full only if one has let a request wait so recently. Estimates alone are not enough: a model may need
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
        let weighed = self.weigh(now, ask, answering(candidates), None);
        let Weighed { snapshots, considered, .. } = &weighed;
        if snapshots.len() < 2 {
            return None;
        }
        let picked = self.pick(considered, None, 0)?;
        let everywhere = snapshots.iter().map(|snapshot| snapshot.shared_tokens).min()?;
        let has_room = !are_full(now, &weighed, waited.own);
        let work = self.priors.work(ask.tokens, ask.tokens - everywhere);
        let hold = Hold { shared_tokens: everywhere.saturating_add(ask.tokens / 2), work, has_room };
        let Snapshot { shared_tokens, crowding, .. } = snapshots[picked];
        if shared_tokens > hold.shared_tokens && crowding.scarce != Scarce::Places {
            return None;
        }
        let fill_max = weighed.fill_max(picked);
        let within = self.reserve_within(&weighed, waited.line_work);
        // Once the first in line has waited for too long, nothing is reserved: all wait equally long.
        let reserves = fill_max < 1.0 && waited.first.unwrap_or(waited.own) < within;
        if reserves && considered[picked].terms.computed_tokens < (ask.tokens - everywhere) / 2 {
            return None;
        }
        let takes_reserve = |snapshot: &Snapshot<'_, '_>| {
            let allowed = fill_max + (1.0 - fill_max) * waited.own.div_duration_f64(within);
            snapshot.in_flight > 1 && snapshot.crowding.fill > allowed
        };
        let is_held = !has_room || waited.first.is_some() || reserves && snapshots.iter().all(takes_reserve);
        is_held.then_some(hold)
    }
}

/// Whether a request that has been `held` so long would wait for room at every endpoint.
fn are_full(now: Instant, weighed: &Weighed<'_, '_>, held: Duration) -> bool {
    let Weighed { snapshots, considered, .. } = weighed;
    // Other routers may not have found the endpoints full yet, and send requests that came later.
    let held_seconds = held.as_secs_f64() / weighed.own_share();
    let is_full = |(snapshot, one): (&Snapshot<'_, '_>, &Considered)| {
        // A request has to be on its way before there is room.
        let ahead = STEPS_MIN * snapshot.duration_of_step() + Endpoint::LATENCY_SECONDS;
        let tolerated = SHARE_AT_ENGINE * held_seconds + ahead;
        snapshot.waiting > 0 && one.terms.room_seconds > tolerated
    };
    snapshots.iter().any(|snapshot| is_recent(now, snapshot.late)) && snapshots.iter().zip(considered).all(is_full)
}

fn is_recent(now: Instant, late: Option<Instant>) -> bool {
    late.is_some_and(|late| now.saturating_duration_since(late) < LATE_WITHIN)
}
