//! Static endpoints without metadata, nodes or tokenizer. The router only knows which prompts it sent to each endpoint.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use http::StatusCode;
use serde_json::Value;
use weft_router::{Keyless, Policy};

use crate::cluster::{CHAT, COMPLETIONS, Cluster, chat, chunk, endpoint, text};
use crate::engine::{Asked, Engine};
use crate::metadata::free;

/// A text of several chunks, different for each `number`.
fn turn(number: usize) -> String {
    (0..400).map(|word| format!("word {} of {number}. ", word * (number + 1))).collect()
}

async fn bare(engines: &[&Engine], policy: Policy) -> Cluster {
    Cluster::of(engines, |config| {
        config.policy = policy;
        config.models.clear();
        config.keys.keyless = Keyless::Always;
    })
    .await
}

/// Sends a request. Returns the endpoint that answered, and how many tokens it was expected to have cached.
async fn asked(
    cluster: &Cluster,
    engines: &mut [Engine],
    path: &str,
    body: &str,
    session: Option<&str>,
) -> (String, u64) {
    let mut request = cluster.request(path, body);
    if let Some(session) = session {
        request.headers_mut().insert("x-session-id", session.parse().unwrap());
    }
    let answering = cluster.sending(request);
    next(engines).await.answer_json("{}");
    let answer = answering.await.unwrap();
    let matched = cluster.matched(&answer).await;
    let by = endpoint(&answer);
    text(answer).await;
    (by, matched)
}

/// Steps are taken to last for 1,000 s, so none ends unseen during the test.
#[tokio::test]
async fn the_last_token_of_any_stream_shows_how_much_is_left_of_an_engines_step() {
    const TOKEN: &str = "data: {\"choices\":[{\"text\":\"a\"}]}\n\n";
    let mut engines = [Engine::start().await, Engine::start().await];
    let cluster = Cluster::of(&engines.each_ref(), |config| {
        config.models.clear();
        config.priors.step_tokens = 1_000.0 * config.priors.prefill_tokens_per_second;
    })
    .await;
    let mut streams = Vec::new();
    for _ in 0..2 {
        let answering = cluster.posting(CHAT, &chat("one", true));
        let stream = next(&mut engines).await.stream("text/event-stream");
        stream.send(TOKEN).await;
        let mut answer = answering.await.unwrap();
        chunk(&mut answer).await;
        streams.push((stream, answer));
    }
    let [(stream, first), (_, second)] = &mut streams[..] else { unreachable!() };
    assert_ne!(endpoint(first), endpoint(second));
    stream.send(TOKEN).await;
    chunk(first).await;
    let answering = cluster.posting(CHAT, &chat("two", false));
    next(&mut engines).await.answer_json("{}");
    let answer = answering.await.unwrap();
    let id = answer.headers()["x-weft-request-id"].to_str().unwrap();
    let explained: Value = serde_json::from_str(&cluster.admin(&format!("/explain/{id}")).await).unwrap();
    let attempt = &explained["attempts"][0];
    let [ahead, behind] = [endpoint(second), endpoint(first)].map(|name| {
        let one = [&attempt["picked"], &attempt["others"][0]].into_iter().find(|one| one["endpoint"] == name);
        one.unwrap()["terms"]["wait_seconds"].as_f64().unwrap()
    });
    assert!(ahead < behind, "the first engine has just begun a step: {attempt}");
}

/// The next request that arrives at any of the engines.
async fn next(engines: &mut [Engine]) -> Asked {
    futures_util::future::select_all(engines.iter_mut().map(|engine| Box::pin(engine.asked()))).await.0
}

async fn engines() -> Vec<Engine> {
    let mut engines = Vec::new();
    for _ in 0..4 {
        engines.push(Engine::start().await);
    }
    engines
}

/// No prompt ever waits for another: only the answers that are being generated make an engine busy.
#[tokio::test]
async fn chats_that_begin_alike_are_spread_while_their_answers_run() {
    let mut engines = engines().await;
    let cluster = bare(&engines.iter().collect::<Vec<_>>(), Policy::Weft).await;
    let mut running = Vec::new();
    let mut counts = BTreeMap::new();
    for number in 0..24 {
        let answering = cluster.posting(CHAT, &chat(&format!("{} {number}", turn(0)), true));
        let streaming = next(&mut engines).await.stream("text/event-stream");
        streaming.send("data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\n").await;
        let mut answer = answering.await.unwrap();
        chunk(&mut answer).await;
        *counts.entry(endpoint(&answer)).or_insert(0) += 1;
        running.push((streaming, answer));
    }
    assert!(counts.len() == 4 && counts.values().all(|count| *count >= 4), "{counts:?}");
}

#[tokio::test]
async fn a_chat_that_grows_stays_where_it_was_sent() {
    for policy in [Policy::Approximate, Policy::Weft, Policy::LongestPrefix] {
        let mut engines = engines().await;
        let cluster = bare(&engines.iter().collect::<Vec<_>>(), policy).await;
        let mut content = turn(0);
        let (first, matched) = asked(&cluster, &mut engines, CHAT, &chat(&content, false), None).await;
        assert_eq!(matched, 0);
        for number in 1..6 {
            content += &turn(number);
            let (by, matched) = asked(&cluster, &mut engines, CHAT, &chat(&content, false), None).await;
            assert!(by == first && matched > 1000, "{policy:?}: {by} {matched}");
        }
        let body = serde_json::json!({"model": "sim-8b", "prompt": turn(77)}).to_string();
        assert_eq!(asked(&cluster, &mut engines, COMPLETIONS, &body, None).await.1, 0, "another prompt");
        let again = asked(&cluster, &mut engines, COMPLETIONS, &body, None).await.1;
        assert!(again > 1000, "{again}");
    }
}

#[tokio::test]
async fn a_chat_stays_at_one_engine_through_both_routers() {
    let mut engines = engines().await;
    let admins = [free(), free()];
    let router = async |number: usize| {
        let mut all: Vec<_> = engines.iter().collect();
        // The same engine may have different names at the two routers.
        if number == 1 {
            all.reverse();
        }
        Cluster::of(&all, |config| {
            config.models.clear();
            config.admin = admins[number];
            config.routers = admins.iter().map(ToString::to_string).collect();
        })
        .await
    };
    let routers = [router(0).await, router(1).await];
    for router in &routers {
        router.metric("weft_router_other_routers 1").await;
    }
    let mut content = String::new();
    let mut by = Vec::new();
    for number in 0..6 {
        content += &turn(number);
        let other = &routers[(number + 1) % 2];
        let answering = routers[number % 2].posting(CHAT, &chat(&content, false));
        let sent = next(&mut engines).await;
        // By the time the other router reports that nothing is in flight, it also knows where this request went.
        other.metric("weft_router_others_in_flight_requests 1").await;
        sent.answer_json("{}");
        let name: usize = endpoint(&answering.await.unwrap())[1..].parse().unwrap();
        by.push(if number % 2 == 0 { name } else { engines.len() - 1 - name });
        other.metric("weft_router_others_in_flight_requests 0").await;
    }
    assert!(by.iter().all(|one| *one == by[0]), "{by:?}");
}

#[tokio::test]
async fn prompts_with_different_salts_are_separate() {
    let mut engines = engines().await;
    let cluster = bare(&engines.iter().collect::<Vec<_>>(), Policy::Approximate).await;
    for (salt, is_there) in [("a", false), ("b", false), ("a", true), ("b", true)] {
        let mut body: Value = serde_json::from_str(&chat(&turn(0), false)).unwrap();
        body["cache_salt"] = salt.into();
        let matched = asked(&cluster, &mut engines, CHAT, &body.to_string(), None).await.1;
        assert_eq!(matched > 1000, is_there, "{salt}: {matched}");
    }
}

#[tokio::test]
async fn an_endpoint_that_was_out_is_assumed_to_be_empty() {
    let mut engines = engines().await;
    let cluster = bare(&engines.iter().collect::<Vec<_>>(), Policy::Approximate).await;
    let body = chat(&turn(0), false);
    let (first, _) = asked(&cluster, &mut engines, CHAT, &body, None).await;
    let number: usize = first[1..].parse().unwrap();
    engines[number].healthy.store(false, Ordering::SeqCst);
    cluster.metric("weft_router_endpoints{state=\"out\"} 1").await;
    engines[number].healthy.store(true, Ordering::SeqCst);
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 4").await;
    let (second, matched) = asked(&cluster, &mut engines, CHAT, &body, None).await;
    assert_eq!(matched, 0);
    for _ in 0..8 {
        let (by, matched) = asked(&cluster, &mut engines, CHAT, &body, None).await;
        assert!(by == second && matched > 1000, "{by} {matched}");
    }
}

#[tokio::test]
async fn an_endpoint_that_refused_a_prompt_is_not_assumed_to_have_it() {
    let mut engines = engines().await;
    let cluster = bare(&engines.iter().collect::<Vec<_>>(), Policy::Approximate).await;
    let answering = cluster.posting(CHAT, &chat(&turn(0), false));
    next(&mut engines).await.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "full");
    next(&mut engines).await.answer_json("{}");
    let first = endpoint(&answering.await.unwrap());
    let answering = cluster.posting(CHAT, &chat(&turn(0), false));
    next(&mut engines).await.answer_json("{}");
    let id = answering.await.unwrap().headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    let explained: Value = serde_json::from_str(&cluster.admin(&format!("/explain/{id}")).await).unwrap();
    let attempt = &explained["attempts"][0];
    assert_eq!(attempt["picked"]["endpoint"], first);
    let others = attempt["others"].as_array().unwrap();
    assert!(others.len() == 3 && others.iter().all(|other| other["overlap"]["device_tokens"] == 0), "{attempt}");
    assert_eq!(attempt["guessed"], serde_json::json!([first]), "the endpoint's cache is not reported");

    let answering = cluster.posting(CHAT, &chat(&turn(0), false));
    next(&mut engines).await.answer(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "full");
    next(&mut engines).await.answer_json("{}");
    let id = answering.await.unwrap().headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    let explained = crate::explain::explained(&cluster, &id).await;
    assert_eq!(
        explained["attempts"][1]["guessed"],
        serde_json::json!([]),
        "the endpoint that has the prompt was not tried again"
    );

    // An endpoint that refuses a prompt as invalid does not have it cached either.
    let answering = cluster.posting(CHAT, &chat(&turn(1), false));
    next(&mut engines).await.answer(StatusCode::BAD_REQUEST, "application/json", "{}");
    let id = answering.await.unwrap().headers()["x-weft-request-id"].to_str().unwrap().to_owned();
    let explained: Value = serde_json::from_str(&cluster.admin(&format!("/explain/{id}")).await).unwrap();
    assert_eq!(explained["happened"]["status"], 400);
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&turn(1), false), None).await.1, 0);
}

#[tokio::test]
async fn a_session_stays_at_one_of_several_equal_endpoints() {
    let mut engines = engines().await;
    let cluster = bare(&engines.iter().collect::<Vec<_>>(), Policy::Weft).await;
    // The prompt is shorter than a chunk, so that only the session's name matters.
    let body = chat("hello", false);
    for session in ["a", "b", "c"] {
        let first = asked(&cluster, &mut engines, CHAT, &body, Some(session)).await;
        for _ in 0..8 {
            assert_eq!(asked(&cluster, &mut engines, CHAT, &body, Some(session)).await, first);
        }
    }
}

#[tokio::test]
async fn a_chat_stays_at_its_engine_however_its_client_spells_it() {
    let mut engines = [Engine::start().await, Engine::start().await, Engine::start().await];
    let cluster = bare(&engines.each_ref(), Policy::Weft).await;
    let photo = serde_json::json!({"type": "image", "source": {"type": "base64", "data": "/9j+".repeat(75_000)}});
    let body = |number: usize, is_first: bool| {
        let billing = format!("x-anthropic-billing-header: cch={is_first};");
        let mark = is_first.then(|| serde_json::json!({"type": "ephemeral"}));
        let said = serde_json::json!({"type": "text", "text": turn(number), "cache_control": mark});
        let messages = [serde_json::json!({"role": "user", "content": [photo, said]})];
        let body =
            serde_json::json!({"model": "sim-8b", "system": [{"type": "text", "text": billing}], "messages": messages});
        if is_first { body.to_string() } else { format!("{body:#}").replace('/', r"\/").replace("word", r"\u0077ord") }
    };
    for number in 0..6 {
        let (home, shared) = asked(&cluster, &mut engines, "/v1/messages", &body(number, true), None).await;
        assert!(shared < 1100, "only the photo was sent before: {shared}");
        let (again, matched) = asked(&cluster, &mut engines, "/v1/messages", &body(number, false), None).await;
        assert!(again == home && matched > 2400, "{home}, then {again} with {matched} tokens");
    }
}
