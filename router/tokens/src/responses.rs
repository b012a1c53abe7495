//! Converts `/v1/responses` requests, whose conversation is a list of items, to messages, as vLLM does. An assistant's
//! reasoning, texts and tool calls are separate items there, but form a single message here.

use minijinja::Value;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::TokensError;
use crate::messages::{Content, Message};
use crate::request::{Chat, Function, Tool, Variables, function, variables};

#[derive(Deserialize)]
struct Body {
    input: Input,
    instructions: Option<String>,
    tools: Option<Vec<Declared>>,
    reasoning: Option<Reasoning>,
    previous_response_id: Option<IgnoredAny>,
    chat_template_kwargs: Option<Variables>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "input is a text or a list of items")]
enum Input {
    Text(String),
    Items(Vec<Item>),
}

#[derive(Deserialize)]
struct Item {
    #[serde(rename = "type", default = "message")]
    kind: String,
    role: Option<String>,
    content: Option<Content>,
    summary: Option<Content>,
    encrypted_content: Option<IgnoredAny>,
    status: Option<String>,
    call_id: Option<String>,
    name: Option<String>,
    namespace: Option<IgnoredAny>,
    arguments: Option<Value>,
    output: Option<Content>,
}

#[derive(Deserialize)]
struct Declared {
    #[serde(rename = "type", default = "function")]
    kind: String,
    #[serde(flatten)]
    function: Option<Function>,
}

#[derive(Deserialize)]
struct Reasoning {
    effort: Option<String>,
}

fn message() -> String {
    "message".to_owned()
}

impl Chat {
    /// The conversation of a `/v1/responses` request.
    pub(crate) fn of_responses(body: &[u8]) -> Result<Self, TokensError> {
        let body: Body = serde_json::from_slice(body)
            .map_err(|error| TokensError::Request(format!("responses request: {error}")))?;
        if body.previous_response_id.is_some() {
            return Err(TokensError::Unsupported("it continues a response that the engine stores".to_owned()));
        }
        let mut messages: Vec<_> = body
            .instructions
            .filter(|text| !text.is_empty())
            .map(|text| Message::new("system", Some(text)))
            .into_iter()
            .collect();
        match body.input {
            Input::Text(text) => messages.push(Message::new("user", Some(text))),
            Input::Items(items) => {
                let partial = |item: &Item| matches!(item.status.as_deref(), Some("in_progress" | "incomplete"));
                if items.last().is_some_and(partial) {
                    return Err(TokensError::Unsupported("its last message is to be continued".to_owned()));
                }
                let from = messages.len();
                for item in items {
                    item.put(&mut messages, from)?;
                }
            }
        }
        let tools = body.tools.filter(|tools| !tools.is_empty());
        Ok(Self {
            messages,
            tools: tools.map(|tools| tools.into_iter().map(Declared::tool).collect()).transpose()?,
            documents: None,
            add_generation_prompt: true,
            // Unlike for chats. Templates that begin with such a token get it twice, as they do in vLLM.
            add_special_tokens: true,
            variables: variables(body.chat_template_kwargs, body.reasoning.and_then(|reasoning| reasoning.effort)),
            has_long_integers: false,
        })
    }
}

impl Declared {
    fn tool(self) -> Result<Tool, TokensError> {
        match self.function.filter(|_| self.kind == "function") {
            Some(declared) => Ok(Tool { kind: function(), function: declared, defer_loading: None }),
            None => Err(TokensError::Unsupported(format!("it has a tool of type '{}'", self.kind))),
        }
    }
}

impl Item {
    /// Appends the item to the messages. If the last message is an assistant's and was made from an item, an
    /// assistant's item is merged into it. Messages made from items begin at index `from`.
    fn put(self, messages: &mut Vec<Message>, from: usize) -> Result<(), TokensError> {
        let last = messages[from..].last_mut().filter(|last| last.role == "assistant");
        match (self.kind.as_str(), self.role.as_deref()) {
            ("function_call", _) if self.namespace.is_none() => {
                let call = self.call();
                match last {
                    Some(last) => last.tool_calls.get_or_insert_default().push(call),
                    None => messages.push(Message { tool_calls: Some(vec![call]), ..Message::new("assistant", None) }),
                }
            }
            ("function_call_output", _) => {
                let id = self.call_id.map(Value::from);
                messages.push(Message { content: self.output, tool_call_id: id, ..Message::new("tool", None) });
            }
            ("reasoning", _) if self.encrypted_content.is_none() => {
                let text = match first(self.content.as_ref())? {
                    Some(text) => text,
                    None => first(self.summary.as_ref())?.unwrap_or_default(),
                };
                match last.filter(|last| last.reasoning.is_none()) {
                    Some(last) => last.reasoning = Some(Value::from(text)),
                    None => {
                        messages.push(Message { reasoning: Some(Value::from(text)), ..Message::new("assistant", None) })
                    }
                }
            }
            ("message", Some("assistant")) => {
                let text = first(self.content.as_ref())?;
                match last.filter(|last| last.content.is_none()) {
                    Some(last) => last.content = text.map(Content::Text),
                    None => messages.push(Message::new("assistant", text)),
                }
            }
            ("message", Some(role)) => {
                messages.push(Message { content: self.content, ..Message::new(role, None) });
            }
            (other, _) => return Err(TokensError::Unsupported(format!("it has an item of type '{other}'"))),
        }
        Ok(())
    }

    fn call(self) -> Value {
        let function = [("name", Value::from(self.name)), ("arguments", self.arguments.unwrap_or_default())];
        let function = Value::from_pairs(function);
        let id = Value::from(self.call_id);
        Value::from_pairs([("id", id), ("function", function), ("type", Value::from("function"))])
    }
}

/// The first text. Engines ignore any further texts of an assistant's content.
fn first(content: Option<&Content>) -> Result<Option<String>, TokensError> {
    let Some(content) = content else { return Ok(None) };
    Ok(content.texts()?.first().map(|text| (*text).to_owned()))
}
