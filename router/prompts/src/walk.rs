//! Steps through JSON without building a tree. It pays attention to strings and brackets, and leaves other errors to
//! engines.

pub(crate) mod media;
pub(crate) mod string;

use std::borrow::Cow;

/// Values that are nested deeper than this are refused: engines' parsers stop well before.
const DEPTH_MAX: usize = 512;

/// A position in a JSON text.
pub(crate) struct Walk<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) at: usize,
    /// Bytes that were stepped over and do not count: files are longer than what engines make of them.
    pub(crate) surplus: usize,
}

/// An error says what was expected.
pub(crate) type Step<T> = Result<T, &'static str>;

impl<'a> Walk<'a> {
    pub(crate) fn new(bytes: &'a [u8], at: usize) -> Self {
        Self { bytes, at, surplus: 0 }
    }

    /// Steps through an object. `member` is called with each member's name, and has to step over its value. Returns
    /// whether the object has members.
    pub(crate) fn members(&mut self, mut member: impl FnMut(&mut Self, Cow<'a, str>) -> Step<()>) -> Step<bool> {
        self.byte(b'{', "an opening brace")?;
        self.items(b'}', "a comma or the closing brace", |walk| {
            let name = walk.text()?;
            walk.space();
            walk.byte(b':', "a colon")?;
            walk.space();
            member(walk, name)
        })
    }

    /// Steps through the items before the bracket `close`, starting after the opening one. Returns whether there are
    /// any.
    pub(crate) fn items(
        &mut self,
        close: u8,
        expected: &'static str,
        mut item: impl FnMut(&mut Self) -> Step<()>,
    ) -> Step<bool> {
        self.space();
        if self.peek() == Some(close) {
            self.at += 1;
            return Ok(false);
        }
        loop {
            self.space();
            item(self)?;
            self.space();
            match self.peek() {
                Some(b',') => self.at += 1,
                Some(byte) if byte == close => {
                    self.at += 1;
                    return Ok(true);
                }
                _ => return Err(expected),
            }
        }
    }

    /// Steps over a value, and returns its bytes.
    pub(crate) fn value(&mut self) -> Step<&'a [u8]> {
        let start = self.at;
        // One bit for each level, which is set for an object, so that nothing is allocated.
        let mut depth = 0_usize;
        let mut kinds = [0_u64; DEPTH_MAX / 64];
        loop {
            match self.peek() {
                Some(b'"') => {
                    let string = self.string()?;
                    self.surplus += media::surplus(string);
                }
                Some(open @ (b'{' | b'[')) => {
                    if depth == DEPTH_MAX {
                        return Err("less deeply nested values");
                    }
                    let bit = 1 << (depth % 64);
                    kinds[depth / 64] = if open == b'{' { kinds[depth / 64] | bit } else { kinds[depth / 64] & !bit };
                    (depth, self.at) = (depth + 1, self.at + 1);
                    continue;
                }
                Some(close @ (b'}' | b']')) => {
                    depth = depth.checked_sub(1).ok_or("a value")?;
                    if (kinds[depth / 64] >> (depth % 64) & 1 == 1) != (close == b'}') {
                        return Err("the bracket that was opened last closed first");
                    }
                    self.at += 1;
                }
                Some(b',' | b':' | b' ' | b'\n' | b'\r' | b'\t') if depth > 0 => {
                    self.at += 1;
                    continue;
                }
                Some(byte) if is_bare(byte) => {
                    let bare = self.bytes[self.at..].iter().take_while(|byte| is_bare(**byte)).count();
                    self.at += bare;
                }
                Some(_) => return Err("a value"),
                None => return Err("more text"),
            }
            if depth == 0 {
                return Ok(&self.bytes[start..self.at]);
            }
        }
    }

    /// Steps over a string, and returns its text without escapes.
    pub(crate) fn text(&mut self) -> Step<Cow<'a, str>> {
        let raw = self.string()?;
        if !raw.contains(&b'\\') {
            return std::str::from_utf8(raw).map(Cow::Borrowed).map_err(|_| "UTF-8");
        }
        let quoted = &self.bytes[self.at - raw.len() - 2..self.at];
        serde_json::from_slice(quoted).map(Cow::Owned).map_err(|_| "a string with known escapes")
    }

    /// Steps over a string, and returns what is between its quotes.
    pub(crate) fn string(&mut self) -> Step<&'a [u8]> {
        self.byte(b'"', "a quotation mark")?;
        let rest = &self.bytes[self.at..];
        let end = string::end(rest).ok_or("the end of a string")?;
        self.at += end + 1;
        Ok(&rest[..end])
    }

    pub(crate) fn space(&mut self) {
        while matches!(self.peek(), Some(b' ' | b'\n' | b'\r' | b'\t')) {
            self.at += 1;
        }
    }

    pub(crate) fn byte(&mut self, byte: u8, expected: &'static str) -> Step<()> {
        if self.peek() != Some(byte) {
            return Err(expected);
        }
        self.at += 1;
        Ok(())
    }

    /// Steps through an array. `item` has to step over each of its values.
    pub(crate) fn array(&mut self, item: impl FnMut(&mut Self) -> Step<()>) -> Step<bool> {
        self.byte(b'[', "an opening bracket")?;
        self.items(b']', "a comma or the closing bracket", item)
    }

    /// Whether this text comes next.
    pub(crate) fn is_at(&self, text: &str) -> bool {
        self.bytes[self.at..].starts_with(text.as_bytes())
    }

    pub(crate) fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }
}

/// Whether this byte may be part of a number, or of `true`, `false` or `null`.
fn is_bare(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.')
}
