//! Tokens that a request took, read from its response while that passes.
//!
//! Responses are not parsed: each piece is searched for the names of members. A name in plain quotes cannot be a text
//! of the model, since inside a JSON string its quotes would be escaped.
//!
//! The engine's own [`Counts`] are final, wherever in the response they stand. A stream has them only at its end, if at
//! all: until then, an [`OutputEstimate`] stands for them. Streams whose clients do not ask for them have them because the
//! router does ([`request`]), and takes them out again ([`UsageFilter`]).

mod counts;
mod error_event;
mod estimate;
mod filter;
mod last_event;
pub(crate) mod request;

use std::ops::Range;

use memchr::{memchr_iter, memchr3, memrchr3};

use self::counts::Counts;
pub(crate) use self::counts::Usage;
use self::estimate::OutputEstimate;
pub(crate) use self::filter::UsageFilter;
use crate::called_tool::called_tool;
use crate::response_lengths::ResponseKey;

/// Reads a response piece by piece.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    counts: Counts,
    /// `None`: the response is no stream of events.
    estimate: Option<OutputEstimate>,
    /// Estimated tokens of the piece with the most, and of the next largest.
    largest_pieces: [u32; 2],
    /// What follows the last comma or brace: a count may begin in it.
    unfinished: Vec<u8>,
    /// Name of the tool that the response calls, or of the last one.
    tool: Option<Box<[u8]>>,
    /// The response's id has yet to be read.
    wants_id: bool,
    pub(crate) id: Option<ResponseKey>,
    /// An event of the stream has said that the engine has failed.
    pub(crate) has_server_error: bool,
    /// An event of the stream has said that no other follows.
    pub(crate) has_last_event: bool,
}

impl Meter {
    /// Far longer than any name of a count, with its number and the spaces between them.
    const COUNT_BYTES: usize = 2048;

    /// `is_stream`: the response is a stream of events.
    pub(crate) fn new(is_stream: bool) -> Self {
        Self { estimate: is_stream.then(OutputEstimate::default), ..Self::default() }
    }

    /// The same, for a response whose id is needed, or is not.
    pub(crate) fn with_id(self, wants_id: bool) -> Self {
        Self { wants_id, ..self }
    }

    pub(crate) fn push(&mut self, piece: &[u8]) {
        if self.wants_id {
            self.id = ResponseKey::read(piece);
            self.wants_id = self.id.is_none();
        }
        if let Some(name) = called_tool(piece) {
            self.tool = Some(name.into());
        }
        let whole = self.whole_members(piece);
        let earlier_tokens = self.estimated_tokens();
        if let Some(estimate) = &mut self.estimate {
            estimate.resume(piece);
        }
        for colon in memchr_iter(b':', piece) {
            let before = &piece[..colon];
            let value = piece[colon + 1..].trim_ascii_start();
            if whole.contains(&colon) {
                self.counts.read(before, value);
            }
            if let Some(estimate) = &mut self.estimate {
                estimate.read(before, value);
                self.has_server_error |= error_event::is_server_error(before, value);
                self.has_last_event |= last_event::is_last(before, value);
            }
        }
        let tokens = self.estimated_tokens().saturating_sub(earlier_tokens);
        let [most, next] = self.largest_pieces;
        self.largest_pieces = [most.max(tokens), next.max(most.min(tokens))];
    }

    fn estimated_tokens(&self) -> u32 {
        self.estimate.as_ref().map_or(0, OutputEstimate::tokens)
    }

    /// Reads the member that ends in this piece, and keeps the one that begins in it. Returns the bytes between them.
    ///
    /// So each member is read once, whole and in order, however the response is split.
    fn whole_members(&mut self, piece: &[u8]) -> Range<usize> {
        let Some(end) = memrchr3(b',', b'{', b'}', piece) else {
            self.keep(piece);
            return 0..0;
        };
        let mut start = 0;
        if !self.unfinished.is_empty() {
            start = memchr3(b',', b'{', b'}', piece).unwrap_or(end);
            self.keep(&piece[..start]);
            for colon in memchr_iter(b':', &self.unfinished) {
                self.counts.read(&self.unfinished[..colon], self.unfinished[colon + 1..].trim_ascii_start());
            }
            self.unfinished.clear();
        }
        self.keep(&piece[end + 1..]);
        start..end
    }

    fn keep(&mut self, bytes: &[u8]) {
        let bytes = if self.unfinished.is_empty() { bytes.trim_ascii_start() } else { bytes };
        let room = Self::COUNT_BYTES - self.unfinished.len();
        self.unfinished.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }

    /// Tokens of the prompt, by the engine's own count.
    pub(crate) fn usage(&self) -> Option<Usage> {
        self.counts.usage()
    }

    /// Whether the response is a stream of events.
    pub(crate) fn is_stream(&self) -> bool {
        self.estimate.is_some()
    }

    /// Output tokens so far; `None`: the response does not show them. `is_complete`: it has passed to its end, so that
    /// the engine's last count is final. Anthropic's streams begin with a count of 0, which is not.
    pub(crate) fn output_tokens(&self, is_complete: bool) -> Option<u32> {
        match self.counts.output_tokens() {
            Some(tokens) if is_complete && tokens > 0 => Some(tokens),
            counted => counted.max(self.estimate.as_ref().map(OutputEstimate::tokens)),
        }
    }

    /// As [`Meter::output_tokens`], to learn an engine's pace from. The largest piece counts like the next largest: it may
    /// be the prompt, which engines repeat with `echo`, and vLLM 0.32 also if that ends within a character.
    pub(crate) fn paced_tokens(&self, is_complete: bool) -> u32 {
        let [most, next] = self.largest_pieces;
        match self.counts.output_tokens() {
            Some(tokens) if is_complete && tokens > 0 => tokens,
            counted => self.estimated_tokens().saturating_sub(most - next).max(counted.unwrap_or(0)),
        }
    }

    /// Name of the tool that the response calls; `None`: it calls none.
    pub(crate) fn tool(&self) -> Option<&[u8]> {
        self.tool.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(response: &str, piece_bytes: usize) -> Meter {
        let mut meter = Meter::new(response.starts_with("data:") || response.starts_with("event:"));
        for piece in response.as_bytes().chunks(piece_bytes) {
            meter.push(piece);
            assert!(meter.unfinished.len() <= Meter::COUNT_BYTES);
        }
        meter
    }

    /// Prompt, cached and output tokens of a complete response, which must not depend on its pieces.
    fn counted(response: &str) -> Option<(u32, Option<u32>, Option<u32>)> {
        let of = |piece_bytes| {
            let meter = read(response, piece_bytes);
            meter.usage().map(|usage| (usage.prompt_tokens, usage.cached_tokens, meter.output_tokens(true)))
        };
        for piece_bytes in [1, 7, 64, 65, 1000] {
            assert_eq!(of(piece_bytes), of(usize::MAX), "in pieces of {piece_bytes}");
        }
        of(usize::MAX)
    }

    #[test]
    fn the_counts_of_each_api_are_read() {
        for response in [
            r#"{"usage": {"prompt_tokens": 300, "completion_tokens": 7, "prompt_tokens_details": {"cached_tokens" : 256}}}"#,
            r#"{"usage":{"input_tokens":300,"input_tokens_details":{"cached_tokens":256},"output_tokens":7}}"#,
            r#"{"usage":{"input_tokens":28,"cache_creation_input_tokens":16,"cache_read_input_tokens":256,"output_tokens":7}}"#,
            r#"{"usage":{"tokens":{"input_tokens":300.0,"output_tokens":7.0},"cached_tokens":256.0}}"#,
            r#"{"text":"","meta_info":{"prompt_tokens":300,"completion_tokens":7,"cached_tokens":256}}"#,
            r#"{"timings":{"cache_n":256,"prompt_n":44,"prompt_ms":0.3,"predicted_n":7}}"#,
        ] {
            assert_eq!(counted(response), Some((300, Some(256), Some(7))), "{response}");
        }
        assert_eq!(counted(r#"{"prompt_eval_count":300,"eval_count":7}"#), Some((300, None, Some(7))));
        assert_eq!(counted(r#"{"usage":{"input_tokens":9,"cache_read_input_tokens":null}}"#), Some((9, None, None)));
        assert_eq!(counted(r#"{"text": "\"prompt_tokens\": 1, \"cached_tokens\": 2"}"#), None);
        assert_eq!(counted(r#"{"prompt_tokens": 99999999999}"#), None);
    }

    #[test]
    fn a_member_that_is_split_is_read_when_it_is_whole() {
        let with_null = r#"{"prompt_tokens":300,"usage":null,"cached_tokens":256}"#;
        assert_eq!(counted(with_null), Some((300, Some(256), None)));
        assert_eq!(counted(&format!(r#"{{"prompt_tokens":{:100}}}"#, 300)), Some((300, None, None)));
        assert_eq!(counted(r#"{"prompt_tokens":30"#), None, "more digits may have followed");
    }

    /// vLLM puts `prompt_logprobs` and `prompt_token_ids` after `usage`; in `/inference/v1/generate`, all `choices`.
    #[test]
    fn counts_are_found_before_ids_of_any_length() {
        let usage = r#""usage":{"prompt_tokens":1000,"total_tokens":1050,"completion_tokens":50}"#;
        let ids = vec!["51234"; 5000].join(",");
        assert_eq!(counted(&format!(r#"{{{usage},"prompt_token_ids":[{ids}]}}"#)), Some((1000, None, Some(50))));
    }

    /// A tool's arguments are not escaped in Anthropic's API, and `/v1/responses` repeats the request's tools.
    #[test]
    fn counts_that_a_client_has_put_before_the_usage_do_not_count() {
        let theirs = r#"{"input":{"prompt_tokens":1,"completion_tokens":1,"cached_tokens":1,"cache_n":1},"#;
        let response = format!(r#"{theirs}"usage":{{"input_tokens":300,"output_tokens":7}}}}"#);
        assert_eq!(counted(&response), Some((300, None, Some(7))));
    }

    #[test]
    fn the_prompt_of_anthropics_streams_is_counted_at_the_start_or_at_the_end() {
        let event = |kind: &str, usage: &str| format!("event: {kind}\ndata: {{\"usage\":{{{usage}}}}}\n\n");
        let text = "event: content_block_delta\ndata: {\"delta\":{\"text\":\" a b\"}}\n\n".repeat(200);
        let prompt = r#""input_tokens":44,"cache_read_input_tokens":256,"#;
        let sglang = event("message_start", &format!("{prompt}\"output_tokens\":0")) + &text;
        let end = event("message_delta", r#""input_tokens":null,"output_tokens":411"#);
        assert_eq!(counted(&format!("{sglang}{end}")), Some((300, Some(256), Some(411))));
        let start = event("message_start", r#""input_tokens":300,"output_tokens":0"#);
        let vllm = start + &text + &event("message_delta", &format!("{prompt}\"output_tokens\":411"));
        assert_eq!(counted(&vllm), Some((300, Some(256), Some(411))));
        let cut_off = read(&sglang, usize::MAX);
        assert_eq!((cut_off.usage().unwrap().prompt_tokens, cut_off.output_tokens(false)), (300, Some(400)));
    }

    #[test]
    fn a_stream_without_counts_is_estimated_by_its_text_however_many_tokens_an_event_has() {
        let events = [
            r#"data: {"choices":[{"delta":{"content":"TEXT"},"logprobs":{"content":[{"token":" a"}]}}]}"#,
            r#"data: {"choices": [{"delta": {"reasoning_content": "TEXT", "content": null}}]}"#,
            r#"data: {"choices":[{"delta":{"tool_calls":[{"function":{"arguments":"TEXT"}}]}}]}"#,
            r#"data: {"choices":[{"text":"TEXT","token_ids":[IDS]}]}"#,
            r#"data: {"choices":[{"token_ids":[IDS]}]}"#,
            "event: content_block_delta\ndata: {\"delta\":{\"thinking\":\"TEXT\"}}",
            "event: response.output_text.delta\ndata: {\"delta\":\"TEXT\"}",
        ];
        for event in events {
            for each in [1, 2, 20, 600] {
                let event = event.replace("TEXT", &" word".repeat(each)).replace("IDS", &vec!["7"; each].join(","));
                let stream = format!("{event}\n\n").repeat(600 / each);
                for piece_bytes in [1000, usize::MAX] {
                    let tokens = read(&stream, piece_bytes).output_tokens(false).unwrap();
                    assert!((585..=600).contains(&tokens), "{tokens} in pieces of {piece_bytes} of {event}");
                }
            }
        }
    }

    #[test]
    fn a_prompt_that_a_stream_echoes_shows_no_pace() {
        let mut meter = Meter::new(true);
        for words in [2, 1000, 2, 2, 2] {
            meter.push(format!("data: {{\"text\":\"{}\"}}\n\n", " word".repeat(words)).as_bytes());
        }
        assert_eq!(meter.paced_tokens(false), 10);
    }

    #[test]
    fn text_that_a_stream_repeats_counts_once() {
        let text = " word".repeat(50);
        let responses = format!(
            "event: response.output_text.delta\ndata: {{\"delta\":\"{text}\"}}\n\n\
             event: response.output_text.done\ndata: {{\"text\":\"{text}\"}}\n\n"
        );
        assert_eq!(read(&responses, usize::MAX).output_tokens(false), Some(50));
        let event = |tokens: usize| {
            format!(
                "data: {{\"text\":\"{}\",\"meta_info\":{{\"completion_tokens\":{tokens}}}}}\n\n",
                &text[..5 * tokens]
            )
        };
        let generate: String = (1..=50).map(event).collect();
        assert_eq!(read(&generate, usize::MAX).output_tokens(false), Some(50));
    }

    /// Engines send an empty text for a token that is only part of a character, or that a parser holds back.
    #[test]
    fn an_event_is_a_token_at_least() {
        let stream = "data: {\"choices\":[]}\n\n".repeat(4) + "data: [DONE]\n\n";
        assert_eq!(read(&stream, usize::MAX).output_tokens(true), Some(3));
        assert_eq!(read(r#"{"text":"no stream"}"#, usize::MAX).output_tokens(true), None);
    }
}
