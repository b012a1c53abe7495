//! Chats that grow turn by turn, as complete requests.
//!
//! Every conversation begins with one of a few system prompts, and each turn repeats everything before it. When all
//! requests have been sent, they are sent again with some words replaced, so that only what real chats share occurs
//! twice.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Placeholder for words that are different in each pass and conversation.
const NONCE: &str = "NNNNNNNN";
/// Bytes per token, as in English text.
const BYTES_A_TOKEN: usize = 4;
/// What separates words in prose and code, besides spaces. Escaped for JSON.
const MARKS: [&str; 16] =
    [", ", ". ", ": ", "; ", "(", ")", " = ", "_", "-", "/", " { ", "\\n", "\\n\\n", "\\n    ", "\\\"", "'"];

/// What the chats look like.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) conversations: u32,
    /// Tokens of a system prompt, of which there are [`Shape::SYSTEMS`].
    pub(super) system_tokens: usize,
    /// Tokens of a turn, on average.
    pub(super) turn_tokens: usize,
    /// Turns of a conversation, at most.
    pub(super) turns: usize,
    /// Whether system prompts, too, have words that are different each time, so that no tokenizer has read them before.
    pub(super) is_cold: bool,
    /// Events of a streamed answer; `None`: an answer in one piece.
    pub(super) events: Option<usize>,
    /// Milliseconds between these events; 0: they come as fast as they are read.
    pub(super) pause_ms: u64,
}

impl Shape {
    const SYSTEMS: usize = 16;

    /// Bodies of 16 kB on average.
    pub(super) const CHAT: Self = Self {
        conversations: 200,
        system_tokens: 1000,
        turn_tokens: 800,
        turns: 10,
        is_cold: false,
        events: None,
        pause_ms: 0,
    };
    /// Bodies of one line.
    pub(super) const LINE: Self = Self { conversations: 64, system_tokens: 4, turn_tokens: 20, turns: 1, ..Self::CHAT };
    /// A system prompt of some 100,000 tokens, which earlier requests had too.
    pub(super) const LONG: Self = Self { conversations: 4, system_tokens: 100_000, turns: 4, ..Self::CHAT };
    /// A system prompt of the same length, which no earlier request had.
    pub(super) const COLD: Self = Self { turns: 1, is_cold: true, ..Self::LONG };
}

/// Requests in the order in which they are sent.
pub(super) struct Chats(Vec<Turn>);

struct Turn {
    conversation: u32,
    request: Vec<u8>,
    nonces: Vec<usize>,
}

impl Chats {
    pub(super) fn new(shape: Shape) -> Self {
        let mut dice = StdRng::seed_from_u64(1);
        let words: Vec<String> = (0..50_000).map(|_| word(&mut dice)).collect();
        let systems: Vec<_> = (0..Shape::SYSTEMS.min(shape.conversations as usize))
            .map(|_| text(&mut dice, &words, shape.system_tokens, shape.is_cold))
            .collect();
        let mut rounds: Vec<Vec<Turn>> = Vec::new();
        for conversation in 0..shape.conversations {
            let system = systems.choose(&mut dice).map_or("", String::as_str);
            let mut messages = format!(r#"{{"role":"system","content":"{system}"}}"#);
            for round in 0..shape.turns - conversation as usize % shape.turns {
                let tokens = shape.turn_tokens / 2 + dice.random_range(0..shape.turn_tokens);
                let asked = text(&mut dice, &words, tokens * 2 / 3, true);
                messages.push_str(&format!(r#",{{"role":"user","content":"{asked}"}}"#));
                let turn = Turn::new(conversation, &messages, shape);
                if rounds.len() == round {
                    rounds.push(Vec::new());
                }
                rounds[round].push(turn);
                let answered = text(&mut dice, &words, tokens / 3, true);
                messages.push_str(&format!(r#",{{"role":"assistant","content":"{answered}"}}"#));
            }
        }
        Self(rounds.into_iter().flatten().collect())
    }

    /// Writes request `number` into `request`.
    pub(super) fn write(&self, number: u64, request: &mut Vec<u8>) {
        let turns = self.0.len() as u64;
        let turn = &self.0[usize::try_from(number % turns).unwrap_or(0)];
        request.clear();
        request.extend_from_slice(&turn.request);
        // The same seed for all turns of a conversation, because the later ones repeat these words.
        let mut dice = StdRng::seed_from_u64(((number / turns) << 32) | u64::from(turn.conversation));
        for at in &turn.nonces {
            request[*at..*at + NONCE.len()].fill_with(|| dice.random_range(b'a'..=b'z'));
        }
    }

    pub(super) fn mean_bytes(&self) -> usize {
        self.0.iter().map(|turn| turn.request.len()).sum::<usize>() / self.0.len().max(1)
    }
}

impl Turn {
    fn new(conversation: u32, messages: &str, shape: Shape) -> Self {
        let answer = match shape.events {
            Some(events) => format!(r#""stream":true,"max_tokens":{events},"pause_ms":{}"#, shape.pause_ms),
            // One token: Dynamo turns tokens into text itself, so more of them would cost it CPU time.
            None => r#""stream":false,"max_tokens":1"#.to_owned(),
        };
        let body = format!(r#"{{"model":"bench","messages":[{messages}],"temperature":0.7,{answer}}}"#);
        let head =
            "POST /v1/chat/completions HTTP/1.1\r\nhost: bench\r\ncontent-type: application/json\r\ncontent-length:";
        let request = format!("{head} {}\r\n\r\n{body}", body.len());
        let nonces = request.match_indices(NONCE).map(|(at, _)| at).collect();
        Self { conversation, request: request.into_bytes(), nonces }
    }
}

fn word(dice: &mut StdRng) -> String {
    const SYLLABLES: [&str; 20] = [
        "ta", "re", "in", "con", "de", "mo", "ly", "st", "er", "al", "pro", "ti", "on", "ba", "ke", "su", "ra", "ne",
        "vi", "or",
    ];
    (0..dice.random_range(1..=4)).filter_map(|_| SYLLABLES.choose(dice)).copied().collect()
}

/// Random words, common ones more often, with numbers and punctuation. If it `is_new`, its first word and one in 16 are
/// placeholders.
fn text(dice: &mut StdRng, words: &[String], tokens: usize, is_new: bool) -> String {
    let mut text = String::with_capacity(tokens * BYTES_A_TOKEN + 32);
    while text.len() < tokens * BYTES_A_TOKEN {
        let kind = if text.is_empty() { 0 } else { dice.random_range(0..16) };
        match kind {
            0 if is_new => text.push_str(NONCE),
            1 => text.push_str(&dice.random_range(0..100_000_u32).to_string()),
            _ => {
                let at = (words.len() as f64).powf(dice.random::<f64>()) as usize;
                text.push_str(&words[at.min(words.len()) - 1]);
            }
        }
        let mark = if dice.random_ratio(1, 4) { MARKS.choose(dice) } else { None };
        text.push_str(mark.copied().unwrap_or(" "));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn messages(chats: &Chats, number: u64) -> String {
        let mut request = Vec::new();
        chats.write(number, &mut request);
        let text = String::from_utf8(request).unwrap();
        text.split_once("messages\":[").unwrap().1.split_once("],\"temp").unwrap().0.to_owned()
    }

    #[test]
    fn a_turn_repeats_the_turns_before_it_and_a_pass_repeats_only_system_prompts() {
        let chats = Chats::new(Shape { conversations: 1, turns: 3, ..Shape::CHAT });
        for turn in 1..3 {
            assert!(messages(&chats, turn).starts_with(&messages(&chats, turn - 1)));
        }
        let first = messages(&chats, 2);
        let second = messages(&chats, 5);
        let pairs = first.split("},{").zip(second.split("},{"));
        let repeated: Vec<_> = pairs.map(|(one, other)| one == other).collect();
        assert_eq!(repeated, [true, false, false, false, false, false]);
    }

    #[test]
    fn bodies_have_16_kb_and_are_json() {
        let chats = Chats::new(Shape::CHAT);
        assert!((15_500..17_000).contains(&chats.mean_bytes()), "{}", chats.mean_bytes());
        serde_json::from_str::<serde_json::Value>(&format!("[{}]", messages(&chats, 0))).unwrap();
    }

    #[test]
    fn no_system_prompt_of_a_cold_load_comes_twice() {
        let different = |shape| {
            let chats = Chats::new(Shape { system_tokens: 20, ..shape });
            let system = |number| messages(&chats, number).split_once("},{").unwrap().0.to_owned();
            (0..12).map(system).collect::<BTreeSet<_>>().len()
        };
        assert_eq!(different(Shape::COLD), 12);
        assert!(different(Shape::LONG) <= 4, "others do");
    }
}
