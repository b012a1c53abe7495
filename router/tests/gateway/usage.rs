//! Tokens are counted as engines count them, however many an event has.

use std::time::Duration;

use serde_json::{Value, json};

use crate::cluster::{CHAT, Cluster, chat, chunk, text, until};
use crate::programs::{engine, in_front_of};

const EVENTS: &str = "text/event-stream";
const USAGE: &str = "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":9,\"completion_tokens\":600}}\n\n";
const DONE: &str = "data: [DONE]\n\n";

fn event(words: usize) -> String {
    format!("data: {}\n\n", json!({"choices": [{"delta": {"content": " the".repeat(words)}}]}))
}

/// Path of the explanation of a response.
fn page<B>(answer: &http::Response<B>) -> String {
    format!("/explain/{}", answer.headers()["x-weft-request-id"].to_str().unwrap())
}

async fn is_charged(cluster: &Cluster, tokens: usize) {
    cluster.metric(&format!("weft_router_tenant_output_tokens_total {tokens}")).await;
}

#[tokio::test]
async fn the_engine_is_asked_for_the_usage_and_only_a_client_that_asks_gets_it() {
    let mut vllm = engine("vllm", json!([{"id": "sim-8b"}])).await;
    let cluster = in_front_of(&[&vllm]).await;
    let members = [
        ("", false),
        (r#""stream_options":null,"#, false),
        (r#""stream_options" : {"include_usage":false},"#, false),
        (r#""tools":[{"stream_options":{}}],"#, false),
        (r#""stream_options":{"include_usage":true},"#, true),
    ];
    for (number, (member, gets_it)) in members.into_iter().enumerate() {
        let answering = cluster.posting(CHAT, &format!("{{{member}{}", &chat("hello", true)[1..]));
        let asked = vllm.asked().await;
        let body: Value = serde_json::from_slice(&asked.body).unwrap();
        assert_eq!(body["stream_options"], json!({"include_usage": true}), "{member}");
        let stream = asked.stream(EVENTS);
        for piece in [&event(20), &USAGE[..30], &USAGE[30..], DONE.trim_end()] {
            stream.send(piece).await;
        }
        drop(stream);
        let expected = [event(20).as_str(), if gets_it { USAGE } else { "" }, DONE.trim_end()].concat();
        assert_eq!(text(answering.await.unwrap()).await, expected);
        is_charged(&cluster, 600 * (number + 1)).await;
    }
}

#[tokio::test]
async fn other_requests_and_engines_that_always_report_the_usage_are_left_alone() {
    for (program, stream) in [("vllm", false), ("sglang", true), ("llamacpp", true), ("other", true)] {
        let mut only = engine(program, json!([{"id": "sim-8b"}])).await;
        only.show("/server_info", r#"{"stream_response_default_include_usage": true}"#);
        let cluster = in_front_of(&[&only]).await;
        let answering = cluster.posting(CHAT, &chat("hello", stream));
        let asked = only.asked().await;
        assert_eq!(asked.body, chat("hello", stream), "{program}");
        asked.answer(http::StatusCode::OK, EVENTS, USAGE);
        assert_eq!(text(answering.await.unwrap()).await, USAGE);
    }
}

#[tokio::test]
async fn a_client_that_leaves_before_the_usage_is_charged_for_the_text() {
    let mut vllm = engine("vllm", json!([{"id": "sim-8b"}])).await;
    let cluster = in_front_of(&[&vllm]).await;
    let responses = format!("event: response.output_text.delta\ndata: {}\n\n", json!({"delta": " the".repeat(500)}));
    for (path, event, charged) in [(CHAT, event(500), 500), ("/v1/responses", responses, 1000)] {
        let answering = cluster.posting(path, &chat("hello", true));
        let stream = vllm.asked().await.stream(EVENTS);
        stream.send(&event).await;
        let mut answer = answering.await.unwrap();
        chunk(&mut answer).await;
        drop(answer);
        stream.gone().await;
        is_charged(&cluster, charged).await;
    }
}

/// As SGLang and llama.cpp send it.
#[tokio::test]
async fn the_usage_in_message_start_counts_after_a_long_stream() {
    let mut sglang = engine("sglang", json!([{"id": "sim-8b"}])).await;
    let cluster = in_front_of(&[&sglang]).await;
    let answering = cluster.posting("/v1/messages", &chat("hello", true));
    let start = r#"data: {"message":{"usage":{"input_tokens":44,"cache_read_input_tokens":256,"output_tokens":0}}}"#;
    let stream = format!("{start}\n\n{}data: {{\"usage\":{{\"output_tokens\":200}}}}\n\n", event(1).repeat(200));
    sglang.asked().await.answer(http::StatusCode::OK, EVENTS, &stream);
    let answer = answering.await.unwrap();
    let page = page(&answer);
    text(answer).await;
    is_charged(&cluster, 200).await;
    let actual = async || serde_json::from_str::<Value>(&cluster.admin(&page).await).unwrap()["happened"].clone();
    until(async || actual().await["prompt_tokens"] == 300).await;
    assert_eq!(actual().await["hit_tokens"], 256);
}

/// Each event takes the same time at both engines, so the one with more tokens in it is faster, before either has ended.
#[tokio::test]
async fn the_policy_learns_the_time_of_a_token_and_not_of_an_event() {
    let mut single = engine("vllm", json!([{"id": "sim-8b"}])).await;
    let mut packed = engine("vllm", json!([{"id": "sim-8b"}])).await;
    let cluster = in_front_of(&[&single, &packed]).await;
    let mut streams = Vec::new();
    for (engine, words) in [(&mut single, 1), (&mut packed, 50)] {
        let answering = cluster.posting(CHAT, &chat("hello", true));
        let stream = engine.asked().await.stream(EVENTS);
        stream.send(&event(1)).await;
        streams.push((stream, answering.await.unwrap(), words));
    }
    let mut steps = tokio::time::interval(Duration::from_millis(20));
    for _ in 0..20 {
        steps.tick().await;
        for (stream, answer, words) in &mut streams {
            stream.send(&event(*words)).await;
            chunk(answer).await;
        }
    }
    let answering = cluster.posting(CHAT, &chat("hello", false));
    single.asked().await.answer_json("{}");
    let explained: Value = serde_json::from_str(&cluster.admin(&page(&answering.await.unwrap())).await).unwrap();
    let attempt = &explained["attempts"][0];
    let seconds = |endpoint: &Value| endpoint["terms"]["answer_seconds"].as_f64().unwrap();
    let single = seconds(&attempt["picked"]);
    let packed = seconds(&attempt["others"][0]);
    assert!(packed < single / 2.0, "{packed} s and {single} s");
}
