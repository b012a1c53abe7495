//! Engines that were found by any of the sources.

use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use http::StatusCode;
use serde_json::Value;

use crate::cluster::{CHAT, Cluster, chat, endpoint, text, until};
use crate::engine::{Engine, MEMORY_TOKENS, RUNNING};

const MODELS: &str = r#"{"data": [{"id": "sim-8b"}]}"#;

/// The engines have different ports at one address. Their names do not contain the port.
#[tokio::test]
async fn two_engines_of_one_name_both_serve_and_only_the_silent_one_is_asked_again() {
    let mut talks = Engine::start().await;
    let mut silent = Engine::start().await;
    let dns = [&talks, &silent].map(|engine| toml::from_str(&format!("name = 'chat'\nurl = '{}'", engine.url())));
    let cluster = Cluster::of(&[], |config| config.dns = dns.map(Result::unwrap).into()).await;
    // The second engine is found while the first one is asked for its models, or later.
    tokio::select! {
        () = cluster.metric("weft_router_endpoints{state=\"healthy\"} 1") => {}
        () = talks.lists(MODELS) => {}
    }
    for _ in 0..2 {
        silent.asked_for_models().await.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "loading weights");
    }
    cluster.metric("weft_router_endpoints{state=\"unheard\"} 1").await;
    let state: Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
    assert_eq!(state["endpoints"][0]["state"], "unheard", "endpoints with problems come first");
    tokio::select! {
        () = cluster.metric("weft_router_endpoints{state=\"healthy\"} 2") => {}
        () = silent.lists(MODELS) => {}
    }
    assert!(talks.asked_for_models().now_or_never().is_none(), "its models are already known");
}

#[tokio::test]
async fn models_that_only_the_engine_lists_are_served_by_the_rosters_endpoint() {
    let adapter = chat("hello", false).replace("sim-8b", "its-adapter");
    for name in ["e0", "pod-7"] {
        let mut engine = Engine::start().await;
        let found = format!("id = '{name}'\nurl = '{}'\nmodels = ['sim-8b', 'its-adapter']", engine.url());
        let cluster = Cluster::of_roster(&[&engine], |config| {
            config.endpoints.push(toml::from_str(&found).unwrap());
        })
        .await;
        let answering = cluster.posting(CHAT, &adapter);
        engine.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e0");
        // The roster's endpoint is the one that is probed.
        engine.healthy.store(false, Ordering::SeqCst);
        cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
        assert_eq!(cluster.post(CHAT, &adapter).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    }
}

/// This engine's blocks are hashed under a model name that it does not serve. Its adapter was added after its contract.
#[tokio::test]
async fn an_engine_of_the_roster_serves_its_own_names_its_adapters_and_requests_without_a_model() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    cluster.directory.change(|roster| {
        for endpoint in roster.endpoints.values_mut() {
            endpoint.contracts[0].model_key.model = "hashed-as".to_owned();
        }
    });
    let models = r#"{"data": [{"id": "sim-8b", "parent": null}, {"id": "adapter", "parent": "sim-8b"}]}"#;
    let listed = until(async || {
        let list: Value = serde_json::from_str(&text(cluster.get("/v1/models/").await).await).unwrap();
        let names = list["data"].as_array().unwrap().iter().map(|model| model["id"].as_str().unwrap());
        names.eq(["sim-8b", "sim-8b-latest", "adapter"])
    });
    tokio::select! {
        () = listed => {}
        () = engine.lists(models) => {}
    }
    for model in [r#""model": "adapter", "#, r#""model": "", "#, ""] {
        let body = format!(r#"{{{model}"messages": [{{"role": "user", "content": "hello"}}]}}"#);
        // Some clients put a byte order mark before the body.
        let answering = cluster.posting(CHAT, &format!("\u{feff}{body}"));
        let asked = engine.asked().await;
        assert_eq!(asked.body, body);
        asked.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e0");
    }
    // Requests for an adapter are counted under its base model.
    cluster.metric("weft_router_requests_total{model=\"sim-8b\"} 3").await;
}

#[tokio::test]
async fn two_engines_of_one_name_serve_their_own_models() {
    let mut known = Engine::start().await;
    let mut namesake = Engine::start().await;
    let found = format!("id = 'e0'\nurl = '{}'\nmodels = ['sim-8b', 'its-own']", namesake.url());
    let cluster = Cluster::of_roster(&[&known], |config| {
        config.endpoints.push(toml::from_str(&found).unwrap());
    })
    .await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
    let answering = cluster.posting(CHAT, &chat("hello", false).replace("sim-8b", "its-own"));
    namesake.asked().await.answer_json("{}");
    let name = format!("e0-{}", namesake.addr).replace(':', "-");
    assert_eq!(endpoint(&answering.await.unwrap()), name);
    // After a change of the roster, the endpoint is still the same, and its health is kept.
    namesake.healthy.store(false, Ordering::SeqCst);
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    cluster.directory.change(|roster| roster.nodes.clear());
    let answering = cluster.posting(CHAT, &chat("hello", false));
    known.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
}

#[tokio::test]
async fn engines_come_and_go_with_the_file_that_lists_them() {
    let mut old = Engine::start().await;
    let mut new = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("endpoints.toml");
    let next = folder.path().join("next");
    let list = |name: &str, engine: &Engine| {
        let text = format!("[[endpoints]]\nid = '{name}'\nurl = '{}'", engine.url());
        std::fs::write(&next, text).unwrap();
        std::fs::rename(&next, &file).unwrap();
    };
    let cluster = Cluster::of(&[], |config| config.endpoints_file = Some(file.clone())).await;
    for (name, engine) in [("old", &mut old), ("new", &mut new)] {
        list(name, engine);
        let question = engine.asked_for_models().await;
        // The previous engine is gone, and no other is known to serve the model.
        let answering = cluster.posting(CHAT, &chat("hello", false));
        cluster.metric("weft_router_in_flight_requests 1").await;
        question.answer_json(MODELS);
        // If the answer was too late, the router asks again.
        tokio::select! {
            () = cluster.metric("weft_router_endpoints{state=\"healthy\"} 1") => {}
            () = engine.lists(MODELS) => {}
        }
        engine.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), name);
    }
}

/// This is the situation after a restart, when another router may know more.
#[tokio::test]
async fn a_router_waits_for_the_file_that_lists_its_engines() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("endpoints.toml");
    let cluster = Cluster::of(&[], |config| config.endpoints_file = Some(file.clone())).await;
    let unknown = chat("hello", false).replace("sim-8b", "other");
    assert_eq!(cluster.post(CHAT, &unknown).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(cluster.admin("/started").await.starts_with("not ready: "));
    until(async || cluster.admin("/ready").await.contains("endpoints_file: ")).await;
    std::fs::write(&file, "endpoints = []").unwrap();
    until(async || cluster.admin("/started").await == "started\n").await;
    assert_eq!(cluster.post(CHAT, &unknown).await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn engines_are_asked_how_large_their_memory_is() {
    let engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    until(async || {
        let state: Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
        state["endpoints"][0]["memory_tokens"] == MEMORY_TOKENS
    })
    .await;
}

#[tokio::test]
async fn a_busy_engine_shows_its_memory_and_places_even_if_its_models_are_configured() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let mut unanswered = Vec::new();
    for _ in 0..8 {
        unanswered.push((cluster.posting(CHAT, &chat("hello", false)), engine.asked().await));
    }
    until(async || cluster.admin("/state").await.contains(&MEMORY_TOKENS.to_string())).await;
    engine.overloaded.store(true, Ordering::SeqCst);
    until(async || {
        let answer = cluster.posting(CHAT, &chat("hello", false));
        engine.asked().await.answer_json("{}");
        answer.await.unwrap();
        let state: Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
        state["endpoints"][0]["places"] == RUNNING && state["endpoints"][0]["memory_tokens"] == MEMORY_TOKENS
    })
    .await;
}
