//! API keys identify the tenant of a request, and tenants do not share cached blocks.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;

use http::{Method, Request, StatusCode};
use serde_json::{Value, json};
use weft_router::{Config, Keyless, Policy, TenantShare};
use weft_types::{ApiKey, Owner, Salts};

use crate::cluster::{CHAT, Cluster, chat, endpoint, soon, text, until};
use crate::engine::{Asked, Engine};
use crate::prefix::prompt;

fn key(id: &str) -> ApiKey {
    ApiKey::new(id.parse().unwrap(), [id.as_bytes()[0]; 32])
}

fn salt(tenant: &str) -> String {
    hex(tenant.as_bytes()[0])
}

fn hex(byte: u8) -> String {
    format!("{byte:02x}").repeat(32)
}

/// A chat with a `cache_salt`.
fn salted(content: &str, salt: &str) -> String {
    let mut body: Value = serde_json::from_str(&chat(content, false)).unwrap();
    body["cache_salt"] = json!(salt);
    body.to_string()
}

/// The `cache_salt` of a request that an engine received.
fn salt_of(asked: &Asked) -> String {
    let body: Value = serde_json::from_slice(&asked.body).unwrap();
    let salt = body["cache_salt"].as_str().unwrap();
    assert!(Salts::is_taken_by_vllm(salt), "{salt}");
    salt.to_owned()
}

/// Writes a file of tenants with the given keys. The file is replaced as a whole, as by an editor or a mounted secret.
fn write(file: &Path, tenants: &[(&str, &[&str])]) {
    let mut text = String::new();
    for (tenant, keys) in tenants {
        text += &format!("[tenants.{tenant}]\nsalt = '{}'\n", salt(tenant));
        for id in *keys {
            text += &format!("keys.{id} = '{}'\n", key(id).hash().reveal());
        }
    }
    let next = file.with_extension("next");
    std::fs::write(&next, text).unwrap();
    std::fs::rename(next, file).unwrap();
}

struct Keyed {
    cluster: Cluster,
    folder: tempfile::TempDir,
}

impl Keyed {
    async fn of(engines: &[&Engine], change: impl FnOnce(&mut Config)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("keys.toml");
        write(&file, &[("acme", &["ci"]), ("beta", &["dev"])]);
        let cluster = Cluster::of_roster(engines, |config| {
            config.keys.file = Some(file);
            change(config);
        })
        .await;
        Self { cluster, folder }
    }

    fn write(&self, tenants: &[(&str, &[&str])]) {
        write(&self.folder.path().join("keys.toml"), tenants);
    }

    fn request(&self, id: &str, path: &str, body: &str) -> Request<http_body_util::Full<bytes::Bytes>> {
        let mut request = self.cluster.request(path, body);
        let bearer = format!("Bearer {}", key(id).reveal()).parse().unwrap();
        request.headers_mut().insert("authorization", bearer);
        request
    }

    async fn status(&self, id: &str) -> StatusCode {
        let mut request = self.request(id, "/v1/models", "");
        *request.method_mut() = Method::GET;
        soon(self.cluster.client.request(request)).await.unwrap().status()
    }

    /// Has an engine report which program it is, until the router knows it.
    async fn learns_program(&self, engine: &mut Engine, program: &str) {
        let models = json!({"data": [{"id": "sim-8b", "owned_by": program}, {"id": program}]}).to_string();
        let name = format!("\"{program}\"");
        tokio::select! {
            () = until(async || self.cluster.admin("/state").await.contains(&name)) => {}
            () = engine.lists(&models) => {}
        }
    }

    async fn becomes(&self, id: &str, status: StatusCode) {
        until(async || self.status(id).await == status).await;
    }
}

#[tokio::test]
async fn engines_get_their_own_key_and_never_a_clients() {
    let mut engine = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("engine.key");
    std::fs::write(&file, "sk-engine\n").unwrap();
    let keyed = Keyed::of(&[&engine], |config| config.engine_key_file = Some(file)).await;
    let answering = keyed.cluster.sending(keyed.request("ci", CHAT, &chat("hello", false)));
    let asked = engine.asked().await;
    assert_eq!(asked.headers["authorization"], "Bearer sk-engine");
    asked.answer_json("{}");
    assert_eq!(soon(answering).await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn an_engine_with_its_own_key_gets_that_one_even_after_it_changes() {
    let mut engine = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    let [all, own] = ["all.key", "own.key"].map(|name| folder.path().join(name));
    for file in &[&all, &own] {
        std::fs::write(file, "sk-all").unwrap();
    }
    let _cluster = Cluster::of(&[&engine], |config| {
        config.engine_key_file = Some(all);
        config.endpoints[0].key_file = Some(own.clone());
        // No other source lists the engine's models, so the router keeps asking the engine.
        config.endpoints[0].models.clear();
    })
    .await;
    std::fs::write(&own, "sk-own").unwrap();
    until(async || {
        let asked = engine.asked_for_models().await;
        let is_shown = asked.headers["authorization"] == "Bearer sk-own";
        asked.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "loading weights");
        is_shown
    })
    .await;
}

/// Such an engine answers at once, and would otherwise seem idle.
#[tokio::test]
async fn requests_leave_an_engine_that_refuses_the_routers_key_and_it_is_soon_out() {
    let mut strict = Engine::start().await;
    let mut well = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("engine.key");
    std::fs::write(&file, "sk-engine\n").unwrap();
    let cluster = Cluster::of(&[&strict, &well], |config| {
        config.engine_key_file = Some(file);
        config.policy = Policy::RoundRobin;
        config.limits.retry = false;
        // Probes are off, because the next one would bring the engine back.
        config.health.every = std::time::Duration::from_secs(3600);
    })
    .await;
    for _ in 0..5 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        strict.asked().await.answer(StatusCode::UNAUTHORIZED, "text/plain", "whose key is that?");
        well.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    well.asked().await.answer(StatusCode::UNAUTHORIZED, "text/plain", "nor do I know it");
    assert_eq!(answering.await.unwrap().status(), StatusCode::UNAUTHORIZED, "no other engine can be tried");
}

/// Browsers first send a preflight request, which has no key.
#[tokio::test]
async fn pages_of_known_origins_may_call_from_a_browser() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| {
        config.keys.keyless = Keyless::Never;
        config.cors_origins = vec!["https://chat.example.com".to_owned()];
    })
    .await;
    let from = |method: Method, origin: &str| {
        let mut request = cluster.request(CHAT, &chat("hello", false));
        *request.method_mut() = method;
        request.headers_mut().insert("origin", origin.parse().unwrap());
        request.headers_mut().insert("access-control-request-method", "POST".parse().unwrap());
        request.headers_mut().insert("access-control-request-headers", "authorization".parse().unwrap());
        soon(cluster.client.request(request))
    };
    let known = "https://chat.example.com";
    let asked = from(Method::OPTIONS, known).await.unwrap();
    assert_eq!(asked.status(), StatusCode::NO_CONTENT);
    assert_eq!(
        ["origin", "methods", "headers"].map(|what| &asked.headers()[&format!("access-control-allow-{what}")]),
        [known, "POST", "authorization"]
    );
    let refused = from(Method::POST, known).await.unwrap();
    assert_eq!(
        (refused.status(), &refused.headers()["access-control-allow-origin"]),
        (StatusCode::UNAUTHORIZED, &known.parse().unwrap())
    );
    let other = from(Method::OPTIONS, "https://other.example.com").await.unwrap();
    assert_eq!((other.status(), other.headers().get("access-control-allow-origin")), (StatusCode::UNAUTHORIZED, None));
    assert!(engine.is_idle());
}

#[tokio::test]
async fn pages_of_other_origins_may_not_call_whatever_engines_allow() {
    let mut engine = Engine::start().await;
    for origins in [vec![], vec!["https://chat.example.com".to_owned()]] {
        let cluster = Cluster::of(&[&engine], |config| config.cors_origins = origins).await;
        let from_elsewhere = |method: Method| {
            let mut request = cluster.request("/v1/messages", &chat("hello", false));
            *request.method_mut() = method;
            request.headers_mut().insert("origin", "https://other.example.com".parse().unwrap());
            request.headers_mut().insert("access-control-request-method", "POST".parse().unwrap());
            cluster.sending(request)
        };
        let asked = from_elsewhere(Method::OPTIONS).await.unwrap();
        assert_eq!(asked.status(), StatusCode::METHOD_NOT_ALLOWED);
        let answering = from_elsewhere(Method::POST);
        engine.asked().await.answer_json("{}");
        for answer in [asked, answering.await.unwrap()] {
            assert_eq!(answer.headers().get("access-control-allow-origin"), None);
        }
    }
}

/// SGLang does this with requests that it does not understand.
#[tokio::test]
async fn errors_that_repeat_the_request_do_not_reveal_the_salt() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |_| {}).await;
    let answering = keyed.cluster.sending(keyed.request("ci", CHAT, &chat("hello", false)));
    let asked = engine.asked().await;
    let repeated = String::from_utf8(asked.body.to_vec()).unwrap();
    assert!(repeated.contains(&salt("acme")));
    asked.answer(StatusCode::BAD_REQUEST, "application/json", &repeated);
    let said = text(answering.await.unwrap()).await;
    assert_eq!(said, repeated.replace(&salt("acme"), &"*".repeat(64)));
}

/// SGLang finds some errors only after it has sent 200 and the head of a stream.
#[tokio::test]
async fn errors_in_a_stream_do_not_reveal_the_salt_either() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |_| {}).await;
    let answering = keyed.cluster.sending(keyed.request("ci", CHAT, &chat("hello", true)));
    let asked = engine.asked().await;
    let error = format!("data: {{\"error\": {}}}\n\n", String::from_utf8_lossy(&asked.body));
    assert!(error.contains(&salt("acme")));
    let stream = asked.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    stream.send(&error).await;
    drop(stream);
    let said = text(answering.await.unwrap()).await;
    assert_eq!(said, format!("data: {{}}\n\n{}", error.replace(&salt("acme"), &"*".repeat(64))));
}

/// vLLM's cache of media is shared by all tenants, and uses the names that clients provide. So does its store of
/// responses.
#[tokio::test]
async fn tenants_cannot_choose_the_names_of_media_or_responses() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |_| {}).await;
    let part = json!({"type": "image_url", "image_url": null, "uuid": "theirs"});
    let body = json!({"model": "sim-8b", "messages": [{"role": "user", "content": [part]}]}).to_string();
    for path in [CHAT, "/v1/responses", "/tokenize", "/v1/embeddings"] {
        let refused = soon(keyed.cluster.client.request(keyed.request("ci", path, &body))).await.unwrap();
        assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{path}");
        assert!(text(refused).await.contains("are not allowed, nor are `kv_transfer_params`"));
    }
    let named = json!({"model": "sim-8b", "input": "hello", "request_id": "resp_theirs"}).to_string();
    let refused = soon(keyed.cluster.client.request(keyed.request("ci", "/v1/responses", &named))).await.unwrap();
    assert!(text(refused).await.contains("leave out `request_id`"));
    assert!(engine.is_idle());
    let alone = Cluster::of(&[&engine], |_| {}).await;
    let answering = alone.posting("/v1/embeddings", &body);
    engine.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK, "there are no other tenants");
}

#[tokio::test]
async fn requests_without_a_valid_key_are_refused() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |_| {}).await;
    let mut requests = vec![keyed.cluster.request(CHAT, &chat("hello", false))];
    for (header, value) in [
        ("authorization", "Bearer sk-other".to_owned()),
        ("authorization", format!("Bearer {}", key("unknown").reveal())),
        ("authorization", format!("Bearer weft_ci_{}", hex(0))),
        ("authorization", format!("Basic {}", key("ci").reveal())),
        ("x-api-key", "weft_ci".to_owned()),
        ("api-key", key("ci").reveal()),
    ] {
        let mut request = keyed.cluster.request(CHAT, &chat("hello", false));
        request.headers_mut().insert(http::HeaderName::try_from(header).unwrap(), value.parse().unwrap());
        requests.push(request);
    }
    let count = requests.len();
    for request in requests {
        let shown = format!("{:?}", request.headers());
        let answer = soon(keyed.cluster.client.request(request)).await.unwrap();
        assert_eq!(answer.status(), StatusCode::UNAUTHORIZED, "{shown}");
        assert_eq!(answer.headers()["www-authenticate"], "Bearer");
        let error: Value = serde_json::from_str(&text(answer).await).unwrap();
        assert_eq!(error["error"]["code"], "invalid_api_key", "{error}");
        assert_eq!(error["error"]["type"], "invalid_request_error", "{error}");
    }
    assert_eq!(keyed.cluster.get("/v1/models").await.status(), StatusCode::UNAUTHORIZED);
    assert_eq!(keyed.cluster.get("/health").await.status(), StatusCode::OK, "load balancers have no key");
    assert!(engine.is_idle());
    keyed.cluster.metric(&format!("weft_router_requests_total{{outcome=\"unauthorized\"}} {}", count + 1)).await;
}

#[tokio::test]
async fn engines_get_the_tenants_salt_whatever_the_client_sends_and_not_its_key() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |config| config.keys.counted_tenants = 1).await;
    keyed.learns_program(&mut engine, "vllm").await;
    let bodies = [
        (chat("hello", false), false),
        (r#"{"model": "sim-8b", "messages": [], "cache_salt": "mine"}"#.to_owned(), true),
        (r#"{"cache_\u0073alt": {"a": [1]}, "model": "sim-8b", "messages": []}"#.to_owned(), false),
    ];
    for (id, tenant) in [("ci", "acme"), ("dev", "beta")] {
        for (path, (body, is_apart)) in
            [CHAT, "/v1/responses", "/v1/messages"].iter().flat_map(|path| bodies.iter().map(move |body| (path, body)))
        {
            let answering = keyed.cluster.sending(keyed.request(id, path, body));
            let asked = engine.asked().await;
            let sent: Value = serde_json::from_slice(&asked.body).unwrap();
            let received = salt_of(&asked);
            assert!(received.starts_with(&salt(tenant)) && (received != salt(tenant)) == *is_apart, "{received}");
            let mut expected: Value = serde_json::from_str(body).unwrap();
            expected["cache_salt"] = json!(received);
            assert_eq!(sent, expected);
            assert!(!format!("{:?}", asked.headers).contains("weft_"), "{:?}", asked.headers);
            asked.answer_json("{}");
            answering.await.unwrap();
        }
    }
    // Anthropic's clients send the key in another header.
    let mut request = keyed.cluster.request("/v1/messages", r#"{"model": "sim-8b"}"#);
    request.headers_mut().insert("x-api-key", key("ci").reveal().parse().unwrap());
    let answering = keyed.cluster.sending(request);
    let asked = engine.asked().await;
    assert!(asked.headers.get("x-api-key").is_none());
    asked.answer_json("{}");
    answering.await.unwrap();
    keyed.cluster.metric("weft_router_tenant_requests_total{tenant=\"acme\"} 10").await;
    keyed.cluster.metric("weft_router_tenant_requests_total{tenant=\"(others)\"} 9").await;
}

#[tokio::test]
async fn an_engine_without_support_for_salts_gets_none() {
    let mut engine = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("keys.toml");
    write(&file, &[("acme", &["ci"])]);
    let cluster = Cluster::of(&[&engine], |config| {
        config.keys.file = Some(file);
        config.endpoints[0].cache_salt = false;
    })
    .await;
    let keyed = Keyed { cluster, folder };
    let salted = r#"{"model": "sim-8b", "messages": [], "cache_salt": "mine"}"#;
    for (path, body, sent) in [
        (CHAT, chat("hello", false), chat("hello", false)),
        ("/v1/messages", salted.to_owned(), salted.replace("\"mine\"", "null")),
    ] {
        let answering = keyed.cluster.sending(keyed.request("ci", path, &body));
        let asked = engine.asked().await;
        assert_eq!(asked.body, sent);
        asked.answer_json("{}");
        answering.await.unwrap();
    }
}

/// SGLang 0.5.23 ignores the salt on all paths except three, without an error.
#[tokio::test]
async fn tenants_are_refused_on_paths_where_the_engine_ignores_salts() {
    let mut sglang = Engine::start().await;
    let mut vllm = Engine::start().await;
    let fixed = format!("id = 'fixed'\nurl = '{}'\nmodels = ['sim-8b']", sglang.url());
    let keyed = Keyed::of(&[], |config| config.endpoints.push(toml::from_str(&fixed).unwrap())).await;
    let body = chat("hello", false);
    let asked = async |path: &str| soon(keyed.cluster.client.request(keyed.request("ci", path, &body))).await.unwrap();
    assert_eq!(asked("/v1/messages").await.status(), StatusCode::BAD_GATEWAY, "the program is not known yet");
    tokio::select! {
        () = until(async || asked("/v1/messages").await.status() == StatusCode::BAD_REQUEST) => {}
        () = sglang.lists(r#"{"data": [{"id": "sim-8b", "owned_by": "sglang"}]}"#) => {}
    }
    for path in ["/generate", "/v1/messages", "/v1/score", "/v1/rerank", "/v1/%6Dessages", "/v1/unheard-of"] {
        let refused = asked(path).await;
        assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{path}");
        assert!(text(refused).await.contains("use /v1/chat/completions"));
    }
    assert!(sglang.is_idle());
    for path in [CHAT, "/v1/embeddings"] {
        let answering = keyed.cluster.sending(keyed.request("ci", path, &body));
        sglang.asked().await.answer_json("{}");
        assert_eq!(answering.await.unwrap().status(), StatusCode::OK, "{path}");
    }
    let both = Keyed::of(&[&sglang, &vllm], |_| {}).await;
    both.learns_program(&mut vllm, "vllm").await;
    for _ in 0..4 {
        let answering = both.cluster.sending(both.request("ci", "/v1/messages", &body));
        vllm.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
}

#[tokio::test]
async fn tenants_reach_anthropics_api_only_at_those_sglangs_that_take_a_salt_there() {
    let mut old = Engine::start().await;
    let mut new = Engine::start().await;
    old.show("/server_info", r#"{"version": "0.5.23"}"#);
    new.show("/server_info", r#"{"version": "1.0.1", "frontend": "python"}"#);
    let keyed = Keyed::of(&[&old, &new], |config| config.policy = Policy::RoundRobin).await;
    keyed.learns_program(&mut new, "sglang").await;
    old.show("/v1/models", r#"{"data": [{"id": "sim-8b", "owned_by": "sglang"}, {"id": "only-old"}]}"#);
    until(async || keyed.cluster.admin("/state").await.contains("only-old")).await;
    let body = chat("hello", false);
    for _ in 0..4 {
        let answering = keyed.cluster.sending(keyed.request("ci", "/v1/messages", &body));
        let asked = new.asked().await;
        assert_eq!(salt_of(&asked), salt("acme"));
        asked.answer_json("{}");
        assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
    }
    let at_old = body.replace("sim-8b", "only-old");
    for (path, body) in [("/v1/messages", &at_old), ("/api/chat", &body), ("/cohere/v2/chat", &body)] {
        let refused = keyed.cluster.sending(keyed.request("ci", path, body)).await.unwrap();
        assert!(text(refused).await.contains("do not isolate tenants on this path"), "{path}");
    }
    assert!(old.is_idle() && new.is_idle());
}

/// vLLM has a `cache_salt` on the first of these paths, and none on the second.
#[tokio::test]
async fn tenants_are_kept_apart_where_vllm_takes_ids_or_speaks_coheres_api() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |_| {}).await;
    keyed.learns_program(&mut engine, "vllm").await;
    let tokens = r#"{"model": "sim-8b", "token_ids": [1, 2], "sampling_params": {"seed": 18446744073709551616}}"#;
    let answering = keyed.cluster.sending(keyed.request("ci", "/inference/v1/generate", tokens));
    let asked = engine.asked().await;
    assert_eq!(salt_of(&asked), salt("acme"));
    assert!(asked.body.ends_with(&tokens.as_bytes()[1..]), "nothing else changes");
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);

    let texts = r#"{"model": "sim-8b", "input_type": "search_query", "texts": ["x"]}"#;
    let refused = soon(keyed.cluster.client.request(keyed.request("ci", "/v2/embed", texts))).await.unwrap();
    assert_eq!(refused.status(), StatusCode::BAD_REQUEST);
    assert!(text(refused).await.contains("use /v1/embeddings"));
    assert!(engine.is_idle());
}

/// Another program may have taken the engine's address.
#[tokio::test]
async fn an_engine_that_was_out_is_asked_again_which_program_it_is() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |_| {}).await;
    keyed.learns_program(&mut engine, "vllm").await;
    for (healthy, state) in [(false, "out"), (true, "unheard")] {
        engine.healthy.store(healthy, Ordering::SeqCst);
        keyed.cluster.metric(&format!("weft_router_endpoints{{state=\"{state}\"}} 1")).await;
    }
    let asked = async || {
        let request = keyed.request("ci", "/v1/messages", &chat("hello", false));
        soon(keyed.cluster.client.request(request)).await.unwrap().status()
    };
    assert_eq!(asked().await, StatusCode::BAD_GATEWAY, "the program is not known yet");
    tokio::select! {
        () = until(async || asked().await == StatusCode::BAD_REQUEST) => {}
        () = engine.lists(r#"{"data": [{"id": "sim-8b", "owned_by": "sglang"}]}"#) => {}
    }
    assert!(engine.is_idle());
}

#[tokio::test]
async fn tenants_do_not_share_cached_blocks() {
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let keyed = Keyed::of(&[&e0, &e1], |_| {}).await;
    let (content, tokens) = prompt();
    keyed.cluster.directory.store_salted(&salt("acme"), "e1:0/device", &tokens, 4);
    // These blocks were stored without a salt.
    keyed.cluster.directory.store("e0:0/device", &tokens, 8);
    for (id, matched) in [("ci", 256), ("dev", 0), ("ci", 256)] {
        let answering = keyed.cluster.sending(keyed.request(id, CHAT, &chat(&content, false)));
        let asked = tokio::select! { asked = e0.asked() => asked, asked = e1.asked() => asked };
        asked.answer_json("{}");
        let answer = answering.await.unwrap();
        assert_eq!(keyed.cluster.matched(&answer).await, matched, "{id}");
        assert!(matched == 0 || endpoint(&answer) == "e1");
    }
    keyed.cluster.metric("weft_router_matched_tokens_total{source=\"device\"} 512").await;
}

#[tokio::test]
async fn a_burst_of_one_tenant_does_not_keep_others_out() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |config| config.limits.requests_per_tenant = 1).await;
    let first = keyed.cluster.sending(keyed.request("ci", CHAT, &chat("hello", false)));
    let held = engine.asked().await;
    let refused = soon(keyed.cluster.client.request(keyed.request("ci", CHAT, &chat("hello", false)))).await.unwrap();
    assert_eq!(
        (refused.status(), &refused.headers()["retry-after"]),
        (StatusCode::TOO_MANY_REQUESTS, &"1".parse().unwrap())
    );
    assert!(text(refused).await.contains("rate_limit_exceeded"));
    let other = keyed.cluster.sending(keyed.request("dev", CHAT, &chat("hello", false)));
    engine.asked().await.answer_json("{}");
    assert_eq!(other.await.unwrap().status(), StatusCode::OK);
    held.answer_json("{}");
    // When a client has received the whole answer, it can send its next request at once.
    text(first.await.unwrap()).await;
    let again = keyed.cluster.sending(keyed.request("ci", CHAT, &chat("hello", false)));
    engine.asked().await.answer_json("{}");
    assert_eq!(again.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn changes_of_the_file_take_effect_unless_it_is_invalid() {
    let engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |config| {
        config.admission.tenants.insert("beta".parse().unwrap(), TenantShare::default());
    })
    .await;
    let shows = async |fault: &str| until(async || keyed.cluster.admin("/state").await.contains(fault)).await;
    assert_eq!(keyed.status("ci").await, StatusCode::OK);
    assert_eq!(keyed.status("new").await, StatusCode::UNAUTHORIZED);
    std::fs::write(keyed.folder.path().join("keys.toml"), "[tenants").unwrap();
    shows("is refused: ").await;
    keyed.write(&[("acme", &["new"])]);
    keyed.becomes("new", StatusCode::OK).await;
    assert_eq!(keyed.status("ci").await, StatusCode::UNAUTHORIZED, "its key was removed");
    assert_eq!(keyed.status("dev").await, StatusCode::UNAUTHORIZED, "its tenant was removed");
    shows("there is no tenant beta").await;
    keyed.write(&[]);
    std::fs::write(keyed.folder.path().join("keys.toml"), "tenants = {}").unwrap();
    keyed.becomes("new", StatusCode::UNAUTHORIZED).await;
    assert_eq!(
        keyed.cluster.get("/v1/models").await.status(),
        StatusCode::UNAUTHORIZED,
        "without any keys, the router stays closed"
    );
}

#[tokio::test]
async fn without_keys_there_is_one_tenant_and_the_engines_key_is_passed_on() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let mut request = cluster.request(CHAT, &chat("hello", false));
    request.headers_mut().insert("authorization", "Bearer sk-engine".parse().unwrap());
    let answering = cluster.sending(request);
    let asked = engine.asked().await;
    assert_eq!(asked.headers["authorization"], "Bearer sk-engine");
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
    let mut wrong = cluster.request(CHAT, &chat("hello", false));
    wrong.headers_mut().insert("authorization", format!("Bearer {}", key("ci").reveal()).parse().unwrap());
    let answer = soon(cluster.client.request(wrong)).await.unwrap();
    assert_eq!(
        answer.status(),
        StatusCode::UNAUTHORIZED,
        "an unknown weft key does not count as a request without a key"
    );
}

/// Whoever has learnt the salt could otherwise use that tenant's cached blocks, and store blocks that count against no
/// quota.
#[tokio::test]
async fn other_callers_cannot_use_a_tenants_salt() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |config| config.keys.keyless = Keyless::Always).await;
    let (content, tokens) = prompt();
    keyed.cluster.directory.store_salted(&salt("acme"), "e0:0/device", &tokens, 4);
    let answering = keyed.cluster.posting(CHAT, &salted(&content, &salt("acme")));
    let asked = engine.asked().await;
    assert!(!salt_of(&asked).contains(&salt("acme")));
    asked.answer_json("{}");
    assert_eq!(keyed.cluster.matched(&answering.await.unwrap()).await, 0);
}

/// An engine alone behaves the same. A gateway in front can thus separate its own tenants, and an application its
/// users.
#[tokio::test]
async fn callers_with_the_same_salt_share_blocks_which_count_against_their_tenant() {
    let mut engine = Engine::start().await;
    let alone = Cluster::of_roster(&[&engine], |_| {}).await;
    let keyed = Keyed::of(&[&engine], |config| config.keys.keyless = Keyless::Always).await;
    let (content, tokens) = prompt();
    let mut all = BTreeSet::new();
    for (cluster, id, tenant) in [
        (&alone, None, String::new()),
        (&keyed.cluster, None, String::new()),
        (&keyed.cluster, Some("ci"), salt("acme")),
        (&keyed.cluster, Some("dev"), salt("beta")),
    ] {
        cluster.directory.store_salted(&tenant, "e0:0/device", &tokens, 8);
        for (sent, matched) in [("one", 0), ("other", 0), ("one", 256)] {
            let body = salted(&content, sent);
            let request = match id {
                Some(id) => keyed.request(id, CHAT, &body),
                None => cluster.request(CHAT, &body),
            };
            let answering = cluster.sending(request);
            let asked = engine.asked().await;
            let received = salt_of(&asked);
            asked.answer_json("{}");
            assert_eq!(cluster.matched(&answering.await.unwrap()).await, matched, "{id:?}: {sent}");
            assert_eq!(Owner::of_salt(&received), Owner::of_salt(&tenant), "{id:?}: {sent}");
            cluster.directory.store_salted(&received, "e0:0/device", &tokens, 4);
            all.insert(received);
        }
    }
    assert_eq!(all.len(), 6, "callers without a key share their blocks whether there are tenants or not");
}

#[tokio::test]
async fn the_tenants_of_a_gateway_are_separated_like_the_routers() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let gateway = Keyed { cluster, folder: tempfile::tempdir().unwrap() };
    gateway.learns_program(&mut engine, "sglang").await;
    let content = json!([{"type": "image_url", "image_url": null, "uuid": "theirs"}]);
    let named = json!({"model": "sim-8b", "messages": [{"role": "user", "content": content}], "cache_salt": "a"});
    let salted = json!({"model": "sim-8b", "messages": [], "cache_salt": "a"});
    for (path, body, expected) in
        [(CHAT, named, "remove them"), ("/v1/messages", salted, "do not isolate tenants on this path")]
    {
        let refused = gateway.cluster.post(path, &body.to_string()).await;
        assert_eq!(refused.status(), StatusCode::BAD_REQUEST, "{path}");
        assert!(text(refused).await.contains(expected), "{path}");
    }
    assert!(engine.is_idle());
}

/// There are no other tenants to be separated from.
#[tokio::test]
async fn without_tenants_a_salt_blocks_no_path() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.cache_salt = "abc".to_owned()).await;
    let answering = cluster.posting("/v1/messages", &chat("hello", false));
    engine.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn callers_without_a_key_are_served_beside_tenants_if_configured() {
    let mut engine = Engine::start().await;
    let keyed = Keyed::of(&[&engine], |config| {
        config.keys.keyless = Keyless::Always;
        config.cache_salt = "open".to_owned();
    })
    .await;
    let answering = keyed.cluster.posting(CHAT, &chat("hello", false));
    let asked = engine.asked().await;
    assert_eq!(serde_json::from_slice::<Value>(&asked.body).unwrap()["cache_salt"], "open");
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
    let refused = keyed.cluster.post("/v1/messages", &chat("hello", false)).await;
    assert_eq!(refused.status(), StatusCode::BAD_GATEWAY, "tenants could find the prompt in the cache");
    assert_eq!(keyed.status("ci").await, StatusCode::OK);
    assert_eq!(keyed.status("unknown").await, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn the_error_for_an_unreadable_file_names_it() {
    let config = Config {
        keys: weft_router::KeysConfig { file: Some("/nowhere/keys.toml".into()), ..Default::default() },
        ..Config::default()
    };
    let config = Config { http: "127.0.0.1:0".parse().unwrap(), admin: "127.0.0.1:0".parse().unwrap(), ..config };
    let error = weft_router::Router::bind(config, &weft_service::telemetry::Telemetry::for_tests()).await.unwrap_err();
    assert!(error.to_string().contains("cannot read the file of API keys /nowhere/keys.toml"), "{error}");
}
