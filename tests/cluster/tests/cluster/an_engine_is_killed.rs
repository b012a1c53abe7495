//! An engine is killed with SIGKILL at 100 requests per second: requests that wait for its answer are sent to another
//! engine, and none fails.
//!
//! Once a client has received the beginning of a stream, another engine cannot take over: such a stream ends with an
//! error event.

use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::json;
use tokio::task::JoinSet;
use weft_cluster_tests::{Cluster, PATIENCE, metric};

const EVERY: Duration = Duration::from_millis(10);
const REQUESTS: usize = 400;
/// Number of the request at which the engine is killed. By then, all engines have requests.
const KILLED_AT: usize = 150;

/// Kills an engine under load. Returns the status and text of each answer.
fn answers_of(cluster: &Cluster, stream: bool) -> Vec<(u16, String)> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let answers = runtime.block_on(load(cluster, "engine-2", stream));
    assert_eq!(answers.len(), REQUESTS);
    let retries = metric(&format!("{}/metrics", cluster.router_admin()), "weft_router_retries_total");
    assert!(retries > 0, "no request was waiting for the engine when it died, so this proves nothing");
    answers
}

/// Sends chats at a fixed rate, no matter how long earlier ones take.
async fn load(cluster: &Cluster, victim: &str, stream: bool) -> Vec<(u16, String)> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
    let mut asking = JoinSet::new();
    let mut ticks = tokio::time::interval(EVERY);
    for number in 0..REQUESTS {
        ticks.tick().await;
        if number == KILLED_AT {
            cluster.kill(victim).unwrap();
        }
        let messages = json!([{"role": "user", "content": format!("question {number}")}]);
        let body = json!({"model": "sim-8b", "messages": messages, "max_tokens": 16, "stream": stream}).to_string();
        let request = Request::post(format!("{}/v1/chat/completions", cluster.router()));
        let request = request.header("content-type", "application/json").body(Full::from(body)).unwrap();
        let asked = client.request(request);
        asking.spawn(async move {
            let answering = async {
                let answer = asked.await.unwrap();
                let status = answer.status().as_u16();
                (status, String::from_utf8(answer.collect().await.unwrap().to_bytes().to_vec()).unwrap())
            };
            tokio::time::timeout(PATIENCE, answering).await.expect("the chat is answered")
        });
    }
    asking.join_all().await
}

#[test]
fn no_request_fails_when_an_engine_is_killed() {
    let answers = answers_of(&Cluster::start(&[]).unwrap(), false);
    let failed: Vec<_> = answers.iter().filter(|(status, _)| *status != 200).collect();
    assert!(failed.is_empty(), "{} failed: {failed:?}", failed.len());
}

#[test]
fn no_stream_fails_before_its_first_event_when_an_engine_is_killed() {
    // So slow that requests queue at all engines, and many wait for their first token when one is killed.
    let answers = answers_of(&Cluster::start(&["--prefill", "250"]).unwrap(), true);
    let has_begun = |text: &str| text.starts_with("data: {\"id\"");
    let has_ended = |text: &str| text.ends_with("data: [DONE]\n\n") || text.contains("\"endpoint_failed\"");
    let is_well = |(status, text): &&(u16, String)| *status == 200 && has_begun(text) && has_ended(text);
    let failed: Vec<_> = answers.iter().filter(|answer| !is_well(answer)).collect();
    assert!(failed.is_empty(), "{} failed: {failed:?}", failed.len());
}
