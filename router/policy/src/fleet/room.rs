//! How much an endpoint can run at the same time, and how long a request would wait for room there: its number of requests is
//! limited, and so is its KV memory.
//!
//! Many engines say how much fits into their memory, and some how many [places](crate::Places) they have. The rest is
//! [seen](super::seen) from first tokens.

use super::held::Held;
use super::seen::Seen;
use crate::score::{Crowding, Scarce};

/// An endpoint's limits, as far as it has told them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Room {
    /// Tokens for which there is KV memory; 0 if that is unknown.
    memory_tokens: f64,
    /// Requests that it has told to run at most.
    places: Option<f64>,
}

/// What a new request would find at an endpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    /// All requests there, with the new one.
    pub(super) held: Held,
    /// Tokens of these that the new one adds.
    pub(super) added_tokens: f64,
    /// Those that run.
    pub(super) running: Held,
    /// Mean tokens of a prompt there that are freed when its answer ends.
    pub(super) prompt_tokens: f64,
    /// Expected tokens of an answer.
    pub(super) length: f64,
}

impl Room {
    /// From this share of its memory on, an endpoint may be out of it: tokens may be estimated, and others may use it.
    const NEARLY_FULL: f64 = 0.7;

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

    /// Whether a request may lack memory, by what the endpoint has told. `wanted`: what runs, and that request.
    pub(super) fn is_nearly_full(&self, wanted: Held) -> bool {
        self.memory_tokens().is_some_and(|tokens| wanted.tokens >= Self::NEARLY_FULL * tokens)
    }

    /// How crowded the endpoint would be. Not at all, if none of its limits is known. `own`: what it has shown of them.
    /// `all`: see [`Seen::at_any`].
    pub(super) fn crowding(&self, demand: Demand, own: &Seen, all: &Seen) -> Crowding {
        let Demand { held, added_tokens, running, prompt_tokens, length } = demand;
        let shown = own.limits(all, self.memory_tokens().is_some());
        let limits = Held {
            requests: self.places.unwrap_or(shown.requests),
            tokens: self.memory_tokens().unwrap_or(shown.tokens),
        };
        let evicts = self.evicts(running.tokens, held.tokens - added_tokens - running.tokens);
        let memory_used = running.tokens / limits.tokens;
        let running = running.requests.max(1.0);
        let others = (held.requests - 1.0).max(running);
        // So many answers have to end before there is a place for the request, and memory.
        let for_a_place = held.requests - limits.requests;
        let for_memory = (held.tokens - limits.tokens) / (prompt_tokens + length).max(1.0);
        let ends = for_a_place.max(for_memory).max(0.0);
        let fill = (held.tokens + (others - running) * length) / limits.tokens;
        // In a long queue, the answers ahead of it grow to their whole length before it has its turn.
        let answers = (ends / running.max(others - ends)).max(fill - 1.0);
        let unseen_answers = outgrown_wait(limits.tokens, limits.tokens - held.tokens, others, length);
        let added = added_tokens / limits.tokens;
        let may_block = for_a_place > 0.0 || fill > 0.95;
        let scarce = if running / limits.requests > memory_used {
            Scarce::Places
        } else if memory_used > Self::NEARLY_FULL {
            Scarce::Memory
        } else {
            Scarce::Nothing
        };
        let places_taken = held.requests / limits.requests;
        Crowding { fill, places_taken, added, evicts, answers, unseen_answers, may_block, scarce }
    }

    /// See [`Crowding::evicts`]. The cache is the memory that `running_tokens` leave, and `waiting_tokens` are taken from it.
    fn evicts(&self, running_tokens: f64, waiting_tokens: f64) -> f64 {
        /// Memory of a large device, for endpoints whose own is unknown: assuming two or three times too much costs little,
        /// assuming too little costs much.
        const DEVICE_TOKENS: f64 = 1e6;
        /// Share of the memory that counts as cache in any case: what runs is only estimated.
        const CACHE_MIN: f64 = 0.15;
        let memory_tokens = self.memory_tokens().unwrap_or(DEVICE_TOKENS);
        let cache_tokens = (memory_tokens - running_tokens).max(CACHE_MIN * memory_tokens);
        // Tokens that are requested again were usually used recently, and are not the first to be evicted.
        (waiting_tokens / cache_tokens).powi(2).min(1.0)
    }
}

/// Expected wait for a memory of which `free_tokens` are left beside so many `answers`, relative to the duration of one.
///
/// Answers end and begin by chance, and each may be about its mean `length` longer or shorter. So the tokens that they
/// hold scatter by that length times the root of their number.
fn outgrown_wait(memory_tokens: f64, free_tokens: f64, answers: f64, length: f64) -> f64 {
    let deviation = (answers.sqrt() * length).max(1.0);
    // Close to the mean excess of a normal distribution over a bound, for up to two standard deviations.
    let excess_tokens = 0.4 * deviation * (-1.7 * free_tokens.max(0.0) / deviation).exp();
    excess_tokens / memory_tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Answers that have to end before a request of so many tokens can run, where each other one has 100.
    fn ends(room: &Room, running: f64, waiting: f64, tokens: f64) -> f64 {
        let of = |requests| Held { requests, tokens: 100.0 * requests };
        let held = of(running + waiting).with(tokens);
        let demand = Demand { held, added_tokens: tokens, running: of(running), prompt_tokens: 100.0, length: 0.0 };
        running * room.crowding(demand, &Seen::default(), &Seen::default()).answers
    }

    #[test]
    fn a_request_waits_for_a_place_and_for_memory() {
        let mut room = Room::default();
        assert_eq!(ends(&room, 500.0, 9.0, 100.0), 0.0, "nothing is known yet");
        room.set_places(Some(32));
        room.set_memory(3_700);
        assert_eq!(ends(&room, 32.0, 0.0, 100.0), 1.0);
        assert_eq!(ends(&room, 32.0, 3.0, 100.0), 4.0, "others wait already");
        assert_eq!(ends(&room, 20.0, 0.0, 100.0), 0.0);
        assert_eq!(ends(&room, 20.0, 0.0, 2_000.0), 3.0, "a long prompt needs more memory than is free");
    }

    /// Sixteen requests hold four fifths of the memory, or half of it.
    #[test]
    fn long_answers_may_outgrow_a_memory_that_is_not_full_yet() {
        let mut room = Room::default();
        room.set_memory(30_000);
        let risk = |tokens, length| {
            let running = Held { requests: 16.0, tokens };
            let demand = Demand { held: running.with(0.0), added_tokens: 0.0, running, prompt_tokens: 0.0, length };
            room.crowding(demand, &Seen::default(), &Seen::default()).unseen_answers
        };
        assert!((0.003..0.005).contains(&risk(24_000.0, 1_000.0)), "1.5 deviations: 117 tokens too many, on average");
        assert!(risk(15_000.0, 1_000.0) < 1e-4);
        assert!(risk(24_000.0, 100.0) < 1e-9, "short answers do not");
    }

    #[test]
    fn a_queue_evicts_more_of_the_cache_the_less_memory_running_requests_leave() {
        let mut room = Room::default();
        room.set_memory(100_000);
        let evicts = [0.0, 50_000.0, 80_000.0].map(|running_tokens| room.evicts(running_tokens, 25_000.0));
        assert_eq!(evicts, [0.0625, 0.25, 1.0]);
        assert_eq!(room.evicts(100_000.0, 0.0), 0.0, "nothing waits");
    }

    /// Twenty answers of 1,000 tokens fit, and their prompts are short.
    #[test]
    fn a_long_queue_takes_as_long_as_its_answers_need_the_memory() {
        let mut room = Room::default();
        room.set_memory(20_000);
        let held = Held { requests: 221.0, tokens: 20_000.0 };
        let running = Held { requests: 20.0, ..held };
        let demand = Demand { held, added_tokens: 0.0, running, prompt_tokens: 0.0, length: 1_000.0 };
        assert_eq!(room.crowding(demand, &Seen::default(), &Seen::default()).answers, 10.0, "200 wait");
    }
}
