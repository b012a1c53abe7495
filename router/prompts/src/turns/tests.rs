//! Clients that send a second request.

use rand::distr::{Alphanumeric, SampleString};
use rand::{SeedableRng, rngs::StdRng};
use serde_json::{Value, json};

use super::*;
use crate::scan::Scan;

fn text(seed: u64, bytes: usize) -> String {
    Alphanumeric.sample_string(&mut StdRng::seed_from_u64(seed), bytes)
}

fn system(clock: &str) -> Value {
    json!({"role": "system", "content": text(1, 1_000) + clock + &text(2, 4_000)})
}

/// A request of a chat with so many messages after the system prompt.
fn chat(number: u64, messages: u64) -> Value {
    let message =
        |at| json!({"role": if at % 2 == 0 { "user" } else { "assistant" }, "content": text(number << 16 | at, 400)});
    let messages: Vec<_> = std::iter::once(system("9:59")).chain((0..messages).map(message)).collect();
    let tool = |name| json!({"name": name, "description": text(3, 400), "parameters": {"a": 1, "b": 2}});
    json!({"tools": [tool("read"), tool("write")], "messages": messages})
}

fn send(turns: &Turns, body: &str) -> Lineage {
    let scan = Scan::parse(body.as_bytes()).unwrap();
    turns.add(&Outline::of(1, &scan), &Origin::new(2, "agent", &scan), 0)
}

/// What is found of a request that goes to another router than the one before.
fn second(first: &Value, mut second: Value, edit: impl FnOnce(&mut Value)) -> Option<(PrefixChange, u32)> {
    let [one, other] = [(); 2].map(|()| Turns::default());
    assert_eq!(send(&one, &first.to_string()), Lineage::default());
    other.add_remote(one.list(0));
    assert!(other.list(0).turns.is_empty() && one.list(one.list(0).next).turns.is_empty());
    edit(&mut second);
    send(&other, &second.to_string()).changed.map(|changed| (changed.change, changed.message))
}

fn list<'a>(body: &'a mut Value, name: &str) -> &'a mut Vec<Value> {
    body[name].as_array_mut().unwrap()
}

#[test]
fn each_change_is_named_with_its_message() {
    let next = |edit: fn(&mut Value)| second(&chat(1, 7), chat(1, 9), edit);
    assert_eq!(next(|_| {}), None);
    assert_eq!(next(|body| body["messages"][0] = system("10:00")), Some((PrefixChange::SystemPrompt, 1)));
    assert_eq!(next(|body| list(body, "tools").reverse()), Some((PrefixChange::ToolOrder, 0)));
    assert_eq!(next(|body| list(body, "tools").truncate(1)), Some((PrefixChange::Tools, 0)));
    assert_eq!(next(|body| body["reasoning_effort"] = "low".into()), Some((PrefixChange::Settings, 0)));
    assert_eq!(next(|body| body["messages"][3]["content"] = "[trimmed]".into()), Some((PrefixChange::Message, 4)));
    assert_eq!(
        next(|body| body["messages"][7]["content"] = "without its context".into()),
        Some((PrefixChange::Message, 8))
    );
    assert_eq!(next(|body| _ = list(body, "messages").drain(1..3)), Some((PrefixChange::Compaction, 2)));
    let far = second(&chat(1, 701), chat(1, 703), |body| body["messages"][690]["content"] = "[trimmed]".into());
    assert_eq!(far, Some((PrefixChange::Message, 691)));
}

#[test]
fn other_chats_retries_branches_and_subagents_change_nothing() {
    let after = |body, edit: fn(&mut Value)| second(&chat(1, 7), body, edit);
    assert_eq!([1, 3, 9].map(|messages| after(chat(2, messages), |_| {})), [None; 3], "also subagents, and summaries");
    assert_eq!([1, 5, 7, 13].map(|messages| after(chat(1, messages), |_| {})), [None; 4]);
    assert_eq!(after(chat(1, 7), |body| body["messages"][7]["content"] = "rather this".into()), None);
    assert_eq!(after(chat(2, 3), |body| body["messages"][0]["content"] = text(9, 5_000).into()), None);
}

#[test]
fn a_rewritten_message_is_new_and_only_those_after_it_are_lost() {
    let turns = Turns::default();
    send(&turns, &chat(1, 7).to_string());
    let mut next = chat(1, 9);
    next["messages"][5]["content"] = text(9, 50_000).into();
    assert_eq!(send(&turns, &next.to_string()).changed.unwrap().bytes.len(), 3 * 416);
}

#[test]
fn single_questions_lose_what_follows_a_clock_or_reordered_keys() {
    let turns = Turns::default();
    send(&turns, &chat(1, 1).to_string());
    let reordered = chat(2, 1).to_string().replace(r#""a":1,"b":2"#, r#""b":2,"a":1"#);
    assert_eq!(send(&turns, &reordered).changed.unwrap().change, PrefixChange::SchemaOrder);
    let changed = send(&turns, &chat(3, 1).to_string().replace("9:59", "10:00")).changed.unwrap();
    assert_eq!((changed.change, changed.bytes.len()), (PrefixChange::SystemPrompt, 3_840));
}
