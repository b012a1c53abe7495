//! Which engines get requests, whatever they have cached. `e0` has the prompt in each test.

use std::sync::atomic::Ordering;

use futures_util::future::{join_all, select_all};
use http::StatusCode;
use serde_json::json;

use crate::cluster::{CHAT, Cluster, chat, endpoint, text};
use crate::engine::Engine;
use crate::kubernetes::{Api, event, list, slice};
use crate::prefix::{asked, prompt};

fn serve(engine: &Engine, model: &str) {
    engine.show("/v1/models", &json!({"data": [{"id": model}]}).to_string());
}

fn cache_prompt(cluster: &Cluster, engine: &str) {
    cluster.directory.store(&format!("{engine}:0/device"), &prompt().1, 8);
}

async fn responder(cluster: &Cluster, engines: &mut [&mut Engine]) -> String {
    asked(cluster, engines, CHAT, &chat(&prompt().0, false)).await.0
}

async fn state(cluster: &Cluster, state: &str, engines: usize) {
    cluster.metric(&format!("weft_router_endpoints{{state=\"{state}\"}} {engines}")).await;
}

fn lose_first_node(cluster: &Cluster) {
    cluster.directory.change(|roster| {
        roster.nodes.pop_first();
        roster.holders.retain(|_, grant| !["e0:0/device", "n0/host"].contains(&grant.key.to_string().as_str()));
    });
}

#[tokio::test]
async fn a_registered_engine_whose_pod_terminates_gets_requests_only_if_it_is_the_last() {
    let mut api = Api::start().await;
    let mut old = Engine::start().await;
    let mut new = Engine::start().await;
    let cluster = Cluster::of_roster(&[&old, &new], |config| config.kubernetes = vec![api.config("")]).await;
    cache_prompt(&cluster, "e0");
    api.listed().await.answer_json(&list(7, &[slice("old", 5, &old, true), slice("new", 6, &new, true)]));
    let watch = api.watched("7").await;
    assert_eq!(responder(&cluster, &mut [&mut old, &mut new]).await, "e0");

    let mut terminating = slice("old", 8, &old, false);
    // As for a Service with `publishNotReadyAddresses`.
    terminating["endpoints"][0]["conditions"]["ready"] = true.into();
    watch.send(&event("MODIFIED", &terminating)).await;
    state(&cluster, "unready", 1).await;
    assert_eq!(responder(&cluster, &mut [&mut old, &mut new]).await, "e1");
    drop(new);
    assert_eq!(responder(&cluster, &mut [&mut old]).await, "e0");
}

#[tokio::test]
async fn a_full_engine_is_not_tried_first() {
    let mut full = Engine::start().await;
    let mut other = Engine::start().await;
    let policy = weft_router::Policy::LongestPrefix;
    let cluster = Cluster::of_roster(&[&full, &other], |config| config.policy = policy).await;
    cache_prompt(&cluster, "e0");
    // Unless the other one reports its cache, it is assumed to have the whole prompt once it has responded.
    cluster.directory.store("e1:0/device", &prompt().1, 1);
    for _ in 0..2 {
        let responding = cluster.posting(CHAT, &chat(&prompt().0, false));
        full.asked().await.answer(StatusCode::TOO_MANY_REQUESTS, "application/json", "{}");
        other.asked().await.answer_json("{}");
        assert_eq!(endpoint(&responding.await.unwrap()), "e1");
    }
    assert_eq!(responder(&cluster, &mut [&mut full, &mut other]).await, "e1");
}

#[tokio::test]
async fn requests_that_every_engine_refuses_move_no_chat() {
    let mut engines = join_all([(); 5].map(|()| Engine::start())).await;
    let policy = weft_router::Policy::LongestPrefix;
    let cluster = Cluster::of_roster(&Vec::from_iter(&engines), |config| config.policy = policy).await;
    cache_prompt(&cluster, "e0");
    for _ in 0..4 {
        let mut responding = cluster.posting(CHAT, &chat(&prompt().0, false));
        let status = loop {
            tokio::select! {
                (asked, ..) = select_all(engines.iter_mut().map(|engine| Box::pin(engine.asked()))) => {
                    asked.answer(StatusCode::SERVICE_UNAVAILABLE, "application/json", "{}");
                }
                response = &mut responding => break response.unwrap().status(),
            }
        };
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(!cluster.admin("/state").await.replace(' ', "").contains(r#""state":"full""#));
    }
    assert_eq!(responder(&cluster, &mut Vec::from_iter(&mut engines)).await, "e0");
}

#[tokio::test]
async fn an_engine_whose_streams_end_with_errors_is_passed_over() {
    let mut broken = Engine::start().await;
    let mut other = Engine::start().await;
    let policy = weft_router::Policy::LongestPrefix;
    let cluster = Cluster::of_roster(&[&broken, &other], |config| config.policy = policy).await;
    cache_prompt(&cluster, "e0");
    for _ in 0..5 {
        let responding = cluster.posting(CHAT, &chat(&prompt().0, true));
        let stream = broken.asked().await.stream("text/event-stream");
        stream.send("data: {}\n\n").await;
        stream.send("data: {\"error\": {\"code\": 500}}\n\n").await;
        drop(stream);
        text(responding.await.unwrap()).await;
    }
    assert_eq!(responder(&cluster, &mut [&mut broken, &mut other]).await, "e1");
    cluster.metric("weft_router_requests_total{outcome=\"broken\"} 5").await;
}

#[tokio::test]
async fn an_engine_serves_without_its_node_until_another_model_has_its_address() {
    let mut engine = Engine::start().await;
    serve(&engine, "sim-8b");
    let cluster = Cluster::of_roster(&[&engine], |_| ()).await;
    lose_first_node(&cluster);
    assert_eq!(responder(&cluster, &mut [&mut engine]).await, "e0");

    engine.healthy.store(false, Ordering::SeqCst);
    state(&cluster, "out", 1).await;
    engine.show("/v1/models", "it is starting");
    engine.healthy.store(true, Ordering::SeqCst);
    state(&cluster, "unheard", 1).await;
    assert_eq!(cluster.post(CHAT, &chat("hello", false)).await.status(), StatusCode::SERVICE_UNAVAILABLE);

    serve(&engine, "coder");
    state(&cluster, "replaced", 1).await;
    for model in ["sim-8b", "coder"] {
        assert!(!cluster.post(CHAT, &chat("hello", false).replace("sim-8b", model)).await.status().is_success());
    }
    serve(&engine, "sim-8b");
    state(&cluster, "healthy", 1).await;
    assert_eq!(responder(&cluster, &mut [&mut engine]).await, "e0");
}

#[tokio::test]
async fn an_sglang_that_lists_the_folder_of_new_weights_keeps_its_model() {
    let mut engine = Engine::start().await;
    let cards = json!([{"id": "/step-2", "owned_by": "sglang"}, {"id": "tuned", "parent": "/step-2"}]);
    engine.show("/v1/models", &json!({"data": cards}).to_string());
    engine.show("/server_info", r#"{"served_model_name": "coder"}"#);
    let cluster = Cluster::of_roster(&[&engine], |_| ()).await;
    lose_first_node(&cluster);
    state(&cluster, "replaced", 1).await;

    engine.show("/server_info", r#"{"served_model_name": "sim-8b"}"#);
    state(&cluster, "healthy", 1).await;
    for (model, sent) in [("sim-8b", "sim-8b"), ("/step-2", "sim-8b"), ("tuned", "sim-8b:tuned")] {
        let responding = cluster.posting(CHAT, &chat("hello", false).replace("sim-8b", model));
        let asked = engine.asked().await;
        assert_eq!(asked.body, chat("hello", false).replace("sim-8b", sent));
        asked.answer_json("{}");
        assert!(responding.await.unwrap().status().is_success());
    }
}

#[tokio::test]
async fn an_engine_that_registers_the_address_of_a_lost_one_counts_once() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine, &engine], |_| ()).await;
    lose_first_node(&cluster);
    state(&cluster, "replaced", 1).await;
    assert_eq!(responder(&cluster, &mut [&mut engine]).await, "e1");
}

#[tokio::test]
async fn a_request_without_a_response_is_repeated_at_another_host() {
    let mut engines = [Engine::start().await, Engine::start().await, Engine::start().await];
    let [lost, elsewhere, beside] = &mut engines;
    let cluster = Cluster::of_roster(&[lost, elsewhere], |_| ()).await;
    cluster.directory.put("e2", "n0", &beside.url());
    state(&cluster, "healthy", 3).await;
    cache_prompt(&cluster, "e0");
    cluster.directory.store("e2:0/device", &prompt().1, 4);
    let responding = cluster.posting(CHAT, &chat(&prompt().0, false));
    lost.asked().await.hang_up();
    elsewhere.asked().await.answer_json("{}");
    assert_eq!(endpoint(&responding.await.unwrap()), "e1");
}
