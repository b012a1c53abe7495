//! Converts `/v1/messages` requests, Anthropic's API, to messages, as vLLM does.

use minijinja::Value;
use serde::Deserialize;

use crate::TokensError;
use crate::messages::{BILLING, Content, Message};
use crate::request::{Chat, Function, Tool, Variables, function, variables};

#[derive(Deserialize)]
struct Body {
    messages: Vec<Turn>,
    system: Option<Blocks>,
    tools: Option<Vec<Function>>,
    thinking: Option<Thinking>,
    output_config: Option<OutputConfig>,
    chat_template_kwargs: Option<Variables>,
}

#[derive(Deserialize)]
struct Turn {
    role: String,
    content: Blocks,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "a text or a list of blocks, and every block has a type")]
enum Blocks {
    Text(String),
    List(Vec<Block>),
}

#[derive(Deserialize)]
struct Block {
    #[serde(rename = "type")]
    kind: String,
    text: Option<String>,
    thinking: Option<Value>,
    id: Option<String>,
    name: Option<String>,
    input: Option<Value>,
    tool_use_id: Option<String>,
    content: Option<Content>,
}

#[derive(Deserialize)]
struct Thinking {
    #[serde(rename = "type")]
    kind: String,
}

#[derive(Deserialize)]
struct OutputConfig {
    effort: Option<String>,
}

impl Chat {
    /// The conversation of a `/v1/messages` request. `system_first`: the template refuses system messages after others,
    /// so their texts are appended to the first one.
    pub(crate) fn of_messages(body: &[u8], system_first: bool) -> Result<Self, TokensError> {
        let body: Body =
            serde_json::from_slice(body).map_err(|error| TokensError::Request(format!("messages request: {error}")))?;
        let inline = body.messages.iter().filter(|turn| system_first && turn.role == "system");
        let inline: String = inline.flat_map(|turn| turn.content.system_texts()).collect();
        let system = match body.system {
            // A billing line in this text is removed later, as in any system message.
            Some(Blocks::Text(text)) => text + &inline,
            Some(blocks) => blocks.system_texts().collect::<String>() + &inline,
            None => inline,
        };
        let mut messages = Vec::new();
        if !system.is_empty() {
            messages.push(Message::new("system", Some(system)));
        }
        for turn in body.messages {
            if turn.role == "system" {
                let text: String = turn.content.system_texts().collect();
                if !system_first && !text.is_empty() {
                    messages.push(Message::new("system", Some(text)));
                }
                continue;
            }
            turn.put(&mut messages)?;
        }
        let effort = match body.thinking {
            Some(Thinking { kind }) if kind == "disabled" => Some("none".to_owned()),
            _ => body.output_config.and_then(|config| config.effort),
        };
        let tool = |mut declared: Function| {
            declared.parameters = declared.parameters.map(typed);
            Tool { kind: function(), function: declared, defer_loading: None }
        };
        Ok(Self {
            messages,
            tools: body.tools.map(|tools| tools.into_iter().map(tool).collect()),
            documents: None,
            add_generation_prompt: true,
            add_special_tokens: false,
            variables: variables(body.chat_template_kwargs, effort),
            has_long_integers: false,
        })
    }
}

impl Blocks {
    fn system_texts(&self) -> impl Iterator<Item = &str> {
        let (text, blocks) = match self {
            Self::Text(text) => (Some(text.as_str()), &[][..]),
            Self::List(blocks) => (None, blocks.as_slice()),
        };
        let texts = blocks.iter().filter(|block| block.kind == "text").filter_map(|block| block.text.as_deref());
        text.into_iter().chain(texts).filter(|text| !text.starts_with(BILLING))
    }
}

impl Turn {
    /// Appends the turn's messages. Tool results come before the rest of the turn.
    fn put(self, messages: &mut Vec<Message>) -> Result<(), TokensError> {
        let mut message = Message::new(&self.role, None);
        let blocks = match self.content {
            Blocks::Text(text) => {
                message.content = Some(Content::Text(text));
                Vec::new()
            }
            Blocks::List(blocks) => blocks,
        };
        let mut texts = Vec::new();
        let mut calls = Vec::new();
        let mut thoughts = None::<String>;
        for block in blocks {
            match block.kind.as_str() {
                "text" => texts.extend(block.text.filter(|text| !text.is_empty())),
                "thinking" => {
                    let thought = block.thinking.unwrap_or_default();
                    thoughts.get_or_insert_default().push_str(thought.as_str().unwrap_or_default());
                }
                "redacted_thinking" => {}
                "tool_use" => calls.push(block.call()),
                "tool_result" if self.role == "user" => messages.push(block.result()?),
                other => return Err(TokensError::Unsupported(format!("a message has a block of type '{other}'"))),
            }
        }
        if !texts.is_empty() {
            message.content = Some(Content::of_texts(texts));
        }
        message.tool_calls = Some(calls);
        message.reasoning = thoughts.map(Value::from);
        if message.content.is_some() || self.role != "user" {
            messages.push(message);
        }
        Ok(())
    }
}

impl Block {
    fn call(self) -> Value {
        let function = [("arguments", self.input.unwrap_or_default()), ("name", Value::from(self.name))];
        let function = Value::from_pairs(function);
        Value::from_pairs([("id", Value::from(self.id)), ("function", function), ("type", Value::from("function"))])
    }

    fn result(self) -> Result<Message, TokensError> {
        let texts = match &self.content {
            None => Vec::new(),
            Some(content) => content.texts()?,
        };
        let id = Value::from(self.tool_use_id.unwrap_or_default());
        Ok(Message { tool_call_id: Some(id), ..Message::new("tool", Some(texts.join("\n"))) })
    }
}

/// The schema, with the type `object` if it has none.
fn typed(schema: Value) -> Value {
    if schema.get_attr("type").is_ok_and(|kind| !kind.is_undefined()) {
        return schema;
    }
    let keys = schema.try_iter().into_iter().flatten();
    let fields = keys.map(|key| (key.clone(), schema.get_item(&key).unwrap_or_default()));
    Value::from_pairs(fields.chain([(Value::from("type"), Value::from("object"))]))
}
