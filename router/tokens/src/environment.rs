//! The Jinja environment of Hugging Face's `apply_chat_template` in Python.
//!
//! It extends minijinja with `trim_blocks` and `lstrip_blocks`, `break` and `continue`, Python's methods of strings and
//! dicts, `tojson` in the format of `json.dumps`, other values in the format of `str`, `raise_exception`, and
//! `strftime_now`.

use std::borrow::Cow;

use chrono::Local;
use chrono::format::StrftimeItems;
use minijinja::syntax::SyntaxConfig;
use minijinja::value::{Kwargs, Rest, ValueKind, ValueOrKwargs, from_args};
use minijinja::{Environment, Error, ErrorKind, State, Value};
use minijinja_contrib::{globals, pycompat};

use crate::json::{self, Style};
use crate::markup::{self, marked_as};
use crate::python;

/// Steps that rendering a prompt may take: a hundred times the instructions of the longest chats. 64 bytes that a
/// template creates or reads are a step, too, so it allocates at most 640 MB. The limit is needed because templates
/// come with models, and models come from third parties.
const STEPS_MAX: u64 = 10_000_000;

/// Longest indentation or separator. Filters repeat it for each line or value before their result counts as steps.
const WIDTH_MAX: usize = 64;

/// Error that a template raised through `raise_exception`: the messages are at fault, not the template.
#[derive(Debug, thiserror::Error)]
#[error("raised by the chat template")]
pub(crate) struct Raised;

/// An environment with only the features of Jinja itself.
pub(crate) fn plain() -> Environment<'static> {
    let mut environment = Environment::new();
    let syntax = SyntaxConfig::builder().trim_blocks(true).lstrip_blocks(true).build();
    environment.set_syntax(syntax.expect("the delimiters are the default ones"));
    environment.set_fuel(Some(STEPS_MAX));
    environment.set_unknown_method_callback(method);
    environment
}

pub(crate) fn environment() -> Environment<'static> {
    let mut environment = plain();
    environment.add_filter("tojson", tojson);
    environment.add_filter("string", |value: &Value| marked_as(value, python::text(value).into_owned()));
    environment.add_filter("escape", markup::escape);
    environment.add_filter("e", markup::escape);
    environment.add_filter("trim", trim);
    environment.add_filter("indent", indent);
    environment.set_formatter(|out, _, value| Ok(out.write_str(&python::text(value))?));
    // In Python, None is not iterable.
    environment.add_test("iterable", |value: &Value| !value.is_none() && value.try_iter().is_ok());
    // In Jinja, whatever has a length and items is a sequence.
    environment.add_test("sequence", |value: &Value| {
        matches!(value.kind(), ValueKind::Seq | ValueKind::String | ValueKind::Map | ValueKind::Undefined)
    });
    environment.add_function(markup::ADD, markup::add);
    environment.add_function("joiner", globals::joiner);
    environment.add_function("strftime_now", strftime_now);
    environment.add_function("raise_exception", |message: String| -> Result<Value, Error> {
        Err(Error::new(ErrorKind::InvalidOperation, message).with_source(Raised))
    });
    environment
}

/// Formats the current time. It matches the engine's if that has the same clock and time zone as this machine.
fn strftime_now(format: &str) -> Result<String, Error> {
    let known = StrftimeItems::new(format).parse();
    let known =
        known.map_err(|_| Error::new(ErrorKind::InvalidOperation, format!("strftime_now('{format}') is not known")))?;
    Ok(Local::now().format_with_items(known.iter()).to_string())
}

fn tojson(value: &Value, options: Kwargs) -> Result<String, Error> {
    let style = Style {
        indent: options.get("indent")?,
        ensure_ascii: options.get::<Option<bool>>("ensure_ascii")?.unwrap_or(false),
        separators: options.get("separators")?,
    };
    bounded(style.indent.unwrap_or(0))?;
    for separator in style.separators.iter().flatten() {
        bounded(separator.len())?;
    }
    let is_sorted = options.get::<Option<bool>>("sort_keys")?.unwrap_or(false);
    options.assert_all_used()?;
    let value = python::bare(value);
    let written = if is_sorted { json::dumps(&json::sorted(&value), style) } else { json::dumps(&value, style) };
    written.map_err(|error| Error::new(ErrorKind::BadSerialization, error.to_string()))
}

fn bounded(width: usize) -> Result<usize, Error> {
    if width > WIDTH_MAX {
        let reason = format!("an indentation or separator of {width} characters: expected at most {WIDTH_MAX}");
        return Err(Error::new(ErrorKind::InvalidOperation, reason));
    }
    Ok(width)
}

fn trim(value: &Value, marks: Option<Cow<'_, str>>) -> Value {
    marked_as(value, python::text(value).trim_matches(python::strips(marks.as_deref())).to_owned())
}

/// Unlike minijinja's `indent`, this keeps a line feed at the end.
fn indent(state: &State<'_, '_>, value: &Value, arguments: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let arguments = arguments.into_values();
    let (width, first, blank, options): (Option<usize>, Option<bool>, Option<bool>, Kwargs) = from_args(&arguments)?;
    let width = bounded(width.or(options.get("width")?).unwrap_or(4))?;
    let margin = " ".repeat(width);
    let first = first.or(options.get("first")?).unwrap_or(false);
    let blank = blank.or(options.get("blank")?).unwrap_or(false);
    options.assert_all_used()?;
    let text = python::text(value);
    state.consume_fuel(text.split('\n').count() as u64)?;
    let line = |(number, line): (usize, &str)| match number {
        0 if first => format!("{margin}{line}"),
        0 => line.to_owned(),
        _ if line.is_empty() && !blank => String::new(),
        _ => format!("{margin}{line}"),
    };
    Ok(marked_as(value, text.split('\n').enumerate().map(line).collect::<Vec<_>>().join("\n")))
}

/// Python's methods.
fn method(state: &mut State<'_, '_>, value: &Value, name: &str, arguments: &[Value]) -> Result<Value, Error> {
    let returned = method_of_any(state, value, name, arguments)?;
    if value.is_safe() { markup::of_method(name, returned) } else { Ok(returned) }
}

/// The methods of `pycompat`, and those of strings that it lacks or implements differently.
fn method_of_any(state: &mut State<'_, '_>, value: &Value, name: &str, arguments: &[Value]) -> Result<Value, Error> {
    match (value.as_str(), name) {
        (Some(text), "strip" | "lstrip" | "rstrip") => {
            let (marks,): (Option<&str>,) = from_args(arguments)?;
            let text = if name == "rstrip" { text } else { text.trim_start_matches(python::strips(marks)) };
            let text = if name == "lstrip" { text } else { text.trim_end_matches(python::strips(marks)) };
            Ok(Value::from(text))
        }
        (Some(text), "removeprefix") => {
            let (prefix,): (&str,) = from_args(arguments)?;
            Ok(Value::from(text.strip_prefix(prefix).unwrap_or(text)))
        }
        (Some(text), "removesuffix") => {
            let (suffix,): (&str,) = from_args(arguments)?;
            Ok(Value::from(text.strip_suffix(suffix).unwrap_or(text)))
        }
        (Some(text), "rsplit") => {
            let (separator, splits_max): (&str, Option<usize>) = from_args(arguments)?;
            let parts_max = splits_max.map_or(usize::MAX, |splits| splits.saturating_add(1));
            let parts: Vec<_> = text.rsplitn(parts_max, separator).collect();
            Ok(parts.into_iter().rev().collect())
        }
        _ => pycompat::unknown_method_callback(state, value, name, arguments),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An allocation that fails ends the process, also in contained work.
    #[test]
    fn filters_refuse_what_no_memory_holds() {
        let render = |template: &str| environment().render_str(template, ()).map_err(|error| error.to_string());
        for (template, reason) in [
            ("{{ 'a' | indent(1000000000000000) }}", "expected at most 64"),
            ("{{ [1] | tojson(indent=1000000000000000) }}", "expected at most 64"),
            ("{{ range(99999) | list | tojson(separators=[',' * 10000000, ':']) }}", "expected at most 64"),
            ("{{ ('\\n' * 20000000) | indent(64, blank=true) }}", "fuel"),
        ] {
            let error = render(template).unwrap_err();
            assert!(error.contains(reason), "{template}: {error}");
        }
        assert_eq!(render("{{ 'a\\nb' | indent(64) }}"), Ok(format!("a\n{:64}b", "")));
    }
}
