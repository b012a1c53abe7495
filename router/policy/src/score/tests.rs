//! Costs that can be redone by hand.

use super::*;

/// Prefill at 1,000 tokens per second, loads from the node at 10,000 and from a peer at 2,000. Steps take no time.
fn idle() -> EngineEstimate {
    EngineEstimate {
        prefill_tokens_per_second: 1e3,
        local_tokens_per_second: 1e4,
        peer_tokens_per_second: 2e3,
        ..EngineEstimate::default()
    }
}

const REQUEST: ScoringContext = ScoringContext {
    prompt_tokens: 4_000,
    output_tokens: 100.0,
    ttft_weight: 28.0,
    prefix_tokens: 0,
    followers: 0.0,
    queued_per_second: 2.0,
    batch_usage: 0.0,
};

/// Loads begin at once, and all tokens of a prompt take equally long.
fn terms(request: &ScoringContext, engine: &EngineEstimate, overlap: Overlap) -> Terms {
    let priors = Priors { load_start_ms: 0.0, attention_tokens: f64::INFINITY, ..Priors::default() };
    let prefix = PrefixMatch { overlap, added_kv_tokens: request.prompt_tokens.into(), ..PrefixMatch::default() };
    score(request, engine, &prefix, &Weights::DEFAULT, &priors)
}

fn on_device(device_tokens: u32) -> Overlap {
    Overlap { device_tokens, ..Overlap::default() }
}

#[test]
fn each_term_follows_from_the_record() {
    let engine = EngineEstimate {
        running: 8,
        queued: 1,
        batch_limit_risk: 0.25,
        kv_capacity_tokens: Some(40_200.0),
        kv_tokens: 16_000.0,
        next_step_seconds: 0.25,
        queue_seconds: 0.5,
        peer_tokens_per_second: 1.0,
        tpot_seconds: 0.25,
        tpot_seconds_per_context_token: 1.0 / 64_000.0,
        copy_pressure: 2.0,
        ..idle()
    };
    let request = ScoringContext { prefix_tokens: 3_000, followers: 3.0, batch_usage: 0.5, ..REQUEST };
    let terms = terms(&request, &engine, Overlap { device_tokens: 2_000, local_tokens: 0, peer_tokens: 2_500 });
    assert_eq!((terms.compute_seconds, terms.ttft_seconds(), terms.decode_seconds), (2.0, 3.0, 31.25));
    let costs = Costs {
        ttft: 28.0 * 3.0,
        decode: 31.25,
        stall: 10.0 * 2.0 + 9.0 * 6.25,
        queue: 16.0 * 1.0 * 2.0,
        eviction: 64.0 / 16.0 * 2.0,
        limit: 256.0 / 4.0 * 2.0 + 28.0 * 0.25 * 31.25,
        copies: 2.0 * 0.5,
        shared: -0.75 * (28.0 + 10.0 + 16.0) * 1.0,
    };
    assert_eq!((terms.costs, terms.cost_seconds), (costs, 538.75));
}

#[test]
fn a_prefix_is_loaded_from_where_it_comes_fastest() {
    let terms = terms(&REQUEST, &idle(), Overlap { device_tokens: 1_000, local_tokens: 2_000, peer_tokens: 3_000 });
    assert_eq!((terms.source, terms.local_tokens, terms.peer_tokens), (Source::Peer, 1_000, 1_000));
    assert_eq!(terms.fetch_seconds, 0.5, "the node and the peer send at the same time");
    assert_eq!(terms.ttft_seconds(), 0.5 + 1.0);
}

#[test]
fn a_fetch_slower_than_prefill_is_not_predicted_since_no_node_would_make_it() {
    let source = |queue_seconds, running| {
        let engine = EngineEstimate { queue_seconds, running, peer_tokens_per_second: 700.0, ..idle() };
        terms(&REQUEST, &engine, Overlap { peer_tokens: 2_000, ..Overlap::default() }).source
    };
    assert_eq!(source(0.0, 0), Source::Nothing);
    assert_eq!(source(3.0, 0), Source::Nothing, "although the queue would hide it");
    assert_eq!(source(0.0, 20), Source::Nothing, "although twenty requests wait for this prefill");
}

#[test]
fn eviction_costs_no_more_once_the_memory_is_full() {
    let eviction = |capacity, device_tokens| {
        let engine = EngineEstimate { kv_capacity_tokens: capacity, ..idle() };
        terms(&REQUEST, &engine, on_device(device_tokens)).costs.eviction
    };
    assert_eq!([None, Some(4_000.0), Some(3_000.0)].map(|capacity| eviction(capacity, 0)), [0.0, 256.0, 256.0]);
    assert!(eviction(Some(4_000.0), 3_999) < 0.1, "what is cached evicts nothing");
}

/// Each request has 100 tokens, and a response takes a second.
#[test]
fn a_request_waits_for_the_batch_and_for_memory() {
    let ends = |running: u32, queued: u32, added_kv_tokens| {
        let engine = EngineEstimate {
            running,
            queued,
            batch_limit: Some(32),
            kv_capacity_tokens: Some(3_700.0),
            kv_tokens: 100.0 * f64::from(running + queued),
            kv_tokens_per_request: Some(99.0),
            tpot_seconds: 1.0,
            ..idle()
        };
        f64::from(running) * Room::of(&engine, &PrefixMatch { added_kv_tokens, ..PrefixMatch::default() }, 1.0).seconds
    };
    assert_eq!(ends(32, 0, 100.0), 1.0);
    assert_eq!(ends(32, 3, 100.0), 4.0, "others wait already");
    assert_eq!(ends(20, 0, 100.0), 0.0);
    assert_eq!(ends(20, 0, 2_000.0), 3.0, "a long prompt needs more memory than is free");
}

/// Twenty responses of 1,000 tokens fit, and their prompts are short.
#[test]
fn a_long_queue_takes_as_long_as_its_responses_need_the_memory() {
    let full = EngineEstimate { kv_capacity_tokens: Some(2e4), kv_tokens: 2e4, tpot_seconds: 1e-3, ..idle() };
    let engine = EngineEstimate { running: 20, queued: 200, ..full };
    assert_eq!(Room::of(&engine, &PrefixMatch::default(), 1_000.0).seconds, 10.0);
}

#[test]
fn ttft_weighs_more_beside_a_long_response() {
    let weight = |output_tokens| {
        let engines = [(EngineEstimate { tpot_seconds: 0.125, ..idle() }, PrefixMatch::default())];
        let engines = engines.iter().map(|(engine, prefix)| (engine, prefix));
        ScoringContext::new(875, output_tokens, engines, |_| 0.0, &Weights::DEFAULT).ttft_weight
    };
    assert_eq!([0.0, 80.0, 8_000.0].map(weight), [8.0, 18.0, 108.0]);
}

#[test]
fn tokens_take_longer_to_compute_behind_a_long_context() {
    let seconds = |prompt_tokens: u32| {
        let prefix = PrefixMatch { overlap: on_device(prompt_tokens - 1_000), ..PrefixMatch::default() };
        let request = ScoringContext { prompt_tokens, ..REQUEST };
        score(&request, &idle(), &prefix, &Weights::DEFAULT, &Priors::default()).prefill_seconds
    };
    assert_eq!([seconds(1_000), seconds(32_768 + 500)], [1.015, 2.0]);
}

#[test]
fn the_last_token_is_always_computed() {
    let terms = terms(&REQUEST, &idle(), Overlap { device_tokens: 4_000, local_tokens: 4_000, peer_tokens: 4_000 });
    assert_eq!((terms.source, terms.computed_tokens), (Source::Nothing, 1));
}
