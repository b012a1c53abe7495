//! Digests of JSON values that do not depend on spaces, escapes, or the order of members.
//!
//! That of an object is the sum of those of its members, so that one pass is enough, and nothing is sorted.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::walk::string::unescaped;
use crate::walk::{Step, Walk, media};

/// Values that are nested deeper count as they are spelt. Each level takes a stack frame.
const DEPTH_MAX: usize = 64;
/// Quotation marks, separators and spaces that a template prints with a name or a value.
const PUNCTUATION_BYTES: usize = 4;

/// Content that is compared as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Digest {
    /// Equal for equal content.
    pub hash: u64,
    /// Length of a text with about as many tokens.
    pub bytes: usize,
}

impl Digest {
    /// Steps over a value.
    pub(super) fn of_json(walk: &mut Walk<'_>) -> Step<Self> {
        Self::of_value(walk, 0)
    }

    /// The arguments of a call: an object, or a string with its JSON or with any other text.
    pub(super) fn of_arguments(value: &[u8]) -> Step<Self> {
        let [b'"', raw @ .., b'"'] = value else { return Self::of_json(&mut Walk::new(value, 0)) };
        let text = unescaped(raw);
        let json = text.trim_ascii();
        let mut walk = Walk::new(json, 0);
        let parsed = Self::of_json(&mut walk).ok().filter(|_| walk.at == json.len());
        Ok(parsed.unwrap_or_else(|| Self::of_text(&text)))
    }

    /// Steps over the declaration of a tool. `mark` gets its `cache_control`.
    pub(super) fn of_tool<'a>(walk: &mut Walk<'a>, mark: &mut Option<&'a [u8]>) -> Step<Self> {
        let mut tool = Self::default();
        walk.members(|walk, name| match &*name {
            // Only chats have the declaration in an object of its own.
            "function" | "custom" if walk.peek() == Some(b'{') => {
                walk.members(|walk, name| tool.add_of_tool(walk, &name)).map(drop)
            }
            "cache_control" => walk.value().map(|value| *mark = Some(value)),
            name => tool.add_of_tool(walk, name),
        })?;
        Ok(tool)
    }

    fn add_of_tool(&mut self, walk: &mut Walk<'_>, name: &str) -> Step<()> {
        let is_function = || ["\"function\"", "\"custom\""].iter().any(|kind| walk.is_at(kind));
        match name {
            "type" if is_function() => walk.value().map(drop),
            "strict" => walk.value().map(drop),
            "input_schema" => self.add_member(walk, "parameters", 1),
            name => self.add_member(walk, name, 1),
        }
    }

    fn of_value(walk: &mut Walk<'_>, depth: usize) -> Step<Self> {
        let mut digest = Self::default();
        match walk.peek() {
            Some(b'"') => return Ok(Self::of_text(&unescaped(walk.string()?))),
            Some(b'{' | b'[') if depth == DEPTH_MAX => return Ok(Self::of_text(walk.value()?)),
            Some(b'{') => _ = walk.members(|walk, name| digest.add_member(walk, &name, depth + 1))?,
            Some(b'[') => {
                walk.array(|walk| {
                    let item = Self::of_value(walk, depth + 1)?;
                    digest.hash = xxh3_64_with_seed(&item.hash.to_le_bytes(), digest.hash);
                    digest.bytes += item.bytes;
                    Ok(())
                })?;
            }
            _ => {
                let word = walk.value()?;
                // JavaScript writes 1 where Python writes 1.0.
                let word = word.strip_suffix(b".0").unwrap_or(word);
                digest = Self { hash: xxh3_64_with_seed(word, 1), bytes: word.len() };
            }
        }
        digest.bytes += PUNCTUATION_BYTES;
        Ok(digest)
    }

    /// Steps over the value of a member, and adds both.
    fn add_member(&mut self, walk: &mut Walk<'_>, name: &str, depth: usize) -> Step<()> {
        if walk.is_at("null") || matches!(name, "cache_control" | "prompt_cache_breakpoint") {
            return walk.value().map(drop);
        }
        let value = Self::of_value(walk, depth)?;
        self.hash = self.hash.wrapping_add(xxh3_64_with_seed(name.as_bytes(), value.hash));
        self.bytes += name.len() + PUNCTUATION_BYTES + value.bytes;
        Ok(())
    }

    fn of_text(text: &[u8]) -> Self {
        Self { hash: xxh3_64(text), bytes: text.len() - media::surplus(text) + PUNCTUATION_BYTES }
    }
}
