//! How much an endpoint can run at the same time: its number of requests is limited, and so is its KV memory.
//!
//! Many engines say how much fits into their memory, and some how many [places](crate::Places) they have. Otherwise, if a
//! request waits for much longer than the prompts ahead of it take, then the endpoint is full with what runs there. That is
//! forgotten after a minute, in case there was another reason.
//!
//! Endpoints of a model usually have the same limits. So what one has shown counts for all, until they run more: otherwise,
//! the others would get its requests until they are overfull.
//!
//! The wait of a non-streamed answer is never seen. If the endpoint has not told its places, all that is known then is
//! that with more requests than the others, it is more likely to have none left.

use std::time::{Duration, Instant};

use crate::score::{Crowding, Scarce};

/// What was learnt about an endpoint's limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    /// Tokens for which there is KV memory; 0 if that is unknown.
    memory_tokens: f64,
    /// Requests that it has told to run at most.
    places: Option<f64>,
    /// Tokens of the requests that run.
    running_tokens: f64,
    pub(super) seen: Seen,
    /// When a request last waited for too long.
    late: Option<Instant>,
}

/// What one or several endpoints were seen to run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen {
    /// What ran when no more was taken in.
    full: Option<Held>,
    /// Most requests, and most tokens.
    most: Held,
}

/// Requests at an endpoint, and the tokens for which they need KV memory.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Held {
    pub(super) requests: f64,
    pub(super) tokens: f64,
}

/// What a new request would find at an endpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// All requests there, with the new one.
    pub(super) held: Held,
    /// Tokens of these that the new one adds.
    pub(super) added_tokens: f64,
    /// Requests that run.
    pub(super) running: f64,
    /// Mean tokens of a prompt there that are freed when its answer ends.
    pub(super) prompt_tokens: f64,
    /// Expected tokens of an answer.
    pub(super) length: f64,
}

impl Held {
    const UNLIMITED: Self = Self { requests: f64::INFINITY, tokens: f64::INFINITY };

    /// With one more request, of so many tokens.
    pub(super) fn with(self, tokens: f64) -> Self {
        Self { requests: self.requests + 1.0, tokens: self.tokens + tokens }
    }

    fn max(self, other: Self) -> Self {
        Self { requests: self.requests.max(other.requests), tokens: self.tokens.max(other.tokens) }
    }
}

impl Seen {
    /// The most that any of these endpoints has shown.
    pub(super) fn at_any<'r>(all: impl Iterator<Item = &'r Self>) -> Self {
        all.fold(Self::default(), |all, seen| Self {
            full: all.full.into_iter().chain(seen.full).reduce(Held::max),
            most: all.most.max(seen.most),
        })
    }

    /// Most tokens that ran at the same time.
    pub(super) fn most_tokens(&self) -> f64 {
        self.most.tokens
    }

    /// Expected wait for a place behind so many `requests`, beyond that at an endpoint with the `mean` number, relative to
    /// the duration of an answer. 0 if a limit is known.
    pub(super) fn unseen_wait(&self, requests: f64, mean: f64) -> f64 {
        /// Least and most places that engines are run with: vLLM's default is 256, or 1,024 on large GPUs.
        const PLACES: [f64; 2] = [16.0, 1024.0];
        if self.full.is_some() {
            return 0.0;
        }
        // Each doubling of the places is equally likely. So the chance that there are too few grows with the surplus, and
        // so does the wait if there are.
        let surplus = ((requests + 1.0) / (mean + 1.0).max(PLACES[0]) - 1.0).max(0.0);
        surplus.powi(2) / 2.0 / (PLACES[1] / PLACES[0]).ln()
    }
}

impl Room {
    const FORGOTTEN: Duration = Duration::from_secs(60);
    /// Engines have places for this many requests, and memory for more tokens than this. If a request waits beside less,
    /// there is another reason.
    const LEAST: Held = Held { requests: 4.0, tokens: 8_192.0 };
    /// From this share of its memory on, an endpoint may be out of it: tokens may be estimated, and others may use it.
    const NEARLY_FULL: f64 = 0.7;
    /// Share of its length by which each answer grows before enough others have ended to make up for it. An engine whose
    /// memory runs out preempts the request that came last.
    const GROWTH: f64 = 0.1;

    /// Takes note of what runs now. `late_tokens`: what the next request needs of the memory, if it waits for longer than
    /// its prompt explains.
    pub(super) fn watch(&mut self, now: Instant, running: Held, late_tokens: Option<f64>) {
        let may_lack_a_place = running.requests >= Self::LEAST.requests;
        let shows_a_limit = |tokens: f64| {
            if self.memory_tokens > 0.0 {
                may_lack_a_place && running.tokens + tokens < Self::NEARLY_FULL * self.memory_tokens
            } else {
                may_lack_a_place || running.tokens > Self::LEAST.tokens
            }
        };
        self.running_tokens = running.tokens;
        let Seen { full, most } = &mut self.seen;
        *most = most.max(running);
        if late_tokens.is_some_and(shows_a_limit) {
            self.late = Some(now);
            // Either limit may be the one that was reached.
            if full.is_none_or(|full| running.requests < full.requests && running.tokens < full.tokens) {
                *full = Some(running);
            }
        } else if self.late.is_some_and(|late| now.saturating_duration_since(late) > Self::FORGOTTEN) {
            (self.seen, self.late) = Default::default();
        } else if let Some(full) = full {
            *full = full.max(running);
        }
    }

    pub(super) fn set_memory(&mut self, tokens: u64) {
        self.memory_tokens = tokens as f64;
    }

    pub(super) fn set_places(&mut self, places: Option<u32>) {
        self.places = places.map(f64::from);
    }

    /// Whether so much can run at the same time, for all that the endpoint has told.
    pub(super) fn has(&self, held: Held) -> bool {
        self.places.is_none_or(|places| held.requests <= places)
            && self.memory_tokens().is_none_or(|tokens| held.tokens <= tokens)
    }

    /// Tokens for which there is KV memory; `None` if that is unknown.
    pub(super) fn memory_tokens(&self) -> Option<f64> {
        (self.memory_tokens > 0.0).then_some(self.memory_tokens)
    }

    /// How crowded the endpoint would be. Not at all, if none of its limits is known. `all`: see [`Seen::at_any`].
    pub(super) fn crowding(&self, demand: Demand, all: &Seen) -> Crowding {
        let Demand { held, added_tokens, running, prompt_tokens, length } = demand;
        let limits = self.limits(all);
        let running = running.max(1.0);
        let others = (held.requests - 1.0).max(running);
        // So many answers have to end before there is a place for the request, and memory.
        let for_a_place = held.requests - limits.requests;
        let lacking = held.tokens + Self::GROWTH * others * length - limits.tokens;
        let ends = for_a_place.max(lacking / (prompt_tokens + length).max(1.0)).max(0.0);
        let fill = (held.tokens + (others - running) * length) / limits.tokens;
        // In a long queue, the answers ahead of it grow to their whole length before it has its turn.
        let answers = (ends / running.max(others - ends)).max(fill - 1.0);
        let added = added_tokens / limits.tokens;
        let may_block = for_a_place > 0.0 || fill > 0.95;
        let memory_used = self.running_tokens / limits.tokens;
        let scarce = if running / limits.requests > memory_used {
            Scarce::Places
        } else if memory_used > Self::NEARLY_FULL {
            Scarce::Memory
        } else {
            Scarce::Nothing
        };
        Crowding { fill, added, answers, unseen_answers: 0.0, may_block, scarce }
    }

    /// The places and the memory that the endpoint is taken to have.
    fn limits(&self, all: &Seen) -> Held {
        let full = self.seen.full.or(all.full.map(|full| full.max(self.seen.most)));
        let Held { requests, tokens } = full.unwrap_or(Held::UNLIMITED);
        let places = self.places.unwrap_or(if requests < Self::LEAST.requests { f64::INFINITY } else { requests });
        if self.memory_tokens > 0.0 {
            return Held { requests: places, tokens: self.memory_tokens };
        }
        // Only one of the limits was reached: not the one that some endpoint has gone further beyond.
        if all.most.requests / requests > all.most.tokens / tokens {
            Held { requests: places.max(all.most.requests), tokens: tokens.max(1.0) }
        } else {
            Held { requests: places, tokens: tokens.max(all.most.tokens).max(1.0) }
        }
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
        ends_among(room, &[], running, waiting, tokens)
    }

    fn ends_among(room: &Room, others: &[Room], running: f64, waiting: f64, tokens: f64) -> f64 {
        let all = Seen::at_any(others.iter().chain([room]).map(|room| &room.seen));
        let others = held(running + waiting);
        let held = Held { requests: others.requests + 1.0, tokens: others.tokens + tokens };
        let demand = Demand { held, added_tokens: tokens, running, prompt_tokens: 100.0, length: 0.0 };
        running * room.crowding(demand, &all).answers
    }

    /// An endpoint that was seen to run so much. `is_full`: while a request waited.
    fn seen(running: Held, is_full: bool) -> Room {
        let mut room = Room::default();
        room.watch(Instant::now(), running, is_full.then_some(100.0));
        room
    }

    #[test]
    fn an_endpoint_is_full_with_what_runs_while_a_request_waits() {
        let mut room = Room::default();
        let now = Instant::now();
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

    #[test]
    fn the_limit_of_one_endpoint_counts_for_others_until_they_run_more() {
        let full = [seen(held(32.0), true)];
        assert_eq!(ends_among(&seen(held(10.0), false), &full, 32.0, 0.0, 100.0), 1.0);
        assert_eq!(ends_among(&seen(held(64.0), false), &full, 63.0, 0.0, 100.0), 0.0);
    }

    #[test]
    fn other_endpoints_show_which_limit_was_reached() {
        let full = seen(Held { requests: 20.0, tokens: 3_000.0 }, true);
        assert_eq!(ends(&full, 20.0, 0.0, 100.0), 1.0, "it may have 20 places");
        let more_requests = [seen(held(30.0), false)];
        assert_eq!(ends_among(&full, &more_requests, 20.0, 0.0, 100.0), 0.0);
        assert_eq!(ends_among(&full, &more_requests, 20.0, 0.0, 1_100.0), 1.0, "its memory was full");
        let more_tokens = [seen(Held { requests: 20.0, tokens: 9_000.0 }, false)];
        assert_eq!(ends_among(&full, &more_tokens, 10.0, 0.0, 7_000.0), 0.0);
    }

    #[test]
    fn two_long_prompts_can_fill_the_memory_but_not_the_places() {
        let full = seen(Held { requests: 2.0, tokens: 24_000.0 }, true);
        assert!(ends(&full, 2.0, 0.0, 24_000.0) > 0.0);
        assert_eq!(ends(&full, 50.0, 0.0, 100.0), 0.0);
    }

    /// Twenty answers of 1,000 tokens fit, and their prompts are short.
    #[test]
    fn a_long_queue_takes_as_long_as_its_answers_need_the_memory() {
        let mut room = Room::default();
        room.set_memory(20_000);
        let held = Held { requests: 221.0, tokens: 20_000.0 };
        let demand = Demand { held, added_tokens: 0.0, running: 20.0, prompt_tokens: 0.0, length: 1_000.0 };
        assert_eq!(room.crowding(demand, &Seen::default()).answers, 10.0, "200 wait");
    }
}
