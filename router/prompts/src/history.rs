//! Which prompts were sent to which endpoints. This stands in for residency where engines do not report their caches,
//! and for prompts that they tokenise differently from the router: these are in the index under hashes that it cannot
//! compute.
//!
//! An endpoint that was sent a prompt is assumed to hold it, chunk by chunk, until the chunks are forgotten here. That
//! is a guess, since engines evict blocks without reporting it. Whether they keep any is learnt from their answers
//! (`endpoint/kept.rs`). The history needs no tokenizer, and no messages except to other routers. Each tenant has its
//! own chunks.
//!
//! Two generations limit its size. A chunk goes into the young one when it is sent. When that is full, it becomes the
//! old one, and the previous old one is dropped, with all chunks that were not sent again since.
//!
//! An endpoint that was sent a chunk was sent all chunks before it. So a binary search finds how much of a prompt an
//! endpoint was sent, and only the chunks that are new to it are written. Both save accesses
//! to memory that is in no processor cache.

mod chunks;
mod notes;

use std::mem::swap;

use parking_lot::{Mutex, MutexGuard};
use weft_engines::endpoint::Number;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::chunks::{Chunks, Holders};
pub use self::notes::Note;
use self::notes::Notes;
use crate::caller::Caller;
use crate::fingerprints::Fingerprints;

/// Chunks of prompts, and the endpoints that were sent them.
#[derive(Debug, Default)]
pub struct History(Mutex<Generations>);

#[derive(Debug, Default)]
struct Generations {
    young: Chunks,
    old: Chunks,
    /// What was sent last, for other routers.
    notes: Notes,
}

impl History {
    /// Endpoints that are remembered for one chunk. A chunk that was sent to that many is common to most prompts, and
    /// counts as held everywhere: at worst, some endpoint computes it once.
    const HOLDERS: usize = 12;
    /// Maximum number of chunks in a generation: with both, some 32 million tokens in at most 34 MB.
    const GENERATION_CHUNKS: usize = if cfg!(test) { 1 << 10 } else { 1 << 18 };
    /// Chunks that are prefetched together.
    const CHUNKS_AT_ONCE: usize = 64;

    /// An empty history. `is_shared`: other routers ask what was sent.
    pub fn new(is_shared: bool) -> Self {
        let mut generations = Generations::default();
        generations.notes.are_kept = is_shared;
        Self(Mutex::new(generations))
    }

    /// Leading tokens of a prompt that an endpoint was sent, for any endpoint.
    pub fn leading_tokens(&self, space: u64, prompt: &Fingerprints) -> impl Fn(Number) -> u32 + use<> {
        let (held, everywhere) = self.0.lock().held(space, prompt.chunks());
        move |endpoint| {
            let found = held.iter().find(|(holder, _)| *holder == endpoint);
            Fingerprints::tokens_of(found.map_or(everywhere, |(_, chunks)| *chunks))
        }
    }

    /// Records that an endpoint is sent a prompt. Returns how many leading chunks of it the endpoint was sent before.
    pub fn sent(&self, space: u64, prompt: &Fingerprints, endpoint: Number) -> usize {
        self.0.lock().notes.add(space, prompt.clone(), endpoint, false);
        self.put(space, prompt, endpoint)
    }

    /// Records that another router sent an endpoint a prompt, whose chunks are as [`Note::chunks`] returns them.
    pub fn record_remote(&self, prompt: &Fingerprints, endpoint: Number) {
        self.0.lock().notes.add(0, prompt.clone(), endpoint, true);
        self.put(0, prompt, endpoint);
    }

    /// Notes after the one with this number, for other routers. After 0, these are all notes, also those from other
    /// routers.
    pub fn notes_after(&self, number: u64) -> Vec<Note> {
        self.0.lock().notes.after(number)
    }

    /// Makes an endpoint a holder of all chunks of a prompt. Returns how many leading ones it was a holder of before.
    fn put(&self, space: u64, prompt: &Fingerprints, endpoint: Number) -> usize {
        let chunks = prompt.chunks();
        let chunks = &chunks[..chunks.len().min(Self::GENERATION_CHUNKS)];
        let mut generations = self.with_room(chunks.len());
        let [young, known] = generations.leading(space, chunks);
        let is_held = |chunk: &u64| generations.young.get(chunk ^ space).is_some_and(|all| all.contains(&endpoint));
        let settled = chunks[..young].partition_point(is_held);
        let mut before = settled;
        let mut count = settled;
        for together in chunks[settled..].chunks(Self::CHUNKS_AT_ONCE) {
            for (place, chunk) in (count..).zip(together) {
                generations.young.prefetch(chunk ^ space);
                if (young..known).contains(&place) {
                    generations.old.prefetch(chunk ^ space);
                }
            }
            for chunk in together {
                count += 1;
                if count > known {
                    generations.put_new(chunk ^ space, endpoint);
                } else if generations.put(chunk ^ space, endpoint) {
                    before = count;
                }
            }
        }
        before
    }

    /// Undoes [`History::sent`] for an endpoint that refused the prompt. It keeps the leading chunks that it was sent
    /// `before`.
    pub fn refused(&self, space: u64, prompt: &Fingerprints, endpoint: Number, before: usize) {
        let mut generations = self.0.lock();
        generations.notes.refused(prompt, endpoint);
        for chunk in &prompt.chunks()[before..] {
            let Some(holders) = generations.get_mut(chunk ^ space) else { continue };
            for holder in holders.iter_mut().filter(|holder| **holder == endpoint) {
                *holder = 0;
            }
        }
    }

    /// Records that the index cannot tell who has a prompt, mostly because an engine tokenises it differently from the
    /// router. `endpoint`: that engine.
    pub fn misread(&self, space: u64, prompt: &Fingerprints, endpoint: Number) {
        if let Some(mark) = marks(prompt).last() {
            self.sent(!space, &Fingerprints::from(vec![mark]), endpoint);
        }
    }

    /// Records that the index can tell who has a prompt. A misread prompt may have marked a beginning that both share,
    /// such as a system prompt: that mark is cleared.
    pub fn not_misread(&self, space: u64, prompt: &Fingerprints) {
        let mut generations = self.0.lock();
        for mark in marks(prompt) {
            if let Some(endpoints) = generations.get_mut(mark ^ !space) {
                *endpoints = Holders::default();
            }
        }
    }

    /// Whether a [misread](Self::misread) prompt has more than half of its chunks in common with this one.
    pub fn was_misread(&self, space: u64, prompt: &Fingerprints) -> bool {
        let generations = self.0.lock();
        let is_set = |endpoints: &Holders| *endpoints != Holders::default();
        marks(prompt).any(|mark| generations.get(mark ^ !space).is_some_and(is_set))
    }

    /// Records that a request of a session was sent to an endpoint.
    pub fn set_session_endpoint(&self, session: u64, endpoint: Number) {
        self.with_room(1).put(session, endpoint);
    }

    /// The endpoint that the last request of a session was sent to.
    pub fn session_endpoint(&self, session: u64) -> Option<Number> {
        self.0.lock().get(session).map(|[last, ..]| *last)
    }

    /// Locks the generations, with room for all chunks of a prompt in the young one: if the beginning of a prompt were
    /// in an older generation than its end, it would be forgotten first.
    fn with_room(&self, chunks: usize) -> MutexGuard<'_, Generations> {
        let mut generations = self.0.lock();
        if generations.young.len() + chunks > Self::GENERATION_CHUNKS {
            let Generations { young, old, .. } = &mut *generations;
            swap(young, old);
            young.clear();
        }
        generations
    }
}

/// Key of a session, by the name that its caller gives it.
pub fn session(space: u64, name: &[u8]) -> u64 {
    // The seed differs from that of any chunk.
    xxh3_64_with_seed(name, space ^ u64::MAX)
}

/// Key of a model and a caller. What is recorded under one key is never found under another.
pub fn space(model: &str, caller: &Caller) -> u64 {
    xxh3_64_with_seed(caller.salt().as_bytes(), xxh3_64_with_seed(model.as_bytes(), 0))
}

/// The first, second, fourth and eighth chunk of a prompt, and so on. The last of them stands for the prompt: it covers
/// more than half of it, and is found with few lookups in every prompt that goes on from there.
fn marks(prompt: &Fingerprints) -> impl Iterator<Item = u64> {
    (0..).map_while(move |power: u32| prompt.chunks().get((1_usize << power) - 1).copied())
}

impl Generations {
    /// The endpoints that were sent these chunks, each with the number of leading chunks, the most first; then, how many
    /// leading chunks all others count as holding.
    fn held(&self, space: u64, chunks: &[u64]) -> (Vec<(Number, usize)>, usize) {
        let holders = |chunk: &u64| self.get(chunk ^ space).into_iter().flatten();
        let is_new =
            |held: &[(Number, usize)], holder: &Number| *holder != 0 && held.iter().all(|(known, _)| known != holder);
        let mut held = Vec::with_capacity(History::HOLDERS);
        // Each step of a search would wait for memory. The chunks that the endpoint lacks are written next.
        for chunk in chunks.iter().rev().take(History::CHUNKS_AT_ONCE) {
            self.young.prefetch(chunk ^ space);
        }
        let [_, mut count] = self.leading(space, chunks);
        while let Some(last) = count.checked_sub(1) {
            for holder in holders(&chunks[last]) {
                if is_new(&held, holder) {
                    held.push((*holder, count));
                }
            }
            if holders(&chunks[last]).all(|holder| *holder != 0) {
                return (held, count);
            }
            count = chunks[..last].partition_point(|chunk| holders(chunk).any(|holder| is_new(&held, holder)));
        }
        (held, 0)
    }

    /// How many leading chunks are in the young generation, and how many in either.
    fn leading(&self, space: u64, chunks: &[u64]) -> [usize; 2] {
        let young = chunks.partition_point(|chunk| self.young.get(chunk ^ space).is_some());
        let is_old = |chunk: &u64| self.old.get(chunk ^ space).is_some();
        // Mostly, the rest is new, which takes one lookup to find out.
        let rest = &chunks[young..];
        [young, young + if rest.first().is_some_and(is_old) { rest.partition_point(is_old) } else { 0 }]
    }

    fn get(&self, key: u64) -> Option<&Holders> {
        self.young.get(key).or_else(|| self.old.get(key))
    }

    fn get_mut(&mut self, key: u64) -> Option<&mut Holders> {
        self.young.get_mut(key).or_else(|| self.old.get_mut(key))
    }

    /// Makes an endpoint the latest holder of a chunk. Returns whether it was a holder before.
    fn put(&mut self, key: u64, endpoint: Number) -> bool {
        let before = || self.old.get(key).copied().unwrap_or_default();
        move_to_front(self.young.get_or_insert_with(key, before), endpoint)
    }

    /// The same for a chunk that is in neither generation.
    fn put_new(&mut self, key: u64, endpoint: Number) {
        self.young.get_or_insert_with(key, Holders::default)[0] = endpoint;
    }
}

/// Moves an endpoint to the front, where it replaces the last one if there is no room. Returns whether it was there
/// before.
fn move_to_front(holders: &mut Holders, endpoint: Number) -> bool {
    let place_of = |wanted| holders.iter().position(|holder| *holder == wanted);
    let before = place_of(endpoint);
    let place = before.or_else(|| place_of(0)).unwrap_or(History::HOLDERS - 1);
    holders[..=place].rotate_right(1);
    holders[0] = endpoint;
    before.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Number; 4] = [1, 2, 3, 4];

    fn prompt(first: u32, chunks: u32) -> Fingerprints {
        let tokens: Vec<u32> = (0..chunks * Fingerprints::CHUNK_TOKENS).map(|token| token + first).collect();
        Fingerprints::of_tokens(7, &tokens)
    }

    #[test]
    fn an_endpoint_that_was_sent_a_prompt_holds_its_common_prefix_with_the_next() {
        let history = History::default();
        assert_eq!(history.sent(0, &prompt(0, 4), 1), 0);
        history.sent(0, &prompt(0, 2), 2);
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 6))), [256, 128, 0, 0]);
        assert_eq!(ALL.map(history.leading_tokens(1, &prompt(0, 6))), [0; 4], "chunks of another tenant");
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(9, 6))), [0; 4]);
        assert_eq!(history.sent(0, &prompt(0, 6), 1), 4);
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 9))), [384, 128, 0, 0]);
    }

    #[test]
    fn a_prefix_that_most_endpoints_were_sent_is_held_everywhere() {
        let history = History::default();
        history.sent(0, &prompt(0, 4), 1);
        let others = || 10..10 + History::HOLDERS as Number;
        for other in others().skip(1) {
            assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 6))), [256, 0, 0, 0]);
            history.sent(0, &prompt(0, 2), other);
        }
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 6))), [256, 128, 128, 128]);
        for other in others() {
            history.sent(0, &prompt(0, 2), other);
        }
        assert_eq!(
            ALL.map(history.leading_tokens(0, &prompt(0, 6))),
            [256, 128, 128, 128],
            "it was sent to more since"
        );
    }

    #[test]
    fn an_endpoint_that_refuses_a_prompt_holds_what_it_held_before() {
        let history = History::default();
        history.sent(0, &prompt(0, 2), 1);
        history.sent(0, &prompt(0, 5), 2);
        for endpoint in [1, 3] {
            let before = history.sent(0, &prompt(0, 5), endpoint);
            history.refused(0, &prompt(0, 5), endpoint, before);
        }
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 5))), [128, 320, 0, 0]);
        assert_eq!(history.sent(0, &prompt(0, 5), 3), 0);
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 5))), [128, 320, 320, 0]);
    }

    #[test]
    fn notes_are_returned_once_and_those_of_other_routers_only_to_one_that_has_none() {
        let history = History::new(true);
        for endpoint in 1..4 {
            _ = history.sent(7, &prompt(0, 4), endpoint);
        }
        history.refused(7, &prompt(0, 4), 2, 0);
        history.record_remote(&prompt(0, 4), 4);
        let endpoints = |notes: &[Note]| notes.iter().map(|note| note.endpoint).collect::<Vec<_>>();
        let all = history.notes_after(0);
        assert_eq!(endpoints(&all), [1, 0, 3, 4]);
        assert_eq!(endpoints(&history.notes_after(all[0].number)), [0, 3]);
        let alone = History::new(false);
        alone.sent(7, &prompt(0, 4), 1);
        assert!(alone.notes_after(0).is_empty(), "no notes are kept if no other router asks");
    }

    #[test]
    fn a_misread_prompt_is_known_by_more_than_half_of_it() {
        let history = History::default();
        history.misread(7, &prompt(0, 6), 1);
        let known = |space, chunks| history.was_misread(space, &prompt(0, chunks));
        assert_eq!([3, 4, 6, 100].map(|chunks| known(7, chunks)), [false, true, true, true]);
        assert!(!known(8, 6), "another tenant's prompt");
        assert_eq!(ALL.map(history.leading_tokens(7, &prompt(0, 6))), [0; 4], "the mark is no chunk of a prompt");
    }

    #[test]
    fn a_prompt_that_is_not_misread_clears_the_marks_of_those_that_begin_like_it() {
        let history = History::default();
        for _ in 0..2 {
            history.misread(7, &prompt(0, 6), 1);
            assert!(history.was_misread(7, &prompt(0, 6)));
            history.not_misread(7, &prompt(0, 4));
            assert!(!history.was_misread(7, &prompt(0, 6)));
        }
    }

    #[test]
    fn a_session_is_where_its_last_request_went() {
        let history = History::default();
        let ours = session(1, b"s");
        for endpoint in [1, 2] {
            history.set_session_endpoint(ours, endpoint);
        }
        assert_eq!(history.session_endpoint(ours), Some(2));
        assert_eq!(history.session_endpoint(session(2, b"s")), None, "another tenant's session of that name");
    }

    #[test]
    fn chunks_that_are_not_sent_for_a_generation_are_forgotten_and_only_two_generations_kept() {
        let history = History::default();
        let kept = prompt(1, 3);
        let lost = prompt(2, 3);
        for prompt in [&kept, &lost] {
            history.sent(0, prompt, 1);
        }
        for round in 0..6 {
            for number in 0..History::GENERATION_CHUNKS as u64 / 2 {
                history.set_session_endpoint(xxh3_64_with_seed(&number.to_le_bytes(), round), 1);
            }
            history.sent(0, &kept, 1);
        }
        let generations = history.0.lock();
        assert!(generations.young.len().max(generations.old.len()) <= History::GENERATION_CHUNKS);
        drop(generations);
        assert_eq!([1].map(history.leading_tokens(0, &kept)), [192]);
        assert_eq!([1].map(history.leading_tokens(0, &lost)), [0]);
    }

    #[test]
    fn the_beginning_of_a_prompt_is_not_forgotten_before_its_end() {
        let history = History::default();
        let others =
            |count: usize| (0..count).for_each(|other| history.set_session_endpoint(session(other as u64, b"s"), 1));
        others(History::GENERATION_CHUNKS - 4);
        history.sent(0, &prompt(0, 10), 1);
        history.sent(0, &prompt(0, 12), 1);
        others(History::GENERATION_CHUNKS);
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 6))), [384, 0, 0, 0]);
    }
}
