//! Finds the end of a JSON string.
//!
//! A text with code or a tool's result has an escaped quotation mark every few dozen bytes. A search that stopped at each
//! of them would take several times as long as one that tests whole blocks without a branch.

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
}
