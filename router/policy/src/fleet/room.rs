//! How much an endpoint can run at the same time: its number of requests is limited, and so is its KV memory.
//!
//! Many engines say how much fits into their memory. Other limits are not known. But if a request waits for much longer
//! than the prompts ahead of it take, then the endpoint is full with what runs there. That is forgotten after a minute, in
//! case there was another reason.

use std::time::{Duration, Instant};

use crate::score::Crowding;

/// What was learnt about an endpoint's limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    /// Tokens for which there is KV memory; 0 if that is unknown.
    memory_tokens: f64,
    /// What ran when the endpoint took in no more.
    full: Option<Held>,
    /// When a request last waited for too long.
    late: Option<Instant>,
}

/// Requests at an endpoint, and the tokens for which they need KV memory.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Held {
    pub(super) requests: f64,
    pub(super) tokens: f64,
}

/// What a new request would find at an endpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// All requests there, with the new one.
    pub(super) held: Held,
    /// Those of them that run.
    pub(super) running: f64,
    /// Mean tokens of a prompt there that are freed when its answer ends.
    pub(super) prompt_tokens: f64,
    /// Expected tokens of an answer.
    pub(super) length: f64,
}

impl Room {
    const FORGOTTEN: Duration = Duration::from_secs(60);
    /// Engines have room for more requests than this. If one waits beside fewer, there is another reason.
    const REQUESTS_MIN: f64 = 4.0;
    /// From this share of its memory on, an endpoint may be out of it: tokens may be estimated, and others may use it.
    const NEARLY_FULL: f64 = 0.7;
    /// Share of its length by which each answer grows before enough others have ended to make up for it. An engine whose
    /// memory runs out preempts the request that came last.
    const GROWTH: f64 = 0.2;

    /// Takes note of what runs now. `late_tokens`: what the next request needs of the memory, if it waits for longer than
    /// its prompt explains.
    pub(super) fn watch(&mut self, now: Instant, running: Held, late_tokens: Option<f64>) {
        let is_unexplained =
            |tokens: f64| self.memory_tokens == 0.0 || running.tokens + tokens < Self::NEARLY_FULL * self.memory_tokens;
        if late_tokens.is_some_and(is_unexplained) && running.requests >= Self::REQUESTS_MIN {
            self.late = Some(now);
            // Either limit may be the one that was reached.
            if self.full.is_none_or(|full| running.requests < full.requests && running.tokens < full.tokens) {
                self.full = Some(running);
            }
        } else if self.late.is_some_and(|late| now.saturating_duration_since(late) > Self::FORGOTTEN) {
            *self = Self { memory_tokens: self.memory_tokens, ..Self::default() };
        } else if let Some(full) = &mut self.full {
            full.requests = full.requests.max(running.requests);
            full.tokens = full.tokens.max(running.tokens);
        }
    }

    pub(super) fn set_memory(&mut self, tokens: u64) {
        self.memory_tokens = tokens as f64;
    }

    /// How crowded the endpoint would be. Not at all, if none of its limits is known.
    pub(super) fn crowding(&self, Demand { held, running, prompt_tokens, length }: Demand) -> Crowding {
        let learnt = self.full.unwrap_or(Held { requests: f64::INFINITY, tokens: f64::INFINITY });
        let memory_tokens = if self.memory_tokens > 0.0 { self.memory_tokens } else { learnt.tokens.max(1.0) };
        let running = running.max(1.0);
        let others = (held.requests - 1.0).max(running);
        // So many answers have to end before there is a place for the request, and memory.
        let for_a_place = held.requests - learnt.requests;
        let lacking = held.tokens + Self::GROWTH * others * length - memory_tokens;
        let ends = for_a_place.max(lacking / (prompt_tokens + length).max(1.0)).max(0.0);
        let fill = (held.tokens + (others - running) * length) / memory_tokens;
        Crowding { fill, answers: ends / running.max(others - ends), may_block: for_a_place > 0.0 || fill > 0.95 }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a limit needs some instant to be learnt at")]
mod tests {
    use super::*;

    fn held(requests: f64) -> Held {
        Held { requests, tokens: 100.0 * requests }
    }

    /// Answers that have to end before a request of so many tokens can run, where each other one has 100.
    fn ends(room: &Room, running: f64, waiting: f64, tokens: f64) -> f64 {
        let others = held(running + waiting);
        let held = Held { requests: others.requests + 1.0, tokens: others.tokens + tokens };
        running * room.crowding(Demand { held, running, prompt_tokens: 100.0, length: 0.0 }).answers
    }

    #[test]
    fn an_endpoint_is_full_with_what_runs_while_a_request_waits() {
        let mut room = Room::default();
        let now = Instant::now();
        room.watch(now, held(500.0), None);
        room.watch(now, held(1.0), Some(100.0));
        assert_eq!(ends(&room, 500.0, 9.0, 100.0), 0.0, "nothing is known yet");
        room.watch(now, held(32.0), Some(100.0));
        assert_eq!(ends(&room, 32.0, 0.0, 100.0), 1.0);
        assert_eq!(ends(&room, 32.0, 3.0, 100.0), 4.0, "others wait already");
        assert_eq!(ends(&room, 20.0, 0.0, 100.0), 0.0);
        assert_eq!(ends(&room, 20.0, 0.0, 1500.0), 3.0, "a long prompt needs more memory than is free");
        room.watch(now, held(40.0), None);
        assert_eq!(ends(&room, 39.0, 0.0, 100.0), 0.0, "it has room for more");
        room.watch(now + Duration::from_secs(61), held(1.0), None);
        assert_eq!(ends(&room, 500.0, 0.0, 100.0), 0.0, "that is long ago");
    }

    #[test]
    fn a_wait_for_memory_is_not_taken_for_a_limit_of_requests() {
        let mut room = Room::default();
        room.set_memory(10_000);
        room.watch(Instant::now(), held(8.0), Some(9_500.0));
        assert_eq!(ends(&room, 8.0, 0.0, 9_500.0), 3.0);
        assert_eq!(ends(&room, 8.0, 0.0, 100.0), 0.0, "a short prompt fits");
        room.watch(Instant::now(), held(8.0), Some(100.0));
        assert_eq!(ends(&room, 8.0, 0.0, 100.0), 1.0, "if that waits, too, there is no place for it");
    }
}
