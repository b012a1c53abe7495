//! Tests with an engine whose tokens are the bytes of the texts, and whose template the router does not know.

use serde_json::{Value, json};
use weft_types::{BlockHash, BlockHasher, EnginePrompt};

use super::*;
use crate::scan::Scan;

const KEY: u64 = 5;

/// Which reasoning a template prints.
#[derive(Clone, Copy, Debug)]
enum Prints {
    All,
    None,
    SinceUser,
}

struct World {
    conversations: Conversations,
    prints: Prints,
    seed: u64,
    /// All that routers were told by the node.
    log: Vec<Conversation>,
}

fn message(role: &str, word: &str, count: usize) -> Value {
    json!({"role": role, "content": format!("{word} ").repeat(count)})
}

fn blocks_of(text: &str) -> Vec<BlockHash> {
    BlockHasher::new(&ModelKey::default()).prefix(&text.bytes().map(u32::from).collect::<Vec<_>>())
}

impl World {
    fn new(prints: Prints) -> Self {
        Self { conversations: Conversations::new(1 << 20, &Registry::new()), prints, seed: 1, log: Vec::new() }
    }

    fn render(&self, messages: &[Value]) -> String {
        let last_user = messages.iter().rposition(|one| one["role"] == "user").unwrap();
        let print = |(at, one): (usize, &Value)| {
            let has_reasoning =
                matches!(self.prints, Prints::All) || matches!(self.prints, Prints::SinceUser if at > last_user);
            let reasoning = one["reasoning"].as_str().filter(|_| has_reasoning).unwrap_or_default();
            format!("<{}>{reasoning}{}", one["role"].as_str().unwrap(), one["content"].as_str().unwrap())
        };
        "a preamble that only the template has. ".repeat(9)
            + &messages.iter().enumerate().map(print).collect::<String>()
            + "<assistant>"
    }

    /// Sends a request, and appends the response. Returns the numbers of blocks that the router expected to be cached,
    /// and of those that were.
    fn ask(&mut self, messages: &mut Vec<Value>) -> (usize, usize) {
        let body = json!({"messages": messages}).to_string();
        let outline = Outline::of(self.seed, &Scan::parse(body.as_bytes()).unwrap());
        let recalled = self.conversations.recall(KEY, &outline, false);
        let text = self.render(messages);
        let prompt = EnginePrompt { tokens: text.len() as u32, is_stored: true, blocks: blocks_of(&text) };
        let common = |one: &Conversation| one.blocks.iter().zip(&prompt.blocks).take_while(|(a, b)| a == b).count();
        let cached = self.log.iter().map(common).max().unwrap_or(0);
        let mut response = message("assistant", &format!("r{}", self.log.len()), 70);
        response["reasoning"] = "think ".repeat(60).into();
        let generated = [&response["reasoning"], &response["content"]].map(|text| text.as_str().unwrap()).concat();
        let described = describe(KEY, &outline, &prompt, recalled.as_ref()).unwrap();
        let ended = Conversation { blocks: blocks_of(&(text + &generated)), ..described };
        self.log.push(ended.clone());
        self.conversations.add_ended(ended, NodeNumber::default());
        messages.push(response);
        (recalled.map_or(0, |recalled| recalled.blocks().len()), cached)
    }

    /// An agent that calls two tools for each of three tasks. Returns the turns after the first that were mispredicted.
    fn work(&mut self, name: &str) -> usize {
        let mut messages = Vec::new();
        let mut wrong = 0;
        for (turn, role) in ["user", "tool", "tool"].repeat(3).into_iter().enumerate() {
            messages.push(message(role, &format!("{name}{turn}"), 90));
            let (expected, cached) = self.ask(&mut messages);
            wrong += usize::from(turn > 0 && expected.abs_diff(cached) > 1);
        }
        wrong
    }
}

#[test]
fn what_a_template_does_with_reasoning_is_learnt_from_one_turn_of_each_kind() {
    for (prints, at_first) in [(Prints::All, 0), (Prints::None, 2), (Prints::SinceUser, 1)] {
        let mut world = World::new(prints);
        assert_eq!([world.work("a"), world.work("b")], [at_first, 0], "{prints:?}");
        let kept = world.conversations.state.lock().table.snapshot().0;
        let known: Vec<_> = kept.iter().flat_map(|record| record.conversation().blocks).collect();
        assert!(world.log.iter().flat_map(|turn| &turn.blocks).all(|block| known.contains(block)));
        assert!(at_first > 0 || kept.len() == 2, "only the last turns are needed for that");
    }
}

#[test]
fn another_router_learns_the_same_from_the_node() {
    let mut world = World::new(Prints::SinceUser);
    world.work("a");
    world.conversations = Conversations::new(1 << 20, &Registry::new());
    for conversation in &world.log {
        world.conversations.add_ended(conversation.clone(), NodeNumber::default());
    }
    assert_eq!(world.work("b"), 0);
}

#[test]
fn the_blocks_of_a_shared_system_prompt_are_estimated_once_and_then_known() {
    let mut world = World::new(Prints::All);
    let mut begin = |word| world.ask(&mut vec![message("system", "rules", 500), message("user", word, 900)]);
    assert_eq!(begin("a"), (0, 0));
    let (estimated, cached) = begin("b");
    assert!(cached == 52 && (44..52).contains(&estimated), "{estimated} of {cached}");
    assert_eq!(begin("c"), (cached, cached));
}

#[test]
fn chats_that_differ_only_in_their_last_words_are_told_apart() {
    let mut world = World::new(Prints::All);
    let mut chats = ["a", "b"].map(|word| vec![message("system", "rules", 500), message("user", word, 1)]);
    for turn in 0..2 {
        for chat in &mut chats {
            let (expected, cached) = world.ask(chat);
            assert!(turn == 0 || expected == cached, "{expected} of {cached}");
            chat.push(message("user", "more", 1));
        }
    }
}

#[test]
fn a_request_that_is_sent_again_has_the_blocks_of_its_prompt() {
    let mut world = World::new(Prints::All);
    let chat = vec![message("user", "word", 500)];
    world.ask(&mut chat.clone());
    assert_eq!(world.ask(&mut chat.clone()), (44, 44));
}

#[test]
fn a_completion_that_grows_continues_the_last_one() {
    let conversations = Conversations::new(1 << 20, &Registry::new());
    let outline = |words: usize| {
        let body = json!({"prompt": "word ".repeat(words)}).to_string();
        Outline::of(1, &Scan::parse(body.as_bytes()).unwrap())
    };
    let prompt = EnginePrompt { tokens: 2500, is_stored: true, blocks: blocks_of(&"word ".repeat(500)) };
    let blocks = blocks_of(&"word ".repeat(600));
    conversations.add_ended(
        Conversation { blocks, ..describe(KEY, &outline(500), &prompt, None).unwrap() },
        NodeNumber::default(),
    );
    assert_eq!(conversations.recall(KEY, &outline(700), true).unwrap().blocks().len(), 46);
    assert!(!conversations.recall(KEY, &outline(300), true).unwrap().is_continued());
    assert!(conversations.recall(KEY + 1, &outline(700), true).is_none(), "blocks of other weights");
}

#[test]
fn no_tenant_finds_the_conversation_of_another() {
    let mut world = World::new(Prints::All);
    let chat = vec![message("user", "secret", 500)];
    world.ask(&mut chat.clone());
    world.seed = 2;
    assert_eq!(world.ask(&mut chat.clone()).0, 0);
}

#[test]
fn the_oldest_conversations_make_room_and_leave_cues() {
    let mut world = World::new(Prints::All);
    world.conversations = Conversations::new(20_000, &Registry::new());
    let chat = |number: usize| vec![message("user", &format!("w{number:03}"), 500)];
    for number in 0..100 {
        world.ask(&mut chat(number));
    }
    let cued = |mut messages: Vec<Value>| {
        messages.extend([message("assistant", "yes", 1), message("user", "more", 1)]);
        let outline = outline(&json!({"messages": messages}));
        let recalled = world.conversations.recall(KEY, &outline, false);
        (recalled.is_some(), world.conversations.cue(KEY, &outline, recalled.as_ref()).map(|(_, request)| request.end))
    };
    assert_eq!(
        [0, 99, 100].map(|number| cued(chat(number))),
        [(false, Some(world.log[0].end)), (true, None), (false, None)]
    );
    assert!(world.conversations.metrics.bytes.get() <= 20_000);
}

fn outline(body: &Value) -> Outline {
    Outline::of(1, &Scan::parse(body.to_string().as_bytes()).unwrap())
}

#[test]
fn one_wrong_estimate_shows_whether_a_template_begins_with_tools_or_the_system_prompt() {
    for order in [Order::SystemFirst, Order::ToolsFirst] {
        let conversations = Conversations::new(1 << 20, &Registry::new());
        let mut cached = Vec::new();
        let mut wrong = 0;
        for pair in ["aA", "aB", "bA", "cA", "aC", "bD", "dB", "cE", "aA", "bC"] {
            let [system, tool] = [&pair[..1], &pair[1..]].map(|letter| letter.repeat(3_000));
            let outline =
                outline(&json!({"system": system, "tools": [{"name": tool}], "messages": [message("user", "hi", 1)]}));
            let text = if order == Order::SystemFirst { system + &tool } else { tool + &system };
            let prompt = EnginePrompt { tokens: 6_000, is_stored: true, blocks: blocks_of(&text) };
            let recalled = conversations.recollect(KEY, &outline, false);
            let hit = prompt.blocks.iter().filter(|block| cached.contains(*block)).count();
            let right = recalled::common_blocks(recalled.blocks(), &prompt.blocks);
            wrong += usize::from(hit.max(recalled.blocks().len()) > right + 4);
            if let Some(shown) = recalled.shown_order(&prompt) {
                assert_eq!(shown, order);
                conversations.learn_order(KEY, shown);
            }
            let whole = describe(KEY, &outline, &prompt, recalled.whole.as_ref()).unwrap();
            let whole = Conversation { blocks: prompt.blocks.clone(), ..whole };
            for conversation in recalled.describe_system(KEY, &outline, &prompt).into_iter().chain([whole]) {
                conversations.add(conversation, NodeNumber::default());
            }
            cached.extend(prompt.blocks);
        }
        assert!(wrong <= 1, "{order:?}: {wrong}");
    }
}

#[test]
fn what_a_template_prints_besides_messages_tells_prompts_apart() {
    let with = |mut body: Value| {
        body["messages"] = json!([message("system", "rules", 500), message("user", "word", 500)]);
        outline(&body).fingerprints
    };
    let plain = with(json!({"reasoning_effort": null, "documents": null, "previous_response_id": null}));
    let common = |body| with(body).common_tokens(&plain);
    assert_eq!(common(json!({"chat_template_kwargs": {"enable_thinking": false}})), plain.tokens());
    assert_eq!(common(json!({"documents": [{"text": "a manual"}]})), 704, "the system prompt");
    assert_eq!(
        [common(json!({"reasoning_effort": "high"})), common(json!({"previous_response_id": "resp_1"}))],
        [0, 0]
    );
    assert_eq!(with(json!({"reasoning": {"effort": "high"}})), with(json!({"reasoning_effort": "high"})));
}
