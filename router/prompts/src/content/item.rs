//! A message, or a part of one, in the APIs of OpenAI (chats and responses) and of Anthropic.

use super::files::Medium;
use super::{CacheMark, Role};
use crate::walk::{Step, Walk};

/// The members of an object that have content, each as JSON. The APIs have different names for them.
#[derive(Default)]
pub(super) struct Item<'a> {
    pub(super) whole: &'a [u8],
    pub(super) role: Option<Role>,
    /// Its `type`.
    kind: &'a [u8],
    /// What the name of a member says that it has, for parts without a `type`.
    medium: Option<Medium>,
    pub(super) text: Option<&'a [u8]>,
    pub(super) content: Option<&'a [u8]>,
    pub(super) reasoning: Option<&'a [u8]>,
    /// The calls of a message, or the function of a call.
    pub(super) calls: Option<&'a [u8]>,
    pub(super) name: Option<&'a [u8]>,
    pub(super) arguments: Option<&'a [u8]>,
    pub(super) marks: [Option<CacheMark<'a>>; 2],
}

/// What an item is.
pub(super) enum Kind {
    /// A message, or a text in one.
    Message,
    Reasoning,
    Call,
    /// The result of a call.
    Result,
    File(Medium),
    Unknown,
}

impl<'a> Item<'a> {
    /// Steps over an object.
    pub(super) fn read(walk: &mut Walk<'a>) -> Step<Self> {
        let start = walk.at;
        let mut item = Self::default();
        walk.members(|walk, name| {
            let value = walk.value()?;
            match &*name {
                _ if value == b"null" => {}
                "role" => item.role = Some(role(unquoted(value))),
                "type" => item.kind = unquoted(value),
                "text" | "refusal" => item.text = Some(value),
                "content" | "output" => item.content = Some(value),
                "reasoning" | "reasoning_content" | "thinking" | "summary" => item.reasoning = Some(value),
                "tool_calls" | "function_call" | "function" | "custom" => item.calls = Some(value),
                "name" => item.name = Some(value),
                "arguments" | "input" | "action" => item.arguments = Some(value),
                "cache_control" => item.marks[0] = Some(CacheMark::Control(value)),
                "prompt_cache_breakpoint" => item.marks[1] = Some(CacheMark::Breakpoint(value)),
                "id" | "call_id" | "tool_call_id" | "tool_use_id" | "status" => {}
                other => item.medium = item.medium.or_else(|| Medium::named(other.as_bytes())),
            }
            Ok(())
        })?;
        item.whole = &walk.bytes[start..walk.at];
        Ok(item)
    }

    pub(super) fn kind(&self) -> Kind {
        match self.kind {
            b"" if self.role.is_none() && self.arguments.is_some() => Kind::Call,
            b"" if self.role.is_none() && self.text.or(self.content).or(self.calls).is_none() => {
                self.medium.map_or(Kind::Unknown, Kind::File)
            }
            b"" | b"message" | b"text" | b"input_text" | b"output_text" | b"refusal" => Kind::Message,
            b"thinking" | b"redacted_thinking" | b"reasoning" | b"reasoning_text" => Kind::Reasoning,
            b"function" | b"custom" => Kind::Call,
            kind if kind.ends_with(b"_call") || kind.ends_with(b"tool_use") => Kind::Call,
            kind if kind.ends_with(b"_call_output") || kind.ends_with(b"tool_result") => Kind::Result,
            kind => Medium::named(kind).map_or(Kind::Unknown, Kind::File),
        }
    }
}

fn role(name: &[u8]) -> Role {
    match name {
        b"system" | b"developer" => Role::System,
        b"assistant" => Role::Assistant,
        b"tool" | b"function" => Role::Tool,
        _ => Role::User,
    }
}

fn unquoted(value: &[u8]) -> &[u8] {
    if let [b'"', text @ .., b'"'] = value { text } else { value }
}
