//! Estimates the output tokens of a stream from its events, until the engine reports them.
//!
//! An event has one token by default, but several with `stream_interval` or speculative decoding, or if the engine's
//! server lags behind. So the text is counted, too, in the pieces that tokenizers split a text into before they merge
//! its bytes: words, groups of digits, runs of punctuation and of white space. A piece is at least one token, and in
//! English and in code mostly just one. This needs no tokenizer, and errs on the low side.

use super::counts::name;

/// What has passed of a stream.
#[derive(Debug, Default)]
pub(super) struct OutputEstimate {
    events: u32,
    /// Estimated tokens of all texts.
    text_tokens: u32,
    /// Elements of all `token_ids`.
    ids: u32,
    texts: Texts,
    /// The value that the last piece of the stream ended in.
    open: Option<Open>,
}

/// Which members have new output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Texts {
    #[default]
    All,
    /// `/v1/responses` repeats the whole text in other members.
    Deltas,
    /// SGLang's `/generate` repeats it in each event, which also has the engine's count.
    None,
}

#[derive(Clone, Copy, Debug)]
enum Open {
    Text(Run),
    Ids,
}

/// The piece of a text that is being read.
#[derive(Clone, Copy, Debug, Default)]
struct Run {
    class: Class,
    chars: u32,
    /// The next byte follows a backslash.
    is_escaped: bool,
    /// Digits of a `\uXXXX` that are still to come.
    digits_left: u8,
}

/// Characters that tokenizers keep together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Class {
    #[default]
    Start,
    Blank,
    Newline,
    Mark,
    Digit,
    Letter,
    /// Chinese, Japanese and other scripts without spaces between words.
    Ideograph,
}

impl OutputEstimate {
    pub(super) fn tokens(&self) -> u32 {
        // A chat's first event names the role, and the last one marks the end.
        let events = self.events.saturating_sub(2);
        // Some tokens look like two. If that explains the difference, the number of events is exact.
        let text_tokens = if self.text_tokens > events.saturating_add(events / 4) { self.text_tokens } else { 0 };
        events.max(text_tokens).max(self.ids)
    }

    /// Reads the rest of the value that the last piece ended in.
    pub(super) fn resume(&mut self, piece: &[u8]) {
        match self.open.take() {
            Some(Open::Text(run)) => self.read_text(run, piece),
            Some(Open::Ids) => self.read_ids(piece),
            None => {}
        }
    }

    /// Reads what stands around a colon: a field of an event, or a member.
    pub(super) fn read(&mut self, before: &[u8], value: &[u8]) {
        let is_field = |field: &[u8]| before.strip_suffix(field).is_some_and(|rest| matches!(rest, [] | [.., b'\n']));
        let Some(name) = name(before) else {
            if is_field(b"data") {
                self.events = self.events.saturating_add(1);
            } else if is_field(b"event") && value.starts_with(b"response.") {
                self.texts = Texts::Deltas;
            }
            return;
        };
        match (name, value, self.texts) {
            (b"meta_info", ..) => self.texts = Texts::None,
            (b"token_ids", [b'[', ids @ ..], _) if !ids.starts_with(b"]") => {
                self.ids = self.ids.saturating_add(1);
                self.read_ids(ids);
            }
            (b"delta", [b'"', text @ ..], _)
            | (
                b"content" | b"text" | b"reasoning" | b"reasoning_content" | b"thinking" | b"arguments"
                | b"partial_json" | b"tool_plan",
                [b'"', text @ ..],
                Texts::All,
            ) => self.read_text(Run::default(), text),
            _ => {}
        }
    }

    fn read_ids(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match byte {
                b',' => self.ids = self.ids.saturating_add(1),
                b'0'..=b'9' | b' ' => {}
                _ => return,
            }
        }
        self.open = Some(Open::Ids);
    }

    /// Reads a JSON string up to its closing quote.
    fn read_text(&mut self, mut run: Run, bytes: &[u8]) {
        for &byte in bytes {
            if byte == b'"' && !run.is_escaped {
                return;
            }
            if let Some(class) = run.decode(byte) {
                self.text_tokens = self.text_tokens.saturating_add(u32::from(run.begins_token(class)));
            }
        }
        self.open = Some(Open::Text(run));
    }
}

impl Run {
    /// Class of the character that this byte of a JSON string shows; `None`: it is another part of one.
    fn decode(&mut self, byte: u8) -> Option<Class> {
        if self.digits_left > 0 {
            self.digits_left -= 1;
            let class = if byte < b'3' { Class::Letter } else { Class::Ideograph };
            return (self.digits_left == 3).then_some(class);
        }
        match (std::mem::take(&mut self.is_escaped), byte) {
            (false, b'\\') => self.is_escaped = true,
            (true, b'u') => self.digits_left = 4,
            (true, b'n' | b'r') => return Some(Class::Newline),
            (true, b't') | (_, b' ') => return Some(Class::Blank),
            (_, b'0'..=b'9') => return Some(Class::Digit),
            // In UTF-8, these continue a character, and those after them begin one.
            (_, 0x80..=0xbf) => {}
            (_, b'a'..=b'z' | b'A'..=b'Z' | 0xc0..=0xe1) => return Some(Class::Letter),
            (_, 0xe3..) => return Some(Class::Ideograph),
            _ => return Some(Class::Mark),
        }
        None
    }

    /// Adds a character. Returns whether a token is likely to begin with it.
    fn begins_token(&mut self, class: Class) -> bool {
        let continues = class == self.class;
        let joins = match (self.class, class) {
            // A blank or a mark goes with the word after it, and a line's end with the marks before it.
            (Class::Blank | Class::Mark, Class::Letter | Class::Ideograph) | (Class::Blank, Class::Mark) => {
                self.chars == 1
            }
            (Class::Blank | Class::Mark, Class::Newline) => true,
            _ => false,
        };
        self.chars = if continues { self.chars.saturating_add(1) } else { 1 };
        self.class = class;
        // The most characters that common tokens have.
        let chars_max = match class {
            Class::Ideograph => 2,
            Class::Digit => 3,
            Class::Mark => 4,
            Class::Letter => 10,
            _ => 16,
        };
        if continues { self.chars % chars_max == 1 } else { !joins }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_counts_as_the_pieces_that_tokenizers_split_it_into() {
        for (text, expected) in [
            ("", 0),
            (" token", 1),
            ("'s", 1),
            (r"):\n\n", 1),
            ("It's 2026, isn't it?", 10),
            (r#"if x:\n    print(\"hi\")\n"#, 8),
            (" Привет мир", 2),
            ("今天天气很好", 3),
            (r"\u4eca\u5929\u5929\u6c14 caf\u00e9", 3),
            (&"a".repeat(100), 10),
        ] {
            for piece_bytes in [1, 1000] {
                let mut estimate = OutputEstimate::default();
                estimate.read(b"\"text\"", b"\"");
                for piece in format!("{text}\",\"no\":\"more\"").as_bytes().chunks(piece_bytes) {
                    estimate.resume(piece);
                }
                assert_eq!(estimate.text_tokens, expected, "{text}");
            }
        }
    }
}
