//! Whether a request waits in the router, because all endpoints are full.
//!
//! In an engine's queue, a request is bound to that engine, and to its place. But nobody knows where answers will end
//! first, and what is cached now may be evicted by its turn. So requests wait in a [`Line`](crate::Line), and each
//! endpoint's queue is kept just long enough that it is never idle.
//!
//! A request whose prefix is in use at an endpoint does not wait for its turn. Now it needs little memory and computing
//! there; later it would need all of both, at the expense of everybody who waits.

use std::time::{Duration, Instant};

use super::Fleet;
use super::decide::{Snapshot, Weighed, answering};
use crate::{Ask, Candidate, Considered, Hold, Policy};

/// A request is sent if it would wait for room no longer than this share of the time that it was held. So none is held
/// forever, and of several routers, the one whose request has waited longest fills the next gap.
const SHARE_AT_ENGINE: f64 = 0.2;
/// A wait of so many steps is no reason to hold a request: that is within the error of the prediction.
const STEPS_MIN: f64 = 8.0;
/// Requests are held only if an endpoint has let one wait so recently. Estimates alone are not enough: a model may need
/// less memory for a token than it seems, and a limit that was learnt by mistake would never be exceeded.
const LATE_WITHIN: Duration = Duration::from_secs(10);

impl Fleet {
    /// Whether any request may have to be held. Far cheaper than [`Fleet::holds`].
    #[must_use]
    pub fn may_hold(&self, now: Instant) -> bool {
        matches!(self.policy, Policy::Weft | Policy::Approximate) && is_recent(now, self.late)
    }

    /// Whether a request that has been `held` so long goes on waiting. `is_first`: it is the first in its line.
    pub fn holds(
        &mut self,
        now: Instant,
        ask: &Ask,
        candidates: &[Candidate<'_>],
        held: Duration,
        is_first: bool,
    ) -> Option<Hold> {
        if !self.may_hold(now) {
            return None;
        }
        let Weighed { snapshots, considered, .. } = self.weigh(now, ask, answering(candidates));
        if snapshots.len() < 2 {
            return None;
        }
        let everywhere = snapshots.iter().map(|snapshot| snapshot.shared_tokens).min()?;
        let hold = Hold { shared_tokens: everywhere.saturating_add(ask.tokens / 2) };
        let follows = snapshots[self.pick(&considered, None, 0)?].shared_tokens > hold.shared_tokens;
        let is_full = |(snapshot, one): (&Snapshot<'_, '_>, &Considered)| {
            let tolerated = SHARE_AT_ENGINE * held.as_secs_f64() + STEPS_MIN * snapshot.duration_of_step();
            snapshot.waiting > 0 && one.terms.room_seconds > tolerated
        };
        let was_late = snapshots.iter().any(|snapshot| is_recent(now, snapshot.late));
        let are_full = was_late && snapshots.iter().zip(&considered).all(is_full);
        (!follows && (are_full || !is_first)).then_some(hold)
    }
}

fn is_recent(now: Instant, late: Option<Instant>) -> bool {
    late.is_some_and(|late| now.saturating_duration_since(late) < LATE_WITHIN)
}
