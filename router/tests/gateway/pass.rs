//! Requests and answers are passed on unchanged and without delay.

use http::StatusCode;

use crate::cluster::{CHAT, COMPLETIONS, Cluster, chat, chunk, endpoint, soon, text, until};
use crate::engine::Engine;

#[tokio::test]
async fn bodies_pass_byte_for_byte_both_ways() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let body =
        "{ \"messages\" : [{\"content\":\"h\\u00e9\",\"role\":\"user\"}],\n\t\"unknown\": 1e3, \"model\":\"sim-8b\" }";
    let mut request = cluster.request(&format!("{CHAT}?trace=1"), body);
    request.headers_mut().insert("authorization", "Bearer key".parse().unwrap());
    request.headers_mut().insert("x-data-parallel-rank", "7".parse().unwrap());
    let answering = cluster.sending(request);

    let asked = engine.asked().await;
    assert_eq!((asked.method.as_str(), asked.uri.path(), asked.uri.query()), ("POST", CHAT, Some("trace=1")));
    assert_eq!(asked.body, body);
    assert_eq!(asked.headers["authorization"], "Bearer key");
    assert_eq!(asked.headers["host"], engine.addr.to_string());
    assert!(!asked.headers.contains_key("x-data-parallel-rank"), "only the router may choose the engine");
    let id = asked.headers["x-request-id"].clone();
    asked.answer(StatusCode::IM_A_TEAPOT, "application/json", "{ \"odd\":  1 }");

    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), endpoint(&answer).as_str()), (StatusCode::IM_A_TEAPOT, "e0"));
    assert_eq!(answer.headers()["x-weft-request-id"], id);
    assert_eq!(answer.headers()["content-length"], "13");
    assert_eq!(text(answer).await, "{ \"odd\":  1 }");
    cluster.metric("weft_router_requests_total{outcome=\"answered\"} 1").await;
}

#[tokio::test]
async fn a_stream_is_not_held_back() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    let events = ["data: {\"a\": 1}\n\n", "data: {\"b\"", ": 2}\n\ndata: [DONE]\n\n"];
    stream.send(events[0]).await;
    // The engine sends nothing more before the client has received the first event.
    let mut answer = answering.await.unwrap();
    assert_eq!(chunk(&mut answer).await, events[0]);
    for event in &events[1..] {
        stream.send(event).await;
        assert_eq!(chunk(&mut answer).await, *event);
    }
    drop(stream);
    assert_eq!(text(answer).await, "");
    cluster.metric("weft_router_ttft_seconds_count{hit=\"miss\"} 1").await;
}

/// Engines may send the first event of a response before they compute anything for it, or long after.
#[tokio::test]
async fn events_before_the_first_token_do_not_affect_the_learnt_speed() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    for number in 0..10 {
        let input = format!("word {number} ").repeat(1000);
        let body = serde_json::json!({"model": "sim-8b", "stream": true, "input": input}).to_string();
        let answering = cluster.posting("/v1/responses", &body);
        let stream = engine.asked().await.stream("text/event-stream");
        stream.send("event: response.created\n\n").await;
        stream.send("event: response.output_item.added\n\n").await;
        let mut answer = answering.await.unwrap();
        chunk(&mut answer).await;
        drop(stream);
        text(answer).await;
    }
    let state: serde_json::Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
    let learnt = state["endpoints"][0]["learnt"]["prefill_tokens_per_second"].as_f64().unwrap();
    let prior = weft_router::Priors::default().prefill_tokens_per_second;
    assert!(learnt < prior * 1.1, "{learnt} tokens a second");
}

#[tokio::test]
async fn other_paths_go_to_an_engine_of_the_model() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let cases = [
        ("/v1/embeddings", r#"{"model": "sim-8b", "input": "x"}"#, "application/json"),
        ("/v1/responses", r#"{"model": "sim-8b", "input": "x", "stream": false}"#, "application/json"),
        ("/v1/messages", r#"{"model": "sim-8b", "max_tokens": 1, "messages": []}"#, "application/json"),
        ("/v1/rerank", r#"{"model": "sim-8b", "query": "x", "documents": ["y"]}"#, "application/json"),
        ("/rerank", r#"{"model": "sim-8b", "query": "x", "documents": ["y"]}"#, "application/json"),
        ("/v2/embed", r#"{"model": "sim-8b", "input_type": "search_query", "texts": ["x"]}"#, "application/json"),
        ("/tokenize", r#"{"model": "sim-8b", "prompt": "x"}"#, "application/json"),
        ("/detokenize", r#"{"model": "sim-8b", "tokens": [1]}"#, "application/json"),
        ("/v1/audio/transcriptions", "--form--", "multipart/form-data; boundary=form"),
    ];
    for (path, body, kind) in cases {
        let mut request = cluster.request(path, body);
        request.headers_mut().insert("content-type", kind.parse().unwrap());
        let answering = cluster.sending(request);
        let asked = engine.asked().await;
        assert_eq!((asked.uri.path(), &asked.body[..]), (path, body.as_bytes()));
        asked.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e0");
    }
}

#[tokio::test]
async fn engines_behind_one_url_are_selected_by_rank() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine, &engine], |config| {
        for (rank, endpoint) in config.endpoints.iter_mut().enumerate() {
            endpoint.url += &format!("#dp{rank}");
        }
    })
    .await;
    // The second request avoids the first engine, which already has one.
    let one = cluster.posting(CHAT, &chat("a", false));
    let other = engine.asked().await;
    let two = cluster.posting(CHAT, &chat("b", false));
    let another = engine.asked().await;
    let ranks = [&other, &another].map(|asked| asked.headers["x-data-parallel-rank"].clone());
    other.answer_json("{}");
    another.answer_json("{}");
    for (answer, rank) in [(one, &ranks[0]), (two, &ranks[1])] {
        assert_eq!(endpoint(&answer.await.unwrap()), format!("e{}", rank.to_str().unwrap()));
    }
    assert_ne!(ranks[0], ranks[1]);
}

#[tokio::test]
async fn models_are_those_of_all_endpoints() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |config| {
        let fixed = format!("id = 'fixed'\nurl = '{}'\nmodels = ['other']", engine.url());
        config.endpoints.push(toml::from_str(&fixed).unwrap());
    })
    .await;
    let list: serde_json::Value = serde_json::from_str(&text(cluster.get("/v1/models").await).await).unwrap();
    let names: Vec<_> = list["data"].as_array().unwrap().iter().map(|model| model["id"].as_str().unwrap()).collect();
    assert_eq!((list["object"].as_str(), names), (Some("list"), vec!["other", "sim-8b", "sim-8b-latest"]));
    let one: serde_json::Value = serde_json::from_str(&text(cluster.get("/v1/models/sim%2D8b").await).await).unwrap();
    assert_eq!(one, list["data"][1]);
    // The name may be an adapter, until the roster's engine has listed its models.
    assert_eq!(cluster.get("/v1/models/none").await.status(), StatusCode::SERVICE_UNAVAILABLE);
    tokio::select! {
        () = until(async || cluster.get("/v1/models/none").await.status() == StatusCode::NOT_FOUND) => {}
        () = engine.lists(r#"{"data": [{"id": "sim-8b"}]}"#) => {}
    }
}

/// Clients limit their context by the length, and `vllm bench serve` loads its tokenizer by the root. One of the engines
/// is also in the roster, which does not have this information.
#[tokio::test]
async fn models_are_listed_with_their_root_and_the_length_that_all_their_engines_support() {
    let mut long = Engine::start().await;
    let mut short = Engine::start().await;
    let cluster = Cluster::of_roster(&[&long], |config| {
        for (id, engine) in [("long", &long), ("short", &short)] {
            config.endpoints.push(toml::from_str(&format!("id = '{id}'\nurl = '{}'", engine.url())).unwrap());
        }
    })
    .await;
    let of_short = r#"{"data": [{"id": "sim-8b", "created": 8, "max_model_len": 4096}]}"#;
    let model = r#"{"id": "sim-8b", "created": 7, "root": "/models/sim", "parent": null, "max_model_len": 32768}"#;
    let adapter = r#"{"id": "its-adapter", "parent": "sim-8b", "max_model_len": "as the model"}"#;
    let of_long = format!(r#"{{"data": [{model}, {adapter}]}}"#);
    let expected = serde_json::json!([
        {
            "id": "sim-8b", "object": "model", "created": 0, "owned_by": "weft", "root": "/models/sim",
            "max_model_len": 4096,
        },
        {"id": "sim-8b-latest", "object": "model", "created": 0, "owned_by": "weft", "root": "sim-8b-latest"},
        {
            "id": "its-adapter", "object": "model", "created": 0, "owned_by": "weft", "root": "its-adapter",
            "parent": "sim-8b",
        },
    ]);
    let listed = until(async || {
        let list: serde_json::Value = serde_json::from_str(&text(cluster.get("/v1/models").await).await).unwrap();
        list["data"] == expected
    });
    tokio::select! {
        () = listed => {}
        () = short.lists(of_short) => {}
        () = long.lists(&of_long) => {}
    }
}

/// Clients give up on a model that is not found, but retry if it may come.
#[tokio::test]
async fn a_model_may_belong_to_an_engine_that_has_not_listed_its_models() {
    let mut silent = Engine::start().await;
    let known = Engine::start().await;
    let cluster = Cluster::of(&[&silent, &known], |config| config.endpoints[0].models.clear()).await;
    let body = chat("hello", false).replace("sim-8b", "new");
    let answer = cluster.post(CHAT, &body).await;
    assert_eq!((answer.status(), &answer.headers()["retry-after"]), (StatusCode::SERVICE_UNAVAILABLE, &1.into()));
    assert!(text(answer).await.contains("known models: sim-8b"));
    let alone = Cluster::of(&[&silent], |config| {
        config.endpoints[0].models.clear();
        config.models.clear();
    })
    .await;
    let answer = alone.post(CHAT, r#"{"messages": []}"#).await;
    assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE, "the engine's model may be the only one");
    tokio::select! {
        () = until(async || cluster.get("/v1/models/new").await.status() == StatusCode::OK) => {}
        () = silent.lists(r#"{"data": [{"id": "new"}]}"#) => {}
    }
    assert_eq!(cluster.post(CHAT, &body.replace("new", "old")).await.status(), StatusCode::NOT_FOUND);
}

#[tokio::test]
async fn errors_have_the_format_of_openai() {
    let mut engine = Engine::start().await;
    let other = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| {
        let fixed = format!("id = 'fixed'\nurl = '{}'\nmodels = ['other']", other.url());
        config.endpoints.push(toml::from_str(&fixed).unwrap());
    })
    .await;
    let cases = [
        (CHAT, "{\"model\": ", 400, "invalid_request", "cannot read the body near byte 10"),
        (CHAT, "{\"messages\": []}", 400, "invalid_request", "the body has no model; known models: other, sim-8b"),
        (
            CHAT,
            "{\"model\": \"gpt\", \"messages\": []}",
            404,
            "model_not_found",
            "'gpt' is not served here; known models: other, sim-8b",
        ),
        (COMPLETIONS, "{\"model\": \"sim-8b\", \"prompt\": [99999]}", 400, "invalid_request", "unknown token id"),
        (CHAT, "[]", 400, "invalid_request", "has to be a JSON object with a model and a prompt"),
        ("/v1/../metrics", "{}", 404, "unknown_url", "unknown path /v1/../metrics"),
        ("/v1/%2E%2e/metrics", "{}", 404, "unknown_url", "unknown path "),
        ("/v1/models", "{}", 405, "method_not_allowed", "/v1/models accepts only GET, HEAD"),
        ("/v2/nothing", "{}", 404, "unknown_url", "unknown path /v2/nothing"),
    ];
    for (path, body, status, code, message) in cases {
        let answer = cluster.post(path, body).await;
        assert_eq!(answer.status().as_u16(), status, "{path} {body}");
        assert_eq!(answer.headers()["x-weft-request-id"].len(), 16, "the request can be found in the log");
        let error: serde_json::Value = serde_json::from_str(&text(answer).await).unwrap();
        assert_eq!(error["error"]["code"], code, "{error}");
        assert!(error["error"]["message"].as_str().unwrap().contains(message), "{error}");
    }
    let mut request = cluster.request("/v1/realtime?model=sim-8b", "");
    *request.method_mut() = http::Method::GET;
    for (name, value) in [("connection", "upgrade"), ("upgrade", "websocket")] {
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    let answer = cluster.sending(request).await.unwrap();
    assert_eq!(answer.status(), StatusCode::BAD_REQUEST);
    assert!(text(answer).await.contains("WebSockets are not passed on"));
    let answer = cluster.get(CHAT).await;
    assert_eq!(
        (answer.status(), answer.headers()["allow"].to_str().unwrap()),
        (StatusCode::METHOD_NOT_ALLOWED, "POST")
    );
    let mut packed = cluster.request(CHAT, "\u{1f}\u{8b}");
    packed.headers_mut().insert("content-encoding", "gzip".parse().unwrap());
    let answer = soon(cluster.client.request(packed)).await.unwrap();
    assert_eq!(answer.status(), StatusCode::UNSUPPORTED_MEDIA_TYPE);
    assert!(text(answer).await.contains("encoded as 'gzip': expected plain JSON"));
    let long = chat("hello", false).replace("sim-8b", &"n".repeat(10_000));
    assert!(text(cluster.post(CHAT, &long).await).await.len() < 400, "an error does not repeat the whole name");
    assert!(engine.is_idle(), "none of the requests reached an engine");
}

#[tokio::test]
async fn health_and_state_depend_on_the_endpoints() {
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    assert_eq!(cluster.get("/health").await.status(), StatusCode::OK);
    assert_eq!(cluster.admin("/ready").await, "ready\n");
    let state: serde_json::Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
    assert_eq!(state["endpoints"][0]["name"], "e0");
    assert_eq!(state["endpoints"][0]["state"], "healthy");
    let nobody = Cluster::of(&[], |_| {}).await;
    assert_eq!(nobody.get("/health").await.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(nobody.admin("/ready").await, "not ready: no endpoint is known\n");
    assert_eq!(nobody.admin("/started").await, "started\n", "the router does not wait for engines to start");
}
