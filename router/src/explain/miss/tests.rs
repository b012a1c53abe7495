//! Every reason is found in what the router recorded.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use weft_policy::Overlap;
use weft_prompts::prompt::FoundBy;
use weft_types::BlockSize;

use smallvec::SmallVec;

use super::super::tests::{attempt, considered, record};
use super::*;
use crate::prompt_summary::PromptSummary;
use crate::prompt_summary::tests::summary;
use crate::usage::Usage;

struct Sample {
    start: Instant,
    entries: Vec<Entry>,
}

impl Sample {
    /// Adds a request at `seconds`, answered a second later. Its prompt begins with the same `same` tokens as the
    /// others.
    fn asked(&mut self, seconds: u64, tenant: &str, same: u32, endpoint: &str) {
        let number = u32::try_from(self.entries.len()).unwrap();
        let tokens: Vec<u32> =
            (0..640).map(|token| if token < same { token } else { 1000 * (number + 1) + token }).collect();
        self.entries.push(Arc::new(Mutex::new(Record {
            at: self.start + Duration::from_secs(seconds),
            tenant: Some(tenant.parse().unwrap()),
            prompt: PromptSummary {
                space: u64::from(tenant.as_bytes()[0]),
                fingerprints: Fingerprints::of_tokens(1, &tokens),
                ..summary(640)
            },
            index_age: Some(Duration::from_millis(10)),
            there: Arc::new([1]),
            attempts: SmallVec::from([attempt(endpoint, Overlap::default(), 0)]),
            ended: Some((Outcome::Answered, Duration::from_secs(1))),
            ..record(&format!("r{number}"))
        })));
    }

    fn last(&self, change: impl FnOnce(&mut Record)) -> Vec<Miss> {
        let (record, earlier) = self.entries.split_last().unwrap();
        change(&mut record.lock());
        diagnose(record, earlier)
    }
}

fn sample() -> Sample {
    Sample { start: Instant::now(), entries: Vec::new() }
}

#[test]
fn earlier_requests_explain_why_tokens_are_not_listed() {
    let endpoint: EndpointId = "e1".parse().unwrap();
    let mut never = sample();
    never.asked(0, "a", 0, "e1");
    never.asked(10, "a", 640, "e1");
    assert_eq!(never.last(|_| {}), [Miss::NeverStored { compared: 1 }]);

    let mut evicted = sample();
    evicted.asked(0, "a", 640, "e1");
    evicted.asked(10, "a", 640, "e2");
    let unlisted = |listed, seconds, why| {
        let endpoint = endpoint.clone();
        let before = Duration::from_secs(seconds);
        [Miss::Unlisted { endpoint, tokens: 640, listed, before, why }]
    };
    assert_eq!(evicted.last(|_| {}), unlisted(0, 10, Why::Evicted));
    let old = Duration::from_secs(60);
    assert_eq!(evicted.last(|record| record.index_age = Some(old)), unlisted(0, 10, Why::IndexOld(old)));
    let part = |record: &mut Record| {
        record.index_age = Some(Duration::ZERO);
        record.attempts[0].picked = considered("e2", Overlap::default(), 192);
    };
    let rest = evicted.last(part);
    assert_eq!(rest, unlisted(192, 10, Why::Evicted));
    let says = "of 640 tokens, those after 192 were sent to e1 10 s earlier, but are no longer listed anywhere: ";
    assert!(rest[0].says().starts_with(says), "{}", rest[0].says());
    assert_eq!(evicted.last(|record| record.index_age = None), unlisted(192, 10, Why::NotKept), "no index");
    for outcome in [Outcome::Declined, Outcome::Refused] {
        evicted.entries[0].lock().ended = Some((outcome, Duration::ZERO));
        assert_eq!(evicted.last(|_| {}), [Miss::NeverStored { compared: 0 }], "nobody computed it");
    }

    let mut fresh = sample();
    fresh.asked(0, "a", 640, "e1");
    fresh.asked(2, "a", 640, "e2");
    assert_eq!(fresh.last(|_| {}), unlisted(0, 2, Why::TooFresh));

    let mut gone = sample();
    gone.asked(0, "a", 640, "gone");
    gone.asked(10, "a", 640, "e2");
    assert!(matches!(&gone.last(|_| {})[..], [Miss::Unlisted { why: Why::HolderGone, .. }]));

    let mut alone = sample();
    alone.asked(0, "a", 640, "e1");
    alone.asked(10, "a", 640, "e2");
    assert_eq!(alone.last(|record| record.without_node = vec![1]), unlisted(0, 10, Why::NodeGone));

    let mut other = sample();
    other.asked(0, "b", 640, "e1");
    other.asked(10, "a", 640, "e2");
    assert_eq!(other.last(|_| {}), [Miss::OtherTenant { tokens: 640 }]);
    let without_salts = other.last(|record| record.prompt.space = u64::from(b'b'));
    assert_eq!(without_salts, unlisted(0, 10, Why::Evicted), "both would have had it");

    let mut salted = sample();
    salted.asked(0, "a", 640, "e1");
    salted.asked(10, "a", 640, "e2");
    assert_eq!(salted.last(|record| record.prompt.space = 0), [Miss::OtherSalt { tokens: 640 }]);

    let mut drift = sample();
    drift.asked(0, "a", 200, "e1");
    drift.asked(10, "a", 640, "e2");
    let listed = |record: &mut Record| record.attempts[0].picked = considered("e2", Overlap::default(), 192);
    assert_eq!(drift.last(listed), [Miss::Differs { request: "r0".to_owned(), same_tokens: 192 }]);
}

#[test]
fn a_different_token_count_is_the_first_reason() {
    let mut sample = sample();
    sample.asked(0, "a", 640, "e1");
    sample.asked(10, "a", 640, "e2");
    let found = |prompt_tokens, is_guess| {
        sample.last(|record| {
            let overlap = Overlap { device_tokens: 192, ..Overlap::default() };
            record.attempts[0] = attempt("e2", overlap, 192);
            record.attempts[0].caches[0].is_guess = is_guess;
            record.usage = Some(Usage { prompt_tokens, cached_tokens: None });
        })
    };
    let evicted = found(640, false);
    assert!(matches!(&evicted[..], [Miss::Unlisted { why: Why::Evicted, .. }]), "{evicted:?}");
    for (is_guess, alike) in [(false, 192), (true, 0)] {
        let other = Miss::OtherTokens { engine: Some(642), router: 640, alike };
        assert_eq!(found(642, is_guess), [&[other][..], &evicted].concat());
    }
}

#[test]
fn equal_token_counts_do_not_hide_that_a_prompt_is_misread() {
    let mut sample = sample();
    sample.asked(0, "a", 0, "e1");
    for engine in [None, Some(640)] {
        let misses = sample.last(|record| {
            record.prompt.is_misread = true;
            record.usage = engine.map(|prompt_tokens| Usage { prompt_tokens, cached_tokens: None });
        });
        assert_eq!(misses[0], Miss::OtherTokens { engine, router: 640, alike: 0 });
        assert!(misses[0].says().starts_with("the index could not tell"), "{}", misses[0].says());
    }
}

#[test]
fn tokens_that_were_expected_but_computed_are_a_miss_and_reused_ones_are_not() {
    let mut sample = sample();
    sample.asked(0, "a", 640, "e1");
    let found = |expected, peer_tokens, cached_tokens| {
        sample.last(|record| {
            record.attempts[0].picked = considered("e1", Overlap::default(), expected);
            record.attempts[0].picked.terms.peer_tokens = peer_tokens;
            record.usage = Some(Usage { prompt_tokens: 640, cached_tokens: Some(cached_tokens) });
        })
    };
    let loaded = |tokens| Miss::NotLoaded { from: "node n9".to_owned(), tokens };
    let on_device = |tokens| Miss::NotOnDevice { endpoint: "e1".parse().unwrap(), tokens };
    assert_eq!(found(640, 600, 640), []);
    assert_eq!(found(640, 600, 64), [loaded(576)]);
    assert_eq!(found(640, 0, 0), [on_device(640)], "reported or estimated");
    assert_eq!(found(640, 200, 64), [on_device(376), loaded(200)]);
    assert_eq!(found(0, 0, 640), [], "the engine had more than was known");
    assert_eq!(found(576, 0, 512), [on_device(64)]);
    sample.entries[0].lock().prompt.block_size = BlockSize::new(128).unwrap();
    assert_eq!(found(576, 0, 512), [], "all of its whole blocks");
    sample.entries[0].lock().prompt.block_size = BlockSize::DEFAULT;
    let guessed = sample.last(|record| {
        record.attempts[0].picked = considered("e1", Overlap::default(), 640);
        record.prompt.counted = false;
        record.prompt.found_by = FoundBy::History;
        record.usage = Some(Usage { prompt_tokens: 320, cached_tokens: Some(320) });
    });
    assert_eq!(guessed, [], "all of it, in the engine's own count");
}

#[test]
fn listed_tokens_are_missed_if_they_cost_too_much_or_their_holder_failed() {
    let mut sample = sample();
    sample.asked(0, "a", 640, "e1");
    let found = sample.last(|record| {
        let peer = Overlap { device_tokens: 64, local_tokens: 64, peer_tokens: 640 };
        record.attempts[0].picked = considered("e1", peer, 64);
        record.attempts[0].others = vec![considered("e2", Overlap { device_tokens: 640, ..peer }, 640)];
    });
    let from = "node n9".to_owned();
    let endpoint = "e2".parse().unwrap();
    assert_eq!(found, [Miss::SlowerThanComputing { from, tokens: 640 }, Miss::CostlierThere { endpoint, tokens: 640 }]);
    assert_eq!(sample.last(|record| record.attempts[0].picked = considered("e1", Overlap::default(), 600)), []);
    let uncounted = sample.last(|record| {
        record.attempts[0].others.clear();
        record.attempts[0].picked = considered("e1", Overlap::default(), 0);
        record.prompt.counted = false;
    });
    assert_eq!(uncounted, [Miss::NotCounted]);
    let failed = sample.last(|record| {
        let device = Overlap { device_tokens: 640, ..Overlap::default() };
        record.attempts = SmallVec::from([attempt("e3", device, 640), attempt("e1", Overlap::default(), 0)]);
    });
    assert_eq!(failed, [Miss::HolderFailed { endpoint: "e3".parse().unwrap(), tokens: 640 }]);
}
