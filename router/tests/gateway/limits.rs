//! A request that exceeds a limit gets an error that says so.

use std::time::{Duration, Instant};

use http::StatusCode;
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use weft_router::{Config, Keyless};
use weft_types::ByteSize;

use crate::cluster::{CHAT, Cluster, chat, soon, text, until};
use crate::engine::Engine;

/// Room for one body of 1,000 bytes.
fn little_room(config: &mut Config) {
    (config.limits.body, config.limits.bodies) = (ByteSize::from_bytes(1000), ByteSize::from_bytes(1000));
}

/// Sends these bytes to the router. Returns its answer, up to the end of the connection.
async fn exchange(cluster: &Cluster, bytes: &str) -> String {
    let mut socket = TcpStream::connect(cluster.router.http_addr()).await.unwrap();
    soon(socket.write_all(bytes.as_bytes())).await.unwrap();
    let mut answer = Vec::new();
    soon(socket.read_to_end(&mut answer)).await.unwrap();
    String::from_utf8(answer).unwrap()
}

#[tokio::test]
async fn a_body_over_the_limit_is_413_announced_or_not() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.body = ByteSize::from_bytes(1000)).await;
    let answer = cluster.post(CHAT, &chat(&"x".repeat(1000), false)).await;
    assert_eq!(answer.status(), StatusCode::PAYLOAD_TOO_LARGE);
    assert!(text(answer).await.contains("the limit of 1000 bytes"));
    let chunks = format!("3e8\r\n{}\r\n1\r\ny\r\n0\r\n\r\n", "x".repeat(1000));
    let head = format!("POST {CHAT} HTTP/1.1\r\nhost: r\r\nconnection: close\r\ntransfer-encoding: chunked\r\n\r\n");
    assert!(exchange(&cluster, &(head + &chunks)).await.starts_with("HTTP/1.1 413 "));
    assert!(engine.is_idle());
}

/// vLLM accepts audio files of 25 MiB, and Anthropic's API requests of 32 MB.
#[tokio::test]
async fn by_default_a_body_may_be_as_large_as_engines_and_anthropics_clients_expect() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let message = chat(&"word ".repeat(6_399_980), false);
    assert!((31_999_900..=32_000_000).contains(&message.len()), "{} bytes", message.len());
    let answering = cluster.posting("/v1/messages", &message);
    let asked = engine.asked().await;
    assert_eq!(asked.body.len(), message.len());
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);

    let file = format!("--form\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n{}", "\0".repeat(25 << 20));
    let form = format!("{file}\r\n--form\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nsim-8b\r\n--form--");
    let mut request = cluster.request("/v1/audio/transcriptions", &form);
    request.headers_mut().insert("content-type", "multipart/form-data; boundary=form".parse().unwrap());
    let answering = cluster.sending(request);
    let asked = engine.asked().await;
    assert_eq!(asked.body.len(), form.len());
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn a_client_that_sends_its_whole_body_before_it_reads_still_gets_the_error() {
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.body = ByteSize::from_mib(4)).await;
    // More than the sockets' buffers can hold.
    let body = "x".repeat(12 << 20);
    // There must be no excess bytes: any that the router has not read when it closes the connection would reset it.
    let rests = [
        format!("content-length: {}\r\n\r\n{body}", body.len()),
        format!("transfer-encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len()),
    ];
    for rest in rests {
        let request = format!("POST {CHAT} HTTP/1.1\r\nhost: r\r\nconnection: close\r\n{rest}");
        assert!(exchange(&cluster, &request).await.starts_with("HTTP/1.1 413 "));
    }
}

#[tokio::test]
async fn a_body_that_is_late_is_408() {
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.body_within = Duration::from_millis(50)).await;
    let head = format!("POST {CHAT} HTTP/1.1\r\nhost: r\r\nconnection: close\r\ncontent-length: 10\r\n\r\n{{");
    assert!(exchange(&cluster, &head).await.starts_with("HTTP/1.1 408 "));
}

#[tokio::test]
async fn a_head_that_is_late_ends_the_connection() {
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.head_within = Duration::from_millis(50)).await;
    assert_eq!(exchange(&cluster, "POST /v1/chat/comple").await, "");
}

/// A client's pool keeps a connection that it opened in vain, because another one became free sooner. If that were closed
/// earlier than those that have been used, a request might be sent on it in that moment.
#[tokio::test]
async fn without_keys_a_spare_connection_stays_open_as_long_as_an_idle_one() {
    let idle = Duration::from_secs(11);
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.head_within = idle).await;
    let opened = Instant::now();
    let mut spare = TcpStream::connect(cluster.router.http_addr()).await.unwrap();
    assert_eq!(spare.read(&mut [0]).await.unwrap(), 0);
    assert!(opened.elapsed() >= idle, "{:?}", opened.elapsed());
}

/// If the rest of a body is late, the answer must come before the connection times out.
#[tokio::test]
async fn a_slow_upload_without_a_key_gets_the_error_before_the_connection_ends() {
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| {
        config.keys.keyless = Keyless::Never;
        config.limits.head_within = Duration::from_secs(4);
    })
    .await;
    let head = format!("POST {CHAT} HTTP/1.1\r\nhost: r\r\nconnection: close\r\ncontent-length: 10\r\n\r\n{{");
    assert!(exchange(&cluster, &head).await.starts_with("HTTP/1.1 401 "));
}

/// Otherwise, unknown clients could occupy all connections by sending a request now and then.
#[tokio::test]
async fn a_connection_without_a_valid_key_ends_whatever_is_requested() {
    let engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| {
        config.keys.keyless = Keyless::Never;
        config.limits.head_within = Duration::from_millis(50);
    })
    .await;
    let mut socket = TcpStream::connect(cluster.router.http_addr()).await.unwrap();
    let mut answer = [0; 1024];
    until(async || {
        let asked = socket.write_all(b"GET /health HTTP/1.1\r\nhost: r\r\n\r\n").await;
        asked.is_err() || socket.read(&mut answer).await.unwrap_or(0) == 0
    })
    .await;
}

#[tokio::test]
async fn a_request_over_the_limit_is_503_with_the_time_to_retry() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.requests = 1).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    let asked = engine.asked().await;
    let refused = cluster.post(CHAT, &chat("hello", false)).await;
    assert_eq!(
        (refused.status(), &refused.headers()["retry-after"]),
        (StatusCode::SERVICE_UNAVAILABLE, &"1".parse().unwrap())
    );
    assert!(text(refused).await.contains("the limit of 1 requests in flight"));
    asked.answer_json("{}");
    assert_eq!(text(answering.await.unwrap()).await, "{}");
    // The place is free again when the answer is complete.
    cluster.metric("weft_router_in_flight_requests 0").await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    engine.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn bodies_are_kept_until_an_engine_answers_within_their_limit() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], little_room).await;
    let long = chat(&"x".repeat(600), true);
    let answering = cluster.posting(CHAT, &long);
    let asked = engine.asked().await;
    let refused = cluster.post(CHAT, &long).await;
    assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(text(refused).await.contains("the request buffers are full"));
    let stream = asked.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let first = answering.await.unwrap();
    let answering = cluster.posting(CHAT, &long);
    engine.asked().await.answer_json("{}");
    assert_eq!(
        answering.await.unwrap().status(),
        StatusCode::OK,
        "the first request continues, but its body is not kept any more"
    );
    drop((stream, first));
}

#[tokio::test]
async fn a_refused_body_takes_no_room_while_its_rest_arrives() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], little_room).await;
    tokio::spawn(async move {
        loop {
            engine.asked().await.answer_json("{}");
        }
    });
    let becomes = async |status| {
        let body = chat(&"x".repeat(600), false);
        until(async || cluster.post(CHAT, &body).await.status() == status).await;
    };
    let mut socket = TcpStream::connect(cluster.router.http_addr()).await.unwrap();
    let chunk = format!("258\r\n{}\r\n", "x".repeat(600));
    let head = format!("POST {CHAT} HTTP/1.1\r\nhost: r\r\ntransfer-encoding: chunked\r\n\r\n");
    socket.write_all((head + &chunk).as_bytes()).await.unwrap();
    becomes(StatusCode::SERVICE_UNAVAILABLE).await;
    socket.write_all(chunk.as_bytes()).await.unwrap();
    becomes(StatusCode::OK).await;
}

#[tokio::test]
async fn a_stream_ends_if_its_engine_stalls() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.limits.endpoint_stall = Duration::from_millis(50)).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    assert!(text(answering.await.unwrap()).await.contains("it sent nothing for 50ms"));
    stream.gone().await;
}

#[tokio::test]
async fn drain_waits_for_requests_and_accepts_no_new_ones() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: 1\n\n").await;
    let answer = answering.await.unwrap();
    let addr = cluster.router.http_addr();
    let draining = tokio::spawn(cluster.router.drain(Duration::from_secs(60)));
    until(async || TcpStream::connect(addr).await.is_err()).await;
    stream.send("data: 2\n\n").await;
    drop(stream);
    assert_eq!(text(answer).await, "data: 1\n\ndata: 2\n\n");
    soon(draining).await.unwrap();
}

#[tokio::test]
async fn drain_serves_one_more_request_on_a_connection_that_its_client_may_reuse() {
    let body = chat("hello", true);
    let request = format!("POST {CHAT} HTTP/1.1\r\nhost: r\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    let read_until = async |socket: &mut TcpStream, end: &str| {
        let mut response = Vec::new();
        while !String::from_utf8_lossy(&response).contains(end) {
            assert_ne!(soon(socket.read_buf(&mut response)).await.unwrap(), 0, "the router closed the connection");
        }
    };
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let addr = cluster.router.http_addr();
    let mut idle = TcpStream::connect(addr).await.unwrap();
    let mut socket = TcpStream::connect(addr).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: 1\n\n").await;
    read_until(&mut socket, "data: 1").await;

    let draining = tokio::spawn(cluster.router.drain(Duration::from_secs(60)));
    // The stream outlasts the time that an idle connection gets.
    assert_eq!(soon(idle.read(&mut [0])).await.unwrap(), 0);
    drop(stream);
    read_until(&mut socket, "0\r\n\r\n").await;
    socket.write_all(request.as_bytes()).await.unwrap();
    tokio::join!(read_until(&mut socket, "connection: close\r\n"), async { engine.asked().await.answer_json("{}") });
    soon(draining).await.unwrap();
}

#[tokio::test]
async fn drain_ends_remaining_answers_with_an_error_event_in_streams() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: 1\n\n").await;
    let streamed = answering.await.unwrap();
    let answering = cluster.posting(CHAT, &chat("hello", false));
    let piece = engine.asked().await.stream("application/json");
    piece.send("{\"half\": ").await;
    let whole = answering.await.unwrap();
    let unanswered = cluster.posting(CHAT, &chat("hello", true));
    let _asked = engine.asked().await;
    soon(cluster.router.drain(Duration::from_millis(20))).await;
    stream.gone().await;
    piece.gone().await;
    let streamed = text(streamed).await;
    let event = streamed.strip_prefix("data: 1\n\n\n\ndata: ").unwrap().strip_suffix("\n\n").unwrap();
    let error: serde_json::Value = serde_json::from_str(event).unwrap();
    assert_eq!((&error["error"]["type"], &error["error"]["code"]), (&"server_error".into(), &"shutting_down".into()));
    soon(whole.collect()).await.unwrap_err();
    let unanswered = soon(unanswered).await.unwrap();
    assert_eq!(unanswered.status(), StatusCode::SERVICE_UNAVAILABLE);
    assert!(text(unanswered).await.contains("shutting_down"));
}
