//! Which prompts were sent to which endpoints. This stands in for residency where engines do not report their caches,
//! and for prompts that they tokenise differently from the router: these are in the index under hashes that it cannot
//! compute.
//!
//! An endpoint that was sent a prompt is assumed to hold it, chunk by chunk, until the chunks are forgotten here. That
//! is a guess, since engines evict blocks without reporting it. Whether they keep any is learnt from their answers
//! (`endpoint/kept.rs`), and the policy works out which are left. The history needs no tokenizer, and no messages except to
//! other routers. Each tenant has its own chunks.
//!
//! Chunks are stored in runs of a few (`history/run.rs`), in two generations. A run goes into the young one when it is sent.
//! When that is full, it becomes the old one, and the previous old one is dropped, with all that was not sent again since.
//!
//! An endpoint that was sent a chunk was sent all chunks before it. So a binary search over every eighth chunk finds how much
//! of a prompt an endpoint was sent, and only the runs that are new to it are written. Both save accesses to memory that is
//! in no processor cache.

mod generations;
mod notes;
mod run;
mod runs;

use parking_lot::Mutex;
use weft_engines::endpoint::Number;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::generations::Generations;
pub use self::notes::Note;
use self::notes::Notes;
use crate::caller::Caller;
use crate::fingerprints::Fingerprints;

/// Chunks of prompts, and the endpoints that were sent them.
#[derive(Debug, Default)]
pub struct History {
    generations: Mutex<Generations>,
    /// What was sent last, for other routers. `None`: there are none that ask.
    notes: Option<Mutex<Notes>>,
}

impl History {
    /// Maximum number of runs in a generation. Both take at most 34 MB, for 130 million tokens of long prompts, or for
    /// 260,000 short ones.
    const GENERATION_RUNS: usize = if cfg!(test) { 1 << 10 } else { 1 << 17 };

    /// An empty history. `is_shared`: other routers ask what was sent.
    pub fn new(is_shared: bool) -> Self {
        Self { generations: Mutex::default(), notes: is_shared.then(Mutex::default) }
    }

    /// Leading tokens of a prompt that an endpoint was sent, for any endpoint.
    pub fn leading_tokens(&self, space: u64, prompt: &Fingerprints) -> impl Fn(Number) -> u32 + use<> {
        let (held, everywhere) = self.generations.lock().held(space, prompt.chunks());
        move |endpoint| {
            let found = held.iter().find(|(holder, _)| *holder == endpoint);
            Fingerprints::tokens_of(found.map_or(0, |(_, chunks)| *chunks).max(everywhere))
        }
    }

    /// Records that an endpoint is sent a prompt. Returns how many leading chunks of it the endpoint was sent before.
    pub fn sent(&self, space: u64, prompt: &Fingerprints, endpoint: Number) -> usize {
        if let Some(notes) = &self.notes {
            notes.lock().add(space, prompt.clone(), endpoint, false);
        }
        self.generations.lock().add(space, prompt.chunks(), endpoint)
    }

    /// Records that any endpoint is sent a prompt, without an effect on routing. Returns how many of its leading tokens were
    /// recorded so before.
    pub fn seen(&self, space: u64, prompt: &Fingerprints) -> u32 {
        Fingerprints::tokens_of(self.generations.lock().add(space.rotate_left(1), prompt.chunks(), 1))
    }

    /// Records that another router sent an endpoint a prompt, whose chunks are as [`Note::chunks`] returns them.
    pub fn record_remote(&self, prompt: &Fingerprints, endpoint: Number) {
        if let Some(notes) = &self.notes {
            notes.lock().add(0, prompt.clone(), endpoint, true);
        }
        self.generations.lock().add(0, prompt.chunks(), endpoint);
    }

    /// Notes after the one with this number, for other routers. After 0, these are all notes, also those from other
    /// routers.
    pub fn notes_after(&self, number: u64) -> Vec<Note> {
        self.notes.as_ref().map_or_else(Vec::new, |notes| notes.lock().after(number))
    }

    /// Undoes [`History::sent`] for an endpoint that refused the prompt. It keeps the leading chunks that it was sent
    /// `before`.
    pub fn refused(&self, space: u64, prompt: &Fingerprints, endpoint: Number, before: usize) {
        if let Some(notes) = &self.notes {
            notes.lock().refused(prompt, endpoint);
        }
        self.generations.lock().limit(space, prompt.chunks(), endpoint, before);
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
        let mut generations = self.generations.lock();
        for mark in marks(prompt) {
            generations.forget(mark ^ !space);
        }
    }

    /// Whether a [misread](Self::misread) prompt has more than half of its chunks in common with this one.
    pub fn was_misread(&self, space: u64, prompt: &Fingerprints) -> bool {
        let generations = self.generations.lock();
        marks(prompt).any(|mark| generations.latest(mark ^ !space).is_some())
    }

    /// Records that a request of a session was sent to an endpoint.
    pub fn set_session_endpoint(&self, session: u64, endpoint: Number) {
        self.generations.lock().add(0, &[session], endpoint);
    }

    /// The endpoint that the last request of a session was sent to.
    pub fn session_endpoint(&self, session: u64) -> Option<Number> {
        self.generations.lock().latest(session)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::run::Run;
    use super::*;

    const ALL: [Number; 4] = [1, 2, 3, 4];

    fn prompt(first: u32, chunks: u32) -> Fingerprints {
        let tokens: Vec<u32> = (0..chunks * Fingerprints::CHUNK_TOKENS).map(|token| token + first).collect();
        Fingerprints::of_tokens(7, &tokens)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::with_cases(128) })]

        /// Prompts have up to 30 chunks, and differ from the others at up to three places. Some are refused.
        #[test]
        fn each_endpoint_holds_exactly_the_chunks_that_it_took(
            turns in vec((1..5_u16, 0..30_u64, vec(0..30_u64, 0..3), 0..4_u8, any::<bool>()), 0..60),
            filled in 0..History::GENERATION_RUNS as u64,
        ) {
            let history = History::default();
            (0..filled).for_each(|other| history.set_session_endpoint(session(other, b"s"), 1));
            let mut taken = BTreeSet::new();
            for (endpoint, length, forks, fate, repeats) in turns {
                let forks = if repeats { &forks[..0] } else { &forks[..] };
                let chunks = (0..length).scan(0, |last, place| {
                    *last = xxh3_64_with_seed(&[u8::from(forks.contains(&place))], *last);
                    Some(*last)
                });
                let prompt = Fingerprints::from(chunks.collect::<Vec<_>>());
                let held = |one| prompt.chunks().iter().take_while(|chunk| taken.contains(&(one, **chunk))).count();
                let expected = ALL.map(|one| Fingerprints::tokens_of(held(one)));
                prop_assert_eq!(ALL.map(history.leading_tokens(7, &prompt)), expected);
                let before = history.sent(7, &prompt, endpoint);
                prop_assert_eq!(before, held(endpoint));
                match fate {
                    0 => history.refused(7, &prompt, endpoint, before),
                    _ => taken.extend(prompt.chunks().iter().map(|chunk| (endpoint, *chunk))),
                }
            }
        }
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
        let others = || 10..10 + Run::HOLDERS as Number;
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
            for number in 0..History::GENERATION_RUNS as u64 / 2 {
                history.set_session_endpoint(xxh3_64_with_seed(&number.to_le_bytes(), round), 1);
            }
            history.sent(0, &kept, 1);
        }
        assert_eq!([1].map(history.leading_tokens(0, &kept)), [192]);
        assert_eq!([1].map(history.leading_tokens(0, &lost)), [0]);
    }

    #[test]
    fn the_beginning_of_a_prompt_is_not_forgotten_before_its_end() {
        let history = History::default();
        let others =
            |count: usize| (0..count).for_each(|other| history.set_session_endpoint(session(other as u64, b"s"), 1));
        others(History::GENERATION_RUNS - 4);
        history.sent(0, &prompt(0, 80), 1);
        history.sent(0, &prompt(0, 96), 1);
        others(History::GENERATION_RUNS);
        assert_eq!(ALL.map(history.leading_tokens(0, &prompt(0, 6))), [384, 0, 0, 0]);
    }
}
