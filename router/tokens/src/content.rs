//! Detects the shape of `content` that a template was written for: a text, or a list of parts that it iterates over.
//!
//! vLLM looks for a loop over a message's content in the template's syntax tree, and SGLang does much the same. This
//! module follows vLLM's rules (`vllm/renderers/hf.py`): it tracks what a name stands for through assignments and into
//! macros, but ignores scopes.

use minijinja::machinery::parse;
use minijinja::syntax::SyntaxConfig;
use serde_json::Value as Json;

/// The shape of `content` that a template was written for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ContentShape {
    /// A text. Parts are joined by line feeds.
    Text,
    /// A list of `{"type": "text", "text": …}`.
    Parts,
}

impl ContentShape {
    /// The shape that a template was written for. A template that cannot be parsed counts as [`Self::Text`]: rendering
    /// it will report the error.
    pub(crate) fn of(template: &str) -> Self {
        match tree(template) {
            Some(tree) if loops_over_content(&tree) => Self::Parts,
            _ => Self::Text,
        }
    }
}

/// The syntax tree of a template, if it can be parsed.
pub(crate) fn tree(template: &str) -> Option<Json> {
    let tree = parse(template, "chat_template", SyntaxConfig::default());
    serde_json::to_value(&tree.ok()?).ok()
}

fn loops_over_content(template: &Json) -> bool {
    let messages = names_of_a_message(template);
    let is_content = |value: &Json| messages.iter().any(|message| is_access(value, message, Some("content")));
    let mut in_macros = Vec::new();
    for each in all(template, "stmt", "Macro") {
        let contents = parameters(template, each, &is_content);
        for inner in all(&each["body"], "stmt", "ForLoop") {
            if name_of(&inner["iter"]).is_some_and(|name| contents.contains(&name)) {
                return true;
            }
            in_macros.push(std::ptr::from_ref(inner));
        }
    }
    all(template, "stmt", "ForLoop").into_iter().any(|each| {
        let outside = !in_macros.contains(&std::ptr::from_ref(each));
        is_content(&each["iter"]) || (outside && name_of(&each["iter"]) == Some("content"))
    })
}

/// Loop variables that iterate over the messages, or over some of them.
fn names_of_a_message(template: &Json) -> Vec<&str> {
    let mut names = vec!["messages"];
    let mut known = 0;
    while let Some(name) = names.get(known).copied() {
        known += 1;
        for each in all(template, "stmt", "Set") {
            if let Some(other) = name_of(&each["target"])
                && is_access(&each["expr"], name, None)
                && !names.contains(&other)
            {
                names.push(other);
            }
        }
    }
    let over_messages = |each: &&Json| names.iter().any(|name| is_access(&each["iter"], name, None));
    all(template, "stmt", "ForLoop")
        .into_iter()
        .filter(over_messages)
        .filter_map(|each| name_of(&each["target"]))
        .collect()
}

/// Parameters of a macro for which some call passes a value that satisfies `is`.
fn parameters<'t>(template: &'t Json, called: &'t Json, is: &impl Fn(&Json) -> bool) -> Vec<&'t str> {
    let names: Vec<_> = called["args"].as_array().into_iter().flatten().filter_map(name_of).collect();
    let mut found = Vec::new();
    for call in
        all(template, "expr", "Call").into_iter().filter(|call| name_of(&call["expr"]) == called["name"].as_str())
    {
        for (place, argument) in call["args"].as_array().into_iter().flatten().enumerate() {
            let (name, value) = match argument.get("Kwarg") {
                Some(keyword) => (keyword[0].as_str(), &keyword[1]),
                None => (names.get(place).copied(), &argument["Pos"]),
            };
            found.extend(name.filter(|name| names.contains(name) && is(value)));
        }
    }
    found
}

/// Whether the expression is `name` or `name.key`, possibly sliced or filtered.
fn is_access(value: &Json, name: &str, key: Option<&str>) -> bool {
    let Some(inner) = node(value) else { return false };
    match (value["expr"].as_str(), key) {
        (Some("Filter" | "Test" | "Slice"), _) => is_access(&inner["expr"], name, key),
        (Some("GetAttr"), Some(key)) => name_of(&inner["expr"]) == Some(name) && inner["name"] == key,
        (Some("GetItem"), Some(key)) => {
            let by = node(&inner["subscript_expr"]);
            name_of(&inner["expr"]) == Some(name) && by.is_some_and(|by| by["value"] == key)
        }
        (_, None) => name_of(value) == Some(name),
        _ => false,
    }
}

/// The name, if the expression is a variable.
fn name_of(value: &Json) -> Option<&str> {
    (value["expr"] == "Var").then(|| node(value)?["id"].as_str())?
}

/// All nodes of a kind in a tree, including its root. `sort`: `stmt` or `expr`.
pub(crate) fn all<'t>(tree: &'t Json, sort: &str, kind: &str) -> Vec<&'t Json> {
    let own = (tree[sort] == kind).then(|| node(tree)).flatten();
    let below: Vec<&Json> = match tree {
        Json::Array(nodes) => nodes.iter().collect(),
        Json::Object(fields) => fields.values().collect(),
        _ => Vec::new(),
    };
    own.into_iter().chain(below.into_iter().flat_map(|below| all(below, sort, kind))).collect()
}

/// The content of a statement or an expression, without its position in the source.
fn node(value: &Json) -> Option<&Json> {
    value.get("inner")?.get(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_gets_parts_if_it_loops_over_the_content_of_a_message() {
        for (body, shape) in [
            ("{% for m in messages %}{{ m.content }}{% endfor %}", ContentShape::Text),
            ("{% for m in messages %}{% for p in m['content'] %}{{ p }}{% endfor %}{% endfor %}", ContentShape::Parts),
            (
                "{% for m in messages[1:] %}{% for p in m.content | list %}{{ p }}{% endfor %}{% endfor %}",
                ContentShape::Parts,
            ),
            (
                "{% set rest = messages[1:] %}{% for m in rest %}{% for p in m.content if p %}{% endfor %}{% endfor %}",
                ContentShape::Parts,
            ),
            ("{% for m in messages %}{% for p in m.tool_calls %}{{ p }}{% endfor %}{% endfor %}", ContentShape::Text),
            ("{% set content = messages[0].content %}{% for p in content %}{{ p }}{% endfor %}", ContentShape::Parts),
            (
                "{% macro show(what) %}{% for p in what %}{{ p }}{% endfor %}{% endmacro %}{% for m in messages %}{{ show(m.content) }}{% endfor %}",
                ContentShape::Parts,
            ),
            (
                "{% macro show(a, what) %}{% for p in what %}{{ p }}{% endfor %}{% endmacro %}{% for m in messages %}{{ show(1, what=m.content) | trim }}{% endfor %}",
                ContentShape::Parts,
            ),
            (
                "{% macro show(content) %}{% for p in content %}{{ p }}{% endfor %}{% endmacro %}{% for m in messages %}{{ show(m.role) }}{% endfor %}",
                ContentShape::Text,
            ),
            ("{% for", ContentShape::Text),
        ] {
            assert_eq!(ContentShape::of(body), shape, "{body}");
        }
    }
}
