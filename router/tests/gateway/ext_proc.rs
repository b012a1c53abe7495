//! The endpoint picker, called over gRPC as Envoy calls it, with Envoy's messages.

mod certificates;
mod fallbacks;
mod gateway_headers;
#[expect(dead_code, reason = "the test uses only part of the messages")]
#[path = "../../src/ext_proc/wire.rs"]
mod wire;

use std::net::SocketAddr;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::ClientConfig;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
use weft_router::{Config, ExtProcConfig, Keyless};

use self::wire::{
    BodyMode, Header, HeaderChanges, HeaderList, HealthCheckRequest, HealthCheckResponse, HttpBody, HttpHeaders,
    Immediate, Kind, ListValue, Metadata, Part, ProcessingRequest, ProcessingResponse, Protocol, Serving, Struct,
    Value, Verdict,
};
use crate::cluster::{CHAT, Cluster, chat, soon, sum, until};
use crate::engine::Engine;
use crate::tls::envoy;

const DESTINATION: &str = "x-gateway-destination-endpoint";

/// A gRPC stream about one request.
struct Conversation {
    requests: mpsc::Sender<ProcessingRequest>,
    responses: Streaming<ProcessingResponse>,
}

async fn cluster(engines: &[&Engine]) -> Cluster {
    cluster_with(engines, |_| {}).await
}

async fn cluster_with(engines: &[&Engine], change: impl FnOnce(&mut Config)) -> Cluster {
    Cluster::of(engines, |config| {
        config.ext_proc = Some(ExtProcConfig { listen: "127.0.0.1:0".parse().unwrap(), client_ca: None });
        change(config);
    })
    .await
}

async fn channel(cluster: &Cluster) -> Channel {
    connect(cluster.router.ext_proc_addr().unwrap()).await
}

async fn tls_channel(cluster: &Cluster, tls: ClientConfig) -> Channel {
    let picker = cluster.router.ext_proc_addr().unwrap();
    let here = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = here.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut plain, _) = here.accept().await.unwrap();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let socket = TcpStream::connect(picker).await.unwrap();
        let mut encrypted = TlsConnector::from(Arc::new(tls)).connect(name, socket).await.unwrap();
        copy_bidirectional(&mut plain, &mut encrypted).await
    });
    connect(addr).await
}

async fn connect(addr: SocketAddr) -> Channel {
    soon(Channel::from_shared(format!("http://{addr}")).unwrap().connect()).await.unwrap()
}

impl Conversation {
    async fn begin(cluster: &Cluster) -> Self {
        Self::over(channel(cluster).await).await
    }

    async fn over(channel: Channel) -> Self {
        let mut grpc = tonic::client::Grpc::new(channel);
        let (requests, receiver) = mpsc::channel(16);
        soon(grpc.ready()).await.unwrap();
        let path = PathAndQuery::from_static("/envoy.service.ext_proc.v3.ExternalProcessor/Process");
        let codec = ProstCodec::<ProcessingRequest, ProcessingResponse>::default();
        let responses = soon(grpc.streaming(Request::new(ReceiverStream::new(receiver)), path, codec)).await.unwrap();
        Self { requests, responses: responses.into_inner() }
    }

    async fn send_part(&self, part: Part) {
        self.send(ProcessingRequest { part: Some(part), metadata: None, protocol: None }).await;
    }

    /// Sends the headers of a request, from a gateway that shows the answer's body in this mode.
    async fn head(&self, method: &str, path: &str, answers: BodyMode) {
        let part = Some(Part::RequestHeaders(headers(&[(":method", method), (":path", path)])));
        let request_body_mode = BodyMode::FullDuplexStreamed.into();
        let response_body_mode = answers.into();
        let protocol = Some(Protocol { request_body_mode, response_body_mode });
        self.send(ProcessingRequest { part, metadata: None, protocol }).await;
    }

    /// Sends a whole request, up to the point at which it is routed.
    async fn routed(cluster: &Cluster, answers: BodyMode) -> Self {
        let mut conversation = Self::begin(cluster).await;
        conversation.head("POST", CHAT, answers).await;
        conversation.send_part(Part::RequestBody(last(&chat("hello", false)))).await;
        destinations(&conversation.receive().await);
        body(conversation.receive().await);
        conversation
    }

    /// Sends a whole request that may only go to this engine.
    async fn sent_to(cluster: &Cluster, engine: &Engine) -> Self {
        let mut conversation = Self::begin(cluster).await;
        conversation.ask(&chat("hello", false), Some(vec![engine.addr])).await;
        assert_eq!(destinations(&conversation.receive().await), [engine.addr]);
        body(conversation.receive().await);
        conversation
    }

    /// Sends the head of an answer.
    async fn answered(&mut self, status: &str) {
        self.answered_with(&[(":status", status)], None).await;
    }

    /// Sends the head of an answer. `served`: the engine that the gateway reports as the one that answered.
    async fn answered_with(&mut self, all: &[(&str, &str)], served: Option<&Engine>) {
        let metadata =
            served.map(|engine| metadata("envoy.lb", "x-gateway-destination-endpoint-served", text(engine.addr)));
        let part = Some(Part::ResponseHeaders(headers(all)));
        self.send(ProcessingRequest { part, metadata, protocol: None }).await;
        let response = self.receive().await;
        assert!(matches!(response.verdict, Some(Verdict::ResponseHeaders(_))), "{response:?}");
    }

    async fn send(&self, request: ProcessingRequest) {
        soon(self.requests.send(request)).await.unwrap();
    }

    /// Sends a whole chat, with its body in two pieces.
    async fn ask(&self, body: &str, subset: Option<Vec<SocketAddr>>) {
        let metadata = subset.map(|subset| {
            let list = Value { kind: Some(Kind::List(ListValue { values: subset.into_iter().map(text).collect() })) };
            metadata("envoy.lb.subset_hint", "x-gateway-destination-endpoint-subset", list)
        });
        let part = Some(Part::RequestHeaders(headers(&[
            (":method", "POST"),
            (":path", CHAT),
            ("content-type", "application/json"),
        ])));
        self.send(ProcessingRequest { part, metadata, protocol: None }).await;
        let (first, rest) = body.split_at(body.len() / 2);
        for (piece, end_of_stream) in [(first, false), (rest, true)] {
            self.send_part(Part::RequestBody(HttpBody { body: Bytes::from(piece.to_owned()), end_of_stream })).await;
        }
    }

    async fn receive(&mut self) -> ProcessingResponse {
        soon(self.responses.message()).await.unwrap().unwrap()
    }

    async fn refused(&mut self) -> Immediate {
        let response = self.receive().await;
        let Some(Verdict::Immediate(refused)) = response.verdict else { panic!("{response:?}") };
        refused
    }
}

fn text(addr: SocketAddr) -> Value {
    Value::text(addr.to_string())
}

/// Metadata of another filter.
fn metadata(namespace: &str, name: &'static str, value: Value) -> Metadata {
    Metadata { filters: [(namespace.to_owned(), Struct::of([(name, value)]))].into() }
}

/// The last piece of a body.
fn last(text: &str) -> HttpBody {
    HttpBody { body: Bytes::from(text.to_owned()), end_of_stream: true }
}

fn headers(all: &[(&str, &str)]) -> HttpHeaders {
    let header = |(key, value): &(&str, &str)| Header::new(key, value);
    HttpHeaders { headers: Some(HeaderList { headers: all.iter().map(header).collect() }), end_of_stream: false }
}

fn value<'a>(changes: &'a HeaderChanges, name: &str) -> Option<&'a str> {
    let set = changes.set.iter().filter_map(|set| set.header.as_ref()).find(|header| header.key == name)?;
    std::str::from_utf8(set.bytes()).ok()
}

/// The destinations, which must be the same in header and metadata.
fn destinations(response: &ProcessingResponse) -> Vec<SocketAddr> {
    let Some(Verdict::RequestHeaders(handled)) = &response.verdict else { panic!("{response:?}") };
    let header = value(handled.common.as_ref().unwrap().headers.as_ref().unwrap(), DESTINATION).unwrap();
    let namespace = &response.dynamic_metadata.as_ref().unwrap().fields["envoy.lb"];
    let Some(Kind::Object(object)) = &namespace.kind else { panic!("{namespace:?}") };
    assert_eq!(object.fields[DESTINATION].kind, Some(Kind::Text(header.to_owned())));
    header.split(',').map(|text| SocketAddr::from_str(text).unwrap()).collect()
}

fn body(response: ProcessingResponse) -> HttpBody {
    let Some(Verdict::RequestBody(handled) | Verdict::ResponseBody(handled)) = response.verdict else {
        panic!("{response:?}")
    };
    handled.common.unwrap().body.unwrap().streamed.unwrap()
}

#[tokio::test]
async fn a_request_gets_a_destination_with_fall_backs_and_its_body_back() {
    let one = Engine::start().await;
    let two = Engine::start().await;
    let cluster = cluster(&[&one, &two]).await;
    let mut conversation = Conversation::begin(&cluster).await;
    let asked = chat(&"hello ".repeat(20_000), true);
    conversation.ask(&asked, None).await;
    let all = destinations(&conversation.receive().await);
    assert_eq!(all.len(), 2, "the picked endpoint, and the other as a fallback");
    assert!(all.contains(&one.addr) && all.contains(&two.addr));
    let mut back = Vec::new();
    let mut ended = false;
    while !ended {
        let piece = body(conversation.receive().await);
        assert!(piece.body.len() <= 62 << 10, "Envoy accepts no larger pieces");
        (ended, _) = (piece.end_of_stream, back.extend_from_slice(&piece.body));
    }
    assert_eq!(String::from_utf8(back).unwrap(), asked);
    cluster.metric("weft_router_in_flight_requests 1").await;
    conversation
        .send_part(Part::ResponseHeaders(headers(&[(":status", "200"), ("content-type", "text/event-stream")])))
        .await;
    let Some(Verdict::ResponseHeaders(handled)) = conversation.receive().await.verdict else { panic!() };
    let changes = handled.common.unwrap().headers.unwrap();
    let request = value(&changes, "x-weft-request-id").unwrap().to_owned();
    assert!(["e0", "e1"].contains(&value(&changes, "x-weft-endpoint").unwrap()));
    for (text, end_of_stream) in [("data: 1\n\n", false), ("data: {\"usage\":{\"prompt_tokens\":7}}\n\n", true)] {
        let piece = HttpBody { body: Bytes::from(text), end_of_stream };
        conversation.send_part(Part::ResponseBody(piece.clone())).await;
        assert_eq!(body(conversation.receive().await), piece, "answers are not changed");
    }
    drop(conversation);
    cluster.metric("weft_router_requests_total{outcome=\"answered\"} 1").await;
    cluster.metric("weft_router_in_flight_requests 0").await;
    let explained = cluster.admin(&format!("/explain/{request}")).await;
    assert!(explained.contains("\"prompt_tokens\":7"), "{explained}");
}

#[tokio::test]
async fn endpoints_are_picked_from_the_subset_only_and_an_empty_one_is_503() {
    let one = Engine::start().await;
    let two = Engine::start().await;
    let cluster = cluster(&[&one, &two]).await;
    for _ in 0..8 {
        let mut conversation = Conversation::begin(&cluster).await;
        conversation.ask(&chat("hello", false), Some(vec![two.addr])).await;
        assert_eq!(destinations(&conversation.receive().await), [two.addr]);
    }
    for subset in [vec![], vec!["192.0.2.1:8000".parse().unwrap()]] {
        let mut conversation = Conversation::begin(&cluster).await;
        conversation.ask(&chat("hello", false), Some(subset)).await;
        let refused = conversation.refused().await;
        assert_eq!(refused.status.unwrap().code, 503);
        assert_eq!(value(&refused.headers.unwrap(), "retry-after"), Some("1"));
    }
}

#[tokio::test]
async fn a_request_that_is_shed_is_429_and_a_bad_one_400() {
    let one = Engine::start().await;
    let cluster = cluster_with(&[&one], |config| config.limits.requests_per_tenant = 1).await;
    let mut first = Conversation::begin(&cluster).await;
    first.ask(&chat("hello", false), None).await;
    destinations(&first.receive().await);
    let mut second = Conversation::begin(&cluster).await;
    second.ask(&chat("hello", false), None).await;
    let refused = second.refused().await;
    assert_eq!(refused.status.unwrap().code, 429);
    assert!(String::from_utf8_lossy(&refused.body).contains("rate_limit_exceeded"));
    drop(first);
    cluster.metric("weft_router_in_flight_requests 0").await;
    let mut third = Conversation::begin(&cluster).await;
    third.ask("no object", None).await;
    assert_eq!(third.refused().await.status.unwrap().code, 400);
}

/// None of these requests has sent any of its body.
#[tokio::test]
async fn requests_are_admitted_by_their_headers_like_direct_ones() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    for (method, path, status, message) in [
        ("POST", "/flush_cache", 404, "unknown path /flush_cache"),
        ("POST", "/v1/../sleep?level=2", 404, "unknown path /v1/../sleep"),
        ("GET", CHAT, 405, "accepts only POST"),
        ("GET", "/v1/models", 200, "sim-8b"),
    ] {
        let mut conversation = Conversation::begin(&cluster).await;
        conversation.head(method, path, BodyMode::FullDuplexStreamed).await;
        let answer = conversation.refused().await;
        assert!(String::from_utf8_lossy(&answer.body).contains(message), "{answer:?}");
        assert_eq!(answer.status.unwrap().code, status, "{path}");
    }
    let conversation = Conversation::begin(&cluster).await;
    conversation.head("POST", CHAT, BodyMode::FullDuplexStreamed).await;
    cluster.metric("weft_router_in_flight_requests 1").await;
    let keyed = cluster_with(&[&one], |config| config.keys.keyless = Keyless::Never).await;
    let mut stranger = Conversation::begin(&keyed).await;
    stranger.head("POST", CHAT, BodyMode::FullDuplexStreamed).await;
    assert_eq!(stranger.refused().await.status.unwrap().code, 401);
    keyed.metric("weft_router_requests_total{outcome=\"unauthorized\"} 1").await;
}

#[tokio::test]
async fn the_outcome_of_a_request_is_counted_as_far_as_the_gateway_shows_it() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    for (answers, status, is_whole, outcome) in [
        (BodyMode::None, "200", false, "answered"),
        (BodyMode::None, "503", false, "refused"),
        (BodyMode::FullDuplexStreamed, "500", true, "failed"),
        (BodyMode::FullDuplexStreamed, "200", false, "cancelled"),
    ] {
        let count = format!("weft_router_requests_total{{outcome=\"{outcome}\"}}");
        let before = sum(&cluster.admin("/metrics").await, &count).unwrap();
        let mut conversation = Conversation::routed(&cluster, answers).await;
        conversation.answered(status).await;
        if is_whole {
            conversation.send_part(Part::ResponseBody(last("{}"))).await;
            body(conversation.receive().await);
        }
        drop(conversation);
        cluster.metric(&format!("{count} {}", before + 1.0)).await;
    }
}

/// A gateway resets the stream when its client disconnects. Here, an unexpected message has the same effect.
#[tokio::test]
async fn output_tokens_are_counted_even_if_the_stream_is_reset() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    let mut conversation = Conversation::routed(&cluster, BodyMode::FullDuplexStreamed).await;
    conversation.answered("200").await;
    let so_far = HttpBody { end_of_stream: false, ..last(r#"{"usage": {"completion_tokens": 7}}"#) };
    conversation.send_part(Part::ResponseBody(so_far)).await;
    body(conversation.receive().await);
    conversation.send_part(Part::RequestBody(last(""))).await;
    cluster.metric("weft_router_tenant_output_tokens_total{tenant=\"(none)\"} 7").await;
}

/// An overloaded gateway answers 503 itself.
#[tokio::test]
async fn engines_that_pass_their_probes_stay_whatever_a_gateway_answers() {
    let one = Engine::start().await;
    let two = Engine::start().await;
    let cluster = cluster(&[&one, &two]).await;
    for _ in 0..10 {
        Conversation::sent_to(&cluster, &one).await.answered("503").await;
    }
}

#[tokio::test]
async fn an_engine_that_is_full_is_not_picked_next() {
    let one = Engine::start().await;
    let two = Engine::start().await;
    let cluster = cluster(&[&one, &two]).await;
    for _ in 0..2 {
        Conversation::sent_to(&cluster, &one).await.answered("429").await;
    }
    for _ in 0..8 {
        let mut conversation = Conversation::begin(&cluster).await;
        conversation.ask(&chat("hello", false), None).await;
        assert_eq!(destinations(&conversation.receive().await)[0], two.addr);
    }
}

/// The next probe shows whether the request was to blame.
#[tokio::test]
async fn an_engine_that_did_not_answer_a_gateway_is_out_if_the_next_probe_fails() {
    for (status, is_others, counted) in [("504", false, "5xx"), ("200", true, "none")] {
        let sick = Engine::start().await;
        let well = Engine::start().await;
        let cluster = cluster_with(&[&sick, &well], |config| config.health.failures = u32::MAX).await;
        sick.healthy.store(false, Ordering::SeqCst);
        let served = is_others.then_some(&well);
        Conversation::sent_to(&cluster, &sick).await.answered_with(&[(":status", status)], served).await;
        cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
        let line = format!("weft_router_endpoint_answers_total{{endpoint=\"e0\",status=\"{counted}\"}} 1");
        cluster.metric(&line).await;
    }
}

#[tokio::test]
async fn headers_of_clients_that_choose_engine_encoding_key_or_priority_are_replaced() {
    let one = Engine::start().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("engine.key");
    std::fs::write(&file, "sk-engine").unwrap();
    let cluster = cluster_with(&[&one], |config| {
        config.engine_key_file = Some(file);
        config.engine_priority = true;
    })
    .await;
    let mut conversation = Conversation::begin(&cluster).await;
    let head = headers(&[
        (":method", "POST"),
        (":path", CHAT),
        ("accept-encoding", "gzip"),
        ("x-data-parallel-rank", "7"),
        ("x-override-bootstrap-host", "theirs"),
        ("authorization", "Bearer sk-theirs"),
        ("x-vllm-priority", "-7"),
    ]);
    conversation.send_part(Part::RequestHeaders(head)).await;
    conversation.send_part(Part::RequestBody(last(&chat("hello", false)))).await;
    let Some(Verdict::RequestHeaders(handled)) = conversation.receive().await.verdict else { panic!() };
    let changes = handled.common.unwrap().headers.unwrap();
    let mut removed = changes.remove.clone();
    removed.sort_unstable();
    assert_eq!(removed, ["accept-encoding", "x-data-parallel-rank", "x-override-bootstrap-host"]);
    assert_eq!(value(&changes, "authorization"), Some("Bearer sk-engine"));
    assert!(value(&changes, "x-vllm-priority").unwrap().parse::<u64>().is_ok());
}

#[tokio::test]
async fn the_salt_is_masked_in_errors_that_repeat_the_request() {
    let one = Engine::start().await;
    let cluster = cluster_with(&[&one], |config| config.cache_salt = "hidden".to_owned()).await;
    let mut conversation = Conversation::routed(&cluster, BodyMode::FullDuplexStreamed).await;
    conversation.answered("400").await;
    conversation.send_part(Part::ResponseBody(last("{'cache_salt': 'hidden'}"))).await;
    assert_eq!(body(conversation.receive().await), last("{'cache_salt': '******'}"));
}

#[tokio::test]
async fn drain_waits_for_answers_that_pass_through_a_gateway() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    let mut conversation = Conversation::routed(&cluster, BodyMode::FullDuplexStreamed).await;
    conversation.answered("200").await;
    let addr = cluster.router.ext_proc_addr().unwrap();
    let _idle = channel(&cluster).await;
    let draining = tokio::spawn(cluster.router.drain(Duration::from_secs(60)));
    until(async || TcpStream::connect(addr).await.is_err()).await;
    conversation.send_part(Part::ResponseBody(last("{}"))).await;
    assert_eq!(body(conversation.receive().await), last("{}"));
    drop(conversation);
    soon(draining).await.unwrap();
}

#[tokio::test]
async fn too_many_headers_are_refused() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    let mut conversation = Conversation::begin(&cluster).await;
    let names: Vec<_> = (0..40_000).map(|number| format!("x-{number}")).collect();
    let all: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
    conversation.send_part(Part::RequestHeaders(headers(&all))).await;
    let status: Status = soon(conversation.responses.message()).await.unwrap_err();
    assert!(status.message().contains("too many headers"), "{status}");
}

#[tokio::test]
async fn unsupported_body_modes_are_refused_with_a_reason() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    // Without an explicit mode, Envoy does not send bodies.
    for (asks, answers) in [
        (BodyMode::Buffered, BodyMode::None),
        (BodyMode::None, BodyMode::None),
        (BodyMode::FullDuplexStreamed, BodyMode::Streamed),
    ] {
        let mut conversation = Conversation::begin(&cluster).await;
        let protocol = Protocol { request_body_mode: asks.into(), response_body_mode: answers.into() };
        let part = Some(Part::RequestHeaders(headers(&[(":method", "POST"), (":path", CHAT)])));
        conversation.send(ProcessingRequest { part, metadata: None, protocol: Some(protocol) }).await;
        let status: Status = soon(conversation.responses.message()).await.unwrap_err();
        assert!(status.message().contains("needs FULL_DUPLEX_STREAMED"), "{status}");
    }
}

#[tokio::test]
async fn health_is_reported_for_each_service() {
    let one = Engine::start().await;
    let cluster = cluster(&[&one]).await;
    let mut grpc = tonic::client::Grpc::new(tls_channel(&cluster, envoy()).await);
    for (service, expected) in [
        ("liveness", Some(Serving::Yes)),
        ("readiness", Some(Serving::Yes)),
        ("envoy.service.ext_proc.v3.ExternalProcessor", Some(Serving::Yes)),
        ("else", None),
    ] {
        soon(grpc.ready()).await.unwrap();
        let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
        let codec = ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
        let asked = HealthCheckRequest { service: service.to_owned() };
        let answer = soon(grpc.unary(Request::new(asked), path, codec)).await;
        assert_eq!(answer.ok().map(|answer| answer.into_inner().status()), expected, "{service}");
    }
}

/// The bytes are what protoc encodes for definitions with Envoy's names and numbers.
#[test]
fn messages_are_encoded_as_the_protocol_defines() {
    // request_headers (2) { headers (1) { headers (1) { key (1) ":path", raw_value (3) "/" } } end_of_stream (3) true
    // }, metadata_context (8) { filter_metadata (1) { key (1) "n", value (2) { fields (1) { key "k", value {
    // string_value (3) "v" } } } } }, protocol_config (11) { request_body_mode (1) FULL_DUPLEX_STREAMED }; and
    // observability_mode (10), which is ignored.
    let bytes = hex("1210 0a0c 0a0a 0a05 3a70617468 1a01 2f 1801 \
         4211 0a0f 0a01 6e 120a 0a08 0a01 6b 1203 1a01 76 5001 5a02 0804");
    let request = ProcessingRequest::decode(&bytes[..]).unwrap();
    let Some(Part::RequestHeaders(headers)) = &request.part else { panic!("{request:?}") };
    assert!(headers.end_of_stream);
    assert_eq!(headers.headers.as_ref().unwrap().headers[0], Header::new(":path", "/"));
    assert_eq!(request.protocol.unwrap().request_body_mode(), BodyMode::FullDuplexStreamed);
    assert!(request.metadata.unwrap().filters["n"].fields.contains_key("k"));
    // request_body (3) { response (1) { body_mutation (3) { streamed_response (3) { body (1) "x", end_of_stream (2)
    // true } } } }
    let streamed = HttpBody { body: Bytes::from_static(b"x"), end_of_stream: true };
    let change = wire::BodyChange { streamed: Some(streamed) };
    let common = wire::Common { headers: None, body: Some(change), clear_route_cache: false };
    let verdict = Some(Verdict::RequestBody(wire::Handled { common: Some(common) }));
    let response = ProcessingResponse { verdict, dynamic_metadata: None };
    assert_eq!(response.encode_to_vec(), hex("1a0b 0a09 1a07 1a05 0a01 78 1001"));
    // set_headers (1) { header (1) { key "a", raw_value "b" }, append_action (3) OVERWRITE_IF_EXISTS_OR_ADD }
    let mut changes = HeaderChanges::default();
    changes.set("a", "b");
    assert_eq!(changes.encode_to_vec(), hex("0a0a 0a06 0a01 61 1a01 62 1802"));
}

fn hex(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}
