//! A router without a tokenizer finds a conversation by the blocks that an engine has made of it, also after a
//! restart. `tests/engines/test_conversations.py` does the same with real engines.
#![expect(clippy::unwrap_used, reason = "a test stops at what it did not expect")]

use std::fs;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, await_that, get, metric, post};

/// Restarts the router with these `models`, and waits until it has heard of the conversations so far.
fn restart_router(cluster: &mut Cluster, models: &str, knows_some: bool) {
    cluster.kill_and_wait("router-1").unwrap();
    let file = cluster.state().join("config/router-1.toml");
    let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    config.extend(format!("models = {models}").parse::<toml::Table>().unwrap());
    fs::write(&file, config.to_string()).unwrap();
    cluster.start_again("router-1").unwrap();
    let admin = cluster.router_admin();
    let is_ready = || get(&format!("{admin}/ready")).is_ok_and(|(status, _)| status == 200);
    let has_heard = || !knows_some || knows_conversations(&admin);
    await_that("the router is ready", || Ok((is_ready() && has_heard()).then_some(()))).unwrap();
}

fn knows_conversations(admin: &str) -> bool {
    metric(&format!("{admin}/metrics"), "weft_router_conversation_bytes") > 0
}

/// Adds a message, and sends the chat. Returns what `weft explain` says of it, once an engine has announced it.
fn ask(cluster: &Cluster, messages: &mut Vec<Value>) -> Value {
    let said = format!("Part {} of a long story about the weather. ", messages.len()).repeat(100);
    messages.push(json!({"role": "user", "content": said}));
    let body = json!({"model": "sim-8b", "messages": messages, "max_tokens": 4});
    let (status, answer) = post(&format!("{}/v1/chat/completions", cluster.router()), &body).unwrap();
    assert_eq!(status, 200, "{answer}");
    messages.push(answer["choices"][0]["message"].clone());
    let admin = cluster.router_admin();
    let known = || knows_conversations(&admin).then_some(());
    await_that("the router knows the conversation", || Ok(known())).unwrap();
    let state: Value = serde_json::from_str(&get(&format!("{admin}/console/state")).unwrap().1).unwrap();
    let id = state["recent"]["decisions"][0]["request"].as_str().unwrap();
    serde_json::from_str(&get(&format!("{admin}/explain/{id}")).unwrap().1).unwrap()
}

/// Waits until the directory lists the whole prompt of a chat's last request at a node, by `weft lookup`.
fn await_listed(cluster: &Cluster, messages: &[Value], explained: &Value) {
    let file = cluster.state().join("chat.json");
    fs::write(&file, json!(messages[..messages.len() - 1]).to_string()).unwrap();
    let blocks = explained["happened"]["prompt_tokens"].as_u64().unwrap() / 64;
    let has_all = |holder: &Value| holder["tier"] == "host" && holder["blocks"] == blocks;
    await_that("the prompt is listed", || {
        let found = cluster.operator(&["lookup", "--chat", file.to_str().unwrap()]).ok();
        Ok(found.filter(|found| found["prefixes"][0]["holders"].as_array().unwrap().iter().any(has_all)))
    })
    .unwrap();
}

fn assert_found_by_engine(explained: &Value) {
    let [predicted, cached] = ["predicted", "happened"].map(|when| explained[when]["hit_tokens"].as_u64().unwrap());
    assert_eq!(explained["prompt"]["found_by"], "engine", "{explained}");
    assert!(cached > 640 && predicted.abs_diff(cached) <= 64, "{explained}");
}

#[test]
fn the_next_turn_is_found_by_the_engines_blocks() {
    // Computing is slow, so that a load is always preferred, and may take as long.
    let mut cluster = Cluster::start(&["--prefill", "1000"]).unwrap();
    let model = cluster.state().join("model");
    let other = cluster.state().join("other-model");
    // From here on, commands have no tokenizer either.
    fs::rename(&model, &other).unwrap();
    restart_router(&mut cluster, "[]", false);
    let mut chat = Vec::new();
    let first = ask(&cluster, &mut chat);
    assert_eq!((&first["prompt"]["found_by"], &first["prompt"]["counted"]), (&json!("history"), &json!(false)));
    await_listed(&cluster, &chat, &first);
    restart_router(&mut cluster, "[]", true);
    assert_found_by_engine(&ask(&cluster, &mut chat));
}
