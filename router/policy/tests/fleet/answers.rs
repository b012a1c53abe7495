//! Answers that are being generated: they take longer beside others, and endpoints have room for a limited number.

use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Fleet, Load, Policy, Priors};

use crate::candidate;

/// As fast as an 8-billion-parameter model on a small GPU: 5,000 tokens of a prompt, or 20 steps, per second.
const PRIORS: Priors = Priors { prefill_tokens_per_second: 5_000.0, step_tokens: 250.0, ..crate::PRIORS };

struct World {
    fleet: Fleet,
    now: Instant,
    endpoints: Vec<Candidate<'static>>,
    dice: u64,
    /// All prompts begin with so many equal tokens.
    system_tokens: u32,
}

impl World {
    fn new(count: usize) -> Self {
        let fleet = Fleet::new(Policy::Weft, PRIORS);
        let now = Instant::now();
        let mut world = Self { fleet, now, endpoints: Vec::new(), dice: 0, system_tokens: 1_500 };
        world.add(count);
        world
    }

    fn add(&mut self, count: usize) {
        let first = self.endpoints.len();
        self.endpoints.extend((first..first + count).map(|number| candidate(&format!("e{number}"))));
    }

    /// Sends a request, and has its answer begin after `ttft_seconds`, if ever. Returns the number of its endpoint.
    fn send(&mut self, ttft_seconds: Option<f64>) -> (usize, weft_policy::Ticket) {
        self.dice += 7;
        let beginning = Beginning::new(1, 100, (0..u64::from(self.system_tokens / 100)).collect());
        let ask = Ask { tokens: self.system_tokens + 100, beginning, streamed: true, adapter: None };
        let decision = self.fleet.decide(self.now, &ask, &self.endpoints, self.dice).unwrap();
        let picked = self.endpoints.iter().position(|one| one.endpoint == *decision.endpoint()).unwrap();
        if let Some(seconds) = ttft_seconds {
            self.pass(seconds);
            self.fleet.first_token(self.now, decision.ticket);
            self.endpoints[picked].device_tokens = self.system_tokens;
        }
        (picked, decision.ticket)
    }

    fn pass(&mut self, seconds: f64) {
        self.now += Duration::from_secs_f64(seconds);
    }

    /// How many of some requests each endpoint gets, if no answer ends.
    fn counts(&mut self, requests: usize) -> Vec<usize> {
        let mut counts = vec![0; self.endpoints.len()];
        for _ in 0..requests {
            let (picked, _) = self.send(Some(0.1));
            counts[picked] += 1;
            self.pass(0.2);
        }
        counts
    }
}

/// No prompt ever waits for another, and only one endpoint has the system prompt at first.
#[test]
fn answers_are_spread_though_all_prompts_begin_alike() {
    let counts = World::new(3).counts(60);
    assert!(counts.iter().all(|count| (15..=25).contains(count)), "{counts:?}");
}

#[test]
fn an_endpoint_that_joins_gets_its_part_at_once() {
    let mut world = World::new(2);
    world.counts(40);
    world.add(1);
    let counts = world.counts(15);
    assert!(counts[2] >= 12, "the others are busy: {counts:?}");
}

/// The first request there waits for 1.6 s in place of 0.1 s, and no single one would gain that much.
#[test]
fn an_endpoint_that_joins_gets_its_part_though_it_lacks_a_long_system_prompt() {
    let mut world = World { system_tokens: 8_000, ..World::new(2) };
    for _ in 0..100 {
        let tickets = [(); 4].map(|()| world.send(Some(0.1)).1);
        for ticket in tickets {
            world.fleet.ended(world.now, ticket);
        }
    }
    world.add(1);
    assert_eq!(world.counts(6), [2, 2, 2]);
}

#[test]
fn an_endpoint_whose_answers_are_slower_gets_fewer() {
    let mut world = World::new(2);
    for number in [0, 1, 0, 1] {
        world.endpoints[1 - number].usable = false;
        let (picked, ticket) = world.send(Some(0.1));
        world.endpoints[1 - number].usable = true;
        // 16 tokens, at the expected pace or at half of it.
        world.pass(if picked == 0 { 1.5 } else { 0.75 });
        world.fleet.generated(world.now, ticket, 16);
        world.fleet.ended(world.now, ticket);
    }
    let counts = world.counts(40);
    assert!(counts[0] > 0 && 3 * counts[0] < 2 * counts[1], "{counts:?}");
}

/// A step takes 50 ms.
#[test]
fn a_request_waits_for_the_rest_of_a_step_and_a_planned_one_unless_the_endpoint_is_idle() {
    let wait_ms = |goes_on: bool, after_seconds| {
        let mut world = World::new(1);
        let (_, ticket) = world.send(Some(0.1));
        if !goes_on {
            world.fleet.ended(world.now, ticket);
        }
        world.pass(after_seconds);
        let decision = world.fleet.decide(world.now, &crate::ask(100), &world.endpoints, 0).unwrap();
        (decision.terms().wait_seconds * 1e3).floor()
    };
    assert_eq!([0.02, 0.07, 1.0].map(|seconds| wait_ms(true, seconds)), [81.0, 75.0, 75.0]);
    assert_eq!(wait_ms(false, 0.02), 0.0);
}

/// Requests are rare, and the first answer shows steps of four times the assumed length.
#[test]
fn the_wait_for_a_step_follows_from_all_that_is_known_by_the_decision() {
    let mut world = World::new(1);
    let (_, ticket) = world.send(Some(0.4));
    world.pass(20.0);
    world.fleet.generated(world.now, ticket, 101);
    let decision = world.fleet.decide(world.now, &crate::ask(100), &world.endpoints, 0).unwrap();
    assert!((0.25..0.35).contains(&decision.terms().wait_seconds), "{:?}", decision.terms());
}

/// Steps take about 50 ms, and those of the second endpoint have 25 ms left when a request comes.
#[test]
fn a_request_goes_where_the_next_step_that_it_reaches_begins_first() {
    let picked = |left_seconds: f64| {
        let mut world = World::new(2);
        assert_eq!(world.counts(10), [5, 5]);
        let step = world.fleet.view(world.now)[0].estimate.tpot_seconds;
        for (endpoint, left) in world.endpoints.iter_mut().zip([left_seconds, 0.025]) {
            endpoint.last_token = Some(world.now - Duration::from_secs_f64(step - left));
        }
        world.send(None).0
    };
    assert_eq!([0.006, 0.04].map(picked), [0, 1]);
    assert_eq!(picked(0.0015), 1, "it would still be on its way");
}

/// The first endpoint has eight places, as with `--max-num-seqs 8`.
#[test]
fn an_endpoint_where_a_request_waits_without_reason_is_full() {
    let is_avoided = |waits: bool| {
        let mut world = World::new(1);
        let (_, ticket) = world.send(Some(0.1));
        world.pass(0.75);
        world.fleet.generated(world.now, ticket, 16);
        world.counts(7);
        world.send((!waits).then_some(0.1));
        world.pass(5.0);
        world.add(1);
        world.counts(12);
        // Now the second one has more than the first.
        let counts = world.counts(8);
        counts[0] == 0
    };
    assert!(is_avoided(true));
    assert!(!is_avoided(false));
}

/// They are idle, and all have the system prompt.
#[test]
fn equal_endpoints_take_turns() {
    let mut world = World::new(7);
    for endpoint in &mut world.endpoints {
        endpoint.device_tokens = world.system_tokens;
    }
    let picked = [(); 14].map(|()| {
        let (picked, ticket) = world.send(None);
        world.fleet.ended(world.now, ticket);
        picked
    });
    assert!(picked[..7] == picked[7..] && (0..7).all(|one| picked.contains(&one)), "{picked:?}");
}

/// A request was late for some other reason, and since then the endpoint only gets those of another router.
#[test]
fn a_limit_is_disproved_by_what_other_routers_run_there() {
    let mut world = World::new(1);
    let (_, ticket) = world.send(Some(0.1));
    world.pass(0.75);
    world.fleet.generated(world.now, ticket, 16);
    world.counts(7);
    let (_, late) = world.send(None);
    world.pass(5.0);
    world.fleet.loads(world.now);
    world.fleet.ended(world.now, late);
    let mut room_seconds = |in_flight, waiting| {
        let others = Load { in_flight, waiting, held_tokens: 100 * u64::from(in_flight), ..Load::default() };
        world.fleet.update_remote_load(world.now, 1, vec![(world.endpoints[0].endpoint.clone(), others)]);
        let decision = world.fleet.decide(world.now, &crate::ask(100), &world.endpoints, 0).unwrap();
        world.fleet.ended(world.now, decision.ticket);
        decision.terms().room_seconds
    };
    assert!(room_seconds(0, 0) > 0.0);
    assert!(room_seconds(8, 1) > 0.0, "while one of theirs waits, others may be preempted");
    assert_eq!(room_seconds(8, 0), 0.0);
}
