//! Neither an overloaded engine nor a request that no engine can answer is a reason to take an engine out of use.

use std::time::Duration;

use futures_util::future::select_all;
use http::StatusCode;
use serde_json::Value;
use weft_router::{Config, Policy};

use crate::cluster::{CHAT, Cluster, chat, endpoint, text, until};
use crate::engine::{Asked, Engine};
use crate::prefix::asked;

/// Requests go to the endpoints in turn, beginning with the first. An endpoint that is out stays out.
fn round_robin(config: &mut Config) {
    config.policy = Policy::RoundRobin;
    config.health.every = Duration::from_secs(3600);
}

fn answer_500(asked: Asked) {
    asked.answer(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "no");
}

/// State of an endpoint, as shown to operators.
async fn state(cluster: &Cluster, name: &str) -> String {
    let state: Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
    let found = state["endpoints"].as_array().unwrap().iter().find(|one| one["name"] == name).unwrap();
    found["state"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn requests_leave_a_full_engine_which_stays_in_use() {
    let mut full = Engine::start().await;
    let mut free = Engine::start().await;
    let cluster = Cluster::of(&[&full, &free], round_robin).await;
    for status in [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE] {
        until(async || state(&cluster, "e0").await == "healthy").await;
        let answering = cluster.posting(CHAT, &chat("hello", false));
        full.asked().await.answer(status, "text/plain", "full");
        free.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
    assert_eq!(state(&cluster, "e0").await, "full");
    cluster.metric("weft_router_endpoint_answers_total{endpoint=\"e0\",status=\"full\"} 2").await;
}

#[tokio::test]
async fn a_request_finds_the_only_engine_that_is_not_full() {
    let mut full = [Engine::start().await, Engine::start().await, Engine::start().await];
    let mut free = Engine::start().await;
    let engines: Vec<_> = full.iter().chain([&free]).collect();
    let cluster = Cluster::of(&engines, round_robin).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    for engine in &mut full {
        engine.asked().await.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "full");
    }
    free.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e3");
}

/// A full engine refuses at once, so that it seems idle and would otherwise get most requests.
#[tokio::test]
async fn a_full_engine_does_not_attract_requests() {
    let mut engines = [Engine::start().await, Engine::start().await];
    let cluster = Cluster::of(&[&engines[0], &engines[1]], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    let (asked, full, _) = select_all(engines.iter_mut().map(|engine| Box::pin(engine.asked()))).await;
    asked.answer(StatusCode::TOO_MANY_REQUESTS, "text/plain", "full");
    engines[1 - full].asked().await.answer_json("{}");
    text(answering.await.unwrap()).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    engines[full].asked().await.answer(StatusCode::TOO_MANY_REQUESTS, "text/plain", "full");
    let free = &mut engines[1 - full];
    free.asked().await.answer_json("{}");
    text(answering.await.unwrap()).await;
    for _ in 0..8 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        free.asked().await.answer_json("{}");
        text(answering.await.unwrap()).await;
    }
    assert!(engines[full].is_idle());
}

/// This holds however many engines there are, because each retry adds load. Besides, a 503 from a proxy may mean that
/// the request crashed the engine.
#[tokio::test]
async fn a_request_does_not_try_all_engines_of_a_full_fleet() {
    let mut engines = Vec::new();
    for _ in 0..5 {
        engines.push(Engine::start().await);
    }
    let cluster = Cluster::of(&engines.iter().collect::<Vec<_>>(), round_robin).await;
    // The first request leaves one engine that is not known to be full. The second one finds it.
    for asked in [&[0, 1, 2, 3][..], &[4, 0, 1]] {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        for number in asked {
            engines[*number].asked().await.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "full");
        }
        let answer = answering.await.unwrap();
        assert_eq!((answer.status(), text(answer).await.as_str()), (StatusCode::SERVICE_UNAVAILABLE, "full"));
        assert!(engines.iter_mut().all(Engine::is_idle));
    }
    cluster.metric("weft_router_requests_total{outcome=\"refused\"} 2").await;
}

/// SGLang has already sent status 200 by then.
#[tokio::test]
async fn a_stream_that_begins_with_an_error_is_retried_elsewhere_or_counts_as_refused() {
    const ERROR: &str = "{\"error\": {\"message\": \"The request queue is full.\", \"code\": 503}}";
    let full = format!("data: {ERROR}\n\n");
    let mut first = Engine::start().await;
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&first, &second], round_robin).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    first.asked().await.stream("text/event-stream").send(&full).await;
    second.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");

    let answering = cluster.posting(CHAT, &chat("hello", true));
    first.asked().await.stream("text/event-stream").send(&full).await;
    let stream = second.asked().await.stream("text/event-stream");
    stream.send(&full).await;
    let answer = answering.await.unwrap();
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(answer.headers()["retry-after"], "1");
    assert_eq!(answer.headers()["content-type"], "application/json", "clients look for no events in an error");
    assert_eq!(text(answer).await, ERROR);
    drop(stream);
    cluster.metric("weft_router_requests_total{outcome=\"refused\"} 1").await;
}

#[tokio::test]
async fn a_request_that_every_engine_fails_takes_none_out_of_use() {
    let mut first = Engine::start().await;
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&first, &second], round_robin).await;
    for _ in 0..6 {
        let answering = cluster.posting(CHAT, &chat("poison", false));
        answer_500(first.asked().await);
        answer_500(second.asked().await);
        assert_eq!(answering.await.unwrap().status(), StatusCode::INTERNAL_SERVER_ERROR);
    }
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
}

/// Otherwise, each would be taken for healthy, and each request for the one to blame.
#[tokio::test]
async fn two_engines_that_fail_everything_do_not_judge_each_other() {
    for (fail, status) in [
        (answer_500 as fn(Asked), StatusCode::INTERNAL_SERVER_ERROR),
        (Asked::hang_up as fn(Asked), StatusCode::BAD_GATEWAY),
    ] {
        let mut e0 = Engine::start().await;
        let mut e1 = Engine::start().await;
        let mut well = Engine::start().await;
        let cluster = Cluster::of(&[&e0, &e1, &well], round_robin).await;
        let answering = cluster.posting(CHAT, &chat("hello", false));
        fail(e0.asked().await);
        fail(e1.asked().await);
        assert_eq!(answering.await.unwrap().status(), status);
        asked(&cluster, &mut [&mut well], CHAT, &chat("hello", false)).await;
        for sick in [&mut e0, &mut e1] {
            let answering = cluster.posting(CHAT, &chat("hello", false));
            fail(sick.asked().await);
            well.asked().await.answer_json("{}");
            assert_eq!(endpoint(&answering.await.unwrap()), "e2");
        }
    }
}
