//! JSON in the format of Python's `json.dumps`, which is what `tojson` means in a chat template.
//!
//! It differs from the usual compact form in its separators (`", "` and `": "`), in floats (`1e+16`), and in escaping
//! nothing for HTML.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::{self, Write};

use minijinja::Value;
use minijinja::value::ValueKind;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};

use crate::integers::Exact;

/// Options of `json.dumps`.
#[derive(Debug, Default)]
pub(crate) struct Style {
    /// Spaces per level of indentation. Without them, everything is on one line.
    pub(crate) indent: Option<usize>,
    /// Whether characters other than ASCII are escaped. Off by default, unlike in Python, because `transformers` sets
    /// it so.
    pub(crate) ensure_ascii: bool,
    /// Separators between values, and after a key.
    pub(crate) separators: Option<Vec<String>>,
}

/// Writes `value` as JSON.
pub(crate) fn dumps(value: &Value, style: Style) -> Result<String, serde_json::Error> {
    let mut bytes = Vec::new();
    let Style { indent, ensure_ascii, separators } = style;
    let separators = match separators.as_deref() {
        Some([between, behind]) => [between.as_str(), behind.as_str()],
        _ => [if indent.is_some() { "," } else { ", " }, ": "],
    };
    let python = Python { indent, ensure_ascii, separators, depth: 0, filled: false };
    Exact(Cow::Borrowed(value)).serialize(&mut Serializer::with_formatter(&mut bytes, python))?;
    Ok(String::from_utf8(bytes).expect("a JSON serializer writes UTF-8"))
}

/// The value with the keys of every map sorted.
pub(crate) fn sorted(value: &Value) -> Value {
    let inner = value.try_iter().into_iter().flatten();
    match value.kind() {
        ValueKind::Map => {
            let keys: BTreeSet<Value> = inner.collect();
            let entry = |key: Value| (key.clone(), sorted(&value.get_item(&key).unwrap_or_default()));
            Value::from_pairs(keys.into_iter().map(entry))
        }
        ValueKind::Seq | ValueKind::Iterable => inner.map(|one| sorted(&one)).collect(),
        _ => value.clone(),
    }
}

struct Python<'a> {
    indent: Option<usize>,
    ensure_ascii: bool,
    separators: [&'a str; 2],
    depth: usize,
    /// The array or object that ends next has at least one value.
    filled: bool,
}

impl Python<'_> {
    fn open<W: ?Sized + Write>(&mut self, writer: &mut W, bracket: &[u8]) -> io::Result<()> {
        self.depth += 1;
        self.filled = false;
        writer.write_all(bracket)
    }

    fn close<W: ?Sized + Write>(&mut self, writer: &mut W, bracket: &[u8]) -> io::Result<()> {
        self.depth -= 1;
        if self.filled {
            self.line(writer)?;
        }
        self.filled = true;
        writer.write_all(bracket)
    }

    fn separate<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        if !first {
            writer.write_all(self.separators[0].as_bytes())?;
        }
        self.line(writer)
    }

    fn line<W: ?Sized + Write>(&self, writer: &mut W) -> io::Result<()> {
        match self.indent {
            None => Ok(()),
            Some(indent) => write!(writer, "\n{:width$}", "", width = indent * self.depth),
        }
    }
}

impl Formatter for Python<'_> {
    fn write_f64<W: ?Sized + Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        // Rust's shortest form switches to an exponent at the same values as Python's, but writes it without sign and
        // padding.
        let text = format!("{value:?}");
        match text.split_once('e') {
            None => writer.write_all(text.as_bytes()),
            Some((mantissa, exponent)) => {
                let exponent: i32 = exponent.parse().map_err(io::Error::other)?;
                write!(writer, "{mantissa}e{exponent:+03}")
            }
        }
    }

    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        if !self.ensure_ascii {
            return writer.write_all(fragment.as_bytes());
        }
        fragment.encode_utf16().try_for_each(|unit| match u8::try_from(unit) {
            Ok(byte @ b' '..=b'~') => writer.write_all(&[byte]),
            _ => write!(writer, "\\u{unit:04x}"),
        })
    }

    fn begin_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.open(writer, b"[")
    }

    fn end_array<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.close(writer, b"]")
    }

    fn begin_array_value<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.separate(writer, first)
    }

    fn end_array_value<W: ?Sized + Write>(&mut self, _writer: &mut W) -> io::Result<()> {
        self.filled = true;
        Ok(())
    }

    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.open(writer, b"{")
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.close(writer, b"}")
    }

    fn begin_object_key<W: ?Sized + Write>(&mut self, writer: &mut W, first: bool) -> io::Result<()> {
        self.separate(writer, first)
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        writer.write_all(self.separators[1].as_bytes())
    }

    fn end_object_value<W: ?Sized + Write>(&mut self, _writer: &mut W) -> io::Result<()> {
        self.filled = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Value {
        serde_json::from_str(text).unwrap()
    }

    /// Right-hand sides were printed by CPython 3.11: `json.dumps(value, ensure_ascii=False)`.
    #[test]
    fn one_line_is_what_python_prints() {
        for (given, python) in [
            (r#"{"b":1,"a":[1,2.0,{}],"c":[]}"#, r#"{"b": 1, "a": [1, 2.0, {}], "c": []}"#),
            (r#"["<a href='x'>&",null,true]"#, r#"["<a href='x'>&", null, true]"#),
            (r#"[1e16,1e15,0.0001,0.00001,-2.5e-7]"#, "[1e+16, 1000000000000000.0, 0.0001, 1e-05, -2.5e-07]"),
            (r#"["ü\u0001\n\u007f"]"#, "[\"ü\\u0001\\n\u{7f}\"]"),
        ] {
            assert_eq!(dumps(&value(given), Style::default()).unwrap(), python);
        }
    }

    /// Right-hand side was printed by CPython 3.11: `json.dumps(value, ensure_ascii=False, indent=2)`.
    #[test]
    fn indented_is_what_python_prints() {
        let given = value(r#"{"b":{"x":[1,{"y":[]}]},"a":{}}"#);
        let python =
            "{\n  \"b\": {\n    \"x\": [\n      1,\n      {\n        \"y\": []\n      }\n    ]\n  },\n  \"a\": {}\n}";
        assert_eq!(dumps(&given, Style { indent: Some(2), ..Style::default() }).unwrap(), python);
    }

    /// Right-hand side was printed by CPython 3.11: `json.dumps(value, separators=(",", ":"), sort_keys=True)`.
    #[test]
    fn other_styles_are_what_python_prints() {
        let given = value(r#"{"b":["ü👩\u007f\n",1e16],"a":{"d":1,"c":{}}}"#);
        let style =
            Style { indent: None, ensure_ascii: true, separators: Some([",", ":"].map(str::to_owned).to_vec()) };
        let python = r#"{"a":{"c":{},"d":1},"b":["\u00fc\ud83d\udc69\u007f\n",1e+16]}"#;
        assert_eq!(dumps(&sorted(&given), style).unwrap(), python);
    }
}
