//! Integers of any length in JSON. Python has them, and so have engines; `serde_json` reads those beyond 64 bits as
//! floats, which a template would print in another way. Schemas of tools contain them as limits, such as 2^256 - 1.
//!
//! Hardly any body has such an integer. If one has, it is parsed with a marked text in its place ([`quoted`]), which is
//! converted before a template gets it ([`restored`]).

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use minijinja::Value;
use minijinja::value::{Object, ObjectRepr, ValueKind};
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

/// Digits of the shortest integer beyond 64 bits: -9223372036854775809.
const DIGITS_MIN: usize = 19;

/// Begins a text that stands for an integer. If a client sends such a text itself, only its own prompt is miscounted.
const MARK: char = '\u{e000}';

/// An integer beyond 128 bits, as its digits.
#[derive(Debug)]
struct Long(String);

impl Object for Long {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.0)
    }
}

/// The same JSON with texts in place of integers beyond 64 bits; `None`: it has none.
pub(crate) fn quoted(json: &[u8]) -> Option<Vec<u8>> {
    if !may_have_long(json) {
        return None;
    }
    let mut written = Vec::new();
    let mut copied = 0;
    let mut at = 0;
    while let Some(byte) = json.get(at) {
        match byte {
            b'"' => at = after_string(json, at),
            b'-' | b'0'..=b'9' => {
                let is_of_number = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
                let end = at + json[at..].iter().take_while(is_of_number).count();
                if let Some(digits) = long(&json[at..end]) {
                    written.extend_from_slice(&json[copied..at]);
                    written.extend_from_slice(format!("\"{MARK}{digits}\"").as_bytes());
                    copied = end;
                }
                at = end;
            }
            _ => at += 1,
        }
    }
    written.extend_from_slice(&json[copied..]);
    (copied > 0).then_some(written)
}

/// The value with integers in place of the texts from [`quoted`].
pub(crate) fn restored(value: &Value) -> Value {
    let inner = value.try_iter().into_iter().flatten();
    match value.kind() {
        ValueKind::Map => {
            Value::from_pairs(inner.map(|key| (key.clone(), restored(&value.get_item(&key).unwrap_or_default()))))
        }
        ValueKind::Seq | ValueKind::Iterable => inner.map(|one| restored(&one)).collect(),
        _ => value.as_str().and_then(integer).unwrap_or_else(|| value.clone()),
    }
}

/// Parses JSON whose integers may be of any length.
pub(crate) fn parse(json: &str) -> Result<Value, serde_json::Error> {
    match quoted(json.as_bytes()) {
        Some(quoted) => serde_json::from_slice(&quoted).map(|value| restored(&value)),
        None => serde_json::from_str(json),
    }
}

/// Writes a value with all digits of its integers.
pub(crate) struct Exact<'v>(pub(crate) Cow<'v, Value>);

impl Serialize for Exact<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let exact = |value: Value| Exact(Cow::Owned(value));
        let Some(object) = self.0.as_object() else { return self.0.serialize(serializer) };
        match object.repr() {
            ObjectRepr::Map => {
                let pairs = object.try_iter_pairs().into_iter().flatten();
                serializer.collect_map(pairs.map(|(key, value)| (key, exact(value))))
            }
            ObjectRepr::Seq | ObjectRepr::Iterable => {
                serializer.collect_seq(object.try_iter().into_iter().flatten().map(exact))
            }
            _ => match object.downcast_ref::<Long>() {
                Some(Long(digits)) => {
                    RawValue::from_string(digits.clone()).map_err(serde::ser::Error::custom)?.serialize(serializer)
                }
                None => self.0.serialize(serializer),
            },
        }
    }
}

/// Whether there may be such an integer, in a small part of the time that parsing takes: so many digits in a row include
/// one of these places.
fn may_have_long(json: &[u8]) -> bool {
    let is_long = |at: usize| {
        let before = json[..at].iter().rev().take(DIGITS_MIN).take_while(|byte| byte.is_ascii_digit()).count();
        let after = json[at..].iter().take(DIGITS_MIN).take_while(|byte| byte.is_ascii_digit()).count();
        after > 0 && before + after >= DIGITS_MIN
    };
    (DIGITS_MIN - 1..json.len()).step_by(DIGITS_MIN).any(|at| json[at].is_ascii_digit() && is_long(at))
}

/// The place after the string that begins here.
fn after_string(json: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while let Some(byte) = json.get(at) {
        match byte {
            b'"' => return at + 1,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    json.len()
}

/// The number, if it is an integer beyond 64 bits.
fn long(number: &[u8]) -> Option<&str> {
    let number = std::str::from_utf8(number).ok()?;
    let digits = number.strip_prefix('-').unwrap_or(number);
    let is_long = digits.len() >= DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_digit());
    let fits = || number.parse::<u64>().is_ok() || number.parse::<i64>().is_ok();
    (is_long && !fits()).then_some(number)
}

/// The integer that a text stands for.
fn integer(text: &str) -> Option<Value> {
    let digits = long(text.strip_prefix(MARK)?.as_bytes())?;
    Some(digits.parse::<i128>().map_or_else(|_| Value::from_object(Long(digits.to_owned())), Value::from))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::{Style, dumps};
    use crate::python;

    const LIMIT_OF_256_BITS: &str = "115792089237316195423570985008687907853269984665640564039457584007913129639935";

    #[test]
    fn integers_of_any_length_keep_their_digits() {
        let long = [
            LIMIT_OF_256_BITS,
            "18446744073709551616",
            "-9223372036854775809",
            "340282366920938463463374607431768211456",
        ];
        for integer in long {
            for json in [
                integer.to_owned(),
                format!(r#"{{"maximum": {integer}, "a\"b": [{integer}, "{integer}", 1.5]}}"#),
                format!("[[{integer}], -{}]", "9".repeat(400)),
            ] {
                let value = parse(&json).unwrap();
                assert_eq!(dumps(&value, Style::default()).unwrap(), json);
                let python = json.replace("\"a\\\"b\"", "'a\"b'").replace('"', "'").replace("a'b", "a\"b");
                assert_eq!(python::text(&value), python);
            }
        }
    }

    #[test]
    fn all_other_json_stays_as_it_is() {
        for json in [
            "18446744073709551615",
            "[-9223372036854775808, 0.1234567890123456789012, 1234567890123456789012e3]",
            r#"{"12345678901234567890123": "\\\"12345678901234567890123", "a": 1}"#,
            "\"12345678901234567890123",
            "\"\\",
            "",
        ] {
            assert_eq!(quoted(json.as_bytes()), None, "{json}");
        }
    }

    #[test]
    fn a_run_of_digits_is_found_wherever_it_is() {
        for before in 0..40 {
            for after in 0..3 {
                let json = format!("{}{}{}", "[".repeat(before), "1".repeat(DIGITS_MIN), "]".repeat(after));
                assert!(may_have_long(json.as_bytes()), "{json}");
                assert!(!may_have_long(json.replacen('1', " ", 1).as_bytes()), "{json}");
            }
        }
    }
}
