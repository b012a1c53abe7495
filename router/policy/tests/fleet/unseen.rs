//! Which answers are presumed to run at a full endpoint, if they are not streamed.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Candidate, Fleet, Policy, Priors, Ticket};

use crate::{PRIORS, ask, candidate};

/// One endpoint, where each answer gets ten tokens a second. All prompts have 1,000 tokens.
struct World {
    fleet: Fleet,
    now: Instant,
    endpoint: Candidate<'static>,
    tickets: Vec<Ticket>,
}

impl World {
    /// Six requests, and an earlier one whose end has shown that the endpoint works.
    fn new(endpoint: Candidate<'static>) -> Self {
        let priors = Priors { prefill_tokens_per_second: 1e6, step_tokens: 1e5, learn: false, ..PRIORS };
        let mut world =
            Self { fleet: Fleet::new(Policy::Weft, priors), now: Instant::now(), endpoint, tickets: vec![] };
        for _ in 0..7 {
            world.send(false);
        }
        world.end_first();
        world
    }

    fn send(&mut self, streamed: bool) -> Ticket {
        let ask = Ask { streamed, ..ask(1_000) };
        let ticket = self.fleet.decide(self.now, &ask, std::slice::from_ref(&self.endpoint), 0).unwrap().ticket;
        self.tickets.push(ticket);
        ticket
    }

    fn end_first(&mut self) {
        self.fleet.ended(self.now, self.tickets.remove(0));
    }

    /// Requests that do not run after so many seconds, and the tokens of all.
    fn after(&mut self, seconds: u64) -> (u32, u64) {
        let mut load = self.fleet.loads(self.now)[0].1;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            load = self.fleet.loads(self.now)[0].1;
        }
        (load.waiting, load.held_tokens)
    }
}

#[test]
fn answers_beyond_the_places_wait_and_do_not_grow() {
    let mut world = World::new(Candidate { places: Some(4), ..candidate("e") });
    let (waiting, tokens) = world.after(101);
    assert_eq!(waiting, 2);
    assert!((9_500..10_000).contains(&tokens), "four answers have nearly 1,000 tokens: {tokens}");
    world.end_first();
    let (waiting, tokens) = world.after(0);
    assert_eq!(waiting, 1);
    assert!((7_500..8_100).contains(&tokens), "three have, and the next one has just begun: {tokens}");
    assert_eq!(World::new(candidate("e")).after(1).0, 0, "no limit is known");
}

#[test]
fn answers_grow_while_no_request_comes() {
    let mut world = World::new(candidate("e"));
    world.now += Duration::from_secs(100);
    let (_, tokens) = world.after(0);
    assert!((11_500..12_000).contains(&tokens), "six answers have nearly 1,000 tokens: {tokens}");
}

#[test]
fn a_first_token_shows_that_no_earlier_request_waits() {
    let mut world = World::new(Candidate { memory_tokens: 6_000, ..candidate("e") });
    assert_eq!(world.after(21).0, 1, "five prompts fit");
    let streamed = world.send(true);
    world.fleet.first_token(world.now, streamed);
    assert_eq!(world.after(1).0, 0, "the model needs less memory than it seemed");
}
