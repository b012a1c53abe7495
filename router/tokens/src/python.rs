//! Values as text, in the format of Python's `str`. Templates use it to print lists and maps.

use std::borrow::Cow;
use std::fmt::{self, Write};
use std::sync::Arc;

use icu_properties::CodePointMapData;
use icu_properties::props::{GeneralCategory, GeneralCategoryGroup};
use minijinja::Value;
use minijinja::value::{DynObject, Enumerator, Object, ObjectRepr, ValueKind};

use crate::json::{self, Style};

/// `str(value)`. A string is not copied, because strings make up nearly all of a prompt.
pub(crate) fn text(value: &Value) -> Cow<'_, str> {
    if let Some(text) = value.as_str() {
        return Cow::Borrowed(text);
    }
    match value.kind() {
        ValueKind::Seq | ValueKind::Map | ValueKind::Iterable | ValueKind::Number => {
            let mut text = String::new();
            represent(&bare(value), &mut text);
            Cow::Owned(text)
        }
        _ => Cow::Owned(value.to_string()),
    }
}

/// Wraps the value so that its lists and maps have this format wherever a template converts them to text (`~`, `join`,
/// `upper`).
pub(crate) fn shown(value: Value) -> Value {
    match value.as_object() {
        Some(object) => Value::from_object(Shown(object.clone())),
        None => value,
    }
}

/// The value that [`shown`] wrapped. For code that visits the whole value, which would otherwise create a wrapper for
/// each list and map in it.
pub(crate) fn bare(value: &Value) -> Value {
    match value.downcast_object_ref::<Shown>() {
        Some(Shown(object)) => Value::from_dyn_object(object.clone()),
        None => value.clone(),
    }
}

#[derive(Debug)]
struct Shown(DynObject);

impl Object for Shown {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        self.0.repr()
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        self.0.get_value(key).map(shown)
    }

    fn get_value_by_str(self: &Arc<Self>, key: &str) -> Option<Value> {
        self.0.get_value_by_str(key).map(shown)
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        match (self.0.repr(), self.0.enumerator_len()) {
            (ObjectRepr::Seq, Some(len)) => Enumerator::Seq(len),
            // For a map, these are the keys.
            _ => match self.0.try_iter() {
                Some(values) => Enumerator::Iter(Box::new(values.map(shown))),
                None => Enumerator::NonEnumerable,
            },
        }
    }

    fn enumerator_len(self: &Arc<Self>) -> Option<usize> {
        self.0.enumerator_len()
    }

    fn render(self: &Arc<Self>, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&text(&Value::from_dyn_object(self.0.clone())))
    }
}

/// The characters that `str.strip(marks)` removes from the ends of a text.
pub(crate) fn strips(marks: Option<&str>) -> impl Fn(char) -> bool {
    move |each| match marks {
        Some(marks) => marks.contains(each),
        // Python counts four more characters as white space than Rust.
        None => each.is_whitespace() || ('\u{1c}'..='\u{1f}').contains(&each),
    }
}

/// `repr(value)`.
fn represent(value: &Value, text: &mut String) {
    let mut several = |brackets: [char; 2], each: &mut dyn FnMut(&Value, &mut String)| {
        text.push(brackets[0]);
        for (place, one) in value.try_iter().into_iter().flatten().enumerate() {
            text.push_str(if place > 0 { ", " } else { "" });
            each(&one, text);
        }
        text.push(brackets[1]);
    };
    match (value.kind(), value.as_str()) {
        _ if value.is_tuple() => {
            several(['(', ')'], &mut represent);
            if value.len() == Some(1) {
                text.insert(text.len() - 1, ',');
            }
        }
        (ValueKind::Seq | ValueKind::Iterable, _) => several(['[', ']'], &mut represent),
        (ValueKind::Map, _) => several(['{', '}'], &mut |key, text| {
            represent(key, text);
            text.push_str(": ");
            represent(&value.get_item(key).unwrap_or_default(), text);
        }),
        (_, Some(string)) => quote(string, text),
        // Except for NaN, numbers have the same format in JSON.
        (ValueKind::Number, _) => {
            text.push_str(&json::dumps(value, Style::default()).unwrap_or_else(|_| value.to_string()));
        }
        _ => text.push_str(&value.to_string()),
    }
}

fn quote(string: &str, text: &mut String) {
    let mark = if string.contains('\'') && !string.contains('"') { '"' } else { '\'' };
    text.push(mark);
    for each in string.chars() {
        match each {
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            '\t' => text.push_str("\\t"),
            '\\' => text.push_str("\\\\"),
            each if each == mark => text.extend(['\\', each]),
            each if is_printable(each) => text.push(each),
            each => {
                let _ = match u32::from(each) {
                    code @ ..0x100 => write!(text, "\\x{code:02x}"),
                    code @ ..0x1_0000 => write!(text, "\\u{code:04x}"),
                    code => write!(text, "\\U{code:08x}"),
                };
            }
        }
    }
    text.push(mark);
}

/// `str.isprintable()`. An older Python does not know the newest characters, and escapes them.
fn is_printable(each: char) -> bool {
    let unprintable = GeneralCategoryGroup::Other.union(GeneralCategoryGroup::Separator);
    each == ' ' || !unprintable.contains(CodePointMapData::<GeneralCategory>::new().get(each))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Right-hand sides were printed by CPython 3.11: `str(value)`.
    #[test]
    fn values_are_written_as_python_writes_them() {
        for (given, python) in [
            (r#"["string", null]"#, "['string', None]"),
            (r#"{"a": [1, 2.0, 1e16], "b": {}, "it's": true}"#, r#"{'a': [1, 2.0, 1e+16], 'b': {}, "it's": True}"#),
            (r#"["\n\\\u0001ü", "'\""]"#, r#"['\n\\\x01ü', '\'"']"#),
            (r#"["e\u0301 \u00a0👩\u200d👧\ue000\udb40\udc01"]"#, "['e\u{301} \\xa0👩\\u200d👧\\ue000\\U000e0001']"),
            (r#""as it's""#, "as it's"),
            ("1e16", "1e+16"),
            ("null", "None"),
        ] {
            let value: Value = serde_json::from_str(given).unwrap();
            assert_eq!(text(&value), python, "{given}");
        }
    }
}
