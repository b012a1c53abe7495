//! Takes the event with the usage out of a stream whose client did not ask for it. It has no `choices`, and many
//! clients read the first choice of each event.

use std::mem::take;
use std::sync::LazyLock;

use bytes::Bytes;
use memchr::memchr_iter;
use memchr::memmem::Finder;
use serde_json::Value;

/// Passes a stream on line by line, without that event.
#[derive(Debug, Default)]
pub(crate) struct UsageFilter {
    /// The beginning of a line whose end has yet to come.
    held: Vec<u8>,
    /// The current line is too long to be held: its beginning was passed on.
    is_in_long_line: bool,
    /// The last line was taken out, so that the empty one after it has to go, too.
    has_dropped: bool,
    /// An event with choices has a usage. That is vLLM with `--enable-force-include-usage`, whose operator wants all
    /// clients to get the event.
    is_forced: bool,
}

impl UsageFilter {
    /// Longer than the event, which has some hundred bytes.
    const LINE_BYTES_MAX: usize = 16 << 10;

    /// What the client gets for this piece. `is_last`: no other follows.
    pub(crate) fn pass(&mut self, piece: Bytes, is_last: bool) -> Bytes {
        let is_between_events = self.held.is_empty() && !self.is_in_long_line && !self.has_dropped;
        if is_between_events && (self.is_forced || piece.ends_with(b"\n") && !has_counts(&piece)) {
            return piece;
        }
        let mut passed = Vec::with_capacity(piece.len());
        let mut start = 0;
        for end in memchr_iter(b'\n', &piece) {
            let mut line = take(&mut self.held);
            line.extend_from_slice(&piece[start..=end]);
            start = end + 1;
            if take(&mut self.is_in_long_line) || self.keeps(&line) {
                passed.append(&mut line);
            }
        }
        self.held.extend_from_slice(&piece[start..]);
        self.is_in_long_line |= self.held.len() > Self::LINE_BYTES_MAX;
        if self.is_in_long_line || is_last {
            passed.append(&mut self.held);
        }
        passed.into()
    }

    /// Whether something was not passed on yet.
    pub(crate) fn holds(&self) -> bool {
        !self.held.is_empty()
    }

    fn keeps(&mut self, line: &[u8]) -> bool {
        if take(&mut self.has_dropped) && line.trim_ascii().is_empty() {
            return false;
        }
        let may_be_it = !self.is_forced && line.len() <= Self::LINE_BYTES_MAX && has_counts(line);
        let Some(data) = line.strip_prefix(b"data:").filter(|_| may_be_it) else { return true };
        let event: Value = serde_json::from_slice(data).unwrap_or_default();
        if event["usage"].is_object() {
            self.has_dropped = event["choices"].as_array().is_none_or(Vec::is_empty);
            self.is_forced = !self.has_dropped;
        }
        !self.has_dropped
    }
}

fn has_counts(bytes: &[u8]) -> bool {
    static NAME: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"prompt_tokens\""));
    NAME.find(bytes).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"\\\"prompt_tokens\\\"\"}}],\"usage\":null}\n\n";
    const USAGE: &str = "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":9}}\n\n";

    fn assert_passes(stream: &str, expected: &str) {
        for piece_bytes in [1, 7, TOKEN.len(), usize::MAX] {
            let mut filter = UsageFilter::default();
            let mut passed = Vec::new();
            for piece in stream.as_bytes().chunks(piece_bytes) {
                passed.extend(filter.pass(Bytes::copy_from_slice(piece), false));
                assert!(filter.held.len() <= UsageFilter::LINE_BYTES_MAX);
            }
            passed.extend(filter.pass(Bytes::new(), true));
            assert_eq!(String::from_utf8(passed).unwrap(), expected, "in pieces of {piece_bytes}");
        }
    }

    #[test]
    fn only_the_event_with_the_usage_is_taken_out() {
        let long = TOKEN.replace("content", &"x".repeat(20_000));
        for end in ["\n", "\r\n"] {
            let stream = format!("{TOKEN}{long}: ping\n\n{USAGE}data: [DONE]").replace('\n', end);
            assert_passes(&stream, &format!("{TOKEN}{long}: ping\n\ndata: [DONE]").replace('\n', end));
        }
    }

    #[test]
    fn an_engine_that_adds_the_usage_to_all_events_keeps_it() {
        let stream = USAGE.replace("[]", "[{}]") + USAGE;
        assert_passes(&stream, &stream);
    }
}
