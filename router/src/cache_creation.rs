//! Tells a client what is kept of its prompt because it asked for it: in a header, and in the `usage` of Anthropic's API.
//!
//! That API divides a prompt into tokens that were read from the cache, tokens that were written to it, by the time that
//! they are kept for, and the rest. Engines report what they read. What is written follows from what the node keeps.

use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;
use serde_json::{Map, Value, json};
use weft_prompts::promise::{Promise, PromisedPart};

const HOUR: Duration = Duration::from_secs(3600);

/// What is kept of a prompt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CacheCreation {
    /// Leading tokens that are kept, each with the time, the longest time first.
    parts: Vec<(Duration, u32)>,
    /// Tokens that the engine is expected to find in a cache.
    expected_hit_tokens: u32,
}

impl CacheCreation {
    pub(crate) fn new(promise: &Promise, expected_hit_tokens: u32) -> Self {
        let parts = promise.parts.iter().zip(&promise.answer.kept);
        let parts = parts.map(|(part, blocks)| (part.for_at_least, promise.tokens(*blocks as usize)));
        Self { parts: parts.collect(), expected_hit_tokens }
    }

    /// Adds it to the `usage` in a part of an answer; `None`: there is none in it, or not all of it.
    pub(crate) fn added_to(&self, answer: &[u8]) -> Option<Bytes> {
        const NAME: &[u8] = br#""usage":"#;
        let start = memmem::find(answer, NAME)? + NAME.len();
        let mut values = serde_json::Deserializer::from_slice(&answer[start..]).into_iter::<Map<String, Value>>();
        let mut usage = values.next()?.ok()?;
        let end = start + values.byte_offset();
        self.divide(&mut usage)?;
        let usage = Value::from(usage).to_string();
        Some([&answer[..start], usage.as_bytes(), &answer[end..]].concat().into())
    }

    fn divide(&self, usage: &mut Map<String, Value>) -> Option<()> {
        const READ: &str = "cache_read_input_tokens";
        const WRITTEN: &str = "cache_creation_input_tokens";
        const REST: &str = "input_tokens";
        let count = |usage: &Map<String, Value>, name: &str| usage.get(name).and_then(Value::as_u64);
        let read = match count(usage, READ) {
            Some(read) => read,
            // SGLang leaves it out if it is 0, and vLLM without `--enable-prompt-tokens-details`.
            None if self.expected_hit_tokens == 0 => 0,
            None => return None,
        };
        let all = read + count(usage, REST)? + count(usage, WRITTEN).unwrap_or(0);
        let mut covered = read;
        let mut written = [0; 2];
        for (time, tokens) in &self.parts {
            let end = u64::from(*tokens).min(all);
            written[usize::from(*time >= HOUR)] += end.saturating_sub(covered);
            covered = covered.max(end);
        }
        usage.insert(READ.to_owned(), json!(read));
        usage.insert(WRITTEN.to_owned(), json!(covered - read));
        usage.insert(REST.to_owned(), json!(all - covered));
        let [minutes, hour] = written;
        let by_time = json!({"ephemeral_5m_input_tokens": minutes, "ephemeral_1h_input_tokens": hour});
        usage.insert("cache_creation".to_owned(), by_time);
        Some(())
    }
}

/// Value of the header `x-weft-kept`.
pub(crate) fn header(promise: &Promise) -> String {
    let promised = &promise.answer;
    let part = |(part, kept): (&PromisedPart, &u32)| {
        let [kept, asked] = [*kept as usize, part.blocks].map(|blocks| promise.tokens(blocks));
        format!("{kept} of {asked} tokens for {} s", part.for_at_least.as_secs())
    };
    let parts: Vec<_> = promise.parts.iter().zip(&promised.kept).map(part).collect();
    let is_refused =
        promise.parts.iter().zip(&promised.kept).any(|(part, kept)| (*kept as usize) < *part.usable.start());
    let lacks_tail = promise.parts.iter().any(|part| *part.usable.start() < part.blocks);
    let why = if !is_refused && lacks_tail {
        "; this model can only continue where a prompt has ended or branched".to_owned()
    } else if !is_refused {
        String::new()
    } else if promised.promised >= promised.budget {
        format!("; the budget of {} blocks is spent", promised.budget)
    } else if promised.lacks_blocks {
        "; the engine has not stored the rest yet".to_owned()
    } else {
        "; the node has no more room".to_owned()
    };
    format!("{}{why}", parts.join(", "))
}

#[cfg(test)]
mod tests {
    use weft_prompts::promise::Promised;
    use weft_types::BlockSize;

    use super::*;

    fn promise(parts: &[(usize, u64, u32)], promised: u32) -> Promise {
        let part = |(blocks, seconds, _): &(usize, u64, u32)| PromisedPart {
            blocks: *blocks,
            usable: *blocks..=*blocks,
            for_at_least: Duration::from_secs(*seconds),
        };
        let kept = parts.iter().map(|(_, _, kept)| *kept).collect();
        let answer = Promised { kept, lacks_blocks: false, promised, budget: 100 };
        Promise {
            parts: parts.iter().map(part).collect(),
            block_size: BlockSize::DEFAULT,
            hit_tokens_max: u32::MAX,
            answer,
        }
    }

    fn usage(parts: &[(usize, u64, u32)], expected: u32, usage: &str) -> Option<Value> {
        let creation = CacheCreation::new(&promise(parts, 1), expected);
        let event = format!("event: message_start\ndata: {{\"message\":{{\"usage\":{usage},\"id\":\"1\"}}}}\n\n");
        let added = creation.added_to(event.as_bytes())?;
        let text = std::str::from_utf8(&added).unwrap();
        let data = text.strip_prefix("event: message_start\ndata: ").unwrap();
        Some(serde_json::from_str::<Value>(data).unwrap()["message"]["usage"].clone())
    }

    #[test]
    fn a_prompt_is_divided_into_what_was_read_written_and_neither() {
        let by =
            |minutes: u64, hour: u64| json!({"ephemeral_5m_input_tokens": minutes, "ephemeral_1h_input_tokens": hour});
        let parts = [(4, 3600, 4), (10, 300, 10)];
        assert_eq!(
            usage(&parts, 0, r#"{"input_tokens":700,"output_tokens":0}"#).unwrap(),
            json!({"input_tokens": 60, "cache_read_input_tokens": 0, "cache_creation_input_tokens": 640,
                "output_tokens": 0, "cache_creation": by(384, 256)})
        );
        let vllm =
            r#"{"input_tokens":0,"output_tokens":3,"cache_read_input_tokens":128,"cache_creation_input_tokens":572}"#;
        let divided = usage(&parts, 128, vllm).unwrap();
        assert_eq!(divided["cache_creation"], by(384, 128));
        assert_eq!([&divided["input_tokens"], &divided["cache_creation_input_tokens"]], [60, 512]);
        let refused = usage(&[(4, 3600, 0)], 0, r#"{"input_tokens":700}"#).unwrap();
        assert_eq!((&refused["input_tokens"], &refused["cache_creation"]), (&json!(700), &by(0, 0)));
    }

    #[test]
    fn nothing_is_changed_if_it_is_not_known_what_was_read() {
        let parts = [(4, 300, 4)];
        assert_eq!(usage(&parts, 256, r#"{"input_tokens":700}"#), None);
        assert_eq!(usage(&parts, 0, r#"{"output_tokens":7}"#), None, "only the first event has the prompt");
        let creation = CacheCreation::new(&promise(&parts, 1), 0);
        for part in [r#"{"usage":{"input_tokens":7"#, r#"{"text":"\"usage\":{}"}"#, "data: {}"] {
            assert_eq!(creation.added_to(part.as_bytes()), None, "{part}");
        }
    }

    #[test]
    fn the_header_says_what_was_refused_and_why() {
        let says = |parts: &[(usize, u64, u32)], promised| header(&promise(parts, promised));
        assert_eq!(says(&[(2, 3600, 2), (4, 300, 4)], 4), "128 of 128 tokens for 3600 s, 256 of 256 tokens for 300 s");
        assert_eq!(says(&[(4, 300, 1)], 100), "64 of 256 tokens for 300 s; the budget of 100 blocks is spent");
        assert_eq!(says(&[(4, 300, 1)], 50), "64 of 256 tokens for 300 s; the node has no more room");
        let mut unstored = promise(&[(4, 300, 1)], 50);
        unstored.answer.lacks_blocks = true;
        assert_eq!(header(&unstored), "64 of 256 tokens for 300 s; the engine has not stored the rest yet");
    }
}
