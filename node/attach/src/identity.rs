//! An engine's identity: all that its KV bytes depend on, including what its contract leaves out. Engines of one
//! contract share an arena, but only those of one identity share blocks.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Most settings of an identity: 2,048, five times what an engine has.
const SETTINGS_MAX: usize = 2048;

/// Longest digest, name or value, in bytes: 240, so that the largest identity fits into a message.
const TEXT_BYTES_MAX: usize = 240;

/// Longest description of a mismatch, in bytes: several sentences.
const SENTENCE_BYTES_MAX: usize = 1000;

/// An identity, as the engine's connector has computed it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Identity {
    /// Digest of the settings and weights: the revision that the engine hashes its blocks with, unless it inherits.
    pub digest: String,
    /// What the digest covers, by name. It is shown to operators, and decides nothing.
    pub settings: BTreeMap<String, String>,
    /// Whether the engine may use the blocks that engines without an identity have stored under its contract.
    pub may_inherit: bool,
}

/// A digest that is not valid. It is never shortened, since two identities might then become one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the digest of an identity is not valid: expected 1 to {TEXT_BYTES_MAX} bytes without control characters")]
pub struct InvalidDigest;

impl Identity {
    /// Digest of all engines that share their blocks with no other (docs/adr/0038).
    pub const PRIVATE: &str = "private";

    /// The identity with printable settings that are cut to their limits. A private one may not inherit.
    ///
    /// # Errors
    /// The digest is not valid.
    pub fn checked(self) -> Result<Self, InvalidDigest> {
        let Self { digest, settings, may_inherit } = self;
        Self::check_digest(&digest)?;
        let cut = |text: &str| printable(text, TEXT_BYTES_MAX);
        let settings = settings.iter().take(SETTINGS_MAX).map(|(name, value)| (cut(name), cut(value))).collect();
        Ok(Self { may_inherit: may_inherit && digest != Self::PRIVATE, digest, settings })
    }

    /// Checks a digest.
    ///
    /// # Errors
    /// It is empty, too long or not printable.
    pub fn check_digest(digest: &str) -> Result<(), InvalidDigest> {
        let is_valid = !digest.is_empty() && printable(digest, TEXT_BYTES_MAX) == digest;
        is_valid.then_some(()).ok_or(InvalidDigest)
    }
}

/// Text from an engine as one line of bounded length, which a terminal does not interpret.
#[must_use]
pub fn one_line(text: &str) -> String {
    printable(text, SENTENCE_BYTES_MAX)
}

fn printable(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identify, ToNode};

    fn identity(digest: &str) -> Identity {
        Identity { digest: digest.to_owned(), settings: BTreeMap::new(), may_inherit: true }
    }

    #[test]
    fn the_largest_identity_fits_into_a_message() {
        let long = "\u{1f9f5}".repeat(200);
        let settings = (0..2 * SETTINGS_MAX).map(|number| (format!("{number}{long}"), long.clone())).collect();
        let identity = Identity { settings, ..identity("d") }.checked().unwrap();
        assert_eq!(identity.settings.len(), SETTINGS_MAX);
        assert!(
            !ToNode::Identify(Identify { number: 1, identity, inherits: None, lineage: None }).frame(0).is_too_long()
        );
    }

    #[test]
    fn a_digest_is_taken_whole_or_refused() {
        for digest in ["", "a\nb", &"d".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(identity(digest).checked(), Err(InvalidDigest));
        }
        assert_eq!(identity("d").checked(), Ok(identity("d")));
        assert!(!identity(Identity::PRIVATE).checked().unwrap().may_inherit);
    }
}
