//! What an engine that does not report its cache is taken to have of the prompts that it was sent.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Fleet, Policy, Priors};

use crate::{PRIORS, candidate};

/// Tokens of a document.
const DOCUMENT: u32 = 6_400;

/// A router in front of one engine, which was sent each document before.
struct Router {
    fleet: Fleet,
    now: Instant,
    endpoint: Candidate<'static>,
}

impl Router {
    fn new(reported: bool, memory_tokens: u64) -> Self {
        let endpoint = Candidate { reported, memory_tokens, ..candidate("a") };
        Self { fleet: Fleet::new(Policy::Weft, Priors { step_tokens: 10.0, ..PRIORS }), now: Instant::now(), endpoint }
    }

    /// Asks about a document, of which the engine was sent so many tokens, and `computes` so many. It `tells` that, or
    /// streams its answer. Returns the tokens that it was taken to have.
    fn ask(&mut self, document: u64, sent: u32, computes: u32, tells: bool) -> u32 {
        let beginning = Beginning::new(1, 64, (1..=100).map(|chunk| 101 * document + chunk).collect());
        let ask = Ask { tokens: DOCUMENT + 10, beginning, streamed: !tells, adapter: None };
        let endpoint = Candidate { device_tokens: sent, ..self.endpoint.clone() };
        let decision = self.fleet.decide(self.now, &ask, &[endpoint], 0).unwrap();
        self.now += Duration::from_millis(computes.into());
        if tells {
            self.fleet.computed(decision.ticket, computes);
        } else {
            self.fleet.first_token_unsure(self.now, decision.ticket, sent);
        }
        self.fleet.ended(self.now, decision.ticket);
        decision.considered[0].overlap.device_tokens
    }

    /// Asks about a new document, about so many others, and about the first again.
    fn again_after(&mut self, first: u64, others: u64, computes: u32, tells: bool) -> u32 {
        for document in first..=first + others {
            self.ask(document, 0, DOCUMENT + 10, tells);
        }
        self.ask(first, DOCUMENT, computes, tells)
    }
}

#[test]
fn a_prompt_counts_until_later_ones_have_filled_the_memory() {
    let kept = |others| Router::new(false, 20_000).again_after(0, others, 10, true);
    assert_eq!([2, 4].map(kept), [DOCUMENT, 0]);
    assert_eq!(Router::new(true, 20_000).again_after(0, 4, 10, true), DOCUMENT, "the engine's reports hold");
}

#[test]
fn an_older_prompt_that_is_used_again_outlasts_a_newer_one() {
    let kept = |is_used_again| {
        let mut router = Router::new(false, 20_000);
        for document in 1..=3 {
            router.ask(document, 0, DOCUMENT + 10, true);
        }
        if is_used_again {
            router.ask(1, DOCUMENT, 10, true);
        }
        router.ask(4, 0, DOCUMENT + 10, true);
        router.ask(2, DOCUMENT, 10, true)
    };
    assert_eq!(kept(false), DOCUMENT, "the first made room for the fourth");
    assert!(kept(true) < DOCUMENT / 4, "{}", kept(true));
}

#[test]
fn the_size_of_the_memory_is_learnt_from_counts_or_from_first_tokens() {
    for tells in [true, false] {
        let mut router = Router::new(false, 0);
        assert_eq!(router.again_after(0, 2, 10, tells), DOCUMENT);
        assert_eq!(router.again_after(10, 6, DOCUMENT + 10, tells), DOCUMENT, "nothing was lost before");
        assert_eq!(router.again_after(20, 8, 10, tells), 0);
        assert_eq!(router.again_after(30, 6, 10, tells), DOCUMENT, "the last one was kept after all");
    }
}

#[test]
fn an_engine_that_keeps_prompts_in_host_memory_does_not_lose_its_sessions() {
    let mut router = Router::new(false, 20_000);
    assert_eq!(router.again_after(0, 6, 10, true), 0, "nothing has shown that yet");
    assert_eq!(router.again_after(10, 30, 10, true), DOCUMENT);
    let mut router = Router::new(false, 20_000);
    router.endpoint.tier_tokens = 1_000_000;
    assert_eq!(router.again_after(0, 6, 10, true), DOCUMENT, "its node has them");
}
