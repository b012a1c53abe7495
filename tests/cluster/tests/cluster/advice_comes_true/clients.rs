//! Applications that change their own prefix, and some that only seem to.

use serde_json::{Value, json};
use weft_cluster_tests::Cluster;

use super::{Client, RouterAlone, action, assert_comes_true, said, text};

const TURNS: usize = 5;

/// Two chats of an application with this habit. One that `follows` the advice has given it up.
fn chats(url: &str, habit: &str, tools: usize, follows: bool) -> Client {
    let mut client = Client::new(url, &format!("{habit}-{follows}"));
    let name = client.name.clone();
    for chat in 0..2 {
        let mut history = Vec::new();
        for turn in 0..TURNS {
            // How far it has varied this by now.
            let varied = |what| if habit == what && !follows { turn } else { 0 };
            let news = match habit {
                "clock" => format!("It is {chat}:{turn}."),
                "documents" | "documents-apart" => text((&name, "documents", chat, turn), 600),
                _ => String::new(),
            };
            let [in_system, in_question] = if follows { ["", &news] } else { [&news, ""] };
            let rules = text((&name, "rules"), 800);
            let mut messages = match habit {
                "clock" => vec![said("system", format!("{in_system}{rules}"))],
                "documents-apart" => vec![said("system", rules), said("system", in_system)],
                _ => vec![said("system", rules + in_system)],
            };
            history.push(said("user", format!("{in_question}{}", text((&name, chat, turn), 400))));
            messages.extend(history.iter().cloned());
            if varied("message") > 0 {
                messages[1] = said("user", format!("Shortened in turn {turn}."));
            }
            let mut tools: Vec<_> = (0..tools).map(|at| tool(&name, at)).collect();
            tools.rotate_left(varied("tool_order"));
            if habit == "tools" && !follows {
                tools.remove(turn);
            }
            let effort = ["low", "medium", "high", "minimal", "xhigh"][varied("settings")];
            let mut keys = ["a", "b", "c", "d", "e"].map(|key| format!(r#""{key}": {{}}"#));
            keys.rotate_left(varied("schema_order"));
            let body = json!({"messages": messages, "tools": tools, "reasoning_effort": effort}).to_string();
            history.push(client.ask(&body.replace(r#""SCHEMA""#, &format!("{{{}}}", keys.join(",")))));
        }
    }
    client
}

fn tool(application: &str, number: usize) -> Value {
    let description = text((application, number), 40);
    let function = json!({"name": format!("t{number}"), "description": description, "parameters": "SCHEMA"});
    json!({"type": "function", "function": function})
}

fn follow(url: &str, admin: &str, habit: &str, tools: usize, change: &str) {
    let [before, after] = [false, true].map(|follows| chats(url, habit, tools, follows));
    let report = before.report(admin);
    assert_eq!(report["breaks"][0]["change"], change, "{habit}: {report}");
    assert_comes_true(action(&report, "client"), &before, &after);
    assert_eq!(*action(&report, "nodes"), Value::Null, "{habit}: no cache has these tokens");
    assert_eq!(after.report(admin)["breaks"], json!([]), "{habit}");
}

#[test]
fn each_change_of_a_prefix_costs_what_a_router_alone_says() {
    let router = RouterAlone::start(1, 500_000);
    for habit in ["settings", "tools", "tool_order", "schema_order", "message"] {
        follow(&router.url, &router.admin, habit, 10, habit);
    }
    for habit in ["clock", "documents", "documents-apart"] {
        follow(&router.url, &router.admin, habit, 10, "system_prompt");
    }
}

#[test]
fn with_nodes_it_costs_the_same() {
    let cluster = Cluster::start(&["--kv-bytes", "16"]).unwrap();
    // Its template prints no tools.
    follow(&cluster.router(), &cluster.router_admin(), "documents", 0, "system_prompt");
    follow(&cluster.router(), &cluster.router_admin(), "message", 0, "message");
}

#[test]
fn reasoning_that_the_template_drops_is_named_and_no_reason_for_nodes() {
    let router = RouterAlone::start(1, 500_000);
    let mut agent = Client::new(&router.url, "agent");
    let mut messages = vec![said("system", text("rules", 500))];
    for turn in 0..3 {
        messages.push(said("user", text(turn, 100)));
        for step in 0..4 {
            let mut response = agent.ask(&json!({"messages": messages}));
            response["reasoning_content"] = text(("thoughts", turn, step), 100).into();
            messages.push(response);
            messages.extend((step < 3).then(|| said("tool", text((turn, step), 700))));
        }
    }
    let report = agent.report(&router.admin);
    let row = &report["breaks"][0];
    assert_eq!(json!([row["change"], row["requests"], row["messages"]]), json!(["reasoning", 2, [3, 11]]), "{report}");
    assert_eq!(json!([action(&report, "client")["tokens"], action(&report, "nodes")]), json!([0, null]));
}
