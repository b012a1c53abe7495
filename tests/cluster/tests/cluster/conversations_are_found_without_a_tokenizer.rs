//! A router without a tokenizer finds a conversation by the blocks that an engine has made of it, also after a
//! restart. `tests/engines/test_conversations.py` does the same with real engines.

use std::fs;
use std::time::Instant;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, alive, await_that, get, metric, post};

/// Restarts the router without `models`, and waits until it has heard of the conversations so far.
fn restart_router(cluster: &mut Cluster, knows_some: bool) {
    cluster.kill_and_wait("router-1").unwrap();
    let file = cluster.state().join("config/router-1.toml");
    let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    config.extend("models = []".parse::<toml::Table>().unwrap());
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

fn start() -> Cluster {
    // Computing is slow, so that a load is always preferred, and may take as long.
    let mut cluster = Cluster::start(&["--prefill", "1000", "--kv-bytes", "256", "--disk", "64MiB"]).unwrap();
    let model = cluster.state().join("model");
    let other = cluster.state().join("other-model");
    // From here on, commands have no tokenizer either.
    fs::rename(&model, &other).unwrap();
    restart_router(&mut cluster, false);
    cluster
}

#[test]
fn the_next_turn_is_found_by_the_engines_blocks() {
    let mut cluster = start();
    let mut chat = Vec::new();
    let first = ask(&cluster, &mut chat);
    assert_eq!((&first["prompt"]["found_by"], &first["prompt"]["counted"]), (&json!("history"), &json!(false)));
    await_listed(&cluster, &chat, &first);
    restart_router(&mut cluster, true);
    assert_found_by_engine(&ask(&cluster, &mut chat));
}

#[test]
fn a_chat_on_disk_is_found_after_all_nodes_and_routers_were_replaced() {
    let mut cluster = start();
    let mut chat = Vec::new();
    let first = ask(&cluster, &mut chat);
    await_listed(&cluster, &chat, &first);
    let engines = ["engine-1", "engine-2", "engine-3", "engine-4"];
    for name in engines.into_iter().chain(["router-1"]) {
        cluster.kill_and_wait(name).unwrap();
    }
    let nodes = cluster.pids().unwrap().into_iter().filter(|(name, _)| name.starts_with("node"));
    let nodes: Vec<_> = nodes.inspect(|(name, _)| cluster.terminate(name).unwrap()).collect();
    await_that("the nodes have ended", || Ok(nodes.iter().all(|(_, pid)| !alive(*pid)).then_some(()))).unwrap();
    fs::rename(cluster.state().join("other-model"), cluster.state().join("model")).unwrap();
    for name in ["node-1", "node-2"].into_iter().chain(engines).chain(["router-1"]) {
        cluster.start_again(name).unwrap();
    }
    let metrics = format!("{}/metrics", cluster.router_admin());
    let is_back = || metric(&metrics, r#"weft_router_endpoints{state="healthy"}"#) == 4;
    let is_on_disk = || {
        let found = cluster.operator(&["lookup", "--chat", cluster.state().join("chat.json").to_str().unwrap()]);
        found.is_ok_and(|found| found["prefixes"][0]["holders"][0]["tier"] == "disk")
    };
    await_that("all are back", || Ok((is_back() && is_on_disk()).then_some(()))).unwrap();
    restart_router(&mut cluster, true);
    assert_found_by_engine(&ask(&cluster, &mut chat));
}

#[test]
fn a_chat_is_cleared_with_its_last_response() {
    let cluster = start();
    let question = json!({"role": "user", "content": "Tell a long story about the weather. ".repeat(40)});
    let body = json!({"model": "sim-8b", "messages": [question], "max_tokens": 300, "ignore_eos": true});
    let (_, response) = post(&format!("{}/v1/chat/completions", cluster.router()), &body).unwrap();
    let at =
        |host| metric(&format!("http://{}.{host}:7411/metrics", cluster.subnet()), r#"weft_node_blocks{tier="host"}"#);
    let prompt_blocks = response["usage"]["prompt_tokens"].as_u64().unwrap() / 64;
    let is_stored = || at(21) + at(22) >= prompt_blocks + 4 && knows_conversations(&cluster.router_admin());
    await_that("the response is stored", || Ok(is_stored().then_some(()))).unwrap();
    let file = cluster.state().join("chat.json");
    fs::write(&file, json!([question, response["choices"][0]["message"]]).to_string()).unwrap();
    cluster.operator(&["clear", "--yes", "--chat", file.to_str().unwrap()]).unwrap();
    await_that("no block is left", || Ok((at(21) + at(22) == 0).then_some(()))).unwrap();
}

#[test]
fn a_chat_that_a_router_has_no_room_for_is_asked_of_its_node() {
    let mut cluster = start();
    let file = cluster.state().join("config/router-1.toml");
    let mut config: toml::Table = fs::read_to_string(&file).unwrap().parse().unwrap();
    config.insert("conversation_bytes".to_owned(), "4KiB".into());
    fs::write(&file, config.to_string()).unwrap();
    restart_router(&mut cluster, false);
    let mut chats = ["Ann", "Bob", "Cem"].map(|name| vec![json!({"role": "system", "content": name})]);
    for chat in &mut chats {
        let first = ask(&cluster, chat);
        await_listed(&cluster, chat, &first);
    }
    assert!(metric(&format!("{}/metrics", cluster.router_admin()), "weft_router_conversations_evicted_total") > 0);
    // A node that is late, as on a busy machine, is not asked for a while.
    let explained = await_that("its node is asked", || {
        let mut chat = vec![json!({"role": "system", "content": format!("{:?}", Instant::now())})];
        let first = ask(&cluster, &mut chat);
        await_listed(&cluster, &chat, &first);
        chats.rotate_left(1);
        let oldest = &mut std::mem::replace(&mut chats[2], chat);
        Ok(Some(ask(&cluster, oldest)).filter(|explained| explained["prompt"]["found_by"] == "engine"))
    });
    assert_found_by_engine(&explained.unwrap());
}
