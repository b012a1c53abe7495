//! Two routers in front of the same endpoints, in virtual time.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft_policy::{Ask, Beginning, Fleet, Policy, Priors, Ticket};

const ENDPOINTS: usize = 8;
const ROUTERS: usize = 2;
/// Each endpoint computes 2,000 tokens per second, at a utilization of 85 %.
const RATE: f64 = 2_000.0;
const ARRIVALS_A_SECOND: f64 = 0.85 * ENDPOINTS as f64 * RATE / MEAN_TOKENS;
const MEAN_TOKENS: f64 = 410.0;
const REQUESTS: usize = 20_000;
const WINDOW_SECONDS: u64 = 5;
/// Interval at which routers exchange their loads, in seconds.
const EXCHANGE_EVERY: f64 = 0.1;
/// Number of adapters that an endpoint has room for.
const SLOTS: usize = 8;
const LOAD_SECONDS: f64 = 0.05;

/// Results of a run.
#[derive(Debug)]
struct Seen {
    /// Average time that a request waited for its turn, in seconds.
    wait: f64,
    /// Tokens sent to the busiest endpoint within five seconds, relative to the mean of all endpoints. Average over the
    /// run.
    imbalance: f64,
    /// Adapter loads per request.
    loads: f64,
}

struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        self.0 >> 33
    }

    fn share(&mut self) -> f64 {
        self.next() as f64 / f64::from(1_u32 << 31)
    }
}

/// `exchange`: the routers exchange their loads. Each request is for one of `adapters` adapters, if that is not 0.
/// `known`: the routers know for which one.
fn run(exchange: bool, adapters: u64, known: bool) -> Seen {
    let priors = Priors { prefill_tokens_per_second: RATE, step_tokens: 0.0, ..Priors::default() };
    let mut fleets: Vec<_> = (0..ROUTERS).map(|_| Fleet::new(Policy::Weft, priors)).collect();
    let candidates: Vec<_> = (0..ENDPOINTS).map(|number| crate::candidate(&format!("e{number}"))).collect();
    let begun = Instant::now();
    let mut dice = Dice(1);
    let at = |seconds: f64| begun + Duration::from_secs_f64(seconds);
    let mut free_at = [0.0_f64; ENDPOINTS];
    // First tokens, by the time at which they come.
    let mut coming: BTreeMap<(u64, usize), (usize, Ticket)> = BTreeMap::new();
    let mut now = 0.0;
    let mut exchanged = 0.0;
    let mut waited = 0.0;
    let mut work: BTreeMap<u64, [f64; ENDPOINTS]> = BTreeMap::new();
    let mut loaded = vec![Vec::new(); ENDPOINTS];
    let mut loads = 0;
    for number in 0..REQUESTS {
        now += -dice.share().max(1e-9).ln() / ARRIVALS_A_SECOND;
        while let Some(first) = coming.first_entry().filter(|first| first.key().0 <= (now * 1e9) as u64) {
            let ((nanos, _), (router, ticket)) = first.remove_entry();
            let when = begun + Duration::from_nanos(nanos);
            fleets[router].first_token(when, ticket);
            fleets[router].ended(when, ticket);
        }
        if exchange && now - exchanged >= EXCHANGE_EVERY {
            exchanged = now;
            for from in 0..ROUTERS {
                let loads = fleets[from].loads(at(now));
                for to in (0..ROUTERS).filter(|to| *to != from) {
                    fleets[to].update_remote_load(at(now), from, loads.clone());
                }
            }
        }
        let router = dice.next() as usize % ROUTERS;
        let tokens = 20 + dice.next() as u32 % 780;
        let adapter = (adapters > 0).then(|| dice.next() % adapters);
        let ask = Ask { adapter: adapter.filter(|_| known), ..crate::ask(tokens) };
        let decision = fleets[router].decide(at(now), &ask, &candidates, dice.next()).unwrap();
        let endpoint = candidates.iter().position(|candidate| candidate.endpoint == *decision.endpoint()).unwrap();
        let turn = free_at[endpoint].max(now);
        free_at[endpoint] = turn + f64::from(tokens) / RATE;
        if let Some(adapter) = adapter {
            let slots = &mut loaded[endpoint];
            if !slots.contains(&adapter) {
                loads += 1;
                free_at[endpoint] += LOAD_SECONDS;
            }
            slots.retain(|other| *other != adapter);
            slots.insert(0, adapter);
            slots.truncate(SLOTS);
        }
        waited += turn - now;
        coming.insert(((free_at[endpoint] * 1e9) as u64, number), (router, decision.ticket));
        work.entry(now as u64 / WINDOW_SECONDS).or_default()[endpoint] += f64::from(tokens);
    }
    let imbalance = |work: &[f64; ENDPOINTS]| {
        work.iter().copied().fold(0.0, f64::max) * ENDPOINTS as f64 / work.iter().sum::<f64>()
    };
    let whole = work.len() - 1;
    let imbalance = work.values().take(whole).map(imbalance).sum::<f64>() / whole as f64;
    Seen { wait: waited / REQUESTS as f64, imbalance, loads: f64::from(loads) / REQUESTS as f64 }
}

#[test]
fn two_routers_that_exchange_their_loads_fill_endpoints_evenly() {
    let alone = run(false, 0, false);
    let exchanged = run(true, 0, false);
    assert!(exchanged.imbalance <= 1.3, "{exchanged:?}");
    assert!(exchanged.wait <= 0.95 * alone.wait, "{exchanged:?} against {alone:?} without exchanged loads");
}

#[test]
fn adapters_gather_at_some_endpoints_behind_two_routers() {
    let unknown = run(true, 32, false);
    let alone = run(false, 32, true);
    let exchanged = run(true, 32, true);
    assert!(exchanged.loads <= 0.6 * unknown.loads, "{exchanged:?} against {unknown:?} with unknown adapters");
    assert!(exchanged.loads <= 0.8 * alone.loads, "{exchanged:?} against {alone:?} without exchanged loads");
    assert!(
        exchanged.imbalance <= 1.3 && exchanged.wait < unknown.wait,
        "{exchanged:?} against {unknown:?} with unknown adapters"
    );
}

#[test]
fn adapters_that_fit_everywhere_hardly_keep_requests_from_idle_endpoints() {
    let unknown = run(true, 4, false);
    let known = run(true, 4, true);
    assert!(known.wait <= 1.3 * unknown.wait, "{known:?} against {unknown:?} with unknown adapters");
}

/// The index does not list a document before it is computed.
#[test]
fn a_document_that_another_router_has_sent_is_not_computed_twice() {
    let priors = Priors { prefill_tokens_per_second: RATE, step_tokens: 0.0, ..Priors::default() };
    let mut fleets = [(); ROUTERS].map(|()| Fleet::new(Policy::Weft, priors));
    let candidates = ["a", "b", "c"].map(crate::candidate);
    let begun = Instant::now();
    let ask = |first: u64| {
        let beginning = Beginning::new(1, 64, (first..first + 100).collect());
        Ask { tokens: 6_400, beginning, streamed: true, adapter: None }
    };
    let mut asked = 0;
    for round in 0..20 {
        let now = begun + Duration::from_millis(20 * round);
        let here = fleets[0].decide(now, &ask(1000 * round), &candidates, round).unwrap();
        let (coming, next) = fleets[0].coming_after(now, asked);
        assert_eq!(coming.len(), 1, "each prompt is reported once");
        asked = next;
        let loads = fleets[0].loads(now);
        fleets[1].update_remote_load(now, 0, loads);
        fleets[1].add_remote_coming(now, coming);
        let there = fleets[1].decide(now, &ask(1000 * round), &candidates, round + 1).unwrap();
        assert_eq!(there.endpoint(), here.endpoint());
        for (fleet, decision) in fleets.iter_mut().zip([here, there]) {
            fleet.ended(now, decision.ticket);
        }
    }
}
