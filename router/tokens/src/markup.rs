//! Texts that a template marks as HTML with `safe` or `escape`.
//!
//! Templates of chats escape nothing by themselves. But in Jinja, a marked text is a `Markup` of the Python package
//! `markupsafe`, which escapes what `+` adds to it, on either side; `~` does not, and its result is never marked.
//! minijinja's `+` does not escape, and its `~` of two marked texts is marked. So a template that marks texts is
//! rewritten ([`with_python_operators`]).

use minijinja::value::ValueKind;
use minijinja::{Error, ErrorKind, State, Value, context};
use serde_json::Value as Json;

use crate::content::{all, tree};
use crate::python;

/// Name of the function that takes the place of `+`.
pub(crate) const ADD: &str = "__add__";

/// Filters that mark a text.
const MARKING: [&str; 3] = ["safe", "escape", "e"];

/// Methods that escape their arguments in Python, which templates of chats do not use on marked texts.
const ESCAPING: [&str; 4] = ["replace", "join", "format", "format_map"];

/// The template with [`ADD`] in place of `+`, and an unmarked empty text within each `~`, if it marks texts; otherwise
/// as it is.
pub(crate) fn with_python_operators(source: String) -> String {
    let Some(tree) = tree(&source) else { return source };
    let marks = |filter: &Json| filter["name"].as_str().is_some_and(|name| MARKING.contains(&name));
    if !all(&tree, "expr", "Filter").into_iter().any(marks) {
        return source;
    }
    let mut edits = Vec::new();
    if find_operators(&tree, &source, &mut edits).is_none() {
        return source;
    }
    edits.sort_by_key(|edit| edit.at);
    let mut rewritten = String::new();
    let mut copied = 0;
    for Edit { at, removed, inserted } in edits {
        rewritten.push_str(&source[copied..at]);
        rewritten.push_str(&inserted);
        copied = at + removed;
    }
    rewritten.push_str(&source[copied..]);
    rewritten
}

/// A change of a template's source.
struct Edit {
    at: usize,
    /// Number of bytes that are removed there.
    removed: usize,
    inserted: String,
}

/// Adds the changes for each `+` and `~` in a tree; `None`: one is not where it should be.
fn find_operators(tree: &Json, source: &str, edits: &mut Vec<Edit>) -> Option<()> {
    let inner = &tree["inner"];
    if tree["expr"] == "BinOp"
        && let Some(operator @ ("Add" | "Concat")) = inner[0]["op"].as_str()
    {
        let offset = |span: &Json, name: &str| usize::try_from(span[name].as_u64()?).ok();
        let start = offset(&inner[1], "start_offset")?;
        let end = offset(&inner[1], "end_offset")?;
        let right = first_offset(&inner[0]["right"])?;
        // The operand's opening parenthesis is not part of it.
        let before = source.get(start..right)?.trim_end_matches(|each: char| each.is_whitespace() || each == '(');
        let sign = start + before.strip_suffix(['+', '~'])?.len();
        if operator == "Add" {
            edits.push(Edit { at: start, removed: 0, inserted: format!("{ADD}(") });
            edits.push(Edit { at: sign, removed: 1, inserted: ",".to_owned() });
            edits.push(Edit { at: end, removed: 0, inserted: ")".to_owned() });
        } else {
            edits.push(Edit { at: sign, removed: 1, inserted: "~ '' ~".to_owned() });
        }
    }
    match tree {
        Json::Array(below) => below.iter().try_for_each(|below| find_operators(below, source, edits)),
        Json::Object(below) => below.values().try_for_each(|below| find_operators(below, source, edits)),
        _ => Some(()),
    }
}

/// Where an expression begins. The span of a filter does not include what it is applied to.
fn first_offset(tree: &Json) -> Option<usize> {
    let below: Vec<&Json> = match tree {
        Json::Array(below) => below.iter().collect(),
        Json::Object(below) => below.values().collect(),
        _ => Vec::new(),
    };
    let own = tree.get("start_offset").and_then(Json::as_u64).and_then(|own| usize::try_from(own).ok());
    below.into_iter().filter_map(first_offset).chain(own).min()
}

/// `left + right`.
pub(crate) fn add(state: &State<'_, '_>, left: &Value, right: &Value) -> Result<Value, Error> {
    match (left.as_str(), right.as_str()) {
        (Some(_), Some(_)) if left.is_safe() || right.is_safe() => {
            Ok(Value::from_safe_string(escaped(left) + &escaped(right)))
        }
        (Some(left), Some(right)) => Ok(Value::from([left, right].concat())),
        _ => state.env().compile_expression("left + right")?.eval(context! { left, right }),
    }
}

/// The filter `escape`.
pub(crate) fn escape(value: &Value) -> Value {
    Value::from_safe_string(escaped(value))
}

/// The value as text, escaped unless it is marked.
fn escaped(value: &Value) -> String {
    let text = python::text(value);
    if value.is_safe() {
        return text.into_owned();
    }
    let mut escaped = String::with_capacity(text.len());
    for each in text.chars() {
        match each {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '\'' => escaped.push_str("&#39;"),
            '"' => escaped.push_str("&#34;"),
            other => escaped.push(other),
        }
    }
    escaped
}

/// The text that was made of `value`, marked if that is.
pub(crate) fn marked_as(value: &Value, text: String) -> Value {
    if value.is_safe() { Value::from_safe_string(text) } else { Value::from(text) }
}

/// What a method of a marked text returned, with its texts marked, too.
pub(crate) fn of_method(name: &str, returned: Value) -> Result<Value, Error> {
    if ESCAPING.contains(&name) {
        let reason = format!("'{name}' of a text that is marked as safe is not supported");
        return Err(Error::new(ErrorKind::InvalidOperation, reason));
    }
    Ok(match (returned.kind(), returned.as_str()) {
        (_, Some(text)) => Value::from_safe_string(text.to_owned()),
        (ValueKind::Seq | ValueKind::Iterable, _) => {
            let parts = returned.try_iter()?;
            parts
                .map(|part| part.as_str().map_or(part.clone(), |text| Value::from_safe_string(text.to_owned())))
                .collect()
        }
        _ => returned,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::environment::environment;

    /// Right-hand sides were rendered by Jinja 3.1.6 and MarkupSafe 3.0.3, in the environment of `transformers`.
    #[test]
    fn marked_texts_escape_what_is_added_to_them() {
        const ESCAPED: &str = "&lt;a&gt; &amp; &#39;b&#39; &#34;c&#34;";
        let text = r#"<a> & 'b' "c""#;
        let safe = format!("<b>{ESCAPED}");
        let plain = format!("<b>{text}");
        for (template, python) in [
            (r#"{{ "<b>" | safe + t }}"#, safe.clone()),
            (r#"{{ t + "<b>" | safe }}"#, format!("{ESCAPED}<b>")),
            (r#"{{ (t + t) + ("<b>" | safe) + t }}"#, format!("{ESCAPED}{ESCAPED}{safe}")),
            (r#"{{ "<b>" | safe ~ t }}"#, plain.clone()),
            (r#"{{ "<b>" | safe ~ t + t }}"#, format!("{plain}{text}")),
            (r#"{{ "<" | safe ~ "b>" | safe + t }}"#, plain.clone()),
            (r#"{{ ("<" | safe ~ ("b" | safe) ~ ">" | safe) | e }}"#, "&lt;b&gt;".to_owned()),
            (r#"{{ t | e + t | escape }}"#, format!("{ESCAPED}{ESCAPED}")),
            (r#"{{ t | safe + t | safe }}"#, format!("{text}{text}")),
            (r#"{{ " <b> " | safe | trim + t }}"#, safe.clone()),
            (r#"{{ (" <b> " | safe).strip() + t }}"#, safe.clone()),
            (r#"{{ ("<i> <b>" | safe).split(" ")[1] + t }}"#, safe.clone()),
            (r#"{{ "<b>" | safe | string | indent + t }}"#, safe.clone()),
            (r#"{{ "<B>" | safe | lower + t }}"#, safe.clone()),
            (r#"{{ "<b>" | safe | replace("b", "b") + t }}"#, plain.clone()),
            (r#"{{ ["<b>" | safe, t] | join("") }}"#, plain.clone()),
            (r#"{% set x = "<b>" | safe %}{% set x = x + t %}{{ x }}"#, safe.clone()),
            (r#"{% set x %}{{ "<b>" | safe }}{% endset %}{{ x + t }}"#, plain.clone()),
            (r#"{% macro m() %}{{ "<b>" | safe }}{% endmacro %}{{ m() + t }}"#, plain.clone()),
            (r#"{{ 1 + 2 }}{{ [1] + [2] }}{{ "<b>" | safe }}"#, "3[1, 2]<b>".to_owned()),
            ("{{ \"<b>\" | safe\n  + (t if t else \"\") + -1 | string }}", format!("{safe}-1")),
            (r#"{{ [1, 2] | safe + t }}"#, format!("[1, 2]{ESCAPED}")),
            (r#"{{ "<b>" + t }}"#, plain.clone()),
        ] {
            let source = with_python_operators(template.to_owned());
            let context = python::shown(context! { t => text });
            assert_eq!(environment().render_str(&source, context).unwrap(), python, "{template}: {source}");
        }
        for unknown in [r#"{{ "<b>" | safe + 1 }}"#, r#"{{ ("<b>" | safe).replace("b", t) }}"#] {
            let source = with_python_operators(unknown.to_owned());
            environment().render_str(&source, context! { t => text }).unwrap_err();
        }
    }

    #[test]
    fn a_template_that_marks_nothing_stays_as_it_is() {
        let template = "{{ 'safe' + t }}{# | safe #}{% if";
        assert_eq!(with_python_operators(template.to_owned()), template);
        assert_eq!(with_python_operators(template[..16].to_owned()), template[..16]);
    }
}
