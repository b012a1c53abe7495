//! The engine over real HTTP and without a node, as clients and routers see it.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, StatusCode};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use weft_engine_sim::{Config, EngineSim, Like, Pace};
use weft_service::telemetry::Telemetry;
use weft_service::testing::in_time;

const BLOCK: usize = 64;
/// Fast enough that the simulated accelerator delays no test.
const FAST: f64 = 1000.0;

struct Engine {
    addr: SocketAddr,
    client: Client<HttpConnector, Full<Bytes>>,
    sim: EngineSim,
}

impl Engine {
    async fn start(change: impl FnOnce(&mut Config)) -> Self {
        let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../weft/assets/sim-8b");
        let mut config = Config::new("e1".parse().unwrap(), folder);
        config.addr = "127.0.0.1:0".parse().unwrap();
        config.pace = Pace { speed: FAST, ..Pace::default() };
        change(&mut config);
        let sim = EngineSim::bind(config, &Telemetry::for_tests()).await.unwrap();
        Self { addr: sim.addr(), client: Client::builder(TokioExecutor::new()).build_http(), sim }
    }

    async fn send(&self, path: &str, body: &Value) -> Response<Incoming> {
        let request = Request::post(format!("http://{}{path}", self.addr)).header("content-type", "application/json");
        let answer = self.client.request(request.body(Full::from(body.to_string())).unwrap());
        in_time(format!("an answer at {path} to {body}"), answer).await.unwrap()
    }

    async fn post(&self, path: &str, body: &Value) -> (StatusCode, Value) {
        let response = self.send(path, body).await;
        (response.status(), serde_json::from_slice(&text(response).await).unwrap())
    }

    /// Sends a completions request and returns the answer. Panics if the status is not 200.
    async fn complete(&self, prompt: &[u32], max_tokens: usize) -> Value {
        let (status, body) = self.post("/v1/completions", &completion(prompt, max_tokens)).await;
        assert_eq!(status, StatusCode::OK, "{body}");
        body
    }

    /// Sends a completions request at once, in its own task.
    fn spawn(&self, body: &Value) -> JoinHandle<Response<Incoming>> {
        let request = Request::post(format!("http://{}/v1/completions", self.addr)).body(Full::from(body.to_string()));
        let answer = self.client.request(request.unwrap());
        tokio::spawn(async { in_time("an answer", answer).await.unwrap() })
    }

    /// Waits until a gauge has a value.
    async fn gauge(&self, name: &str, value: f64) {
        let line = format!("vllm:{name}{{model_name=\"sim-8b\"}} {value}\n");
        let becomes = async {
            while !self.get("/metrics").await.contains(&line) {
                tokio::task::yield_now().await;
            }
        };
        in_time(format!("the metrics to say {line}"), becomes).await;
    }

    async fn get(&self, path: &str) -> String {
        let uri = format!("http://{}{path}", self.addr).parse().unwrap();
        String::from_utf8(text(self.client.get(uri).await.unwrap()).await.to_vec()).unwrap()
    }
}

async fn text(response: Response<Incoming>) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}

fn completion(prompt: &[u32], max_tokens: usize) -> Value {
    json!({"model": "sim-8b", "prompt": prompt, "max_tokens": max_tokens, "ignore_eos": true})
}

/// Tokens of `blocks` blocks that are different for each `family`, and a few more that do not fill a block.
fn prompt(family: u32, blocks: usize) -> Vec<u32> {
    (0..blocks * BLOCK + 3).map(|position| 1000 + family * 31 + u32::try_from(position % 29).unwrap()).collect()
}

fn events(body: &[u8]) -> Vec<Value> {
    let text = std::str::from_utf8(body).unwrap();
    let mut events: Vec<_> = text.split("\n\n").filter(|event| !event.is_empty()).collect();
    assert_eq!(events.pop(), Some("data: [DONE]"));
    events.iter().map(|event| serde_json::from_str(event.strip_prefix("data: ").unwrap()).unwrap()).collect()
}

#[tokio::test]
async fn a_shared_prefix_is_computed_once() {
    let engine = Engine::start(|_| {}).await;
    let first = engine.complete(&prompt(1, 3), 4).await;
    assert_eq!(first["usage"]["weft"]["computed"], 3 * BLOCK + 3);
    assert_eq!(first["usage"]["completion_tokens"], 4);

    let mut longer = prompt(1, 3)[..3 * BLOCK].to_vec();
    longer.extend(prompt(2, 1));
    let second = engine.complete(&longer, 4).await;
    assert_eq!(second["usage"]["weft"]["device"], 3 * BLOCK);
    assert_eq!(second["usage"]["prompt_tokens_details"]["cached_tokens"], 3 * BLOCK);
    assert_eq!(second["usage"]["weft"]["computed"], BLOCK + 3);
    let metrics = engine.get("/metrics").await;
    assert!(metrics.contains("vllm:prefix_cache_hits_total{model_name=\"sim-8b\"} 192"), "{metrics}");
    assert!(metrics.contains("vllm:num_requests_running{model_name=\"sim-8b\"} 0"), "{metrics}");
}

#[tokio::test]
async fn the_size_of_the_memory_can_be_kept_from_routers() {
    for tells_memory in [true, false] {
        let engine = Engine::start(|config| config.tells_memory = tells_memory).await;
        assert_eq!(engine.get("/metrics").await.contains("kv_cache_size_tokens"), tells_memory);
    }
}

#[tokio::test]
async fn a_prompt_cached_in_full_computes_its_last_block() {
    let engine = Engine::start(|_| {}).await;
    let whole = &prompt(1, 3)[..3 * BLOCK];
    engine.complete(whole, 1).await;
    let again = engine.complete(whole, 1).await;
    assert_eq!(again["usage"]["weft"]["device"], 2 * BLOCK);
    assert_eq!(again["usage"]["weft"]["computed"], BLOCK);
}

#[tokio::test]
async fn the_oldest_prefix_is_evicted_from_its_end() {
    let engine = Engine::start(|config| config.device_tokens = Some(8 * BLOCK as u64)).await;
    for family in [1, 2] {
        engine.complete(&prompt(family, 3), 1).await;
    }
    // This prompt needs four slots: two free ones, and those of the last two blocks of the oldest prefix.
    engine.complete(&prompt(3, 3), 1).await;
    let oldest = engine.complete(&prompt(1, 3), 1).await;
    assert_eq!(oldest["usage"]["weft"]["device"], BLOCK);
}

#[tokio::test]
async fn requests_with_different_salts_share_no_blocks() {
    let engine = Engine::start(|_| {}).await;
    let mut salted = completion(&prompt(1, 3), 1);
    salted["cache_salt"] = json!("tenant-a");
    for expected in [0, 3 * BLOCK] {
        let (_, body) = engine.post("/v1/completions", &salted).await;
        assert_eq!(body["usage"]["weft"]["device"], expected);
    }
    assert_eq!(engine.complete(&prompt(1, 3), 1).await["usage"]["weft"]["device"], 0);
}

#[tokio::test]
async fn a_stream_has_the_same_text_as_a_complete_answer() {
    let engine = Engine::start(|config| config.event_tokens = 3).await;
    let mut request = completion(&prompt(1, 2), 8);
    let whole = engine.complete(&prompt(1, 2), 8).await;
    request["stream"] = json!(true);
    request["stream_options"] = json!({"include_usage": true});
    let response = engine.send("/v1/completions", &request).await;
    assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
    let mut events = events(&text(response).await);
    let usage = events.pop().unwrap();
    assert_eq!(usage["choices"], json!([]));
    assert_eq!(usage["usage"]["completion_tokens"], 8);
    assert_eq!(usage["usage"]["weft"]["device"], 2 * BLOCK);
    assert_eq!(events.len(), 4, "the first token alone, then three at a time");
    let streamed: String = events.iter().map(|event| event["choices"][0]["text"].as_str().unwrap()).collect();
    assert_eq!(streamed, whole["choices"][0]["text"].as_str().unwrap());
    assert_eq!(events[3]["choices"][0]["finish_reason"], "length");
    assert_eq!(events[2]["choices"][0]["finish_reason"], Value::Null);
}

#[tokio::test]
async fn the_first_event_of_a_chat_names_only_the_role() {
    let engine = Engine::start(|_| {}).await;
    let messages = json!([{"role": "user", "content": "tell me about the sea"}]);
    let request = json!({"model": "sim-8b", "messages": messages, "max_tokens": 2, "stream": true});
    let events = events(&text(engine.send("/v1/chat/completions", &request).await).await);
    assert_eq!(events.len(), 3);
    assert_eq!(events[0]["choices"][0]["delta"], json!({"role": "assistant", "content": ""}));
    let second = events[1]["choices"][0]["delta"].as_object().unwrap();
    assert!(!second.contains_key("role") && second["content"] != "", "{second:?}");
}

/// In the first case, no step ends during the test.
#[tokio::test]
async fn headers_and_health_wait_for_a_step_as_in_the_real_engine() {
    for (like, step_s, first_tokens) in [(Like::Vllm, 3600.0, 0), (Like::Sglang, 0.1, 1)] {
        let engine = Engine::start(|config| {
            config.like = like;
            config.pace = Pace { decode_step: Duration::from_secs_f64(step_s), ..Pace::default() };
        })
        .await;
        let mut request = completion(&prompt(1, 1), 1);
        request["stream"] = json!(true);
        let response = engine.send("/v1/completions", &request).await;
        assert_eq!(response.status(), StatusCode::OK);
        let metrics = engine.get("/metrics").await;
        let count = format!("vllm:time_to_first_token_seconds_count{{model_name=\"sim-8b\"}} {first_tokens}\n");
        assert!(metrics.contains(&count), "{like:?}: {metrics}");
        let health = engine.client.get(format!("http://{}/health", engine.addr).parse().unwrap());
        assert_eq!(in_time("a health check", health).await.unwrap().status(), StatusCode::OK);
    }
}

#[tokio::test]
async fn a_chat_that_sends_an_answer_back_finds_it_cached() {
    let engine = Engine::start(|_| {}).await;
    let mut messages = vec![json!({"role": "user", "content": "tell me about the sea"})];
    let chat = |messages: &[Value]| json!({"model": "sim-8b", "messages": messages});
    let (status, first) = engine.post("/v1/chat/completions", &chat(&messages)).await;
    assert_eq!(status, StatusCode::OK, "{first}");
    let answer = &first["choices"][0]["message"];
    assert_eq!((&answer["role"], &first["choices"][0]["finish_reason"]), (&json!("assistant"), &json!("stop")));
    messages.push(answer.clone());
    messages.push(json!({"role": "user", "content": "go on"}));
    let (_, second) = engine.post("/v1/chat/completions", &chat(&messages)).await;
    let tokens = |field: &str| usize::try_from(first["usage"][field].as_u64().unwrap()).unwrap();
    let computed = tokens("prompt_tokens") + tokens("completion_tokens") - 1;
    assert_eq!(second["usage"]["weft"]["device"], computed / BLOCK * BLOCK);
}

#[tokio::test]
async fn a_client_that_disconnects_releases_its_memory() {
    let engine = Engine::start(|config| {
        config.device_tokens = Some(8 * BLOCK as u64);
        config.pace = Pace { decode_step: Duration::from_millis(100), ..Pace::default() };
    })
    .await;
    let mut endless = completion(&prompt(1, 3), 4 * BLOCK);
    endless["stream"] = json!(true);
    let mut running = engine.send("/v1/completions", &endless).await;
    let first = running.body_mut().frame().await.unwrap().unwrap();
    assert!(first.data_ref().unwrap().starts_with(b"data: "));
    engine.gauge("kv_cache_usage_perc", 0.5).await;

    let waits = engine.spawn(&completion(&prompt(2, 5), 1));
    engine.gauge("num_requests_waiting", 1.0).await;
    drop(running);
    assert_eq!(waits.await.unwrap().status(), StatusCode::OK);
    engine.gauge("kv_cache_usage_perc", 0.0).await;
    let metrics = engine.get("/metrics").await;
    assert!(metrics.contains("finished_reason=\"abort\",model_name=\"sim-8b\"} 1"), "{metrics}");
}

#[tokio::test]
async fn invalid_requests_are_refused_with_a_reason() {
    let engine = Engine::start(|config| config.device_tokens = Some(4 * BLOCK as u64)).await;
    let cases = [
        (json!({"model": "gpt", "prompt": [1]}), StatusCode::NOT_FOUND, "this engine serves sim-8b"),
        (json!({"model": "sim-8b"}), StatusCode::BAD_REQUEST, "prompt"),
        (json!([]), StatusCode::BAD_REQUEST, "expected a JSON object with a model and a prompt"),
        (json!("x".repeat(17 << 20)), StatusCode::PAYLOAD_TOO_LARGE, "length limit exceeded"),
        (json!({"model": "sim-8b", "prompt": []}), StatusCode::BAD_REQUEST, "empty"),
        (json!({"model": "sim-8b", "prompt": [[1], [2]]}), StatusCode::BAD_REQUEST, "batch"),
        (json!({"model": "sim-8b", "prompt": [1], "n": 2}), StatusCode::BAD_REQUEST, "must be 1"),
        (json!({"model": "sim-8b", "prompt": [1], "best_of": 2}), StatusCode::BAD_REQUEST, "must be 1"),
        (json!({"model": "sim-8b", "prompt": [1], "echo": true}), StatusCode::BAD_REQUEST, "echo"),
        (json!({"model": "sim-8b", "prompt": [1], "cache_salt": "a/b"}), StatusCode::BAD_REQUEST, "cache_salt"),
        (json!({"model": "sim-8b", "prompt": [1], "max_tokens": 0}), StatusCode::BAD_REQUEST, "at least 1"),
        (completion(&prompt(1, 4), 1), StatusCode::BAD_REQUEST, "the device holds 256"),
        (completion(&[1], usize::MAX), StatusCode::BAD_REQUEST, "the device holds 256"),
    ];
    for (path, status, reason) in [
        ("/v1/embeddings", StatusCode::NOT_FOUND, "unknown path /v1/embeddings"),
        ("/v1/models", StatusCode::METHOD_NOT_ALLOWED, "/v1/models does not accept POST"),
    ] {
        let (answered, answer) = engine.post(path, &json!({})).await;
        assert_eq!(answered, status, "{answer}");
        assert!(answer["error"]["message"].as_str().unwrap().contains(reason), "{answer}");
    }
    let (status, answer) = engine.post("/v1/chat/completions", &json!({"model": "sim-8b", "messages": []})).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "{answer}");
    assert!(answer["error"]["message"].as_str().unwrap().contains("at least one message"), "{answer}");
    for (body, expected, reason) in cases {
        let (status, answer) = engine.post("/v1/completions", &body).await;
        assert_eq!(status, expected, "{body}: {answer}");
        let message = answer["error"]["message"].as_str().unwrap();
        assert!(message.contains(reason), "{message}");
    }
}

/// vLLM does the same.
#[tokio::test]
async fn a_tool_is_called_only_if_the_chat_has_it() {
    let engine = Engine::start(|_| {}).await;
    let tool = |name| json!({"type": "function", "function": {"name": name}});
    let answer = async |tools: Value, choice: Value| {
        let messages = json!([{"role": "user", "content": "List the files."}]);
        let chat = json!({"messages": messages, "max_tokens": 2, "tools": tools, "tool_choice": choice});
        engine.post("/v1/chat/completions", &chat).await
    };
    for (tools, choice, reason) in [
        (json!([]), json!("required"), "needs tools"),
        (Value::Null, tool("bash"), "needs tools"),
        (json!([tool("edit")]), tool("bash"), "not among the tools"),
        (json!([tool("bash")]), json!("any"), "expected none, auto, required"),
    ] {
        let (status, answer) = answer(tools, choice).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{answer}");
        assert!(answer["error"]["message"].as_str().unwrap().contains(reason), "{answer}");
    }
    for (tools, choice, finish) in [
        (Value::Null, json!("none"), "length"),
        (Value::Null, json!("auto"), "length"),
        (json!([tool("bash")]), json!("required"), "length"),
        (json!([tool("edit"), tool("bash")]), tool("bash"), "tool_calls"),
    ] {
        let (_, answer) = answer(tools, choice).await;
        assert_eq!(answer["choices"][0]["finish_reason"], finish, "{answer}");
    }
}

/// vLLM does the same.
#[tokio::test]
async fn the_model_is_optional_and_stream_may_be_a_string() {
    let engine = Engine::start(|_| {}).await;
    let mut request = completion(&prompt(1, 1), 1);
    for model in [json!(""), Value::Null] {
        request["model"] = model;
        let (status, answer) = engine.post("/v1/completions", &request).await;
        assert_eq!((status, &answer["model"]), (StatusCode::OK, &json!("sim-8b")), "{answer}");
    }
    request.as_object_mut().unwrap().remove("model");
    request["stream"] = json!("true");
    let response = engine.send("/v1/completions", &request).await;
    assert_eq!(response.headers()["content-type"], "text/event-stream; charset=utf-8");
}

#[tokio::test]
async fn a_full_queue_answers_503_and_draining_finishes_accepted_requests() {
    let engine = Engine::start(|config| {
        config.waiting_max = 1;
        config.device_tokens = Some(8 * BLOCK as u64);
        config.pace = Pace { decode_step: Duration::from_millis(300), ..Pace::default() };
    })
    .await;
    let mut long = completion(&prompt(1, 3), 2);
    long["max_tokens"] = json!(3 * BLOCK);
    long["stream"] = json!(true);
    let holder = engine.send("/v1/completions", &long).await;
    engine.gauge("num_requests_running", 1.0).await;
    let waiting = engine.spawn(&completion(&prompt(2, 5), 1));
    engine.gauge("num_requests_waiting", 1.0).await;
    let (status, answer) = engine.post("/v1/completions", &completion(&prompt(3, 3), 1)).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE, "{answer}");

    let drained = tokio::spawn(engine.sim.drain(Duration::from_secs(60)));
    drop(holder);
    assert_eq!(waiting.await.unwrap().status(), StatusCode::OK, "accepted requests are answered");
    drained.await.unwrap();
    assert!(tokio::net::TcpStream::connect(engine.addr).await.is_err(), "the port is still open");
}
