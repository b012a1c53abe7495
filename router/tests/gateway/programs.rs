//! What works with vLLM, SGLang, llama.cpp and Ollama works through the router: names, paths, limits and sleep.

use http::StatusCode;
use serde_json::{Value, json};
use weft_router::Policy;

use crate::cluster::{CHAT, Cluster, chat, endpoint, text, until};
use crate::engine::{Asked, Engine};

/// An engine of this program that lists these models.
pub(crate) async fn engine(program: &str, mut cards: Value) -> Engine {
    for card in cards.as_array_mut().unwrap() {
        card["owned_by"] = json!(program);
    }
    let engine = Engine::start().await;
    engine.show("/v1/models", &json!({"data": cards}).to_string());
    engine
}

/// A router that sends requests to these engines in turn, once they have listed their models.
pub(crate) async fn in_front_of(engines: &[&Engine]) -> Cluster {
    let cluster = Cluster::of(engines, |config| {
        config.policy = Policy::RoundRobin;
        config.models.clear();
        for endpoint in &mut config.endpoints {
            endpoint.models.clear();
        }
    })
    .await;
    cluster.metric("weft_router_endpoints{state=\"unheard\"} 0").await;
    until(async || cluster.get("/v1/models/none").await.status() == StatusCode::NOT_FOUND).await;
    cluster
}

fn chat_with(model: &str) -> String {
    chat("hello", false).replace("sim-8b", model)
}

/// The name that an engine gets for the one in a request.
async fn name_at(engine: &mut Engine, cluster: &Cluster, model: &str) -> String {
    let answering = cluster.posting(CHAT, &chat_with(model));
    let asked = engine.asked().await;
    let body: Value = serde_json::from_slice(&asked.body).unwrap();
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
    body["model"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn an_sglang_that_has_an_adapter_gets_it_behind_a_colon() {
    let mut without = engine("sglang", json!([{"id": "m"}])).await;
    let mut with = engine("sglang", json!([{"id": "m"}, {"id": "sql", "parent": "m"}])).await;
    let cluster = in_front_of(&[&without, &with]).await;
    for name in ["m:sql", "sql", "default:sql", "m:sql"] {
        assert_eq!(name_at(&mut with, &cluster, name).await, "m:sql", "{name}");
    }
    assert_eq!(cluster.post(CHAT, &chat_with("m:typo")).await.status(), StatusCode::NOT_FOUND, "not the base model");
    assert!(without.is_idle());
    let list: Value = serde_json::from_str(&text(cluster.get("/v1/models").await).await).unwrap();
    let names: Vec<_> = list["data"].as_array().unwrap().iter().map(|model| &model["id"]).collect();
    assert_eq!(names, ["m", "m:sql", "sql"]);
}

#[tokio::test]
async fn a_name_that_an_engine_takes_without_listing_it_is_served() {
    for (program, listed, asked) in [
        ("sglang", "org/model", "default"),
        ("sglang", "org/model", "claude-sonnet"),
        ("llamacpp", "model.gguf", "llama3:8b"),
        ("library", "llama3.2:latest", "llama3.2"),
    ] {
        let mut only = engine(program, json!([{"id": listed}])).await;
        let cluster = in_front_of(&[&only]).await;
        assert_eq!(name_at(&mut only, &cluster, asked).await, listed);
    }
}

#[tokio::test]
async fn an_unlisted_name_is_refused_if_the_engine_would_or_if_it_may_mean_another_model() {
    let vllm = engine("vllm", json!([{"id": "a"}])).await;
    let ollama = engine("library", json!([{"id": "a:latest"}])).await;
    let sglang = engine("sglang", json!([{"id": "a"}])).await;
    let mut llama = engine("llamacpp", json!([{"id": "b", "aliases": ["small"]}])).await;
    let several = engine("llamacpp", json!([{"id": "a"}, {"id": "b"}])).await;
    for engines in [&[&vllm][..], &[&ollama], &[&several], &[&sglang, &llama]] {
        let cluster = in_front_of(engines).await;
        assert_eq!(cluster.post(CHAT, &chat_with("default")).await.status(), StatusCode::NOT_FOUND);
    }
    let cluster = in_front_of(&[&sglang, &llama]).await;
    assert_eq!(name_at(&mut llama, &cluster, "small").await, "b");
}

#[tokio::test]
async fn a_form_names_its_model_without_quotes() {
    let other = engine("vllm", json!([{"id": "m"}])).await;
    let mut whisper = engine("vllm", json!([{"id": "whisper"}])).await;
    let cluster = in_front_of(&[&other, &whisper]).await;
    let form = "--b\r\nContent-Disposition: form-data; name=model\r\n\r\nwhisper\r\n--b--\r\n";
    let mut request = cluster.request("/v1/audio/transcriptions", form);
    request.headers_mut().insert("content-type", "multipart/form-data; boundary=\"b\"".parse().unwrap());
    let answering = cluster.sending(request);
    whisper.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn engines_describe_their_model_and_answer_their_own_paths() {
    let mut only = engine("sglang", json!([{"id": "m"}])).await;
    let cluster = in_front_of(&[&only]).await;
    for path in ["/get_model_info", "/tokenizer_info"] {
        let describe = async { only.asked().await.answer_json(r#"{"model_path":"m"}"#) };
        let (answer, ()) = tokio::join!(cluster.get(path), describe);
        assert_eq!(text(answer).await, r#"{"model_path":"m"}"#);
    }
    for path in ["/invocations", "/cohere/v2/chat", "/api/chat"] {
        let answering = cluster.posting(path, &chat_with("m"));
        let asked = only.asked().await;
        assert_eq!(asked.uri, path);
        asked.answer_json("{}");
        assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
    }
    assert_eq!(cluster.post("/ping", "").await.status(), StatusCode::OK);
    assert_eq!(cluster.post("/v1/fault_tolerance/apply", "{}").await.status(), StatusCode::NOT_FOUND);
    assert!(only.is_idle());
}

/// vLLM would generate there for clients that have no key.
#[tokio::test]
async fn sagemakers_path_is_closed_while_an_engine_may_check_the_clients_keys() {
    let mut configured = Engine::start().await;
    let cluster = Cluster::of(&[&configured], |_| {}).await;
    let refused = cluster.post("/invocations", &chat("hello", false)).await;
    assert!(text(refused).await.contains("vLLM checks no API key there"));
    assert!(configured.is_idle());
}

#[tokio::test]
async fn a_prompt_goes_to_an_engine_that_it_fits() {
    let mut short = engine("vllm", json!([{"id": "sim-8b", "max_model_len": 1000}])).await;
    let mut long = engine("llamacpp", json!([{"id": "sim-8b", "meta": {"n_ctx": 8000}}])).await;
    let cluster = in_front_of(&[&short, &long]).await;
    let refuse = |asked: Asked| asked.answer(StatusCode::BAD_REQUEST, "application/json", "too long");
    for _ in 0..2 {
        let answering = cluster.posting(CHAT, &chat(&"the ".repeat(3000), false));
        long.asked().await.answer_json("{}");
        assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
    }
    let answering = cluster.posting(CHAT, &chat(&"the ".repeat(30_000), false));
    refuse(long.asked().await);
    assert_eq!(text(answering.await.unwrap()).await, "too long", "it fits none");
    assert!(short.is_idle());
    // As for a large `max_tokens`.
    let mut refusals = 0;
    while refusals < 6 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        let asked = tokio::select! {
            asked = long.asked() => asked,
            asked = short.asked() => {
                refuse(asked);
                refusals += 1;
                long.asked().await
            }
        };
        asked.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
}

fn set_sleep(engine: &Engine, is_sleeping: bool, is_awake: bool) {
    let gauge = format!("vllm:engine_sleep_state{{engine=\"0\",sleep_state=\"awake\"}} {}.0\n", u8::from(is_awake));
    engine.show("/metrics", &gauge);
    engine.show("/is_sleeping", &json!({"is_sleeping": is_sleeping}).to_string());
}

#[tokio::test]
async fn a_vllm_that_sleeps_loses_its_waiting_requests_and_gets_none_until_it_is_woken() {
    let mut sleeper = engine("vllm", json!([{"id": "sim-8b"}])).await;
    let mut awake = engine("vllm", json!([{"id": "sim-8b"}])).await;
    set_sleep(&sleeper, false, true);
    let cluster = in_front_of(&[&sleeper, &awake]).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let queued = sleeper.asked().await.stream("text/event-stream");
    set_sleep(&sleeper, true, false);
    awake.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    queued.gone().await;
    cluster.metric("weft_router_endpoints{state=\"asleep\"} 1").await;
    for _ in 0..2 {
        name_at(&mut awake, &cluster, "sim-8b").await;
    }
    assert!(sleeper.is_idle());
    set_sleep(&sleeper, false, true);
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
}

/// Trainers pause all engines at once for an update of the weights, and expect requests to wait.
#[tokio::test]
async fn requests_wait_at_a_vllm_that_is_only_paused() {
    let mut paused = engine("vllm", json!([{"id": "sim-8b"}])).await;
    set_sleep(&paused, true, true);
    let cluster = in_front_of(&[&paused]).await;
    cluster.metric("weft_router_endpoints{state=\"late\"} 1").await;
    name_at(&mut paused, &cluster, "sim-8b").await;
}
