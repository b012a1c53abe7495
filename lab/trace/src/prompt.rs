//! Makes blocks of a logged prompt. The router's own code reads its tools, system prompt and messages.

use hashbrown::HashMap;
use serde_json::Value;
use weft_prompts::content::{self, BYTES_A_TOKEN, Digest, Order, Role, Visitor};
use weft_prompts::scan::Scan;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Tokens in a block that is made from a prompt: as many as in weft's own.
pub(crate) const BLOCK_TOKENS: u32 = 64;
/// Bytes of text that have one fingerprint.
const CHUNK_BYTES: usize = BLOCK_TOKENS as usize * BYTES_A_TOKEN;
/// Most bytes that stand in for files and for text that a log has cut out: more than any context holds.
const FILLED_MAX: usize = 16 << 20;
/// Chunks in each of the two generations of [`Positions`]: 140 MB together.
const POSITIONS_MAX: usize = 3_500_000;
/// LiteLLM cuts out the middle of long texts, and writes this in front of the number of missing characters.
const TRUNCATED: &str = "litellm_truncated skipped ";
/// Words of the placeholders that logs have instead of a text.
const PLACEHOLDERS: [&str; 7] = ["redacted", "masked", "omitted", "hidden", "removed", "scrubbed", "***"];

/// A prompt, of which only fingerprints are kept.
#[derive(Debug)]
pub(crate) struct Prompt {
    /// A token id counts as [`BYTES_A_TOKEN`].
    bytes: usize,
    /// One for each full chunk, which stands for everything before it, too.
    chunks: Vec<u64>,
    /// That of all of it.
    fingerprint: u64,
    is_tokenised: bool,
}

/// What a conversation says.
#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    has_text: bool,
    has_placeholder: bool,
}

impl Prompt {
    /// `None` if the log has a placeholder instead, or nothing. `members`: others of the request's body, by name.
    pub(crate) fn of(members: &[(&str, Option<&Value>)], order: Order, prompt: &Value) -> Option<Self> {
        let mut content = Content::default();
        // The input of a function, as Langfuse logs it: its beginning may be that of other prompts.
        let as_text = (prompt.is_object() && prompt.get("role").is_none()).then(|| Value::from(prompt.to_string()));
        let prompt = as_text.as_ref().unwrap_or(prompt);
        let is_tokenised = prompt.get(0).is_some_and(Value::is_u64);
        let name = if prompt.get(0).is_some_and(Value::is_object) { "messages" } else { "prompt" };
        let mut body = format!("{{\"{name}\":{prompt}");
        for (name, value) in members {
            body.extend(value.map(|value| format!(",\"{name}\":{value}")));
        }
        body.push('}');
        content::read(&Scan::parse(body.as_bytes()).ok()?, order, &mut content);
        let mut last = 0;
        let chunks = content.bytes.as_chunks::<CHUNK_BYTES>().0.iter().map(|chunk| {
            last = xxh3_64_with_seed(chunk, last);
            last
        });
        let chunks: Vec<_> = chunks.collect();
        let fingerprint = xxh3_64_with_seed(&content.bytes[chunks.len() * CHUNK_BYTES..], last);
        let is_there = !content.bytes.is_empty() && (content.has_text || !content.has_placeholder);
        is_there.then_some(Self { bytes: content.bytes.len(), chunks, fingerprint, is_tokenised })
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn tokens(&self) -> u32 {
        u32::try_from(self.bytes.div_ceil(BYTES_A_TOKEN)).unwrap_or(u32::MAX)
    }

    /// Whether it can be a prompt of so many tokens, rather than its first words. A template adds some tokens.
    pub(crate) fn can_have(&self, tokens: u32) -> bool {
        tokens as usize <= self.bytes + BLOCK_TOKENS as usize
    }
}

impl Content {
    fn fill(&mut self, bytes: usize) {
        let room = FILLED_MAX.saturating_sub(self.bytes.len());
        self.bytes.resize(self.bytes.len() + bytes.min(room), 0);
    }
}

impl Visitor for Content {
    fn role(&mut self, role: Role) {
        self.bytes.push(role as u8);
    }

    fn text(&mut self, text: &[u8]) {
        let words = std::str::from_utf8(text).unwrap_or_default();
        let is_placeholder = words.len() <= 40 && PLACEHOLDERS.iter().any(|word| words.to_lowercase().contains(word));
        self.has_placeholder |= is_placeholder;
        self.has_text |= !is_placeholder;
        self.bytes.extend(text);
        if let Some((_, rest)) = words.split_once(TRUNCATED) {
            self.fill(rest.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0));
        }
    }

    fn digest(&mut self, digest: Digest) {
        self.bytes.extend(digest.hash.to_le_bytes());
        self.fill(digest.bytes.saturating_sub(size_of::<u64>()));
    }
}

/// At which token each chunk of text ends. A log has the tokens of whole prompts only, and texts differ in their bytes
/// a token: so the tokens that a prompt adds are spread over the text that it adds, and equal text keeps its position.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    recent: HashMap<u64, u32>,
    older: HashMap<u64, u32>,
}

impl Positions {
    /// The blocks of a prompt that has so many tokens, if the log says so.
    pub(crate) fn blocks(&mut self, prompt: Prompt, tokens: Option<u32>) -> Vec<u64> {
        if prompt.is_tokenised || tokens.is_none() && self.recent.is_empty() {
            return prompt.chunks;
        }
        if self.recent.len() >= POSITIONS_MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        let mut blocks = Vec::new();
        let mut end = 0;
        for (number, chunk) in prompt.chunks.iter().enumerate() {
            let new = || {
                let left = (prompt.bytes - number * CHUNK_BYTES) as u64;
                let share = |tokens: u32| u64::from(tokens.saturating_sub(end)) * CHUNK_BYTES as u64 / left;
                end + tokens.map_or(BLOCK_TOKENS, |tokens| share(tokens).min(CHUNK_BYTES as u64) as u32)
            };
            end = *self.recent.entry(*chunk).or_insert_with(|| self.older.get(chunk).copied().unwrap_or_else(new));
            let full = (end.min(tokens.unwrap_or(end)) / BLOCK_TOKENS) as usize;
            blocks.extend((blocks.len()..full).map(|block| chunk.wrapping_add(block as u64)));
        }
        blocks
    }
}

/// Tokens of a response, by its text or its ids.
pub(crate) fn output_tokens(output: &Value) -> u32 {
    fn bytes(value: &Value) -> usize {
        const SAID: [&str; 8] =
            ["message", "content", "text", "tool_calls", "function", "arguments", "reasoning_content", "thinking"];
        match value {
            Value::String(text) => text.len(),
            Value::Number(_) => BYTES_A_TOKEN,
            Value::Array(list) => list.iter().map(bytes).sum(),
            value => SAID.iter().filter_map(|name| value.get(name)).map(bytes).sum(),
        }
    }
    u32::try_from(bytes(output).div_ceil(BYTES_A_TOKEN)).unwrap_or(u32::MAX)
}

/// Whether a response calls a tool, in any of the APIs.
pub(crate) fn calls_tool(output: &Value) -> bool {
    let is = |name: &str, words: &[&str]| output[name].as_str().is_some_and(|word| words.contains(&word));
    match output {
        Value::Array(list) => list.iter().any(calls_tool),
        _ => {
            is("finish_reason", &["tool_calls"])
                || is("type", &["function_call", "tool_use"])
                || output["tool_calls"].get(0).is_some()
        }
    }
}
