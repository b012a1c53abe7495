//! If a client disconnects, its engine stops working on the request.

use bytes::Bytes;

use crate::cluster::{CHAT, Cluster, chat, chunk};
use crate::engine::Engine;

#[tokio::test]
async fn a_client_that_leaves_during_prefill_cancels_its_request() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    for stream in [true, false] {
        let answering = cluster.posting(CHAT, &chat("hello", stream));
        let asked = engine.asked().await;
        answering.abort();
        asked.gone().await;
    }
    cluster.metric("weft_router_requests_total{outcome=\"cancelled\"} 2").await;
    cluster.metric("weft_router_in_flight_requests 0").await;
}

#[tokio::test]
async fn a_client_that_leaves_during_decode_cancels_its_request() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let mut answer = answering.await.unwrap();
    chunk(&mut answer).await;
    drop(answer);
    // The engine sends nothing, so it would not notice by itself that the client has gone.
    stream.gone().await;
    cluster.metric("weft_router_requests_total{outcome=\"cancelled\"} 1").await;
}

#[tokio::test]
async fn a_client_that_leaves_at_the_last_event_was_answered() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of(&[&engine], |_| {}).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let mut answer = answering.await.unwrap();
    chunk(&mut answer).await;
    stream.send("data: [DONE]\n\n").await;
    chunk(&mut answer).await;
    drop(answer);
    stream.gone().await;
    cluster.metric("weft_router_requests_total{outcome=\"answered\"} 1").await;
}

#[tokio::test]
async fn a_client_that_reads_nothing_is_disconnected() {
    let mut engine = Engine::start().await;
    let cluster =
        Cluster::of(&[&engine], |config| config.limits.client_stall = std::time::Duration::from_millis(50)).await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = engine.asked().await.stream("text/event-stream");
    stream.send("data: {}\n\n").await;
    let answer = answering.await.unwrap();
    // Fills every buffer between the engine and the client, and ends when the router has closed its connection.
    stream.flood(&Bytes::from(vec![b'x'; 1 << 20])).await;
    stream.gone().await;
    drop(answer);
}
