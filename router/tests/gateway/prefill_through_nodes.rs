//! A prefill-only engine computes a long prompt, whose blocks reach the answering engine through their nodes.

use std::time::Duration;

use http::{Response, StatusCode};
use hyper::body::Incoming;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use weft_router::Config;

use crate::cluster::{CHAT, COMPLETIONS, Cluster, chat, endpoint, text, until};
use crate::engine::{Asked, Engine};
use crate::explain::explained;

/// `e0` answers, and already has a request. `p` computes prompts for it.
struct World {
    cluster: Cluster,
    answers: Engine,
    computes: Engine,
    _busy: (JoinHandle<Response<Incoming>>, Asked),
}

impl World {
    async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let mut answers = Engine::start().await;
        let computes = Engine::start().await;
        let cluster = Cluster::of_roster(&[&answers], change).await;
        cluster.directory.put("p", "np", &format!("{}#prefill", computes.url()));
        cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
        let busy = (cluster.posting(CHAT, &chat("hello", true)), answers.asked().await);
        Self { cluster, answers, computes, _busy: busy }
    }

    /// Sends a prompt of more than 46 blocks. The prompts differ if `first` differs.
    fn ask(&self, first: u32) -> JoinHandle<Response<Incoming>> {
        self.cluster.posting(COMPLETIONS, &json!({"model": "sim-8b", "prompt": prompt(first)}).to_string())
    }
}

fn prompt(first: u32) -> Vec<u32> {
    std::iter::once(first).chain(300..3300).collect()
}

#[tokio::test]
async fn a_busy_engine_answers_a_prompt_that_another_computed() {
    let mut world = World::start(|config| {
        config.cache_salt = "salt".to_owned();
        config.engine_priority = true;
    })
    .await;
    let answering = world.ask(1);
    let asked = world.computes.asked().await;
    assert_eq!(asked.uri, "/v1/completions");
    assert!(asked.headers.contains_key("x-vllm-priority"), "vLLM would compute it first");
    let expected = json!({"model": "sim-8b", "prompt": prompt(1), "max_tokens": 1, "cache_salt": "salt"});
    assert_eq!(serde_json::from_slice::<Value>(&asked.body).unwrap(), expected);
    world.cluster.directory.store_salted("salt", "np/host", &prompt(1), 46);
    asked.answer_json("{}");
    world.answers.asked().await.answer_json("{}");
    let answer = answering.await.unwrap();
    assert_eq!(endpoint(&answer), "e0");
    let id = answer.headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    text(answer).await;
    let explained = explained(&world.cluster, &id).await;
    let handed = &explained["handed_over"];
    assert_eq!((&handed["endpoint"], &handed["tokens"]), (&json!("p"), &json!(46 * 64)), "{explained}");
    assert_eq!(explained["predicted"]["hit_tokens"], 46 * 64);
    world.cluster.metric("weft_router_handed_over_total{outcome=\"stored\"} 1").await;
    // Prompts that another engine computed count neither as hits nor as misses.
    world.cluster.metric("weft_router_prompt_tokens_total 0").await;
    world.cluster.metric("weft_router_matched_tokens_total{source=\"peer\"} 0").await;
    world.cluster.metric("weft_router_prefill_tokens_total{source=\"computed\"} 3001").await;
}

#[tokio::test]
async fn the_answering_engine_computes_the_prompt_if_the_other_fails() {
    let mut world = World::start(|_| {}).await;
    for first in 0..3 {
        let answering = world.ask(first);
        let asked = world.computes.asked().await;
        match first {
            0 => asked.answer(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "sick"),
            1 => asked.hang_up(),
            // The engine stores nothing.
            _ => asked.answer_json("{}"),
        }
        world.answers.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e0");
    }
    world.cluster.metric("weft_router_handed_over_total{outcome=\"missing\"} 3").await;
}

#[tokio::test]
async fn a_prefill_that_takes_far_too_long_is_not_waited_for() {
    let mut world = World::start(|config| config.limits.first_byte_within = Duration::from_secs(3600)).await;
    let answering = world.ask(1);
    let _held = world.computes.asked().await;
    world.answers.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
}

#[tokio::test]
async fn prompts_are_not_handed_over_for_an_engine_without_its_node() {
    let mut world = World::start(|_| {}).await;
    world.cluster.directory.change(|roster| roster.nodes.retain(|node, _| node.to_string() != "n0"));
    // When the router knows this endpoint, it also knows that the node is gone.
    world.cluster.directory.put("q", "nq", &format!("{}#prefill", world.computes.url()));
    world.cluster.metric("weft_router_endpoints{state=\"healthy\"} 3").await;
    let answering = world.ask(1);
    world.answers.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
    assert!(world.computes.is_idle());
}

#[tokio::test]
async fn an_engine_that_leaves_while_another_computes_for_it_gets_no_request() {
    let mut world = World::start(|_| {}).await;
    let answering = world.ask(1);
    let asked = world.computes.asked().await;
    world.cluster.directory.change(|roster| roster.endpoints.retain(|endpoint, _| endpoint.to_string() != "e0"));
    world.cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    asked.answer_json("{}");
    // No other engine is left to answer.
    world.computes.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "p");
}

/// The nodes' connector has no blocks of this model to send.
#[tokio::test]
async fn prompts_for_adapters_that_nodes_do_not_know_are_not_handed_over() {
    let mut answers = Engine::start().await;
    let mut computes = Engine::start().await;
    let cluster = Cluster::of_roster(&[&answers], |_| {}).await;
    cluster.directory.put("p", "np", &format!("{}#prefill", computes.url()));
    for (engine, own) in [(&mut answers, "one"), (&mut computes, "two")] {
        let models = ["adapter", own].map(|name| json!({"id": name, "parent": "sim-8b"}));
        let models = json!({"data": models}).to_string();
        tokio::select! {
            () = until(async || cluster.get(&format!("/v1/models/{own}")).await.status() == StatusCode::OK) => {}
            () = engine.lists(&models) => {}
        }
    }
    let body = json!({"model": "adapter", "prompt": prompt(1)}).to_string();
    let answering = cluster.posting(COMPLETIONS, &body);
    answers.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
    assert!(computes.is_idle());
}

/// The prompt could crash the first engine, and then the second one.
#[tokio::test]
async fn without_retries_a_prompt_reaches_one_engine_only() {
    let mut world = World::start(|config| config.limits.retry = false).await;
    let answering = world.ask(1);
    world.answers.asked().await.hang_up();
    assert_eq!(answering.await.unwrap().status(), StatusCode::BAD_GATEWAY);
    assert!(world.computes.is_idle());
}

#[tokio::test]
async fn a_client_that_leaves_cancels_the_prefill() {
    let mut world = World::start(|_| {}).await;
    let answering = world.ask(1);
    let asked = world.computes.asked().await;
    answering.abort();
    asked.gone().await;
}
