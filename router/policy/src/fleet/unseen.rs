//! Which answers run at an endpoint, if they are not streamed. Nothing is seen of such an answer until it ends, so the
//! router does what the engine does: it begins them in order as far as there is room, and preempts the last one if the
//! answers have outgrown the memory.
//!
//! If all were taken to run, those that wait would seem to grow, and to make room as they end. An engine with a long queue
//! would look as good as one with none.

use std::collections::BTreeMap;
use std::time::Instant;

use super::endpoint::Endpoint;
use super::running::Stopped;
use crate::Ticket;

/// Answers that are presumed to be preempted.
#[derive(Debug, Default)]
pub(super) struct Preempted(BTreeMap<Ticket, Stopped>);

impl Preempted {
    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.0.len()).unwrap_or(u32::MAX)
    }

    /// Tokens that they have generated.
    pub(super) fn generated(&self) -> f64 {
        self.0.values().map(|answer| answer.generated).sum()
    }

    /// Tokens for which they need memory again.
    pub(super) fn tokens(&self) -> f64 {
        self.0.values().map(Stopped::tokens).sum()
    }

    /// An answer has ended. Returns its tokens, if it was one of these.
    pub(super) fn end(&mut self, ticket: Ticket) -> f64 {
        self.0.remove(&ticket).map_or(0.0, |answer| answer.generated)
    }
}

impl Endpoint {
    /// No engine's steps are shorter.
    const STEP_SECONDS_MIN: f64 = 1e-3;

    /// Preempts, resumes and begins the answers with which the engine should have done so by now.
    pub(super) fn presume(&mut self, now: Instant) {
        let last = std::mem::replace(&mut self.presumed, now);
        while self.running.may_preempt() && !self.room.has(self.held_by_running()) {
            self.preempted.0.extend(self.running.preempt());
        }
        while let Some((_, first)) = self.preempted.0.first_key_value() {
            if !self.has_room_for(first.tokens()) {
                return;
            }
            self.resume_first();
        }
        // Nothing shows that an endpoint which has never answered begins anything.
        while let Some(next) = self.waiting.next_unseen(now).filter(|_| self.stepped.is_some()) {
            if !self.has_room_for(self.scale.of(next.own_tokens.into())) {
                return;
            }
            if let Some(begun) = self.waiting.presume_first_token() {
                self.begin(now, &begun);
                // Where requests are rare, that was many steps ago.
                let seconds = now.saturating_duration_since(begun.due.max(last)).as_secs_f64();
                self.running.count(begun.ticket, (seconds / self.step_seconds().max(Self::STEP_SECONDS_MIN)) as u32);
            }
        }
    }

    /// A first token was seen, so no earlier request waits any more.
    pub(super) fn resume_before(&mut self, ticket: Ticket) {
        while self.preempted.0.first_key_value().is_some_and(|(first, _)| *first < ticket) {
            self.resume_first();
        }
    }

    fn resume_first(&mut self) {
        if let Some((ticket, answer)) = self.preempted.0.pop_first() {
            self.running.resume(ticket, answer);
        }
    }

    fn has_room_for(&self, tokens: f64) -> bool {
        self.running.is_idle() || self.room.has(self.held_by_running().with(tokens + Self::SLACK_TOKENS))
    }
}
