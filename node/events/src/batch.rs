//! One published batch, decoded.
//!
//! ```text
//!   batch   [ time: f64, [ event … ], rank: int | nil ]                      rank may be missing
//!   event   { "type": "BlockStored", "block_hashes": …, … }                  vLLM from 0.24 on, SGLang
//!         | [ "BlockStored", hashes, parent, tokens, block_size, lora_id, medium, lora_name, extra_keys, … ]      before
//! ```
//! Taken from vLLM 0.11 to 0.36 (`distributed/kv_events.py`) and SGLang 0.5.23 (`disaggregation/kv_events.py`). Fields
//! and events that are not known are skipped, so that a later release's batches can be read.

use std::fmt;

use serde::Deserialize;
use serde::de::{self, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// A batch of events, as an engine published it.
#[derive(Clone, PartialEq, Debug)]
pub struct Batch {
    /// Time of publication, in seconds since 1970 by the engine's clock.
    pub published: f64,
    /// In the order in which they happened.
    pub events: Vec<EngineEvent>,
}

/// A change of an engine's blocks.
#[derive(Clone, PartialEq, Debug)]
pub enum EngineEvent {
    /// Blocks were stored.
    BlockStored(BlockStored),
    /// Blocks were removed.
    BlockRemoved(BlockRemoved),
    /// The whole cache was dropped.
    AllBlocksCleared,
    /// An event that this release does not know, with its name.
    Unknown(String),
}

/// Consecutive blocks of a chain that were stored.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct BlockStored {
    /// The engine's names of the blocks.
    pub block_hashes: Vec<EngineHash>,
    /// The block before the first; `None` if the first begins a prompt.
    pub parent: Option<EngineHash>,
    /// Tokens of all blocks.
    pub token_ids: Vec<u32>,
    /// Number of tokens per block.
    pub block_size: u32,
    /// Where the blocks are: `GPU`, or a slower tier. `None` if the engine only has one tier.
    pub medium: Option<String>,
    /// Name of the adapter.
    pub lora_name: Option<String>,
    /// What else each block depends on. May have fewer entries than there are blocks.
    pub extra_keys: Vec<Vec<ExtraKey>>,
    /// SGLang's field for the salt; vLLM has it among the extra keys.
    pub cache_salt: Option<String>,
    /// Group of layers, in models whose layers differ.
    pub group: Option<u32>,
    /// Kind of attention of the group, if the engine reports it.
    pub spec_kind: Option<String>,
    /// For each block, the tokens after it that its name covers. Empty if names cover none.
    pub lookahead: Vec<Vec<u32>>,
}

/// Blocks that were removed from one tier.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct BlockRemoved {
    /// The engine's names of the blocks.
    pub block_hashes: Vec<EngineHash>,
    /// As in [`BlockStored`].
    pub medium: Option<String>,
    /// As in [`BlockStored`].
    pub group: Option<u32>,
}

/// An engine's name of a block: a number, or the first 16 bytes of a hash.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct EngineHash(pub u128);

/// What a block depends on besides tokens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExtraKey {
    /// A word whose meaning depends on its position: the adapter, the salt or a digest.
    Word(String),
    /// The salt, marked as such.
    Salt(String),
    /// The adapter, marked as such.
    Lora,
    /// Digest of an image, of audio or of embeddings.
    Content(Vec<u8>),
}

/// The bytes are not a batch.
#[derive(Debug, thiserror::Error)]
#[error("not a batch of KV-cache events: {0}; expected MessagePack as vLLM or SGLang publish it")]
pub struct MalformedBatch(#[from] rmp_serde::decode::Error);

impl Batch {
    /// Decodes a batch.
    ///
    /// # Errors
    /// The bytes are not MessagePack, or not of this form.
    pub fn decode(bytes: &[u8]) -> Result<Self, MalformedBatch> {
        Ok(rmp_serde::from_slice(bytes)?)
    }
}

impl<'de> Deserialize<'de> for Batch {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Parts;
        impl<'de> Visitor<'de> for Parts {
            type Value = Batch;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("[time, events, rank]")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Batch, A::Error> {
                let published = parts.next_element()?.ok_or_else(|| de::Error::invalid_length(0, &self))?;
                let events = parts.next_element()?.ok_or_else(|| de::Error::invalid_length(1, &self))?;
                skip_rest(parts)?;
                Ok(Batch { published, events })
            }
        }
        deserializer.deserialize_any(Parts)
    }
}

impl EngineEvent {
    /// The event with this name. `fields` can hold the fields of any event.
    fn named(name: String, fields: BlockStored) -> Self {
        match name.as_str() {
            "BlockStored" => Self::BlockStored(fields),
            "BlockRemoved" => {
                let BlockStored { block_hashes, medium, group, .. } = fields;
                Self::BlockRemoved(BlockRemoved { block_hashes, medium, group })
            }
            "AllBlocksCleared" => Self::AllBlocksCleared,
            _ => Self::Unknown(name),
        }
    }
}

impl<'de> Deserialize<'de> for EngineEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;
        impl<'de> Visitor<'de> for Forms {
            type Value = EngineEvent;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an event: a map with its type, or an array that begins with it")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<EngineEvent, A::Error> {
                let mut name = None;
                let mut fields = BlockStored::default();
                while let Some(key) = map.next_key::<String>()? {
                    match key.as_str() {
                        "type" => name = Some(map.next_value()?),
                        "block_hashes" => fields.block_hashes = map.next_value()?,
                        "parent_block_hash" => fields.parent = map.next_value()?,
                        "token_ids" => fields.token_ids = map.next_value::<Tokens>()?.0,
                        "block_size" => fields.block_size = map.next_value()?,
                        "medium" => fields.medium = map.next_value()?,
                        "lora_name" => fields.lora_name = map.next_value()?,
                        "extra_keys" => fields.extra_keys = map.next_value::<MaybeKeys>()?.0,
                        "cache_salt" => fields.cache_salt = map.next_value()?,
                        "group_idx" => fields.group = map.next_value()?,
                        "kv_cache_spec_kind" => fields.spec_kind = map.next_value()?,
                        "lookahead_token_ids" => fields.lookahead = map.next_value::<Option<_>>()?.unwrap_or_default(),
                        _ => _ = map.next_value::<IgnoredAny>()?,
                    }
                }
                Ok(EngineEvent::named(name.ok_or_else(|| de::Error::missing_field("type"))?, fields))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<EngineEvent, A::Error> {
                let name: String = parts.next_element()?.ok_or_else(|| de::Error::invalid_length(0, &self))?;
                let mut fields = BlockStored::default();
                match name.as_str() {
                    "BlockStored" => {
                        fields.block_hashes = parts.next_element()?.unwrap_or_default();
                        fields.parent = parts.next_element()?.flatten();
                        fields.token_ids = parts.next_element::<Tokens>()?.unwrap_or_default().0;
                        fields.block_size = parts.next_element()?.unwrap_or_default();
                        let lora_id = parts.next_element::<Option<IgnoredAny>>()?.flatten();
                        fields.medium = parts.next_element()?.flatten();
                        match parts.next_element::<Option<AfterMedium>>()?.flatten() {
                            // vLLM gives an adapter that it names an ID, too; SGLang has no IDs.
                            Some(AfterMedium::Text(name)) if lora_id.is_some() => fields.lora_name = Some(name),
                            Some(AfterMedium::Text(cache_salt) | AfterMedium::Salted { cache_salt }) => {
                                fields.cache_salt = Some(cache_salt);
                            }
                            // The first versions of vLLM give an adapter an ID, but no name.
                            None => fields.lora_name = lora_id.map(|_| String::new()),
                        }
                        fields.extra_keys = parts.next_element::<MaybeKeys>()?.unwrap_or_default().0;
                    }
                    "BlockRemoved" => {
                        fields.block_hashes = parts.next_element()?.unwrap_or_default();
                        fields.medium = parts.next_element()?.flatten();
                    }
                    _ => {}
                }
                skip_rest(parts)?;
                Ok(EngineEvent::named(name, fields))
            }
        }
        deserializer.deserialize_any(Forms)
    }
}

/// The field after the medium in an array: vLLM's name of the adapter; or the salt, in SGLang before its events were
/// maps.
#[derive(Deserialize)]
#[serde(untagged)]
enum AfterMedium {
    Text(String),
    Salted { cache_salt: String },
}

/// Extra keys by block. Nil if a block has none, or if none of them has any.
#[derive(Default)]
struct MaybeKeys(Vec<Vec<ExtraKey>>);

impl<'de> Deserialize<'de> for MaybeKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let blocks = Option::<Vec<Option<Vec<ExtraKey>>>>::deserialize(deserializer)?.unwrap_or_default();
        Ok(Self(blocks.into_iter().map(Option::unwrap_or_default).collect()))
    }
}

/// Tokens, in any form that engines use.
#[derive(Default)]
struct Tokens(Vec<u32>);

impl<'de> Deserialize<'de> for Tokens {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let tokens = Vec::<Token>::deserialize(deserializer)?;
        Ok(Self(tokens.into_iter().map(|token| token.0).collect()))
    }
}

/// A token. If SGLang drafts by EAGLE, it publishes each token as a pair with the next one.
struct Token(u32);

impl<'de> Deserialize<'de> for Token {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;
        impl<'de> Visitor<'de> for Forms {
            type Value = Token;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a token: an integer of 32 bits, or an array that begins with one")
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Token, E> {
                let wrong = |_| E::invalid_value(de::Unexpected::Unsigned(number), &self);
                u32::try_from(number).map(Token).map_err(wrong)
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Token, A::Error> {
                let first = parts.next_element()?.ok_or_else(|| de::Error::invalid_length(0, &self))?;
                skip_rest(parts)?;
                Ok(Token(first))
            }
        }
        deserializer.deserialize_any(Forms)
    }
}

impl<'de> Deserialize<'de> for EngineHash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;
        impl Visitor<'_> for Forms {
            type Value = EngineHash;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a block's hash: an integer, or bytes")
            }

            fn visit_u64<E: de::Error>(self, number: u64) -> Result<EngineHash, E> {
                Ok(EngineHash(number.into()))
            }

            fn visit_i64<E: de::Error>(self, number: i64) -> Result<EngineHash, E> {
                self.visit_u64(number.cast_unsigned())
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<EngineHash, E> {
                let mut first = [0; 16];
                for (to, byte) in first.iter_mut().zip(bytes) {
                    *to = *byte;
                }
                Ok(EngineHash(u128::from_be_bytes(first)))
            }
        }
        deserializer.deserialize_any(Forms)
    }
}

impl<'de> Deserialize<'de> for ExtraKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;
        impl<'de> Visitor<'de> for Forms {
            type Value = ExtraKey;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an extra key: a word, bytes, or an array that begins with one")
            }

            fn visit_str<E: de::Error>(self, word: &str) -> Result<ExtraKey, E> {
                Ok(ExtraKey::Word(word.to_owned()))
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<ExtraKey, E> {
                Ok(ExtraKey::Content(bytes.to_vec()))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<ExtraKey, A::Error> {
                let first = parts.next_element::<Text>()?.ok_or_else(|| de::Error::invalid_length(0, &self))?.0;
                let key = match first.as_slice() {
                    b"lora" => ExtraKey::Lora,
                    b"cache_salt" => {
                        let salt: Option<String> = parts.next_element()?;
                        ExtraKey::Salt(salt.ok_or_else(|| de::Error::invalid_length(1, &"a salt"))?)
                    }
                    b"mm" | b"prompt_embeds" => {
                        let digest: Option<Text> = parts.next_element()?;
                        ExtraKey::Content(digest.ok_or_else(|| de::Error::invalid_length(1, &"a digest"))?.0)
                    }
                    // Before vLLM 0.31: the digest of an image, and the offset in the block at which the image begins.
                    _ => ExtraKey::Content(first),
                };
                skip_rest(parts)?;
                Ok(key)
            }
        }
        deserializer.deserialize_any(Forms)
    }
}

/// A string or bytes.
struct Text(Vec<u8>);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Forms;
        impl Visitor<'_> for Forms {
            type Value = Text;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string, or bytes")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Text, E> {
                Ok(Text(text.as_bytes().to_vec()))
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Text, E> {
                Ok(Text(bytes.to_vec()))
            }
        }
        deserializer.deserialize_any(Forms)
    }
}

fn skip_rest<'de, A: SeqAccess<'de>>(mut parts: A) -> Result<(), A::Error> {
    while parts.next_element::<IgnoredAny>()?.is_some() {}
    Ok(())
}
