//! Admission and fair queueing, in virtual time.

#![expect(clippy::disallowed_methods, reason = "a queue needs some instant to begin at; the clock is never read again")]

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_policy::{Arrival, Bounds, Entered, Next, Priority, Queue, QueuePlace, Refused, Share, Why};

const SHARE: Share = Share { weight: 1.0, tokens_per_second: 0.0, burst_tokens: 0.0 };

fn arrival(tenant: &str, tokens: u32) -> Arrival<String> {
    let tenant = tenant.to_owned();
    Arrival { tenant, share: SHARE, priority: Priority::Normal, tokens, deadline: None }
}

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

/// A queue with a single place, which is taken.
fn full(waiting: usize, start: Instant) -> Queue<String> {
    let mut queue = Queue::new(Bounds { passing: 1, waiting });
    assert!(matches!(queue.enter(start, arrival("first", 100)), Ok(Entered::Passes(_))));
    queue
}

fn waits(queue: &mut Queue<String>, now: Instant, arrival: Arrival<String>) -> QueuePlace {
    match queue.enter(now, arrival) {
        Ok(Entered::Waits(place)) => place,
        other => panic!("{other:?}"),
    }
}

/// Ends one admitted request, and returns the one that is admitted in its place.
fn turn(queue: &mut Queue<String>, now: Instant) -> QueuePlace {
    queue.finish();
    let Some(Next::Passes(place)) = queue.next(now) else { panic!("no waiting request was admitted") };
    assert_eq!(queue.next(now), None, "only one request fits the free place");
    place
}

#[test]
fn without_a_bound_nobody_waits() {
    let mut queue = Queue::new(Bounds { passing: 0, waiting: 0 });
    let now = Instant::now();
    for _ in 0..1000 {
        assert!(matches!(queue.enter(now, arrival("a", 1)), Ok(Entered::Passes(_))));
    }
    assert_eq!((queue.passing(), queue.waiting()), (1000, 0));
}

#[test]
fn the_limits_on_admitted_and_waiting_requests_hold() {
    let mut queue = Queue::new(Bounds { passing: 3, waiting: 2 });
    let now = Instant::now();
    for _ in 0..3 {
        assert!(matches!(queue.enter(now, arrival("a", 1)), Ok(Entered::Passes(_))));
    }
    let first = waits(&mut queue, now, arrival("a", 1));
    waits(&mut queue, now, arrival("b", 1));
    assert_eq!(queue.enter(now, arrival("b", 1)).unwrap_err().why, Why::Full);
    assert_eq!(queue.next(now), None, "no request has ended");
    assert!(queue.cancel(first) && !queue.cancel(first), "it can give up only once");
    waits(&mut queue, now, arrival("c", 1));
    queue.finish();
    assert!(matches!(queue.next(now), Some(Next::Passes(_))));
    assert_eq!((queue.passing(), queue.waiting()), (3, 1));
    queue.finish();
    waits(&mut queue, now, arrival("d", 1));
    assert_eq!(queue.passing(), 2, "a new request does not overtake a waiting one");
}

#[test]
fn tenants_get_tokens_by_weight_however_many_requests_they_send() {
    let start = Instant::now();
    let mut queue = full(10_000, start);
    let mut of: BTreeMap<QueuePlace, (&str, u32)> = BTreeMap::new();
    // `many` sends ten times as many requests, `long` sends longer ones, and `heavy` has twice the weight.
    for (tenant, weight, tokens, requests) in
        [("many", 1.0, 100, 2000), ("long", 1.0, 1000, 200), ("heavy", 2.0, 200, 1000)]
    {
        for _ in 0..requests {
            let share = Share { weight, ..SHARE };
            of.insert(waits(&mut queue, start, Arrival { share, ..arrival(tenant, tokens) }), (tenant, tokens));
        }
    }
    let mut had: BTreeMap<&str, u32> = BTreeMap::new();
    for _ in 0..1000 {
        let (tenant, tokens) = of[&turn(&mut queue, start)];
        *had.entry(tenant).or_default() += tokens;
    }
    let many = f64::from(had["many"]);
    let long = f64::from(had["long"]);
    let heavy = f64::from(had["heavy"]);
    assert!((many / long - 1.0).abs() < 0.1, "{had:?}");
    assert!((heavy / (many + long) - 1.0).abs() < 0.1, "{had:?}");
}

#[test]
fn a_tenant_gains_nothing_from_a_pause() {
    let start = Instant::now();
    let mut queue = full(1000, start);
    let mut names = BTreeMap::new();
    for _ in 0..100 {
        names.insert(waits(&mut queue, start, arrival("steady", 100)), "steady");
    }
    for _ in 0..50 {
        turn(&mut queue, start);
    }
    for _ in 0..50 {
        names.insert(waits(&mut queue, start, arrival("late", 100)), "late");
    }
    let next: Vec<_> = (0..20).map(|_| names[&turn(&mut queue, start)]).collect();
    let late = next.iter().filter(|name| **name == "late").count();
    assert!((8..=12).contains(&late), "{next:?}");
}

#[test]
fn a_higher_priority_goes_first_and_nobody_starves() {
    let start = Instant::now();
    let mut queue = full(10_000, start);
    let low = waits(&mut queue, start, Arrival { priority: Priority::Low, ..arrival("batch", 1) });
    let normal = waits(&mut queue, start, arrival("a", 1));
    let high = waits(&mut queue, start, Arrival { priority: Priority::High, ..arrival("a", 1) });
    assert_eq!(turn(&mut queue, start), high);
    assert_eq!(turn(&mut queue, start), normal);
    // Requests with a higher priority come as fast as they are served, without end.
    let mut turns = 0;
    loop {
        waits(&mut queue, start, Arrival { priority: Priority::High, ..arrival("a", 1) });
        turns += 1;
        if turn(&mut queue, start) == low {
            break;
        }
        assert!(turns <= Queue::<String>::LONGEST_WAIT_EVERY, "the low-priority request starves");
    }
    assert!(turns > 4, "the low-priority request was not overtaken");
}

#[test]
fn a_request_over_the_rate_is_refused_with_the_time_to_retry() {
    let start = Instant::now();
    let mut queue = Queue::new(Bounds { passing: 0, waiting: 0 });
    let share = Share { tokens_per_second: 100.0, burst_tokens: 1000.0, ..SHARE };
    let ask = |tokens| Arrival { share, ..arrival("a", tokens) };
    assert!(queue.enter(start, ask(900)).is_ok());
    assert!(queue.enter(start, ask(5000)).is_ok(), "a request larger than a burst is admitted too, once");
    let refused = queue.enter(start, ask(1)).unwrap_err();
    assert_eq!(refused.why, Why::Rate);
    assert_eq!(refused.retry_after.as_secs_f64().round(), 49.0, "4900 tokens too many, at 100 a second");
    assert!(queue.enter(start, Arrival { share, ..arrival("b", 1) }).is_ok(), "other tenants are not affected");
    assert!(queue.enter(start + refused.retry_after, ask(1)).is_ok(), "it is admitted after `retry_after`");
    let mut passed = 0_u32;
    let mut now = start + seconds(100.0);
    for _ in 0..10_000 {
        now += seconds(0.01);
        passed += u32::from(queue.enter(now, ask(50)).is_ok()) * 50;
    }
    assert!((f64::from(passed) - (100.0 * 100.0 + 1000.0)).abs() < 100.0, "{passed} tokens in 100 s");
    now += seconds(1000.0);
    queue.charge(now, &"a".to_owned(), 2000);
    let refused = queue.enter(now, ask(1)).unwrap_err();
    assert_eq!(refused.retry_after.as_secs_f64().round(), 10.0, "a pause before the answer ended saves up one burst");
}

/// A queue that admits one request per second and has ten waiting requests of tenant `a`. Returns it with the current
/// time.
fn burst(waiting: usize) -> (Queue<String>, Instant) {
    let start = Instant::now();
    let mut queue = full(waiting, start);
    for _ in 0..10 {
        waits(&mut queue, start, arrival("a", 1));
    }
    for second in 1..=11 {
        waits(&mut queue, start, arrival("a", 1));
        turn(&mut queue, start + seconds(f64::from(second)));
    }
    (queue, start + seconds(11.0))
}

#[test]
fn a_request_is_refused_at_once_if_it_would_be_late_and_later_if_it_is() {
    let (mut queue, now) = burst(1000);
    let within = |span| Arrival { deadline: Some(now + seconds(span)), ..arrival("a", 1) };
    let Refused { why, retry_after } = queue.enter(now, within(5.0)).unwrap_err();
    assert_eq!((why, retry_after.as_secs()), (Why::Deadline, 11), "ten requests are ahead of it");
    let place = waits(&mut queue, now, Arrival { priority: Priority::High, ..within(5.0) });
    queue.finish();
    let Some(Next::Refused(refused, Refused { why, .. })) = queue.next(now + seconds(6.0)) else {
        panic!("its deadline has passed")
    };
    assert_eq!((refused, why), (place, Why::Deadline));
    assert!(matches!(queue.next(now + seconds(6.0)), Some(Next::Passes(_))), "the place goes to another request");
}

#[test]
fn a_burst_of_one_tenant_does_not_keep_others_out() {
    let (mut queue, now) = burst(11);
    let within = |tenant, span| Arrival { deadline: Some(now + seconds(span)), ..arrival(tenant, 1) };
    assert_eq!(queue.enter(now, within("a", 5.0)).unwrap_err().why, Why::Deadline);
    let other = waits(&mut queue, now, within("b", 5.0));
    assert_eq!(queue.next(now), None, "there was room in the queue");
    let last = waits(&mut queue, now, within("c", 5.0));
    let Some(Next::Refused(gone, Refused { why, .. })) = queue.next(now) else { panic!("one must be displaced") };
    assert_eq!((why, queue.waiting()), (Why::Full, 11));
    assert!(![other, last].contains(&gone) && !queue.cancel(gone), "the last request of tenant `a` is displaced");
    assert_eq!(queue.enter(now, arrival("a", 1)).unwrap_err().why, Why::Full);
    assert_eq!([turn(&mut queue, now), turn(&mut queue, now)], [other, last]);
}

#[test]
fn long_turns_in_the_past_do_not_block_the_queue() {
    let start = Instant::now();
    let mut queue = full(1000, start);
    let mut now = start;
    let within = |now: Instant| Arrival { deadline: Some(now + seconds(30.0)), ..arrival("a", 1) };
    for _ in 0..3 {
        waits(&mut queue, now, arrival("a", 1));
        now += seconds(100.0);
        turn(&mut queue, now);
    }
    waits(&mut queue, now, within(now));
    assert_eq!(queue.enter(now, within(now)).unwrap_err().why, Why::Deadline, "behind another it would take 200 s");
    // The engines have recovered.
    for _ in 0..30 {
        now += seconds(1.0);
        turn(&mut queue, now);
        waits(&mut queue, now, within(now));
    }
    waits(&mut queue, now, within(now));
}

#[test]
fn a_request_without_a_turn_is_refunded() {
    let start = Instant::now();
    let mut queue = full(1000, start);
    let share = Share { tokens_per_second: 1.0, burst_tokens: 1000.0, ..SHARE };
    for _ in 0..10 {
        let place = waits(&mut queue, start, Arrival { share, ..arrival("hasty", 900) });
        assert!(queue.cancel(place));
        let late = Arrival { share, deadline: Some(start), ..arrival("hasty", 900) };
        waits(&mut queue, start, late);
        queue.finish();
        assert!(matches!(queue.next(start + seconds(1.0)), Some(Next::Refused(..))));
        assert!(matches!(queue.enter(start, arrival("first", 100)), Ok(Entered::Passes(_))));
    }
    let others: Vec<_> = (0..3).map(|_| waits(&mut queue, start, arrival("other", 900))).collect();
    let patient = waits(&mut queue, start, Arrival { share, ..arrival("hasty", 900) });
    let turns = [turn(&mut queue, start), turn(&mut queue, start)];
    assert!(turns.contains(&patient) && turns.contains(&others[0]), "{turns:?}");
}

#[test]
fn a_request_that_no_engine_gets_is_refunded() {
    let mut queue = Queue::new(Bounds { passing: 1, waiting: 0 });
    let now = Instant::now();
    let share = Share { tokens_per_second: 1.0, burst_tokens: 1000.0, ..SHARE };
    for _ in 0..3 {
        assert!(queue.enter(now, Arrival { share, ..arrival("a", 5000) }).is_ok());
        queue.refund(&"a".to_owned(), 5000);
        queue.finish();
    }
}

#[test]
fn a_tenant_that_gets_a_limit_begins_with_a_full_burst() {
    let mut queue = Queue::new(Bounds { passing: 0, waiting: 0 });
    let now = Instant::now();
    let share = Share { tokens_per_second: 1.0, burst_tokens: 1000.0, ..SHARE };
    assert!(queue.enter(now, arrival("a", 5000)).is_ok(), "it has no limit yet");
    for _ in 0..10 {
        assert!(queue.enter(now, Arrival { share, ..arrival("a", 100) }).is_ok());
    }
    assert_eq!(queue.enter(now, Arrival { share, ..arrival("a", 1) }).unwrap_err().why, Why::Rate);
}

#[test]
fn the_memory_for_tenants_is_bounded() {
    let mut queue = Queue::new(Bounds { passing: 1, waiting: 10 });
    let start = Instant::now();
    for number in 0..100_000_u32 {
        let share = Share { tokens_per_second: 1e6, burst_tokens: 1000.0, ..SHARE };
        let now = start + seconds(f64::from(number));
        queue.enter(now, Arrival { share, ..arrival(&number.to_string(), 10) }).unwrap();
        queue.finish();
    }
    let size = format!("{queue:?}").len();
    assert!(size < 4096 * 400, "{size} characters of state");
}
