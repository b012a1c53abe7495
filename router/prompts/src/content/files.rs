//! Files in a conversation: pictures, sounds, videos and documents, embedded or by their URL.
//!
//! The tokens of a file depend on the model, and hardly on the file's size. Until an engine has counted them, each kind has
//! a usual number.

use memchr::memmem;
use xxhash_rust::xxh3::xxh3_64;

use super::{BYTES_A_TOKEN, Digest};
use crate::walk::string::unescaped;
use crate::walk::{Step, Walk, media};

/// A picture of a megapixel, in patches of 32 by 32.
const IMAGE_TOKENS: usize = 1024;
/// Most tokens of any file.
const TOKENS_MAX: usize = media::BYTES_MAX / BYTES_A_TOKEN;
/// Bytes of Base64 for each token of a sound: 25 tokens a second, at 150 kbit/s.
const AUDIO_BYTES_A_TOKEN: usize = 1024;
/// Fewest tokens of a sound, such as one of which only the URL is known: ten seconds.
const AUDIO_TOKENS_MIN: usize = 250;
/// Longest `data:` URL before its data.
const HEAD_BYTES_MAX: usize = 128;

/// A kind of file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Medium {
    Image,
    Audio,
    Video,
    Document,
}

impl Medium {
    /// The kind that a type or a member's name stands for, such as `input_image` or `audio_url`.
    pub(super) fn named(name: &[u8]) -> Option<Self> {
        const WORDS: [(&str, Medium); 5] = [
            ("image", Medium::Image),
            ("audio", Medium::Audio),
            ("video", Medium::Video),
            ("file", Medium::Document),
            ("document", Medium::Document),
        ];
        let has = |word: &str| name.split(|byte| matches!(byte, b'_' | b'/')).any(|part| part == word.as_bytes());
        WORDS.into_iter().find(|(word, _)| has(word)).map(|(_, medium)| medium)
    }

    /// Likely size of a file with these `data`, as [`Digest::bytes`].
    fn bytes(self, data: &[u8]) -> usize {
        match self {
            Self::Image => IMAGE_TOKENS * BYTES_A_TOKEN,
            Self::Audio => (data.len() / AUDIO_BYTES_A_TOKEN).clamp(AUDIO_TOKENS_MIN, TOKENS_MAX) * BYTES_A_TOKEN,
            Self::Video => TOKENS_MAX * BYTES_A_TOKEN,
            // It may be plain text.
            Self::Document => data.len() - media::surplus(data),
        }
    }
}

/// The file in a part of a message: by its data or its URL, wherever the API has these.
pub(super) fn digest(part: &[u8], medium: Medium) -> Step<Digest> {
    let mut file = Digest::default();
    add(&mut file, &mut Walk::new(part, 0), medium, 0)?;
    Ok(file)
}

/// The file, if this text is a `data:` URL, as in the `input` of embeddings.
pub(super) fn in_text(text: &[u8]) -> Option<Digest> {
    let data = data_of(text)?;
    let medium = Medium::named(&text[b"data:".len()..text.len() - data.len()]).unwrap_or(Medium::Document);
    Some(Digest { hash: xxh3_64(data), bytes: medium.bytes(data) })
}

/// Steps over a value, and adds its strings to the file's digest.
fn add(file: &mut Digest, walk: &mut Walk<'_>, medium: Medium, depth: usize) -> Step<()> {
    const DEPTH_MAX: usize = 8;
    match walk.peek() {
        Some(b'"') => {
            let text = unescaped(walk.string()?);
            let data = data_of(&text).unwrap_or(&text);
            file.hash = file.hash.wrapping_add(xxh3_64(data));
            file.bytes = file.bytes.max(medium.bytes(data));
        }
        Some(b'[') if depth < DEPTH_MAX => _ = walk.array(|walk| add(file, walk, medium, depth + 1))?,
        Some(b'{') if depth < DEPTH_MAX => {
            walk.members(|walk, name| match &*name {
                "type" | "media_type" | "format" | "detail" | "cache_control" | "prompt_cache_breakpoint" => {
                    walk.value().map(drop)
                }
                _ => add(file, walk, medium, depth + 1),
            })?;
        }
        _ => _ = walk.value()?,
    }
    Ok(())
}

/// The Base64 in a `data:` URL.
fn data_of(url: &[u8]) -> Option<&[u8]> {
    const BEFORE: &[u8] = b";base64,";
    let head = url.starts_with(b"data:").then(|| &url[..url.len().min(HEAD_BYTES_MAX)])?;
    Some(&url[memmem::find(head, BEFORE)? + BEFORE.len()..])
}
