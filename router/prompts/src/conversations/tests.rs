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
        self.conversations.add_ended(ended);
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
        assert_eq!(world.conversations.table.lock().by_id.len(), 2, "only the last turns are kept");
    }
}

#[test]
fn another_router_learns_the_same_from_the_node() {
    let mut world = World::new(Prints::SinceUser);
    world.work("a");
    world.conversations = Conversations::new(1 << 20, &Registry::new());
    for conversation in &world.log {
        world.conversations.add_ended(conversation.clone());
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
    conversations.add_ended(Conversation { blocks, ..describe(KEY, &outline(500), &prompt, None).unwrap() });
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
fn the_oldest_conversations_make_room_and_leave_nothing_behind() {
    let mut world = World::new(Prints::All);
    world.conversations = Conversations::new(20_000, &Registry::new());
    let chat = |number: usize| vec![message("user", &format!("w{number:03}"), 500)];
    for number in 0..100 {
        world.ask(&mut chat(number));
    }
    assert!(world.ask(&mut chat(99)).0 > 0 && world.ask(&mut chat(0)).0 == 0);
    let table = world.conversations.table.lock();
    assert!(table.bytes <= 20_000 && table.by_chunk.values().all(|id| table.by_id.contains_key(id)));
    assert_eq!(world.conversations.metrics.evicted.get() as usize, 101 - table.by_id.len());
}
