//! Engines that refuse requests, hang up, or die.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;
use http::StatusCode;
use http_body_util::BodyExt;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use weft_router::{Config, Policy};

use crate::cluster::{CHAT, COMPLETIONS, Cluster, chat, chunk, endpoint, soon, text, until};
use crate::engine::Engine;

/// Requests go to the endpoints in turn, beginning with the first.
fn round_robin(config: &mut Config) {
    config.policy = Policy::RoundRobin;
}

/// An engine at an address where nothing listens. The returned socket keeps the address, so that no other test can
/// listen there.
async fn dead_engine() -> (Engine, TcpSocket) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let mut gone = Engine::start().await;
    gone.addr = socket.local_addr().unwrap();
    (gone, socket)
}

/// An engine that accepts connections until [`die`].
async fn mortal_engine() -> (Engine, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut mortal = Engine::start().await;
    mortal.addr = listener.local_addr().unwrap();
    (mortal, listener)
}

/// Waits for the first probe of an engine, and refuses connections from then on. The returned connection has the probe,
/// and keeps the address.
async fn die(listener: TcpListener) -> TcpStream {
    soon(listener.accept()).await.unwrap().0
}

#[tokio::test]
async fn a_refused_connection_is_tried_elsewhere_and_the_endpoint_is_out() {
    let (dead, listener) = mortal_engine().await;
    let mut alive = Engine::start().await;
    let cluster = Cluster::of(&[&dead, &alive], |config| {
        config.policy = Policy::RoundRobin;
        config.health.every = std::time::Duration::from_secs(3600);
    })
    .await;
    let _probe = die(listener).await;
    for _ in 0..3 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        alive.asked().await.answer_json("{}");
        let answer = answering.await.unwrap();
        assert_eq!((answer.status(), endpoint(&answer).as_str()), (StatusCode::OK, "e1"));
    }
    // Only the first request tried the dead endpoint. After that it was out.
    cluster.metric("weft_router_retries_total 1").await;
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
}

/// If all engines of a host disappear at once, none of them has begun the request.
#[tokio::test]
async fn a_request_finds_the_only_engine_that_is_alive() {
    let gone = [mortal_engine().await, mortal_engine().await, mortal_engine().await];
    let mut alive = Engine::start().await;
    let engines: Vec<_> = gone.iter().map(|(engine, _)| engine).chain([&alive]).collect();
    let cluster = Cluster::of(&engines, |config| {
        config.policy = Policy::RoundRobin;
        config.health.every = std::time::Duration::from_secs(3600);
        config.limits.retry = false;
    })
    .await;
    let _probes = join_all(gone.into_iter().map(|(_, listener)| die(listener))).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    alive.asked().await.answer_json("{}");
    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), endpoint(&answer).as_str()), (StatusCode::OK, "e3"));
    cluster.metric("weft_router_endpoints{state=\"out\"} 3").await;
    let id = answer.headers()["x-weft-request-id"].to_str().unwrap();
    let explained: serde_json::Value = serde_json::from_str(&cluster.admin(&format!("/explain/{id}")).await).unwrap();
    let others = |attempt: &serde_json::Value| attempt["others"].as_array().unwrap().len();
    let others: Vec<_> = explained["attempts"].as_array().unwrap().iter().map(others).collect();
    assert_eq!(others, [3, 0, 0, 0], "alternatives are only kept for the first and the last attempt");
}

#[tokio::test]
async fn an_endpoint_that_has_recovered_is_used_again() {
    let (dead, socket) = dead_engine().await;
    // A single probe is enough: a busy engine would accept the connection.
    let cluster = Cluster::of(&[&dead], |config| config.health.failures = u32::MAX).await;
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    assert_eq!(cluster.post(CHAT, &chat("hello", false)).await.status(), StatusCode::SERVICE_UNAVAILABLE);
    let mut back = Engine::start_at(socket.listen(64).unwrap());
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    back.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn an_endpoint_that_fails_its_probes_gets_no_requests() {
    let sick = Engine::start().await;
    let mut well = Engine::start().await;
    sick.healthy.store(false, Ordering::SeqCst);
    let cluster = Cluster::of(&[&sick, &well], round_robin).await;
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    for _ in 0..4 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        well.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
}

#[tokio::test]
async fn a_request_is_retried_elsewhere_if_its_engine_hangs_up() {
    let mut first = Engine::start().await;
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&first, &second], round_robin).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    first.asked().await.hang_up();
    second.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    // The request may have been to blame.
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    first.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
}

/// While an engine fails, it has nothing to do, and would otherwise get most requests.
#[tokio::test]
async fn requests_that_an_engine_fails_are_retried_and_after_some_errors_it_is_out() {
    let mut sick = Engine::start().await;
    let mut well = Engine::start().await;
    let cluster = Cluster::of(&[&sick, &well], |config| {
        config.policy = Policy::RoundRobin;
        // Probes are off, because the next one would bring the engine back.
        config.health.every = std::time::Duration::from_secs(3600);
    })
    .await;
    for number in 0..5 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        let asked = sick.asked().await;
        match number % 2 {
            0 => asked.answer(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "sick"),
            _ => asked.hang_up(),
        }
        well.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    for (endpoint, status, count) in [("e0", "5xx", 3), ("e0", "none", 2), ("e1", "2xx", 5)] {
        let line = format!("weft_router_endpoint_answers_total{{endpoint=\"{endpoint}\",status=\"{status}\"}} {count}");
        cluster.metric(&line).await;
    }
}

/// Not every server with OpenAI's API has a path for probes.
#[tokio::test]
async fn an_engine_without_the_path_of_probes_gets_requests() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.health.path = "/nowhere".to_owned()).await;
    for status in [StatusCode::NOT_FOUND, StatusCode::METHOD_NOT_ALLOWED].repeat(2) {
        engine.asked().await.answer(status, "text/plain", "");
    }
    // Once the next probe is here, the router has taken in more answers than it takes to put an endpoint out.
    let _unanswered = engine.asked().await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    engine.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

/// Something else may be answering at the engine's address.
#[tokio::test]
async fn an_engine_that_no_longer_has_the_path_of_probes_is_out() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |config| config.health.path = "/nowhere".to_owned()).await;
    engine.asked().await.answer_json("{}");
    for _ in 0..3 {
        engine.asked().await.answer(StatusCode::NOT_FOUND, "text/plain", "");
    }
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
}

#[tokio::test]
async fn the_last_engine_stays_whatever_it_answers() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    for _ in 0..6 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        engine.asked().await.answer(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "no");
        let answer = answering.await.unwrap();
        assert_eq!((answer.status(), text(answer).await.as_str()), (StatusCode::INTERNAL_SERVER_ERROR, "no"));
    }
    cluster.metric("weft_router_requests_total{outcome=\"failed\"} 6").await;
    cluster.metric("weft_router_endpoints{state=\"failing\"} 1").await;
}

/// Nodes remove a dead engine from the roster. Clients give up on a model that is not found, but retry if it may come
/// back.
#[tokio::test]
async fn a_model_whose_last_engine_is_gone_is_unavailable_and_not_unknown() {
    let engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    cluster.directory.change(|roster| roster.endpoints.clear());
    until(async || !text(cluster.get("/v1/models").await).await.contains("sim-8b")).await;
    // The first name is configured, and the second was served. Without a name, the only model is meant.
    for model in ["sim-8b", "sim-8b-latest", ""] {
        let answer = cluster.post(CHAT, &chat("hello", false).replace("sim-8b", model)).await;
        assert_eq!(answer.status(), StatusCode::SERVICE_UNAVAILABLE, "{model}");
        assert_eq!(answer.headers()["retry-after"], "1");
    }
    cluster.metric("weft_router_requests_total{outcome=\"refused\"} 3").await;
    let unheard = chat("hello", false).replace("sim-8b", "gpt");
    assert_eq!(cluster.post(CHAT, &unheard).await.status(), StatusCode::NOT_FOUND);
}

/// vLLM sends the head of a stream before it computes the prompt, so that a crash in prefill comes after the head.
#[tokio::test]
async fn a_request_is_retried_if_its_engine_dies_between_head_and_first_byte() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let first = listener.local_addr().unwrap();
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&second], |config| {
        let dying = format!("id = 'dying'\nurl = 'http://{first}'\nmodels = ['sim-8b']");
        config.endpoints.push(toml::from_str(&dying).unwrap());
        config.policy = Policy::RoundRobin;
        config.health.every = std::time::Duration::from_secs(3600);
    })
    .await;
    let probe = soon(listener.accept()).await.unwrap().0;
    // Endpoints are sorted by name: `dying` is before `e0`.
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let mut socket = soon(listener.accept()).await.unwrap().0;
    let head = "HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ntransfer-encoding: chunked\r\n\r\n";
    socket.write_all(head.as_bytes()).await.unwrap();
    drop((socket, probe));
    let stream = second.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), endpoint(&answer).as_str()), (StatusCode::OK, "e0"));
    drop(stream);
    assert_eq!(text(answer).await, "data: {}\n\n");
}

/// vLLM sends comments while it computes a prompt, if it is started with `--sse-keep-alive-interval`.
#[tokio::test]
async fn a_request_is_retried_if_its_engine_dies_after_a_comment() {
    let mut dying = Engine::start().await;
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&dying, &second], round_robin).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = dying.asked().await.stream("text/event-stream");
    stream.send(": keep-alive\n\n").await;
    stream.send(": keep-alive\n\n").await;
    stream.die().await;
    let stream = second.asked().await.stream("text/event-stream");
    stream.send(": keep-alive\n\n").await;
    stream.send("data: {}\n\n").await;
    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), endpoint(&answer).as_str()), (StatusCode::OK, "e1"));
    drop(stream);
    assert_eq!(text(answer).await, ": keep-alive\n\ndata: {}\n\n");
}

/// vLLM announces a response before it computes anything for it.
#[tokio::test]
async fn a_response_is_retried_if_its_engine_dies_after_announcing_it() {
    let mut dying = Engine::start().await;
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&dying, &second], round_robin).await;
    let answering = cluster.posting("/v1/responses", r#"{"model": "sim-8b", "stream": true, "input": "hello"}"#);
    let announced = "event: response.created\ndata: {}\n\n";
    let stream = dying.asked().await.stream("text/event-stream");
    stream.send(announced).await;
    stream.die().await;
    let stream = second.asked().await.stream("text/event-stream");
    let begun = "event: response.output_item.added\ndata: {}\n\n";
    stream.send(announced).await;
    stream.send(begun).await;
    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), endpoint(&answer).as_str()), (StatusCode::OK, "e1"));
    drop(stream);
    assert_eq!(text(answer).await, format!("{announced}{begun}"));
}

/// Engines with which requests are sent in turn, and whose probes time out soon. A healthy one has the same time limit,
/// and must not miss it three times in a row.
fn impatient(config: &mut Config) {
    config.policy = Policy::RoundRobin;
    config.health.within = std::time::Duration::from_millis(500);
}

/// The engine is frozen with open connections, so that requests to it would not end by themselves for minutes. It may
/// also be busy with this request for longer than any engine should be, and the next one would be, too.
#[tokio::test]
async fn a_request_after_which_an_engine_hangs_is_not_sent_to_the_last_one() {
    let mut hangs = Engine::start().await;
    let mut well = Engine::start().await;
    let cluster = Cluster::of(&[&hangs, &well], impatient).await;
    let answering = cluster.posting(CHAT, &chat("poison", true));
    let waiting = hangs.asked().await;
    hangs.freeze();
    let answer = answering.await.unwrap();
    assert_eq!(answer.status(), StatusCode::BAD_GATEWAY);
    assert_eq!(answer.headers()["x-should-retry"], "false", "the client's library would send it again, too");
    assert!(text(answer).await.contains("endpoint e0 has sent nothing since it got this request"));
    waiting.gone().await;
    assert!(well.is_idle());
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    well.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
}

#[tokio::test]
async fn the_requests_of_an_engine_that_hangs_get_one_more_try_in_half_of_the_others() {
    let mut hangs = Engine::start().await;
    let mut second = Engine::start().await;
    let mut spared = Engine::start().await;
    let cluster = Cluster::of(&[&hangs, &second, &spared], impatient).await;
    let mut waiting = Vec::new();
    for _ in 0..3 {
        waiting.push((cluster.posting(CHAT, &chat("hello", true)), hangs.asked().await));
        for other in [&mut second, &mut spared] {
            let answering = cluster.posting(CHAT, &chat("hello", true));
            other.asked().await.answer_json("{}");
            answering.await.unwrap();
        }
    }
    hangs.freeze();
    for _ in &waiting {
        second.asked().await.answer_json("{}");
    }
    for (answering, _asked) in waiting {
        assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    }
    assert!(spared.is_idle());
}

#[tokio::test]
async fn a_request_after_which_two_engines_hang_reaches_no_third_even_if_it_is_repeated() {
    let mut first = Engine::start().await;
    let mut second = Engine::start().await;
    let mut third = Engine::start().await;
    let cluster = Cluster::of(&[&first, &second, &third], impatient).await;
    let answering = cluster.posting(CHAT, &chat("poison", true));
    let _at_first = first.asked().await;
    first.freeze();
    let _at_second = second.asked().await;
    second.freeze();
    let answer = answering.await.unwrap();
    let repeated = cluster.post(CHAT, &chat("poison", true)).await;
    for answer in [answer, repeated] {
        assert_eq!(answer.status(), StatusCode::BAD_GATEWAY);
        assert_eq!(answer.headers()["x-should-retry"], "false");
    }
    assert!(third.is_idle());
    let answering = cluster.posting(CHAT, &chat("hello", true));
    third.asked().await.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test]
async fn a_request_that_came_after_an_engine_fell_silent_goes_to_another() {
    let mut hangs = Engine::start().await;
    let mut well = Engine::start().await;
    let cluster = Cluster::of(&[&hangs, &well], |config| {
        config.policy = Policy::RoundRobin;
        // It hangs after three times as long, which leaves seconds for the request.
        config.health.within = std::time::Duration::from_secs(3);
    })
    .await;
    hangs.freeze();
    cluster.metric("weft_router_endpoints{state=\"late\"} 1").await;
    // Only then does a late engine get a request.
    well.healthy.store(false, Ordering::SeqCst);
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let waiting = hangs.asked().await;
    well.healthy.store(true, Ordering::SeqCst);
    well.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    waiting.gone().await;
}

/// vLLM and SGLang answer probes late while they are busy, or not at all.
#[tokio::test]
async fn an_engine_that_sends_tokens_keeps_its_requests() {
    let mut busy = Engine::start().await;
    let mut hangs = Engine::start().await;
    let cluster = Cluster::of(&[&busy, &hangs], impatient).await;
    let streaming = cluster.posting(CHAT, &chat("hello", true));
    let stream = busy.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let mut answer = streaming.await.unwrap();
    let _at_the_other = cluster.posting(CHAT, &chat("hello", true));
    let _unanswered = hangs.asked().await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let waiting = busy.asked().await;
    [&busy, &hangs].into_iter().for_each(Engine::freeze);
    let tokens = async {
        loop {
            stream.send("data: {}\n\n").await;
            chunk(&mut answer).await;
        }
    };
    // By the time the other engine is found to hang, this one has left as many probes unanswered.
    tokio::select! {
        () = cluster.metric("weft_router_endpoints{state=\"out\"} 1") => {}
        () = tokens => {}
    }
    waiting.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
}

/// The engine's host was cut off, so that nothing closes the connection.
#[tokio::test]
async fn streams_of_an_engine_that_answers_no_probes_are_ended() {
    let mut frozen = Engine::start().await;
    let cluster = Cluster::of(&[&frozen], impatient).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = frozen.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let answer = answering.await.unwrap();
    frozen.freeze();
    assert!(text(answer).await.contains("it does not answer probes"));
    stream.gone().await;
}

/// A retry would repeat the whole work, in a fleet that may already be overloaded.
#[tokio::test]
async fn a_request_that_timed_out_is_not_retried() {
    let mut slow = Engine::start().await;
    let mut other = Engine::start().await;
    let cluster = Cluster::of(&[&slow, &other], |config| {
        config.policy = Policy::RoundRobin;
        config.limits.first_byte_within = std::time::Duration::from_secs(1);
    })
    .await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let waiting = slow.asked().await;
    let answer = answering.await.unwrap();
    assert_eq!(answer.status(), StatusCode::BAD_GATEWAY);
    assert!(text(answer).await.contains("endpoint e0 failed before it answered: no answer within 1s"));
    assert!(other.is_idle());
    waiting.gone().await;
}

#[tokio::test]
async fn waiting_requests_stay_at_an_engine_that_drains() {
    let mut draining = Engine::start().await;
    let well = Engine::start().await;
    let cluster = Cluster::of(&[&draining, &well], round_robin).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let waiting = draining.asked().await;
    draining.healthy.store(false, Ordering::SeqCst);
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    waiting.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e0");
}

/// uvicorn and aiohttp close their port when they are stopped, and finish the requests that they have.
#[tokio::test]
async fn waiting_requests_stay_at_an_engine_that_refuses_new_connections() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let cluster = Cluster::of(&[], |config| {
        let draining = format!("id = 'draining'\nurl = '{url}'\nmodels = ['sim-8b']");
        config.endpoints.push(toml::from_str(&draining).unwrap());
    })
    .await;
    let probe = soon(listener.accept()).await.unwrap().0;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let mut socket = soon(listener.accept()).await.unwrap().0;
    drop((listener, probe));
    // An endpoint that leaves probes unanswered would lose its requests at this moment.
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").await.unwrap();
    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), text(answer).await.as_str()), (StatusCode::OK, "{}"));
}

/// The engine left the roster, and froze before it had finished its requests.
#[tokio::test]
async fn an_engine_that_left_the_roster_is_probed_while_requests_wait_for_it() {
    let mut gone = Engine::start().await;
    let well = Engine::start().await;
    let cluster = Cluster::of_roster(&[&gone, &well], impatient).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let waiting = gone.asked().await;
    cluster.directory.change(|roster| roster.endpoints.retain(|id, _| id.to_string() == "e1"));
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    gone.freeze();
    assert_eq!(answering.await.unwrap().status(), StatusCode::BAD_GATEWAY);
    waiting.gone().await;
}

#[tokio::test]
async fn at_most_two_endpoints_are_tried() {
    let mut first = Engine::start().await;
    let mut second = Engine::start().await;
    let mut third = Engine::start().await;
    let cluster = Cluster::of(&[&first, &second, &third], round_robin).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    first.asked().await.hang_up();
    second.asked().await.hang_up();
    let answer = answering.await.unwrap();
    assert_eq!(answer.status(), StatusCode::BAD_GATEWAY);
    assert!(text(answer).await.contains("endpoint e1 failed before it answered"));
    assert!(third.is_idle());
    cluster.metric("weft_router_requests_total{outcome=\"failed\"} 1").await;
}

/// The request may have crashed the first engine.
#[tokio::test]
async fn without_retries_only_requests_that_reached_no_engine_go_to_another() {
    let (dead, listener) = mortal_engine().await;
    let mut one = Engine::start().await;
    let mut other = Engine::start().await;
    let cluster = Cluster::of(&[&dead, &one, &other], |config| {
        config.policy = Policy::RoundRobin;
        config.health.every = std::time::Duration::from_secs(3600);
        config.limits.retry = false;
    })
    .await;
    let _probe = die(listener).await;
    for (status, expected) in [(Some(200), 200), (Some(500), 500), (None, 502)] {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        let asked = tokio::select! { asked = one.asked() => asked, asked = other.asked() => asked };
        match status {
            Some(status) => asked.answer(StatusCode::from_u16(status).unwrap(), "text/plain", "said"),
            None => asked.hang_up(),
        }
        assert_eq!(answering.await.unwrap().status().as_u16(), expected);
        assert!(one.is_idle() && other.is_idle());
    }
    // Only the first request tried the dead endpoint.
    cluster.metric("weft_router_retries_total 1").await;
    cluster.metric("weft_router_endpoint_answers_total{endpoint=\"e0\",status=\"none\"} 1").await;
}

/// SGLang crashes on such an id, and so would the engine that is tried next.
#[tokio::test]
async fn a_token_id_outside_the_vocabulary_reaches_no_engine() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answer = cluster.post(COMPLETIONS, r#"{"model": "sim-8b", "prompt": [4000000000]}"#).await;
    assert_eq!(answer.status(), StatusCode::BAD_REQUEST);
    assert!(text(answer).await.contains("expected 0 to "));
    assert!(engine.is_idle());
}

#[tokio::test]
async fn a_503_reaches_the_client_only_if_all_engines_are_busy() {
    let mut first = Engine::start().await;
    let mut second = Engine::start().await;
    let cluster = Cluster::of(&[&first, &second], round_robin).await;
    let busy = |asked: crate::engine::Asked| asked.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "busy");
    let answering = cluster.posting(CHAT, &chat("hello", false));
    busy(first.asked().await);
    second.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");

    let answering = cluster.posting(CHAT, &chat("hello", false));
    busy(first.asked().await);
    busy(second.asked().await);
    let answer = answering.await.unwrap();
    assert_eq!((answer.status(), text(answer).await.as_str()), (StatusCode::SERVICE_UNAVAILABLE, "busy"));
}

#[tokio::test]
async fn a_stream_ends_with_an_error_if_its_engine_dies() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: {\"half\"").await;
    let mut answer = answering.await.unwrap();
    assert_eq!(chunk(&mut answer).await, "data: {\"half\"");
    stream.die().await;
    let rest = text(answer).await;
    let event = rest.strip_prefix("\n\ndata: ").unwrap().strip_suffix("\n\n").unwrap();
    let error: serde_json::Value = serde_json::from_str(event).unwrap();
    assert_eq!(error["error"]["code"], "endpoint_failed");
    assert!(error["error"]["message"].as_str().unwrap().contains("endpoint e0 failed in the middle"), "{error}");
    cluster.metric("weft_router_requests_total{outcome=\"broken\"} 1").await;
}

/// Anthropic's clients recognise an error by the name of its event.
#[tokio::test]
async fn errors_have_the_format_of_the_api_that_is_used() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let body = r#"{"model": "sim-8b", "max_tokens": 1, "messages": [], "stream": true}"#;
    let answering = cluster.posting("/v1/messages", body);
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("event: message_start\n").await;
    let mut answer = answering.await.unwrap();
    chunk(&mut answer).await;
    stream.die().await;
    let rest = text(answer).await;
    let event = rest.strip_prefix("\n\nevent: error\ndata: ").unwrap().strip_suffix("\n\n").unwrap();
    let error: serde_json::Value = serde_json::from_str(event).unwrap();
    assert_eq!((&error["type"], &error["error"]["type"]), (&"error".into(), &"api_error".into()));
    let refused = cluster.post("/v1/messages", &body.replace("sim-8b", "other")).await;
    assert_eq!(refused.status(), StatusCode::NOT_FOUND);
    let error: serde_json::Value = serde_json::from_str(&text(refused).await).unwrap();
    assert_eq!((&error["type"], &error["error"]["type"]), (&"error".into(), &"not_found_error".into()));
}

#[tokio::test]
async fn a_truncated_non_streamed_answer_is_not_presented_as_complete() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", false));
    let stream = engine.asked().await.stream("application/json");
    stream.send("{\"half\": ").await;
    let answer = answering.await.unwrap();
    stream.die().await;
    soon(answer.collect()).await.unwrap_err();
}
