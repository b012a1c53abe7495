//! Reads what a conversation says, whatever its API and however its JSON is spelt: its settings, its tools and system
//! prompt in either [`Order`], its documents, and its messages.
//!
//! | | |
//! |---|---|
//! | the same | a string and one block of text; escapes and letters; members in any order; a tool, its call or its result in any of the APIs |
//! | left out | marks for caches, ids of calls, and the billing line of Claude Code, which engines drop |
//! | counts only by its length | reasoning: clients and templates drop that of earlier turns |
//! | counts by a digest | settings, tools, documents, arguments of calls, files, and parts of unknown types |
//!
//! Nothing is refused here. Where a member is malformed, the rest of it counts as text.

mod digest;
mod files;
mod head;
mod item;
mod outline;

use std::borrow::Cow;

pub use self::digest::Digest;
pub use self::head::Head;
use self::item::{Item, Kind};
pub use self::outline::{MessageEnd, Outline};
use crate::scan::Scan;
use crate::walk::string::{after_first_line, unescaped};
use crate::walk::{Step, Walk};

/// English text has about 4 bytes a token. The size of all that is not text is given in such bytes.
pub const BYTES_A_TOKEN: usize = 4;

/// Parts that are nested deeper count by their digest. A picture in a tool's result has a depth of 5.
const DEPTH_MAX: usize = 8;

/// Claude Code begins its system prompt with such a line, which may differ in each request.
const BILLING: &[u8] = b"x-anthropic-billing-header";

/// Who says a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Also OpenAI's `developer`.
    System,
    /// Also the text of a completion.
    User,
    /// The model.
    Assistant,
    /// The result of a call.
    Tool,
}

/// What a model's template prints first.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Order {
    /// The system prompt, as Qwen3's does.
    #[default]
    SystemFirst,
    /// The tools.
    ToolsFirst,
}

/// A client's mark on the content so far, with its value in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CacheMark<'a> {
    /// Anthropic's `cache_control`.
    Control(&'a [u8]),
    /// OpenAI's `prompt_cache_breakpoint`.
    Breakpoint(&'a [u8]),
}

/// Receives the content of a conversation, piece by piece.
pub trait Visitor {
    /// What follows is said in another role.
    fn role(&mut self, role: Role);
    /// The text to pass for what is between a string's quotation marks. It has to be the same for all spellings.
    fn decode(raw: &[u8]) -> Cow<'_, [u8]> {
        unescaped(raw)
    }
    /// Text in UTF-8, or a token id in 4 bytes.
    fn text(&mut self, text: &[u8]);
    /// Something that is not text.
    fn digest(&mut self, digest: Digest);
    /// Something that all of the prompt depends on.
    fn setting(&mut self, digest: Digest) {
        self.digest(digest);
    }
    /// The declaration of a tool.
    fn tool(&mut self, digest: Digest) {
        self.digest(digest);
    }
    /// Reasoning of so many bytes.
    fn reasoning(&mut self, _bytes: usize) {}
    /// The client has marked the content so far.
    fn mark(&mut self, _mark: CacheMark<'_>) {}
    /// A message has ended.
    fn end(&mut self) {}
}

/// Passes the content of a request to a visitor.
pub fn read(scan: &Scan<'_>, order: Order, visitor: &mut impl Visitor) {
    let [tools, system, messages] = scan.prompt();
    for setting in scan.settings.into_iter().chain([scan.previous_response]).filter(|setting| !setting.is_empty()) {
        visitor.setting(Digest { bytes: 0, ..Digest::of_json(&mut Walk::new(setting, 0)).unwrap_or_default() });
    }
    // Where there are no messages, as for `/rerank`, documents are no part of a conversation.
    let documents = if messages.is_empty() { &[] } else { scan.documents };
    let mut reader = Reader { visitor, role: None, tools, documents };
    if order == Order::ToolsFirst {
        reader.tools();
    }
    reader.member(system, |reader, walk| reader.content(walk, Role::System, 1));
    reader.member(messages, |reader, walk| reader.content(walk, Role::User, 0));
    reader.tools();
    reader.visitor.end();
}

struct Reader<'v, V> {
    visitor: &'v mut V,
    /// Role of what was said last.
    role: Option<Role>,
    /// Members that have yet to be read.
    tools: &'v [u8],
    documents: &'v [u8],
}

impl<V: Visitor> Reader<'_, V> {
    /// Reads a member of the body, if it is there.
    fn member(&mut self, value: &[u8], read: impl FnOnce(&mut Self, &mut Walk<'_>) -> Step<()>) {
        let mut walk = Walk::new(value, 0);
        if !value.is_empty() && read(self, &mut walk).is_err() {
            self.visitor.text(&value[walk.at..]);
        }
    }

    fn tools(&mut self) {
        let tools = std::mem::take(&mut self.tools);
        self.member(tools, |reader, walk| walk.array(|walk| reader.tool(walk)).map(drop));
    }

    fn documents(&mut self) {
        let documents = std::mem::take(&mut self.documents);
        self.member(documents, |reader, walk| {
            walk.array(|walk| Digest::of_json(walk).map(|digest| reader.digest(digest, Role::System))).map(drop)
        });
    }

    fn tool(&mut self, walk: &mut Walk<'_>) -> Step<()> {
        let mut mark = None;
        self.visitor.tool(Digest::of_tool(walk, &mut mark)?);
        if let Some(value) = mark {
            self.visitor.mark(CacheMark::Control(value));
        }
        Ok(())
    }

    /// Reads a text, a token id, a message, a part of one, or a list of any of these.
    fn content(&mut self, walk: &mut Walk<'_>, role: Role, depth: usize) -> Step<()> {
        match walk.peek() {
            Some(b'"') => self.text(walk.string()?, role),
            Some(b'[' | b'{') if depth == DEPTH_MAX => self.digest(Digest::of_json(walk)?, role),
            Some(b'[') => _ = walk.array(|walk| self.content(walk, role, depth + 1))?,
            Some(b'{') => {
                self.item(&Item::read(walk)?, role, depth + 1)?;
                if depth <= 1 {
                    self.visitor.end();
                }
            }
            _ => {
                if let Some(id) = token_id(walk.value()?) {
                    self.visitor.text(&id.to_le_bytes());
                }
            }
        }
        Ok(())
    }

    fn item(&mut self, item: &Item<'_>, outer: Role, depth: usize) -> Step<()> {
        let role = item.role.unwrap_or(outer);
        match item.kind() {
            Kind::Message => {
                self.reasoning(item.reasoning);
                for value in [item.text, item.content, item.calls] {
                    self.inner(value, role, depth)?;
                }
            }
            Kind::Reasoning => self.reasoning([item.reasoning, item.text, item.content].into_iter().flatten().next()),
            Kind::Call => {
                self.inner(item.calls, Role::Assistant, depth)?;
                self.inner(item.name, Role::Assistant, depth)?;
                if let Some(arguments) = item.arguments {
                    self.digest(Digest::of_arguments(arguments)?, Role::Assistant);
                }
            }
            Kind::Result => self.inner(item.content, Role::Tool, depth)?,
            Kind::File(medium) => self.digest(files::digest(item.whole, medium)?, role),
            Kind::Unknown => self.digest(Digest::of_json(&mut Walk::new(item.whole, 0))?, role),
        }
        for mark in item.marks.into_iter().flatten() {
            self.visitor.mark(mark);
        }
        Ok(())
    }

    fn inner(&mut self, value: Option<&[u8]>, role: Role, depth: usize) -> Step<()> {
        match value {
            // Its end was found already.
            Some([b'"', raw @ .., b'"']) => self.text(raw, role),
            Some(value) => self.content(&mut Walk::new(value, 0), role, depth)?,
            None => {}
        }
        Ok(())
    }

    /// `raw`: what is between a string's quotation marks.
    fn text(&mut self, raw: &[u8], role: Role) {
        let is_billed = role == Role::System && raw.starts_with(BILLING);
        let text = &*V::decode(if is_billed { after_first_line(raw) } else { raw });
        if let Some(file) = files::in_text(text) {
            self.digest(file, role);
        } else if !text.is_empty() {
            self.speak_as(role);
            self.visitor.text(text);
        }
    }

    fn digest(&mut self, digest: Digest, role: Role) {
        self.speak_as(role);
        self.visitor.digest(digest);
    }

    fn reasoning(&mut self, value: Option<&[u8]>) {
        if let Some(value) = value.filter(|value| *value != b"\"\"") {
            self.visitor.reasoning(value.len());
        }
    }

    /// One API has several messages in a row where another has one with several parts.
    fn speak_as(&mut self, role: Role) {
        if role != Role::System && !(self.tools.is_empty() && self.documents.is_empty()) {
            self.tools();
            self.documents();
        }
        if self.role.replace(role) != Some(role) {
            self.visitor.role(role);
        }
    }
}

fn token_id(number: &[u8]) -> Option<u32> {
    std::str::from_utf8(number).ok()?.parse().ok()
}

#[cfg(test)]
mod tests;
