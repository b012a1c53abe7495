//! A router that has nodes keep the context of sessions, and what clients ask for.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::mpsc;
use weft_service::certs::Ca;
use weft_transport::{Fabric, Routes};
use weft_types::{AskStored, Keep, KeepRequest, Kept, Prefetch, Role, StoredRequest, StoredResponse, Tier};

use crate::cluster::{CHAT, Cluster, chat, soon, text};
use crate::engine::Engine;
use crate::explain::explained;
use crate::metadata::{fabric, join_with, member, node, router, spec};
use crate::prefix::prompt;

const TOOL: &str = r#"{"choices":[{"message":{"tool_calls":[{"id":"1","type":"function","function":{"name":"bash","arguments":"{}"}}]}}]}"#;

/// A node `n1` that only receives requests to keep blocks. It has room for five, and has at most so many `stored`. Its
/// engine announces nothing.
fn keeping(folder: &Path, ca: &Ca, stored: u32) -> (Fabric, mpsc::Receiver<KeepRequest>) {
    let (sender, asked) = mpsc::channel(8);
    let listening = fabric(folder, ca, Role::Node, "n1");
    let keep = move |_, request: KeepRequest| {
        let blocks = u32::try_from(request.blocks.len()).unwrap().min(5);
        sender.try_send(request).unwrap();
        std::future::ready(Ok(Kept { blocks, promised: blocks, budget: 5 }))
    };
    let has =
        move |_, asked: StoredRequest| std::future::ready(Ok(StoredResponse(stored.min(asked.blocks.len() as u32))));
    let routes = Routes::new().rpc::<Keep, _, _>(&[Role::Router], keep).rpc::<AskStored, _, _>(&[Role::Router], has);
    listening.serve(routes.rpc::<Prefetch, _, _>(&[Role::Router], |_, _| std::future::ready(Ok(()))));
    (listening, asked)
}

struct Started {
    _folder: tempfile::TempDir,
    _metadata: weft_metadata::Metadata,
    _node: Fabric,
    engine: Engine,
    cluster: Cluster,
    asked: mpsc::Receiver<KeepRequest>,
}

async fn start() -> Started {
    start_with("", u32::MAX).await
}

async fn start_with(layout: &str, stored: u32) -> Started {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (metadata, addr) = member(folder.path(), &ca).await;
    let engine = Engine::start().await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let (listening, asked) = keeping(folder.path(), &ca, stored);
    let n1 = node(folder.path(), &ca, "n1", addr);
    join_with(&n1, "n1", Tier::Host, listening.local_addr()).await;
    let mut spec = spec("e1", &engine, "n1");
    spec.contracts[0].model_key.layout = layout.to_owned();
    n1.put_endpoint(&spec, Duration::from_secs(30)).await.unwrap();
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    Started { _folder: folder, _metadata: metadata, _node: listening, engine, cluster, asked }
}

/// What `weft explain` says of a request's session.
async fn session(cluster: &Cluster, id: &str) -> Value {
    let explained = cluster.admin(&format!("/explain/{id}")).await;
    serde_json::from_str::<Value>(&explained).unwrap()["session"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_learns_that_an_agent_waits_for_a_tool() {
    let Started { engine, cluster, asked, .. } = &mut start().await;
    let (content, _) = prompt();
    let mut ids = Vec::new();
    for (content, answer) in [(content.clone(), TOOL), (format!("{content} and the result"), "{}")] {
        let answering = cluster.posting(CHAT, &chat(&content, false));
        engine.asked().await.answer_json(answer);
        let answer = answering.await.unwrap();
        ids.push(answer.headers()["x-weft-request-id"].to_str().unwrap().to_owned());
        text(answer).await;
    }
    let kept = soon(asked.recv()).await.unwrap();
    assert_eq!((kept.blocks.len(), kept.seconds, kept.promised_elsewhere), (8, 256, None));
    cluster.metric("weft_router_keep_requests_total{outcome=\"told\"} 1").await;
    assert!(asked.try_recv().is_err(), "the second answer calls no tool");
    let [first, second] = [session(cluster, &ids[0]).await, session(cluster, &ids[1]).await];
    assert_eq!(
        (&first["waits"]["node"], &first["waits"]["tool"], &first["paused_seconds"]),
        (&json!("n1"), &json!("bash"), &Value::Null)
    );
    assert!(
        second["paused_seconds"].as_f64().is_some_and(|paused| paused < 60.0) && second["waits"].is_null(),
        "{second}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_client_asks_to_have_cached_is_kept_and_reported() {
    let Started { engine, cluster, asked, .. } = &mut start().await;
    let (content, _) = prompt();
    let body = json!({
        "model": "sim-8b", "max_tokens": 1, "cache_control": {"type": "ephemeral", "ttl": "1h"},
        "messages": [{"role": "user", "content": content}],
    });
    let answering = cluster.posting("/v1/messages", &body.to_string());
    engine.asked().await.answer_json(r#"{"content":[],"usage":{"input_tokens":600,"output_tokens":1}}"#);
    let budget = soon(asked.recv()).await.unwrap();
    assert_eq!((budget.blocks.len(), budget.promised_elsewhere), (0, Some(0)), "what is kept already");
    let kept = soon(asked.recv()).await.unwrap();
    assert_eq!((kept.seconds, kept.promised_elsewhere), (3600, Some(0)));
    cluster.metric("weft_router_keep_requests_total{outcome=\"told\"} 1").await;
    let answer = answering.await.unwrap();
    let asked_for = 64 * kept.blocks.len();
    let says = format!("320 of {asked_for} tokens for 3600 s; the budget of 5 blocks is spent");
    assert_eq!(answer.headers()["x-weft-kept"], says);
    let usage = serde_json::from_str::<Value>(&text(answer).await).unwrap()["usage"].clone();
    assert_eq!(usage["cache_creation"], json!({"ephemeral_5m_input_tokens": 0, "ephemeral_1h_input_tokens": 320}));
    assert_eq!((&usage["input_tokens"], &usage["output_tokens"]), (&json!(280), &json!(1)));
}

/// A completion of three full blocks, which asks to be kept.
fn retained() -> String {
    json!({"model": "sim-8b", "prompt": vec![7; 200], "prompt_cache_options": {"ttl": "30m"}}).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_what_has_its_tail_is_reported_as_kept() {
    for (layout, says) in [
        ("tails2x1", "192 of 192 tokens for 1800 s"),
        ("tails3x1", "0 of 192 tokens for 1800 s; the budget"),
        ("tails1x1:next1", "128 of 192 tokens for 1800 s; this model"),
    ] {
        let Started { engine, cluster, .. } = &mut start_with(layout, u32::MAX).await;
        let answering = cluster.posting("/v1/completions", &retained());
        engine.asked().await.answer_json("{}");
        let answer = answering.await.unwrap();
        let kept = answer.headers()["x-weft-kept"].to_str().unwrap();
        assert!(kept.starts_with(says), "{layout}: {kept}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_that_the_engine_has_not_stored_are_neither_kept_nor_reported() {
    let Started { engine, cluster, asked, .. } = &mut start_with("", 1).await;
    let answering = cluster.posting("/v1/completions", &retained());
    engine.asked().await.answer_json("{}");
    let answer = answering.await.unwrap();
    assert_eq!(answer.headers()["x-weft-kept"], "64 of 192 tokens for 1800 s; the engine has not stored the rest yet");
    let [_budget, kept] = [soon(asked.recv()).await.unwrap(), soon(asked.recv()).await.unwrap()];
    assert_eq!(kept.blocks.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_kept_of_the_chunks_of_the_tier() {
    let Started { engine, cluster, .. } = &mut start_with("vllm-tier-1", u32::MAX).await;
    let answering = cluster.posting("/v1/completions", &retained());
    engine.asked().await.answer_json(TOOL);
    let answer = answering.await.unwrap();
    assert!(!answer.headers().contains_key("x-weft-kept"));
    let id = answer.headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    text(answer).await;
    assert_eq!(explained(cluster, &id).await["session"]["waits"], Value::Null);
}
