//! The form in which a node stores a value that it has to trust: eight bytes that name the format, a checksum, and the
//! value's encoding.

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_types::Checksum;
use weft_types::codec::{self, DecodeError};

/// One such format (docs/store-format.md).
#[derive(Clone, Copy, Debug)]
pub(crate) struct CheckedForm {
    pub(crate) magic: &'static str,
    /// What it holds, for errors.
    pub(crate) kind: &'static str,
}

impl CheckedForm {
    pub(crate) fn encode(self, value: &impl Serialize) -> Vec<u8> {
        let encoded = codec::encode(value);
        [self.magic.as_bytes(), &Checksum::of(&encoded).get().to_le_bytes(), &encoded].concat()
    }

    pub(crate) fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, DecodeError> {
        let malformed = |reason: String| DecodeError::Malformed { kind: self.kind, reason };
        let parts = bytes.strip_prefix(self.magic.as_bytes()).and_then(<[u8]>::split_first_chunk);
        let (checksum, encoded) = parts.ok_or_else(|| malformed(format!("the first bytes are not {}", self.magic)))?;
        if Checksum::of(encoded).get() != u64::from_le_bytes(*checksum) {
            return Err(malformed("the checksum is wrong".to_owned()));
        }
        codec::decode(encoded)
    }
}
