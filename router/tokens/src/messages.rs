//! Chat messages in the form that a template expects.
//!
//! A template is written for one of two shapes of `content`: a text, or a list of parts that it iterates over. Clients
//! send either. Engines convert every message to the shape that the template expects ([`ContentShape`]), and so does
//! this module. `tool_calls` get their arguments as an object, since clients send them as JSON in a string. Only the
//! fields of [`Message`] reach a template.

use minijinja::value::ValueKind;
use minijinja::{Value, context};
use serde::Deserialize;

use crate::content::ContentShape;
use crate::{TokensError, integers};

/// A chat message.
#[derive(Debug, Default, Deserialize)]
#[serde(expecting = "a message: an object with role and content")]
pub(crate) struct Message {
    pub(crate) role: String,
    pub(crate) content: Option<Content>,
    pub(crate) tool_calls: Option<Vec<Value>>,
    /// Reasoning of an assistant message.
    pub(crate) reasoning: Option<Value>,
    /// Older name of `reasoning`.
    pub(crate) reasoning_content: Option<Value>,
    pub(crate) tool_call_id: Option<Value>,
    pub(crate) name: Option<Value>,
}

/// Content of a message: a text, or a list of parts.
#[derive(Debug, Deserialize)]
#[serde(untagged, expecting = "content is a text or a list of parts")]
pub(crate) enum Content {
    Text(String),
    Parts(Vec<Part>),
}

/// One part of a message's content.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Part {
    Text(String),
    Typed {
        /// Empty if there is none: engines also recognise an image by its other fields.
        #[serde(rename = "type", default)]
        kind: String,
        text: Option<String>,
        refusal: Option<String>,
        thinking: Option<String>,
    },
}

impl Message {
    pub(crate) fn new(role: &str, content: Option<String>) -> Self {
        Self { role: role.to_owned(), content: content.map(Content::Text), ..Self::default() }
    }

    /// The texts in the message's content.
    fn texts(&self) -> Result<Vec<&str>, TokensError> {
        let texts = self.content.as_ref().map_or_else(|| Ok(Vec::new()), Content::texts)?;
        match self.role.as_str() {
            "system" => Ok(texts.into_iter().filter_map(without_billing).collect()),
            _ => Ok(texts),
        }
    }

    /// The message in the form that a template expects.
    fn shaped(&self, role: &str, shape: ContentShape) -> Result<Value, TokensError> {
        let texts = self.texts()?;
        let content = match shape {
            ContentShape::Parts if role != "tool" => {
                let part = |text: &str| Value::from_pairs([("type", "text"), ("text", text)]);
                texts.into_iter().map(part).collect()
            }
            _ => match texts[..] {
                [text] => Value::from(text),
                _ => Value::from(texts.join("\n")),
            },
        };
        let mut fields = vec![("role", Value::from(role)), ("content", content)];
        if role == "assistant" {
            let calls = self.tool_calls.as_ref().filter(|calls| !calls.is_empty());
            let calls = calls.map(|calls| calls.iter().map(tool_call).collect::<Value>());
            fields.extend(calls.map(|calls| ("tool_calls", calls)));
            if let Some(thoughts) = self.reasoning.as_ref().or(self.reasoning_content.as_ref()) {
                fields.extend([("reasoning", thoughts.clone()), ("reasoning_content", thoughts.clone())]);
            }
        }
        if role == "tool" {
            fields.extend(self.tool_call_id.clone().map(|id| ("tool_call_id", id)));
        }
        fields.extend(self.name.clone().filter(|name| name.kind() == ValueKind::String).map(|name| ("name", name)));
        Ok(Value::from_pairs(fields))
    }
}

/// The messages in the form that a template expects. If the template does not know the role `developer` (`developers`
/// is false), such messages become system messages, and all system messages are merged into one at the beginning.
pub(crate) fn conversation(
    messages: &[Message],
    shape: ContentShape,
    developers: bool,
) -> Result<Vec<Value>, TokensError> {
    if developers || messages.iter().all(|message| message.role != "developer") {
        return messages.iter().map(|message| message.shaped(&message.role, shape)).collect();
    }
    let is_system = |message: &&Message| matches!(message.role.as_str(), "system" | "developer");
    if !messages.iter().skip(1).any(|message| is_system(&message)) {
        let role = |message: &Message| if is_system(&message) { "system".to_owned() } else { message.role.clone() };
        return messages.iter().map(|message| message.shaped(&role(message), shape)).collect();
    }
    let mut texts = Vec::new();
    for message in messages.iter().filter(is_system) {
        texts.push(message.texts()?.join("\n"));
    }
    texts.retain(|text| !text.is_empty());
    let first = Value::from_pairs([("role", "system"), ("content", &texts.join("\n\n"))]);
    let others =
        messages.iter().filter(|message| !is_system(message)).map(|message| message.shaped(&message.role, shape));
    std::iter::once(Ok(first)).chain(others).collect()
}

impl Content {
    /// Content with these texts: a single text stays a text, several become parts.
    pub(crate) fn of_texts(mut texts: Vec<String>) -> Self {
        match texts.len() {
            1 => Self::Text(texts.remove(0)),
            _ => Self::Parts(texts.into_iter().map(Part::Text).collect()),
        }
    }

    /// The texts of all parts.
    pub(crate) fn texts(&self) -> Result<Vec<&str>, TokensError> {
        match self {
            Self::Text(text) => Ok(vec![text]),
            Self::Parts(parts) => parts.iter().filter_map(|part| part.text().transpose()).collect(),
        }
    }
}

impl Part {
    /// The text of a part, or `None` if it has none; engines skip such parts.
    fn text(&self) -> Result<Option<&str>, TokensError> {
        match self {
            Self::Text(text) => Ok(Some(text)),
            Self::Typed { kind, text, refusal, thinking } => match kind.as_str() {
                "text" | "input_text" | "output_text" | "reasoning_text" | "summary_text" => Ok(text.as_deref()),
                "refusal" => Ok(refusal.as_deref()),
                "thinking" => Ok(thinking.as_deref()),
                other => Err(TokensError::Unsupported(format!("a message has a part of type '{other}'"))),
            },
        }
    }
}

/// Claude Code begins its system prompt with a line like this one, which differs in each request. Engines leave it out.
pub(crate) const BILLING: &str = "x-anthropic-billing-header";

/// The text of a system message without the billing line.
fn without_billing(text: &str) -> Option<&str> {
    match text.starts_with(BILLING) {
        false => Some(text),
        true => text.split_once('\n').map(|(_, rest)| rest).filter(|rest| !rest.is_empty()),
    }
}

/// A tool call with its keys in the order in which vLLM writes them, for templates that print it as JSON.
pub(crate) fn in_order(call: &Value) -> Value {
    let function = picked(&call.get_attr("function").unwrap_or_default(), &["arguments", "name"]);
    replace(&picked(call, &["id", "function", "type"]), "function", function)
}

/// The entries of a map with these keys, as far as they exist.
fn picked(map: &Value, keys: &[&str]) -> Value {
    let found = keys.iter().map(|key| (*key, map.get_attr(key).unwrap_or_default()));
    Value::from_pairs(found.filter(|(_, value)| !value.is_undefined()))
}

/// The tool call with its arguments as an object. Arguments that are not an object become an empty one.
fn tool_call(call: &Value) -> Value {
    let function = call.get_attr("function").unwrap_or_default();
    let arguments = function.get_attr("arguments").unwrap_or_default();
    let arguments = match arguments.as_str() {
        Some(text) => integers::parse(text).unwrap_or_default(),
        None => arguments,
    };
    let arguments = match arguments.kind() {
        ValueKind::Map => arguments,
        _ => context! {},
    };
    replace(call, "function", replace(&function, "arguments", arguments))
}

/// The map with `value` under `name`. An existing key keeps its position.
fn replace(map: &Value, name: &str, value: Value) -> Value {
    let keys = map.try_iter().into_iter().flatten();
    let mut fields: Vec<_> = keys.map(|key| (key.clone(), map.get_item(&key).unwrap_or_default())).collect();
    match fields.iter_mut().find(|(key, _)| key.as_str() == Some(name)) {
        Some((_, slot)) => *slot = value,
        None => fields.push((Value::from(name), value)),
    }
    Value::from_pairs(fields)
}
