//! Single routing decisions, and what the fleet learns from their outcome.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Candidate, Decision, Fleet, Policy, Priors, Source};
use weft_types::NodeId;

use crate::{PRIORS, ask};

const NAMES: [&str; 4] = ["e0", "e1", "e2", "e3"];

/// Four usable endpoints with nothing cached, each on its own node: `e0` on `n0`, and so on.
fn cold() -> Vec<Candidate<'static>> {
    let candidate =
        |name: &&str| Candidate { node: Some(name.replace('e', "n").parse().unwrap()), ..crate::candidate(name) };
    NAMES.iter().map(candidate).collect()
}

/// Tokens that each node holds.
fn nodes<const N: usize>(held: [(&str, u32); N]) -> [(NodeId, u32); N] {
    held.map(|(node, tokens)| (node.parse().unwrap(), tokens))
}

/// A fleet, a clock that moves only in [`World::pass`], and a counter in place of random numbers.
struct World {
    fleet: Fleet,
    now: Instant,
    dice: u64,
}

impl World {
    fn new(policy: Policy) -> Self {
        Self { fleet: Fleet::new(policy, PRIORS), now: Instant::now(), dice: 0 }
    }

    fn decide(&mut self, tokens: u32, candidates: &[Candidate<'_>]) -> Decision {
        self.send(&ask(tokens), candidates)
    }

    fn send(&mut self, ask: &Ask, candidates: &[Candidate<'_>]) -> Decision {
        self.dice += 7;
        self.fleet.decide(self.now, ask, candidates, self.dice).unwrap()
    }

    fn pass(&mut self, seconds: f64) {
        self.now += Duration::from_secs_f64(seconds);
    }

    fn counts(&mut self, requests: usize, ask: &Ask, candidates: &[Candidate<'_>]) -> BTreeMap<String, usize> {
        let mut counts: BTreeMap<_, _> = NAMES.map(|name| (name.to_owned(), 0)).into();
        for _ in 0..requests {
            let decision = self.send(ask, candidates);
            *counts.get_mut(&decision.endpoint().to_string()).unwrap() += 1;
        }
        counts
    }
}

#[test]
fn the_longest_prefix_wins_in_an_idle_fleet() {
    let mut world = World::new(Policy::Weft);
    let mut candidates = cold();
    candidates[1].device_tokens = 512;
    candidates[2].device_tokens = 3_008;
    let decision = world.decide(4_000, &candidates);
    assert_eq!(decision.endpoint().to_string(), "e2");
    assert_eq!(decision.terms().computed_tokens, 992);
    assert_eq!(decision.considered.len(), 4, "the decision lists all endpoints that were considered");
}

#[test]
fn the_nodes_own_tier_counts_less_than_the_device_and_more_than_a_peer() {
    let mut world = World::new(Policy::Weft);
    let mut candidates = cold();
    let held = nodes([("n1", 3_008)]);
    for candidate in &mut candidates {
        candidate.nodes = &held;
    }
    candidates[2].device_tokens = 3_008;
    candidates.truncate(3);
    for (expected, source) in [("e2", Source::Nothing), ("e1", Source::Local), ("e0", Source::Peer)] {
        let decision = world.decide(4_000, &candidates);
        assert_eq!((decision.endpoint().to_string().as_str(), decision.terms().source), (expected, source));
        world.fleet.ended(world.now, decision.ticket);
        candidates.retain(|candidate| candidate.endpoint != *decision.endpoint());
    }
}

/// Longest-prefix routing would send all of these requests to e0.
#[test]
fn load_spreads_though_all_share_a_system_prompt_that_one_holds() {
    let mut candidates = cold();
    candidates[0].device_tokens = 512;
    let counts = World::new(Policy::Weft).counts(100, &ask(1_500), &candidates);
    assert!(counts.values().all(|count| (15..=45).contains(count)), "{counts:?}");
}

#[test]
fn overload_spreads_a_hot_prefix_too() {
    let mut candidates = cold();
    candidates[3].device_tokens = 3_008;
    let hot = Ask { beginning: Beginning::new(0, 64, (0..47).collect()), ..ask(4_000) };
    let counts = World::new(Policy::Weft).counts(400, &hot, &candidates);
    assert!(counts.values().all(|count| (95..105).contains(count)), "each computes it only once: {counts:?}");
}

/// Computing the prefix once more is much work, but delays no other request.
#[test]
fn a_hot_prefix_leaves_no_endpoint_idle() {
    let mut candidates = cold();
    candidates[3].device_tokens = 3_600;
    let counts = World::new(Policy::Weft).counts(40, &ask(4_000), &candidates);
    assert!(counts.values().all(|count| *count > 0), "{counts:?}");
}

#[test]
fn an_unusable_endpoint_is_never_picked_whatever_it_has_cached() {
    for policy in [
        Policy::Weft,
        Policy::Approximate,
        Policy::RoundRobin,
        Policy::LeastRequests,
        Policy::LeastTokens,
        Policy::LongestPrefix,
    ] {
        let mut world = World::new(policy);
        let mut candidates = cold();
        candidates[2].device_tokens = 3_999;
        candidates[2].usable = false;
        assert_eq!(world.counts(200, &ask(4_000), &candidates)["e2"], 0, "{policy:?}");
        for candidate in &mut candidates {
            candidate.usable = false;
        }
        assert_eq!(world.fleet.decide(world.now, &ask(4_000), &candidates, 0), None);
    }
}

#[test]
fn ties_are_broken_by_the_dice() {
    let picks = [0, 1, 2, 3].map(|dice| {
        let mut fleet = Fleet::new(Policy::Weft, PRIORS);
        fleet.decide(Instant::now(), &ask(100), &cold(), dice).unwrap().endpoint().to_string()
    });
    assert_eq!(picks, NAMES);
}

#[test]
fn a_session_stays_where_it_was_among_equals_and_only_there() {
    for policy in [Policy::Weft, Policy::Approximate, Policy::LeastRequests, Policy::LeastTokens, Policy::LongestPrefix]
    {
        let mut candidates = cold();
        let near = "e2".parse().unwrap();
        let near_picked = |candidates: &[Candidate<'_>], dice| {
            let mut fleet = Fleet::new(policy, PRIORS);
            fleet.decide_near(Instant::now(), &ask(100), candidates, Some(&near), dice).unwrap().endpoint() == &near
        };
        assert!((0..8).all(|dice| near_picked(&candidates, dice)), "{policy:?}");
        candidates[2].usable = false;
        assert!(!near_picked(&candidates, 2), "{policy:?}");
        candidates[2].usable = true;
        candidates[1].device_tokens = 99;
        let holds = !matches!(policy, Policy::LeastRequests | Policy::LeastTokens);
        assert_eq!(near_picked(&candidates, 2), !holds, "{policy:?}: a prefix is worth more than a session's name");
    }
}

#[test]
fn a_session_does_not_move_to_memory_that_was_never_used() {
    let mut fleet = Fleet::new(Policy::Weft, PRIORS);
    let now = Instant::now();
    let mut sent = |near: Option<&_>| {
        let decision = fleet.decide_near(now, &ask(100), &cold(), near, 0).unwrap();
        fleet.ended(now, decision.ticket);
        decision.endpoint().clone()
    };
    let first = sent(None);
    assert_eq!(sent(Some(&first)), first);
    assert_ne!(sent(None), first);
}

#[test]
fn round_robin_goes_round_and_skips_what_is_down() {
    let mut world = World::new(Policy::RoundRobin);
    let mut candidates = cold();
    let mut picks = |candidates: &[Candidate<'_>]| [0; 5].map(|_| world.decide(10, candidates).endpoint().to_string());
    assert_eq!(picks(&candidates), ["e0", "e1", "e2", "e3", "e0"]);
    candidates[2].usable = false;
    assert_eq!(picks(&candidates), ["e1", "e3", "e0", "e1", "e3"]);
}

#[test]
fn round_robin_is_separate_for_each_model() {
    let mut world = World::new(Policy::RoundRobin);
    let candidates = cold();
    let mut one = Vec::new();
    let mut other = Vec::new();
    for _ in 0..4 {
        one.push(world.decide(10, &candidates[..2]).endpoint().to_string());
        other.push(world.decide(10, &candidates[2..]).endpoint().to_string());
    }
    assert_eq!(
        (one, other),
        (["e0", "e1", "e0", "e1"].map(String::from).into(), ["e2", "e3", "e2", "e3"].map(String::from).into())
    );
}

#[test]
fn least_requests_counts_what_has_not_ended() {
    let mut world = World::new(Policy::LeastRequests);
    let decisions: Vec<_> = (0..4).map(|_| world.decide(10, &cold())).collect();
    world.fleet.first_token(world.now, decisions[1].ticket);
    world.fleet.ended(world.now, decisions[2].ticket);
    assert_eq!(world.decide(10, &cold()).endpoint(), decisions[2].endpoint());
}

#[test]
fn least_tokens_counts_work_and_not_requests() {
    let mut world = World::new(Policy::LeastTokens);
    let two = &cold()[..2];
    let long = world.decide(8_000, two);
    for _ in 0..3 {
        assert_ne!(world.decide(1_000, two).endpoint(), long.endpoint());
    }
    world.fleet.first_token(world.now, long.ticket);
    assert_eq!(world.decide(1_000, two).endpoint(), long.endpoint(), "it only decodes, and has no prefill left");
}

#[test]
fn longest_prefix_ignores_queues() {
    let mut world = World::new(Policy::LongestPrefix);
    let held = nodes([("n1", 2_048)]);
    let mut candidates = cold();
    for candidate in &mut candidates {
        candidate.nodes = &held;
    }
    candidates[3].device_tokens = 1_024;
    assert_eq!(world.counts(20, &ask(4_000), &candidates)["e1"], 20);
}

#[test]
fn a_request_counts_as_waiting_until_its_first_token_comes() {
    let mut world = World::new(Policy::Weft);
    let only = &cold()[..1];
    let first = world.decide(1_000, only);
    assert_eq!(world.decide(1_000, only).terms().wait_seconds, 1.0);
    world.pass(0.5);
    assert_eq!(world.decide(1_000, only).terms().wait_seconds, 1.5, "half a second of the first prefill was done");
    world.pass(10.0);
    assert_eq!(world.decide(1_000, only).terms().wait_seconds, 2.0, "a late endpoint does not look idle");
    world.fleet.first_token(world.now, first.ticket);
    let slow = world.decide(1_000, only);
    assert!(
        (slow.terms().wait_seconds - 31.5).abs() < 1e-6,
        "three prefills are left, each as slow as the first: {slow:?}"
    );
    assert!(slow.terms().prefill_seconds > 2.0, "the measurement shows that this endpoint is slow: {slow:?}");
}

#[test]
fn an_answer_in_one_piece_waits_as_long_as_predicted() {
    let mut world = World::new(Policy::Weft);
    let only = &cold()[..1];
    let whole = world.fleet.decide(world.now, &Ask { streamed: false, ..ask(1_000) }, only, 0).unwrap();
    world.pass(1.001);
    let next = world.decide(1_000, only);
    assert_eq!((next.terms().wait_seconds, next.considered[0].in_flight), (0.0, 1));
    world.fleet.ended(world.now, whole.ticket);
    assert_eq!(world.fleet.view(world.now)[0].in_flight, 1);
}

#[test]
fn a_prompt_counts_for_each_request_that_it_delays() {
    let mut world = World::new(Policy::Weft);
    let stalls = [0; 4].map(|_| world.decide(1_000, &cold()[..1]).terms().costs.stall);
    assert_eq!(stalls, [1.0, 2.0, 3.0, 4.0]);
}

/// The endpoint gets no requests, and could otherwise never show that it has recovered.
#[test]
fn an_endpoint_that_was_slow_once_is_tried_again() {
    let mut world = World::new(Policy::Weft);
    let candidates = cold();
    let slow = world.decide(2_000, &candidates);
    world.pass(200.0);
    world.fleet.first_token(world.now, slow.ticket);
    world.fleet.ended(world.now, slow.ticket);
    let mut minutes_without = |minutes: usize| {
        (0..minutes * 6).all(|_| {
            let decision = world.decide(2_000, &candidates);
            world.pass(2.0);
            world.fleet.first_token(world.now, decision.ticket);
            world.fleet.ended(world.now, decision.ticket);
            world.pass(8.0);
            decision.endpoint() != slow.endpoint()
        })
    };
    assert!(minutes_without(1), "it is not tried again at once");
    assert!(!minutes_without(15), "it is tried again after some minutes");
}

#[test]
fn a_measurement_does_not_age_until_its_first_token_has_come() {
    let mut world = World::new(Policy::Weft);
    let candidates = cold();
    let slow = world.decide(2_000, &candidates[..1]);
    world.pass(200.0);
    world.fleet.first_token(world.now, slow.ticket);
    let learnt = world.fleet.view(world.now);
    assert!(learnt[0].prefill_tokens_per_second < 100.0, "{learnt:?}");
    world.fleet.ended(world.now, slow.ticket);
    world.decide(2_000, &candidates[..1]);
    assert_eq!(world.fleet.view(world.now)[0].prefill_tokens_per_second, learnt[0].prefill_tokens_per_second);
}

#[test]
fn rates_are_learnt_from_first_tokens() {
    let mut world = World::new(Policy::Weft);
    let mut only = cold();
    only.truncate(1);
    let held = nodes([("n0", 3_900)]);
    for _ in 0..60 {
        only[0].nodes = &[];
        let computed = world.decide(4_000, &only);
        world.pass(4_000.0 / 5_000.0);
        world.fleet.first_token(world.now, computed.ticket);
        world.fleet.ended(world.now, computed.ticket);

        only[0].nodes = &held;
        let loaded = world.decide(4_000, &only);
        world.pass(100.0 / 5_000.0 + 3_900.0 / 20_000.0);
        world.fleet.first_token(world.now, loaded.ticket);
        world.fleet.ended(world.now, loaded.ticket);
    }
    let view = &world.fleet.view(world.now)[0];
    assert!((4_800.0..5_100.0).contains(&view.prefill_tokens_per_second), "{view:?}");
    assert!((19_000.0..21_000.0).contains(&view.local_tokens_per_second), "{view:?}");
    assert_eq!((view.in_flight, view.waiting), (0, 0));
}

/// The endpoint was sent most of the prompt before. It may have all of that cached, or nothing.
#[test]
fn a_wrong_guess_of_a_cached_prefix_does_not_change_the_learnt_speed() {
    let mut world = World::new(Policy::Weft);
    let mut only = cold();
    only.truncate(1);
    let mut learnt = |guessed, seconds, computed: Option<u32>| {
        only[0].device_tokens = guessed;
        for _ in 0..40 {
            let decision = world.decide(2_000, &only);
            world.pass(seconds);
            world.fleet.first_token_unsure(world.now, decision.ticket, 1_800);
            if let Some(tokens) = computed {
                world.fleet.computed(decision.ticket, tokens);
            }
            world.fleet.ended(world.now, decision.ticket);
        }
        world.fleet.view(world.now)[0].prefill_tokens_per_second
    };
    for (guessed, seconds) in [(1_800, 2.0), (0, 0.2), (900, 1.0)] {
        let rate = learnt(guessed, seconds, None);
        assert!((999.0..1_001.0).contains(&rate), "{guessed} tokens guessed, {seconds} s: {rate}");
    }
    let told = learnt(1_800, 2.0, Some(1_000));
    assert!((490.0..550.0).contains(&told), "1,000 tokens took 2 seconds: {told}");
}

#[test]
fn new_prompts_go_to_all_of_an_idle_fleet_that_is_faster_than_was_believed() {
    let mut world = World::new(Policy::Weft);
    let candidates = cold();
    let mut counts = BTreeMap::new();
    for _ in 0..40 {
        let decision = world.decide(2_000, &candidates);
        world.pass(2_000.0 / 3_000.0);
        world.fleet.first_token(world.now, decision.ticket);
        world.fleet.ended(world.now, decision.ticket);
        *counts.entry(decision.endpoint().to_string()).or_insert(0) += 1;
    }
    assert!(counts.len() == 4 && counts.values().all(|count| *count >= 5), "{counts:?}");
}

/// The request behind either gives up, or has a non-streamed answer that is assumed to have begun.
#[test]
fn a_request_behind_a_slow_prefill_does_not_make_it_look_fast() {
    for streamed in [true, false] {
        let mut world = World::new(Policy::Weft);
        let only = &cold()[..1];
        let slow = world.decide(1_000, only);
        world.pass(97.0);
        let behind = world.fleet.decide(world.now, &Ask { streamed, ..ask(1_000) }, only, 0).unwrap();
        world.pass(2.0);
        _ = world.fleet.loads(world.now);
        world.fleet.ended(world.now, behind.ticket);
        world.pass(1.0);
        world.fleet.first_token(world.now, slow.ticket);
        let learnt = world.fleet.view(world.now);
        assert!(learnt[0].prefill_tokens_per_second < 50.0, "1,000 tokens took 100 seconds: {learnt:?}");
    }
}

#[test]
fn an_endpoint_that_left_is_forgotten() {
    let mut world = World::new(Policy::Weft);
    let decision = world.decide(10, &cold());
    world.fleet.retain(|_| false);
    world.fleet.first_token(world.now, decision.ticket);
    world.fleet.ended(world.now, decision.ticket);
    assert_eq!(world.fleet.view(world.now), []);
}

/// A pod that is briefly not ready continues with its requests.
#[test]
fn an_endpoint_that_comes_back_has_the_requests_that_it_had() {
    let mut world = World::new(Policy::Weft);
    let mut only = cold();
    only.truncate(1);
    let before = world.decide(10, &only);
    world.fleet.retain(|_| false);
    world.fleet.retain(|_| true);
    let after = world.decide(10, &only);
    assert_eq!(after.considered[0].in_flight, 1);
    world.fleet.ended(world.now, before.ticket);
    assert_eq!(
        world.fleet.view(world.now)[0].in_flight,
        1,
        "the end of the first request does not count for the second"
    );
}

#[test]
fn a_busy_link_is_waited_for_or_avoided() {
    let mut world = World::new(Policy::Weft);
    let mut candidates = cold();
    let held = nodes([("n2", 8_000), ("n3", 8_000)]);
    for candidate in &mut candidates {
        candidate.nodes = &held;
    }
    let peers: Vec<_> = (0..2)
        .map(|turn| {
            let decision = world.decide(8_100, &candidates[turn..=turn]);
            assert_eq!(decision.terms().fetch_seconds, 0.4, "the link from its peer is idle");
            decision.considered[0].peer.clone().unwrap()
        })
        .collect();
    assert_ne!(peers[0], peers[1], "the second fetch uses the other peer");
    let third = world.decide(8_100, &candidates[..1]);
    assert_eq!(third.terms().fetch_seconds, 0.8, "one fetch to e0's node is already in progress");
}

/// The prompts are short, so that no request waits behind another.
#[test]
fn an_adapter_stays_where_it_is_loaded_until_others_have_far_less_to_do() {
    let mut fleet = Fleet::new(Policy::Weft, Priors { learn: false, ..PRIORS });
    let now = Instant::now();
    for (one, other) in cold().chunks(1).flat_map(|one| (100..116).map(move |other| (one, other))) {
        let sent = fleet.decide(now, &Ask { adapter: Some(other), ..ask(1) }, one, 0).unwrap();
        fleet.ended(now, sent.ticket);
    }
    let pick = |dice| {
        let now = now + Duration::from_millis(100 * dice);
        let decision = fleet.decide(now, &Ask { adapter: Some(7), ..ask(100) }, &cold(), dice).unwrap();
        fleet.first_token(now, decision.ticket);
        decision.endpoint().to_string()
    };
    let picks: Vec<_> = (0..100).map(pick).collect();
    assert!(picks[..10].iter().all(|pick| *pick == picks[0]), "{picks:?}");
    let counts = NAMES.map(|name| picks.iter().filter(|pick| *pick == name).count());
    assert!(counts.iter().all(|count| (20..=30).contains(count)), "{counts:?}");
}

/// Otherwise, a fetch that is overtaken would seem to have taken only the time since then.
#[test]
fn a_fetch_that_is_overtaken_does_not_make_links_look_fast() {
    let mut world = World::new(Policy::Weft);
    let held = nodes([("n3", 40_000)]);
    let mut candidates = cold();
    for _ in 0..20 {
        candidates[0].nodes = &held;
        let fetched = world.decide(40_100, &candidates[..1]);
        world.pass(1.9);
        candidates[0].nodes = &[];
        let overtaking = world.decide(10, &candidates[..1]);
        world.pass(0.01);
        world.fleet.first_token(world.now, overtaking.ticket);
        world.pass(0.19);
        world.fleet.first_token(world.now, fetched.ticket);
        world.fleet.ended(world.now, overtaking.ticket);
        world.fleet.ended(world.now, fetched.ticket);
    }
    let view = &world.fleet.view(world.now)[0];
    assert!((18_000.0..22_000.0).contains(&view.peer_tokens_per_second), "{view:?}");
}
