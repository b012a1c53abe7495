//! Non-streamed answers, whose first tokens are never seen, and the least time that a request has to wait.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Fleet, Policy, Priors, Ticket};

use crate::{PRIORS, ask, candidate};

/// A fleet with one endpoint. All prompts have 1,000 tokens.
struct World {
    fleet: Fleet,
    now: Instant,
}

impl World {
    fn new() -> Self {
        Self { fleet: Fleet::new(Policy::Weft, PRIORS), now: Instant::now() }
    }

    fn pass(&mut self, seconds: f64) {
        self.now += Duration::from_secs_f64(seconds);
    }

    /// Sends a request. Returns its ticket, and the seconds that it has to wait.
    fn send(&mut self, streamed: bool) -> (Ticket, f64) {
        let ask = Ask { streamed, ..ask(1_000) };
        let decision = self.fleet.decide(self.now, &ask, &[candidate("e0")], 0).unwrap();
        (decision.ticket, decision.terms().wait_seconds)
    }

    /// Seconds that a request would have to wait.
    fn wait(&mut self) -> f64 {
        self.fleet.loads(self.now)[0].1.wait_seconds
    }

    /// Seconds that a request would have to wait at least.
    fn least_wait(&self) -> f64 {
        self.fleet.least_wait(self.now, [&"e0".parse().unwrap()].into_iter()).as_secs_f64()
    }

    /// Takes the load that another router reports now.
    fn hear(&mut self, other: &mut Self) {
        self.fleet.update_remote_load(self.now, 0, other.fleet.loads(self.now));
    }
}

#[test]
fn no_answer_is_assumed_to_have_begun_before_one_has_ended() {
    let mut world = World::new();
    let first = [(); 4].map(|()| world.send(false).0)[0];
    world.pass(30.0);
    assert_eq!(world.wait(), 3.0, "the endpoint is late, and its queue does not shrink");
    world.fleet.ended(world.now, first);
    assert_eq!(world.wait(), 3.0);
    world.pass(1.5);
    assert_eq!(world.wait(), 1.5, "it has answered, so the others are assumed to begin as predicted");
}

#[test]
fn answers_begin_as_predicted_at_an_endpoint_that_was_idle_in_between() {
    let mut world = World::new();
    let answered = world.send(false).0;
    world.fleet.ended(world.now, answered);
    for _ in 0..3 {
        world.send(false);
    }
    world.pass(3.5);
    assert_eq!(world.wait(), 0.0);
}

/// Until an answer has shown its speed, an endpoint counts as slow.
#[test]
fn a_queue_is_predicted_anew_once_the_endpoint_has_turned_out_to_be_faster() {
    let mut world = World { fleet: Fleet::new(Policy::Weft, Priors::default()), ..World::new() };
    let first = [(); 20].map(|()| world.send(false).0)[0];
    assert!(world.wait() > 10.0);
    world.pass(1.0);
    world.fleet.generated_all(world.now, first, 200);
    world.fleet.ended(world.now, first);
    world.send(false);
    let wait = world.wait();
    assert!(wait < 1.0, "steps take a few milliseconds: {wait}");
}

#[test]
fn no_answer_is_assumed_to_have_begun_before_a_streamed_one_ahead() {
    let mut world = World::new();
    let answered = world.send(false).0;
    let ahead = world.send(true).0;
    world.send(false);
    world.fleet.ended(world.now, answered);
    world.pass(30.0);
    assert_eq!(world.wait(), 1.0, "the late streamed request and the one behind it");
    world.fleet.first_token(world.now, ahead);
    world.pass(1_000.0);
    assert_eq!(world.wait(), 0.0);
}

/// Steps take a second, and the prompts that come in each of them half a second.
#[test]
fn prompts_that_share_a_step_form_no_queue() {
    let fleet = Fleet::new(
        Policy::Weft,
        Priors { step_tokens: 10_000.0, prefill_tokens_per_second: 10_000.0, learn: false, ..PRIORS },
    );
    let mut world = World { fleet, ..World::new() };
    let first = [(); 2].map(|()| world.send(false).0)[0];
    world.fleet.ended(world.now, first);
    for _ in 0..100 {
        world.pass(0.2);
        world.send(false);
    }
    world.pass(3.0);
    assert_eq!(world.wait(), 0.0);
}

/// Steps take a second, and each prompt a tenth of that. Eight of them fit into a step.
#[test]
fn streamed_prompts_in_a_queue_share_their_steps() {
    let priors = Priors { step_tokens: 10_000.0, prefill_tokens_per_second: 10_000.0, learn: false, ..PRIORS };
    let mut world = World { fleet: Fleet::new(Policy::Weft, priors), ..World::new() };
    for _ in 0..81 {
        world.send(true);
    }
    assert_eq!(world.wait().round(), 11.0 + 8.0);
}

/// The endpoint computes prompts ten times as fast as is assumed.
#[test]
fn the_end_of_an_answer_shows_that_no_earlier_prompt_waits() {
    let waits = |is_answered| {
        let mut world = World::new();
        let tenth = [(); 12].map(|()| world.send(false).0)[9];
        world.pass(1.2);
        if is_answered {
            world.fleet.generated_all(world.now, tenth, 10);
        }
        world.fleet.ended(world.now, tenth);
        [world.wait(), world.least_wait()].map(f64::round)
    };
    assert_eq!(waits(true), [2.0, 2.0]);
    assert_eq!(waits(false), [10.0, 10.0], "a request that is refused or cancelled shows nothing");
}

/// A request with a deadline must not be refused because of answers that are being generated.
#[test]
fn only_streamed_answers_are_waited_for_beyond_the_predicted_time() {
    let mut world = World::new();
    assert_eq!(world.least_wait(), 0.0);
    for _ in 0..4 {
        world.send(false);
    }
    assert_eq!(world.least_wait(), 4.0);
    world.pass(2.5);
    assert_eq!(world.least_wait(), 1.5);
    world.pass(30.0);
    assert_eq!((world.least_wait(), world.wait()), (0.0, 3.0));
    for _ in 0..20 {
        world.send(true);
    }
    assert_eq!(world.least_wait(), 20.0);
    world.pass(30.0);
    let wait = world.least_wait();
    assert!((10.8..10.9).contains(&wait), "the first one may begin at any moment, with 8,192 tokens behind it: {wait}");
}

#[test]
fn requests_of_other_routers_are_waited_for_like_own_ones() {
    let mut other = World::new();
    let mut world = World { now: other.now, ..World::new() };
    for _ in 0..4 {
        other.send(false);
    }
    world.hear(&mut other);
    assert_eq!(world.least_wait(), 4.0);
    world.send(true);
    assert_eq!(world.least_wait(), 5.0);
    world.pass(30.0);
    world.hear(&mut other);
    assert_eq!(world.least_wait(), 0.0, "all may have begun");
    assert_eq!(world.send(true).1.round(), 3.0, "but no first token was seen");
}

#[test]
fn short_prompts_are_not_assumed_to_wait_for_each_other() {
    let mut world = World::new();
    for _ in 0..4 {
        world.send(true);
    }
    world.pass(3.5);
    assert_eq!(world.least_wait(), 0.5, "an engine may compute all of them in one step");
}

#[test]
fn requests_behind_a_cancelled_one_are_due_earlier() {
    for streamed in [false, true] {
        for (cancelled, left) in [(0, 0.75), (1, 0.25)] {
            let mut world = World::new();
            let sent = [(); 3].map(|()| world.send(streamed).0);
            world.pass(0.5);
            world.fleet.ended(world.now, sent[cancelled]);
            world.pass(1.25);
            assert_eq!(world.least_wait(), left, "{streamed} {cancelled}");
        }
    }
}

/// Two prompts are computed one after the other, but only the first token of the second is seen.
#[test]
fn a_non_streamed_prefill_ahead_does_not_make_the_endpoint_look_slow() {
    let mut world = World::new();
    for _ in 0..60 {
        let both = [false, true].map(|streamed| world.send(streamed).0);
        world.pass(2.0 * 1_000.0 / 3_000.0);
        world.fleet.first_token(world.now, both[1]);
        for ticket in both {
            world.fleet.ended(world.now, ticket);
        }
    }
    let learnt = world.fleet.view(world.now)[0].prefill_tokens_per_second;
    assert!((2_700.0..3_100.0).contains(&learnt), "it computes 3,000 tokens a second: {learnt}");
}
