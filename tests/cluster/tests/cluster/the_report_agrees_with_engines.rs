//! `weft report` says what engines have counted, under concurrent load. `make report` does the same with real engines.

use std::thread;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, await_that, get, post_by};

const APPLICATIONS: [&str; 5] = ["chat", "agent", "clock", "shuffler", "editor"];
const TURNS: usize = 6;

/// Sends a turn of a conversation, which three of the applications change. Returns its prompt tokens, and the cached ones.
pub(crate) fn ask(router: &str, application: &str, conversation: usize, turn: usize) -> [u64; 2] {
    let varying = |name| if application == name { turn } else { 0 };
    let rules =
        format!("It is {} o'clock. {}", varying("clock"), format!("Follow the rules of {application}. ").repeat(40));
    let mut messages = vec![json!({"role": "system", "content": rules})];
    for number in 0..=2 * turn {
        let version = if number == 2 { varying("editor") } else { 0 };
        let said = format!("{version}: part {number} of story {conversation} of {application}. ").repeat(20);
        let role = ["user", "assistant"][number % 2];
        messages.push(json!({"role": role, "content": said}));
    }
    let tool = |number| json!({"type": "function", "function": {"name": format!("tool_{number}"), "parameters": {}}});
    let mut tools: Vec<_> = (0..TURNS).map(tool).collect();
    tools.rotate_left(varying("shuffler"));
    let body = json!({"model": "sim-8b", "messages": messages, "tools": tools, "max_tokens": 2});
    let (status, response) = post_by(&format!("{router}/v1/chat/completions"), application, &body).unwrap();
    assert_eq!(status, 200, "{response}");
    let usage = &response["usage"];
    [&usage["prompt_tokens"], &usage["prompt_tokens_details"]["cached_tokens"]].map(|it| it.as_u64().unwrap_or(0))
}

fn tokens(parts: &Value, is_counted: impl Fn(&str) -> bool) -> u64 {
    let counted = parts.as_array().unwrap().iter().filter(|part| is_counted(part["name"].as_str().unwrap()));
    counted.map(|part| part["tokens"].as_u64().unwrap()).sum()
}

#[test]
fn routers_and_nodes_count_the_same_and_the_clients_that_break_their_prefix_are_named() {
    let cluster = Cluster::start(&["--device-tokens", "8192", "--kv-bytes", "256"]).unwrap();
    let router = &cluster.router();
    let counts: Vec<_> = thread::scope(|scope| {
        let client = |name| move || (0..6 * TURNS).map(|at| ask(router, name, at % 6, at / 6)).collect::<Vec<_>>();
        APPLICATIONS.map(|name| scope.spawn(client(name))).into_iter().flat_map(|it| it.join().unwrap()).collect()
    });
    let [prompts, cached] = [0, 1].map(|at| counts.iter().map(|count| count[at]).sum::<u64>());
    let node = format!("--node={}.21:7411", cluster.subnet());
    let [report, _] = [&["report"][..], &["report", &node]].map(|command| {
        let is_whole = |report: &Value| report["total"]["requests"] == counts.len();
        let report = await_that("all are counted", || Ok(Some(cluster.operator(command)?).filter(is_whole))).unwrap();
        let total = &report["total"];
        assert_eq!(total["prompt_tokens"], prompts, "{command:?}");
        assert_eq!(tokens(&total["sources"], |name| name != "computed"), cached, "{command:?}");
        assert_eq!(tokens(&total["reasons"], |_| true), prompts - cached, "{command:?}");
        assert!(tokens(&total["sources"], |name| name == "memory") > 0, "{total}");
        assert_eq!(report["curves"][0]["hosts"], 2, "{command:?}");
        report
    });
    let breaks = report["breaks"].as_array().unwrap().iter();
    let mut breaks: Vec<_> = breaks.map(|it| json!([it["application"], it["change"], it["messages"]])).collect();
    breaks.sort_by_key(Value::to_string);
    let expected =
        json!([["clock", "system_prompt", [1, 1]], ["editor", "message", [4, 4]], ["shuffler", "tool_order", [0, 0]]]);
    assert_eq!(json!(breaks), expected);
}

#[test]
fn one_routed_request_hides_no_others_and_a_routers_restart_loses_none() {
    let mut cluster = Cluster::start(&["--device-tokens", "4096", "--kv-bytes", "256"]).unwrap();
    let direct = (0..12).map(|at| ask(&cluster.engine(1), "chat", at % 6, at / 6));
    let counts: Vec<_> = direct.chain([ask(&cluster.router(), "agent", 0, 0)]).collect();
    let totals = |cluster: &Cluster| {
        let counted = || Ok(cluster.operator(&["report"]).ok().filter(|it| it["total"]["requests"] == counts.len()));
        let total = await_that("all are counted", counted).unwrap()["total"].take();
        [total["prompt_tokens"].as_u64().unwrap(), tokens(&total["sources"], |name| name != "computed")]
    };
    let expected = [0, 1].map(|at| counts.iter().map(|count| count[at]).sum::<u64>());
    assert_eq!(totals(&cluster), expected);
    cluster.kill_and_wait("router-1").unwrap();
    cluster.start_again("router-1").unwrap();
    assert_eq!(totals(&cluster), expected);
}

/// The total of the application `app`, once it has so many requests.
fn total(cluster: &Cluster, requests: usize) -> Value {
    let counted = || {
        Ok(Some(cluster.operator(&["report", "--application=app"])?["total"].take())
            .filter(|it| it["requests"] == requests))
    };
    await_that("all are counted", counted).unwrap()
}

#[test]
fn what_a_hanging_node_has_in_memory_is_too_slow_and_not_evicted() {
    let cluster = Cluster::start(&["--device-tokens", "2048", "--kv-bytes", "256"]).unwrap();
    let complete = |url: &str, token: u32| {
        let body = json!({"model": "sim-8b", "prompt": vec![300 + token; 2_000], "max_tokens": 1});
        assert_eq!(post_by(&format!("{url}/v1/completions"), "app", &body).unwrap().0, 200);
    };
    complete(&cluster.router(), 7);
    // Both nodes get the prompt, and all devices lose it.
    for (engine, token) in (1..=4).flat_map(|engine| [(engine, 7), (engine, 8)]) {
        complete(&cluster.engine(engine), token);
    }
    await_that("the router sees both prompts at both nodes", || {
        let state: Value = serde_json::from_str(&get(&format!("{}/console/state", cluster.router_admin()))?.1)?;
        let blocks = [0, 1].map(|node| &state["fabric"]["nodes"][node]["tiers"][0]["blocks"]);
        Ok((blocks == [62, 62]).then_some(()))
    })
    .unwrap();
    for node in ["node-1", "node-2"] {
        cluster.pause(node).unwrap();
    }
    complete(&cluster.router(), 7);
    for node in ["node-1", "node-2"] {
        cluster.resume(node).unwrap();
    }
    let reasons = &total(&cluster, 2)["reasons"];
    assert_eq!(["too_slow", "evicted"].map(|reason| tokens(reasons, |name| name == reason)), [1_984, 0], "{reasons}");
}
