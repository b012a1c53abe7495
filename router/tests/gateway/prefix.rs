//! Requests go to the endpoint that has their prefix cached.

use weft_router::Policy;
use weft_tokens::{ModelFiles, StableTokens};

use crate::cluster::{CHAT, COMPLETIONS, Cluster, chat, endpoint, text, tokenizer};
use crate::engine::Engine;

/// A prompt of more than eight blocks, and its tokens as a chat of one message.
pub(crate) fn prompt() -> (String, Vec<u32>) {
    let files = ModelFiles::load(&tokenizer()).unwrap();
    let stable = StableTokens::of(&files);
    let content = files.decode(&stable.ids()[100..640]).unwrap();
    let tokens = files.chat_prompt(chat(&content, true).as_bytes()).unwrap();
    (content, tokens)
}

/// Sends a request, which the next engine answers. Returns the endpoint's name, and how many tokens it was expected to
/// have cached.
pub(crate) async fn asked(cluster: &Cluster, engines: &mut [&mut Engine], path: &str, body: &str) -> (String, String) {
    answered(cluster, engines, path, body, "{}").await
}

async fn answered(
    cluster: &Cluster,
    engines: &mut [&mut Engine],
    path: &str,
    body: &str,
    answer: &str,
) -> (String, String) {
    let answering = cluster.posting(path, body);
    let asked = futures_util::future::select_all(engines.iter_mut().map(|engine| Box::pin(engine.asked()))).await.0;
    asked.answer_json(answer);
    let answer = answering.await.unwrap();
    let matched = cluster.matched(&answer).await.to_string();
    let by = endpoint(&answer);
    text(answer).await;
    (by, matched)
}

pub(crate) fn is(endpoint: &str, matched: u32) -> (String, String) {
    (endpoint.to_owned(), matched.to_string())
}

#[tokio::test]
async fn requests_go_to_the_endpoint_that_holds_the_prefix() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let mut e2 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1, &e2], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e1:0/device", &tokens, 4);
    let mut engines = [&mut e0, &mut e1, &mut e2];
    for _ in 0..6 {
        assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e1", 256));
    }
    // The same prompt as token ids.
    let body = serde_json::json!({"model": "sim-8b", "prompt": tokens}).to_string();
    assert_eq!(asked(&cluster, &mut engines, COMPLETIONS, &body).await, is("e1", 256));
    // Another name of the same model has the same blocks.
    let body = serde_json::json!({"model": "sim-8b-latest", "prompt": tokens}).to_string();
    assert_eq!(asked(&cluster, &mut engines, COMPLETIONS, &body).await, is("e1", 256));
    cluster.metric("weft_router_matched_tokens_total{source=\"device\"} 2048").await;
}

/// SGLang's `/generate` has no `model`, and none is needed if only one model is served.
#[tokio::test]
async fn requests_to_sglangs_generate_are_routed_like_completions() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, _) = prompt();
    let completion = serde_json::json!({"prompt": content}).to_string();
    let tokens = ModelFiles::load(&tokenizer()).unwrap().completion_prompt(completion.as_bytes()).unwrap();
    cluster.directory.store("e1:0/device", &tokens, 4);
    let mut engines = [&mut e0, &mut e1];
    for body in [serde_json::json!({"text": content, "input_ids": null}), serde_json::json!({"input_ids": tokens})] {
        assert_eq!(asked(&cluster, &mut engines, "/generate", &body.to_string()).await, is("e1", 256));
    }
    let batch = serde_json::json!({"text": [content, content]}).to_string();
    assert_eq!(asked(&cluster, &mut engines, "/generate", &batch).await.1, "0", "a batch is routed by load");
    // It would crash the engine, and then the next one.
    let refused = cluster.post("/generate", r#"{"input_ids": [4294967295]}"#).await;
    assert_eq!(refused.status(), http::StatusCode::BAD_REQUEST);
    assert!(text(refused).await.contains("unknown token id 4294967295"));
}

#[tokio::test]
async fn requests_to_vllms_generate_are_looked_up_by_their_ids() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (_, tokens) = prompt();
    cluster.directory.store("e1:0/device", &tokens, 4);
    let mut engines = [&mut e0, &mut e1];
    let body = serde_json::json!({"model": "sim-8b", "token_ids": tokens, "sampling_params": {"max_tokens": 1}});
    assert_eq!(asked(&cluster, &mut engines, "/inference/v1/generate", &body.to_string()).await, is("e1", 256));
}

/// The engines may have been started with another template.
#[tokio::test]
async fn a_chat_that_the_routers_template_refuses_is_sent_to_an_engine() {
    let mut engine = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(tokenizer().join("tokenizer.json"), folder.path().join("tokenizer.json")).unwrap();
    std::fs::write(folder.path().join("chat_template.jinja"), "{{ raise_exception('never') }}").unwrap();
    let cluster = Cluster::of(&[&engine], |config| config.models[0].folder = Some(folder.path().to_owned())).await;
    assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &chat("hello", false)).await, is("e0", 0));
}

/// The template asks for a format of time that its library can only parse, and panics at.
#[tokio::test]
async fn a_prompt_that_meets_a_bug_in_the_template_is_routed_by_load() {
    const TEMPLATE: &str = "{{ strftime_now('%#z') if 'bug' in messages[0].content }}\
        {{ messages[0].content }}";
    let mut engine = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(tokenizer().join("tokenizer.json"), folder.path().join("tokenizer.json")).unwrap();
    std::fs::write(folder.path().join("chat_template.jinja"), TEMPLATE).unwrap();
    let at = folder.path().to_owned();
    let cluster = Cluster::of_roster(&[&engine], |config| config.models[0].folder = Some(at)).await;
    let other = chat(&prompt().0, false);
    let tokens = ModelFiles::load(folder.path()).unwrap().chat_prompt(other.as_bytes()).unwrap();
    cluster.directory.store("e0:0/device", &tokens, 4);
    // A short prompt is read by the thread that serves the request, a long one by a reader.
    for times in [1, 20_000] {
        let body = chat(&"bug ".repeat(times), false);
        assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &body).await, is("e0", 0));
    }
    cluster.metric("weft_router_tokenizer_panics_total 2").await;
    assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &other).await, is("e0", 256), "it is read as ever");
}

#[tokio::test]
async fn a_prompt_is_counted_when_an_engine_accepts_it() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 4);
    let answering = cluster.posting(CHAT, &chat(&content, false));
    engine.asked().await.answer(http::StatusCode::BAD_REQUEST, "application/json", "{}");
    text(answering.await.unwrap()).await;
    cluster.metric("weft_router_requests_total{outcome=\"answered\"} 1").await;
    cluster.metric("weft_router_prompt_tokens_total 0").await;
    cluster.metric("weft_router_matched_tokens_total{source=\"device\"} 0").await;
    asked(&cluster, &mut [&mut engine], CHAT, &chat(&content, false)).await;
    cluster.metric(&format!("weft_router_prompt_tokens_total {}", tokens.len())).await;
    // A stream counts when it begins, and not again when it ends.
    let answering = cluster.posting(CHAT, &chat(&content, true));
    let streaming = engine.asked().await.stream("text/event-stream");
    streaming.send("data: {}\n\n").await;
    let answer = answering.await.unwrap();
    cluster.metric(&format!("weft_router_prompt_tokens_total {}", 2 * tokens.len())).await;
    drop(streaming);
    text(answer).await;
    cluster.metric("weft_router_requests_total{outcome=\"answered\"} 3").await;
    cluster.metric(&format!("weft_router_prompt_tokens_total {}", 2 * tokens.len())).await;
    cluster.metric("weft_router_matched_tokens_total{source=\"device\"} 512").await;
}

#[tokio::test]
async fn a_longer_prefix_on_the_node_beats_a_short_one_on_the_device() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 1);
    cluster.directory.store("n1/host", &tokens, 8);
    let mut engines = [&mut e0, &mut e1];
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e1", 512));
    cluster.metric("weft_router_matched_tokens_total{source=\"local\"} 512").await;
}

#[tokio::test]
async fn a_request_that_a_busy_endpoint_refused_goes_elsewhere_though_the_prefix_is_there() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 8);
    let answering = cluster.posting(CHAT, &chat(&content, false));
    e0.asked().await.answer(http::StatusCode::SERVICE_UNAVAILABLE, "text/plain", "busy");
    e1.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
}

#[tokio::test]
async fn another_prompt_of_the_same_length_goes_anywhere() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 8);
    let other: String = format!(" x{content}");
    let mut engines = [&mut e0, &mut e1];
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&other, false)).await.1, "0");
}

#[tokio::test]
async fn the_baselines_do_not_look_at_prefixes() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |config| config.policy = Policy::RoundRobin).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e1:0/device", &tokens, 8);
    let mut engines = [&mut e0, &mut e1];
    // e0 does not report its cache, so it is assumed to have what it was sent.
    for expected in [is("e0", 0), is("e1", 512), is("e0", 512), is("e1", 512)] {
        assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, expected);
    }
}

/// Most engines do not report what is in their caches.
#[tokio::test]
async fn a_chat_returns_to_the_engine_that_was_sent_it_until_that_engine_reports_its_cache() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    let mut engines = [&mut e0, &mut e1];
    let (first, matched) = asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await;
    assert_eq!(matched, "0");
    for _ in 0..4 {
        assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is(&first, 512));
    }
    cluster.directory.store(&format!("{first}:0/device"), &tokens, 5);
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is(&first, 320));
}

#[tokio::test]
async fn an_engine_that_reports_its_cache_is_not_guessed_to_have_other_prompts() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, _) = prompt();
    let other = chat(&format!("Another. {content}"), false);
    let tokens = ModelFiles::load(&tokenizer()).unwrap().chat_prompt(other.as_bytes()).unwrap();
    let mut engines = [&mut engine];
    for body in [&chat(&content, false), &other] {
        assert_eq!(asked(&cluster, &mut engines, CHAT, body).await, is("e0", 0));
    }
    cluster.directory.store("e0:0/device", &tokens, tokens.len() / 64);
    // When an engine is sent a prompt, the router looks up the previous one in the index.
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e0", 512));
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e0", 0));
}

/// The index has such a chat under the hashes of other tokens than the router's.
#[tokio::test]
async fn a_chat_that_an_engine_tokenises_differently_returns_to_it_though_it_reports_its_cache() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    let [early, late] = ["Early", "Late"].map(|first| chat(&format!("{first}. {content}"), false));
    let mut engines = [&mut e0, &mut e1];
    let mut answers = 0;
    let mut ask = async |body: &str| {
        let asked = answered(&cluster, &mut engines, CHAT, body, r#"{"usage": {"prompt_tokens": 7}}"#).await;
        answers += 1;
        cluster.metric(&format!("weft_router_requests_total{{outcome=\"answered\"}} {answers}")).await;
        asked
    };
    let (early_at, _) = ask(&early).await;
    // Another prompt is found at both engines, which shows that they report their caches.
    cluster.directory.store("e0:0/device", &tokens, 8);
    cluster.directory.store("e1:0/device", &tokens, 8);
    assert_eq!(ask(&chat(&content, false)).await.1, "512");
    let (late_at, matched) = ask(&late).await;
    assert_eq!(matched, "0");
    for _ in 0..4 {
        assert_eq!(ask(&early).await, is(&early_at, 512));
        assert_eq!(ask(&late).await, is(&late_at, 512));
    }
}

/// Another prompt with the same beginning may have been tokenised differently.
#[tokio::test]
async fn the_index_counts_again_once_an_engine_tokenises_a_prompt_like_the_router() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 4);
    let answers = [(7, 256), (tokens.len(), 512), (tokens.len(), 256)];
    for (number, (prompt_tokens, matched)) in (1..).zip(answers) {
        let usage = serde_json::json!({"usage": {"prompt_tokens": prompt_tokens}}).to_string();
        let asked = answered(&cluster, &mut [&mut engine], CHAT, &chat(&content, false), &usage).await;
        assert_eq!(asked, is("e0", matched), "request {number}");
        cluster.metric(&format!("weft_router_requests_total{{outcome=\"answered\"}} {number}")).await;
    }
}

#[tokio::test]
async fn an_engine_that_keeps_evicting_a_prompt_is_replaced_by_one_whose_node_has_it() {
    expect_replaced(true, 1).await;
}

/// One lookup in eight still assumes that some of the prompt is there. The probability that 64 such requests in a row
/// return is less than one in a billion.
#[tokio::test]
async fn an_engine_that_keeps_evicting_a_prompt_is_replaced_by_an_unused_one() {
    expect_replaced(false, 82).await;
}

/// The engine that gets the first request never has any of the prompt cached. After `after` requests, it gets no more.
async fn expect_replaced(other_node_has_it: bool, after: usize) {
    let mut engines = [Engine::start().await, Engine::start().await];
    let cluster = Cluster::of_roster(&[&engines[0], &engines[1]], |_| {}).await;
    let (content, tokens) = prompt();
    let body = chat(&content, false);
    let mut picks = Vec::new();
    for _ in 0..after + 6 {
        let answering = cluster.posting(CHAT, &body);
        let asked = engines.iter_mut().map(|engine| Box::pin(engine.asked()));
        let (asked, by, _) = futures_util::future::select_all(asked).await;
        let first = *picks.first().unwrap_or(&by);
        if picks.is_empty() && other_node_has_it {
            cluster.directory.store(&format!("n{}/host", 1 - by), &tokens, 8);
        }
        let cached = if by == first { 0 } else { 512 };
        let details = serde_json::json!({"cached_tokens": cached});
        let usage = serde_json::json!({"prompt_tokens": tokens.len(), "prompt_tokens_details": details});
        asked.answer_json(&serde_json::json!({ "usage": usage }).to_string());
        text(answering.await.unwrap()).await;
        picks.push(by);
    }
    assert!(other_node_has_it || picks[1] == picks[0], "no answer has shown yet that the prompt is not cached");
    assert!(picks[after..].iter().all(|by| *by != picks[0]), "{picks:?}");
}

#[tokio::test]
async fn endpoints_come_and_go_with_the_roster() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0], |_| {}).await;
    cluster.directory.put("e9", "n9", &e1.url());
    cluster.directory.change(|roster| roster.endpoints.retain(|id, _| id.to_string() == "e9"));
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let state: serde_json::Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
    assert_eq!(state["endpoints"][0]["name"], "e9", "{state}");
    let mut engines = [&mut e0, &mut e1];
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat("hello", false)).await.0, "e9");
}

#[tokio::test]
async fn without_a_tokenizer_a_model_is_routed_by_load() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |config| config.models.clear()).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 8);
    let mut engines = [&mut e0, &mut e1];
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await.1, "0");
}

#[tokio::test]
async fn a_tokenizer_that_is_not_the_engines_is_not_trusted() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    cluster.directory.store("e0:0/device", &tokens, 8);
    cluster.directory.change(|roster| {
        for endpoint in roster.endpoints.values_mut() {
            endpoint.contracts[0].tokenizer = "another".to_owned();
            endpoint.incarnation = endpoint.incarnation.next();
        }
    });
    // Requests are repeated until the router has seen the changed roster.
    let mut engines = [&mut e0, &mut e1];
    crate::cluster::soon(async { while asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await.1 != "0" {} })
        .await;
}
