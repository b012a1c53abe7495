//! `/explain/ID` shows where a request could have gone, what was predicted, what happened, and why cached tokens were
//! missed.

use std::time::{Duration, Instant};

use http::StatusCode;
use serde_json::{Value, json};
use weft_tokens::ModelFiles;

use crate::cluster::{CHAT, Cluster, chat, soon, text, tokenizer, until};
use crate::engine::Engine;
use crate::prefix::prompt;

/// Sends a chat, lets the engine answer it, and returns the request's id.
pub(crate) async fn id(cluster: &Cluster, engine: &mut Engine, content: &str, answer: &str) -> String {
    id_of(cluster, engine, &chat(content, false), answer).await
}

async fn id_of(cluster: &Cluster, engine: &mut Engine, body: &str, answer: &str) -> String {
    let answering = cluster.posting(CHAT, body);
    engine.asked().await.answer_json(answer);
    let response = answering.await.unwrap();
    let id = response.headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    text(response).await;
    id
}

/// The explanation of a request, once the request has ended.
pub(crate) async fn explained(cluster: &Cluster, id: &str) -> Value {
    soon(async {
        loop {
            let explained: Value = serde_json::from_str(&cluster.admin(&format!("/explain/{id}")).await).unwrap();
            if !explained["happened"]["outcome"].is_null() {
                return explained;
            }
            tokio::task::yield_now().await;
        }
    })
    .await
}

#[tokio::test]
async fn prediction_and_outcome_stand_side_by_side() {
    let mut e0 = Engine::start().await;
    let e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 4);
    let count = tokens.len();
    let usage = json!({"usage": {"prompt_tokens": count, "prompt_tokens_details": {"cached_tokens": 192}}});
    let id = id(&cluster, &mut e0, &content, &usage.to_string()).await;
    let explained = explained(&cluster, &id).await;
    assert_eq!(explained["request"], id);
    assert_eq!(explained["prompt"], json!({"tokens": count, "counted": true, "found_by": "tokenizer"}));
    assert_eq!(explained["attempts"].as_array().unwrap().len(), 1);
    let attempt = &explained["attempts"][0];
    assert_eq!((&attempt["picked"]["endpoint"], &attempt["others"][0]["endpoint"]), (&json!("e0"), &json!("e1")));
    assert_eq!(attempt["picked"]["overlap"]["device_tokens"], 256);
    assert_eq!(explained["predicted"]["hit_tokens"], 256);
    assert_eq!(explained["happened"]["hit_tokens"], 192);
    assert_eq!(explained["happened"]["outcome"], "answered");
    let missed = |at: usize| &explained["missed"][at]["reason"];
    assert_eq!([missed(0), missed(1)], ["not-on-device", "never-stored"], "{explained}");
    cluster.metric("weft_router_hit_error_tokens_count 1").await;
    cluster.metric("weft_router_hit_error_tokens_sum 64").await;
    cluster.metric("weft_router_token_mismatches_total 0").await;
    let some: String = content.chars().take(12).collect();
    assert!(!explained.to_string().contains(&some), "the explanation contains nothing of the prompt");
}

#[tokio::test]
async fn loaded_tokens_are_the_cached_ones_beyond_the_device_up_to_what_the_tiers_had() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 2);
    cluster.directory.store("n0/host", &tokens, 4);
    for (cached, loaded) in [(64, 0), (192, 64), (100_000, 64 + 128)] {
        let usage =
            json!({"usage": {"prompt_tokens": tokens.len(), "prompt_tokens_details": {"cached_tokens": cached}}});
        let id = id(&cluster, &mut engine, &content, &usage.to_string()).await;
        let explained = explained(&cluster, &id).await;
        let on_node = &explained["attempts"][0]["picked"]["on_node"];
        assert_eq!(*on_node, json!({"host_tokens": 256, "disk_tokens": 0}));
        cluster.metric(&format!("weft_router_tenant_loaded_tokens_total{{tenant=\"(none)\"}} {loaded}")).await;
    }
    let state: Value = serde_json::from_str(&cluster.admin("/console/state").await).unwrap();
    assert_eq!(state["tenants"][0]["loaded_tokens"], 192);
    assert!(state["tenants"][0]["saved_seconds"].as_f64().unwrap() > 0.0, "{state}");
    assert_eq!(state["recent"]["loaded_tokens"], 192);
}

#[tokio::test]
async fn reused_tokens_are_shown_beside_the_engines_count_of_the_prompt() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let usage = json!({"usage": {"prompt_tokens": 1400, "prompt_tokens_details": {"cached_tokens": 1344}}});
    let id = id(&cluster, &mut engine, "hello", &usage.to_string()).await;
    explained(&cluster, &id).await;
    let state: Value = serde_json::from_str(&cluster.admin("/console/state").await).unwrap();
    let shown = &state["recent"]["decisions"][0];
    assert_eq!((&shown["prompt_tokens"], &shown["hit_tokens"]), (&json!(1400), &json!(1344)), "{shown}");
}

#[tokio::test]
async fn a_changed_prompt_is_distinguished_from_a_longer_one() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, tokens) = prompt();
    // The index lists blocks on the engine's device, so that the engine counts as one that reports its cache.
    let other = format!("Another. {content}");
    let ids = ModelFiles::load(&tokenizer()).unwrap().chat_prompt(chat(&other, false).as_bytes()).unwrap();
    cluster.directory.store("e0:0/device", &ids, 8);
    id(&cluster, &mut engine, &other, "{}").await;
    let begun = Instant::now();
    let first = id(&cluster, &mut engine, &content, r#"{"usage": {"prompt_tokens": 1}}"#).await;
    explained(&cluster, &first).await;
    cluster.metric("weft_router_token_mismatches_total 1").await;
    let half: String = content.chars().take(content.chars().count() / 2).collect();
    let second =
        id(&cluster, &mut engine, &format!("{half}, and now for something else, at some length. {half}"), "{}").await;
    let missed = &explained(&cluster, &second).await["missed"][0];
    let shared = missed["tokens"].as_u64().unwrap();
    assert!(shared >= 128 && shared < tokens.len() as u64, "{missed}");
    // The shared part was only just requested, and the index does not list it yet. After two seconds, it would be taken
    // for evicted.
    let is_new = missed["reason"] == "not-listed-yet" && missed["endpoint"] == "e0";
    assert!(is_new || begun.elapsed() > Duration::from_secs(2), "{missed}");
    // If the shared part had been listed, the rest would have been recognised as new.
    cluster.directory.store("e0:0/device", &tokens, usize::try_from(shared / 64).unwrap());
    let third =
        id(&cluster, &mut engine, &format!("{half}, or something else still, at some length. {half}"), "{}").await;
    let missed = &explained(&cluster, &third).await["missed"][0];
    assert_eq!(missed["reason"], "differs", "{missed}");
}

#[tokio::test]
async fn blocks_are_missed_because_their_node_is_gone() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 8);
    id(&cluster, &mut engine, &content, "{}").await;
    cluster.directory.change(|roster| {
        roster.nodes.clear();
        roster.holders.clear();
    });
    // The engine keeps serving. Until the router has noticed that its node is gone, missed blocks are too new to be
    // listed.
    until(async || {
        let id = id(&cluster, &mut engine, &content, "{}").await;
        explained(&cluster, &id).await["missed"][0]["reason"] == "node-gone"
    })
    .await;
}

#[tokio::test]
async fn both_attempts_are_kept() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 8);
    let answering = cluster.posting(CHAT, &chat(&content, false));
    e0.asked().await.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "busy");
    e1.asked().await.answer_json("{}");
    let response = answering.await.unwrap();
    let id_of_two = response.headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    text(response).await;
    let explained = explained(&cluster, &id_of_two).await;
    let attempts = explained["attempts"].as_array().unwrap();
    assert_eq!(attempts.len(), 2);
    assert_eq!(attempts[0]["failed"], "it answered 503 Service Unavailable");
    assert_eq!((&attempts[1]["picked"]["endpoint"], &attempts[1]["failed"]), (&json!("e1"), &Value::Null));
}

#[tokio::test]
async fn the_eight_digits_that_weft_top_shows_are_enough() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let id = id(&cluster, &mut engine, "hello", "{}").await;
    assert_eq!(explained(&cluster, &id[..8]).await["request"], id);
    assert!(cluster.admin(&format!("/explain/{}", &id[..7])).await.starts_with("no record of it"));
}

#[tokio::test]
async fn a_client_finds_its_last_request_by_its_own_name_for_it() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    for (name, in_url) in [("job-7", "job-7"), ("job-7", "job-7"), ("svc/a+b=c 1%", "svc%2Fa%2Bb%3Dc%201%25")] {
        let mut request = cluster.request(CHAT, &chat("hello", false));
        request.headers_mut().insert("x-request-id", name.parse().unwrap());
        let answering = cluster.sending(request);
        engine.asked().await.answer_json("{}");
        let answer = answering.await.unwrap();
        assert_eq!(
            explained(&cluster, in_url).await["request"],
            answer.headers()["x-weft-request-id"].to_str().unwrap()
        );
    }
}

#[tokio::test]
async fn a_body_too_large_to_be_tokenised_is_explained_and_its_prompt_length_is_estimated() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, tokens) = prompt();
    let mut body: Value = serde_json::from_str(&chat(&content, false)).unwrap();
    body["metadata"] = json!({ "notes": "x".repeat(4 << 20) });
    let id = id_of(&cluster, &mut engine, &body.to_string(), r#"{"usage": {"prompt_tokens": 570}}"#).await;
    let explained = explained(&cluster, &id).await;
    let missed = &explained["missed"][0];
    assert!(missed["says"].as_str().unwrap().starts_with("the body is larger than 4MiB"), "{missed}");
    assert!(explained["prompt"]["tokens"].as_u64().unwrap() < 4 * tokens.len() as u64, "{explained}");
    cluster.metric("weft_router_prompt_tokens_total 570").await;
}
