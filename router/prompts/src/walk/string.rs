//! Finds the end of a JSON string, and resolves its escapes.
//!
//! A text with code or a tool's result has an escaped quotation mark every few dozen bytes. A search that stopped at each
//! of them would take several times as long as one that tests whole blocks without a branch.

use std::borrow::Cow;

use memchr::{memchr, memchr_iter};

/// Bytes that are tested at once.
const BLOCK: usize = 64;

/// Position of the quotation mark that ends a string. `text` begins after the opening one.
pub(super) fn end(text: &[u8]) -> Option<usize> {
    // An odd number of backslashes escapes the mark after them.
    let ends = |mark: &usize| text[..*mark].iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 0;
    let first_end = |from: usize, to: usize| memchr_iter(b'"', &text[from..to]).map(|at| from + at).find(ends);
    let first = memchr(b'"', text)?;
    if ends(&first) {
        return Some(first);
    }
    let mut from = first + 1;
    while let Some(block) = text[from - 2..].first_chunk() {
        if may_end(block)
            && let Some(end) = first_end(from, from + BLOCK)
        {
            return Some(end);
        }
        from += BLOCK;
    }
    first_end(from, text.len())
}

/// Whether a block has a quotation mark that does not follow a single backslash. It comes with the two bytes before it.
fn may_end(bytes: &[u8; 2 + BLOCK]) -> bool {
    let is_end = |at: usize| (bytes[at + 2] == b'"') & ((bytes[at + 1] != b'\\') | (bytes[at] == b'\\'));
    // Without `any`, which would stop early, the compiler uses vector instructions.
    (0..BLOCK).fold(0, |found, at| found | u8::from(is_end(at))) != 0
}

/// The text between a string's quotation marks, in UTF-8. Invalid escapes stay as they are.
pub(crate) fn unescaped(raw: &[u8]) -> Cow<'_, [u8]> {
    let Some(mut at) = memchr(b'\\', raw) else { return Cow::Borrowed(raw) };
    let mut text = Vec::with_capacity(raw.len());
    let mut rest = raw;
    loop {
        text.extend_from_slice(&rest[..at]);
        let (letter, length) = escape(&rest[at..]).unwrap_or(('\\', 1));
        match u8::try_from(letter) {
            Ok(byte) if byte.is_ascii() => text.push(byte),
            _ => text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        rest = &rest[at + length..];
        // Some scripts have nothing but escapes.
        let next = if rest.first() == Some(&b'\\') { Some(0) } else { memchr(b'\\', rest) };
        let Some(next) = next else { break };
        at = next;
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}

/// The text between a string's quotation marks, in the one spelling that most clients use: only quotation marks,
/// backslashes and control characters are escaped. That needs no copy, unlike resolving the escapes, of which code has
/// one in every line.
pub(crate) fn canonical(raw: &[u8]) -> Cow<'_, [u8]> {
    if !may_be_respelt(raw) {
        return Cow::Borrowed(raw);
    }
    let mut text = Vec::with_capacity(raw.len());
    let mut rest = raw;
    // Some scripts have nothing but escapes.
    while let Some(at) = if rest.first() == Some(&b'\\') { Some(0) } else { memchr(b'\\', rest) } {
        text.extend_from_slice(&rest[..at]);
        let Some((letter, length)) = escape(&rest[at..]) else {
            text.push(b'\\');
            rest = &rest[at + 1..];
            continue;
        };
        match letter {
            '"' => text.extend_from_slice(br#"\""#),
            '\\' => text.extend_from_slice(br"\\"),
            '\n' => text.extend_from_slice(br"\n"),
            '\t' => text.extend_from_slice(br"\t"),
            '\r' => text.extend_from_slice(br"\r"),
            '\u{8}' => text.extend_from_slice(br"\b"),
            '\u{c}' => text.extend_from_slice(br"\f"),
            _ => text.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes()),
        }
        rest = &rest[at + length..];
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}

/// Whether a backslash is followed by `u` or a slash: all other escapes are canonical.
fn may_be_respelt(raw: &[u8]) -> bool {
    let Some(first) = memchr(b'\\', raw) else { return false };
    let pairs = raw[first..].iter().zip(&raw[first + 1..]);
    // Without `any`, which would stop early, the compiler uses vector instructions.
    pairs.fold(0, |found, (one, next)| found | u8::from((*one == b'\\') & ((*next == b'u') | (*next == b'/')))) != 0
}

/// What follows the first line break in the text between a string's quotation marks.
pub(crate) fn after_first_line(mut raw: &[u8]) -> &[u8] {
    while let Some(at) = memchr(b'\\', raw) {
        let (letter, length) = escape(&raw[at..]).unwrap_or(('\\', 1));
        raw = &raw[at + length..];
        if letter == '\n' {
            return raw;
        }
    }
    &[]
}

/// The letter that the escape at the start of a text stands for, and the escape's length.
fn escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit: u16, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let letter = match *text.get(1)? {
        b'n' => '\n',
        b't' => '\t',
        b'r' => '\r',
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        same @ (b'"' | b'\\' | b'/') => same.into(),
        _ => {
            let first = unit(0)?;
            return match char::from_u32(first.into()) {
                Some(letter) => Some((letter, 6)),
                None => Some((char::decode_utf16([first, unit(6)?]).next()?.ok()?, 12)),
            };
        }
    };
    Some((letter, 2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_found_behind_any_escapes_at_any_place_in_a_block() {
        for escapes in ["", r"\\", r#"\""#, r#"\\\""#, r#"\"\\"#, r"\\\\"] {
            for (before, between) in (0..3 * BLOCK).flat_map(|before| [0, 1, 2, BLOCK].map(|more| (before, more))) {
                let text = format!(r#"\"{}{escapes}{}"#, "a".repeat(before), "b".repeat(between));
                assert_eq!(end(text.as_bytes()), None, "{text}");
                for rest in [String::new(), r#","next""#.repeat(BLOCK)] {
                    assert_eq!(end(format!("{text}\"{rest}").as_bytes()), Some(text.len()), "{text}");
                }
            }
        }
    }

    #[test]
    fn all_spellings_of_a_text_have_one_canonical_form() {
        let usual = r#"a\n\"\\u0041/é東😀\t\r\b\f\\"#;
        let respelt = r"\u0061\u000A\u0022\u005cu0041\/\u00e9\u6771\uD83D\uDE00\u0009\u000d\u0008\u000c\\";
        assert_eq!([usual, respelt].map(|raw| canonical(raw.as_bytes())), [usual.as_bytes(); 2]);
        assert_ne!(canonical(br"\\n\/"), canonical(br"\n\/"));
        assert!(matches!(canonical(br#"if a {\n\t\"b\"\n}"#), Cow::Borrowed(_)));
        assert_eq!([br"a\\n\nb", br"\u000ab"].map(|raw| after_first_line(raw)), [b"b"; 2]);
    }

    #[test]
    fn escapes_are_resolved_as_a_parser_does() {
        let raw = r#"a\n\"\\u0041\/\u00e9\u6771\uD83D\uDE00\t\r\b\f."#;
        let parsed: String = serde_json::from_str(&format!("\"{raw}\"")).unwrap();
        assert_eq!(unescaped(raw.as_bytes()), parsed.as_bytes());
        for invalid in [r"\ud83d alone", r"\u12", r"\x", r"end\"] {
            assert_eq!(unescaped(invalid.as_bytes()), invalid.as_bytes());
        }
    }
}
