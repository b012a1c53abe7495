//! The release of this process, and the protocol versions that it speaks. Every serving process reports both to
//! operators.
//!
//! Tests of upgrades need processes of two releases. In a debug build, the environment variable `PROTOCOL_OF_WEFT`
//! therefore makes a process speak the versions of a later release: `PROTOCOL_OF_WEFT=3` means 2 and 3,
//! `PROTOCOL_OF_WEFT=4` means 3 and 4, and so on. A release build ignores it.

use std::fmt;

use serde::{Deserialize, Serialize};
use weft_transport_proto::VersionRange;
use weft_types::{control_message, methods};

// Method numbers 90 to 99 belong to the transport.
methods! {
    /// Returns the release of a process. For operators; part of all [`crate::Routes`].
    pub AskRelease = 90, "release": () => Release;
}

/// Release of a process.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Release {
    /// Version of the program.
    version: String,
    /// Oldest and newest protocol version that it speaks.
    speaks: (u16, u16),
}

control_message!(Release);

impl Release {
    /// The release of this process.
    #[must_use]
    pub fn ours() -> Self {
        let speaks = speaks();
        Self {
            version: format!("{}+{}", weft_version::VERSION, weft_version::commit()),
            speaks: (speaks.min(), speaks.max()),
        }
    }

    /// Version of the program; from 0.2.0 on with its commit, as in `0.2.0+48ee7d3d`.
    #[must_use]
    pub fn version(&self) -> &str {
        &self.version
    }

    /// Whether processes of the two releases can talk to each other.
    #[must_use]
    pub fn understands(&self, other: &Self) -> bool {
        let (our_oldest, our_newest) = self.speaks;
        let (their_oldest, their_newest) = other.speaks;
        our_oldest <= their_newest && their_oldest <= our_newest
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.speaks {
            (oldest, newest) if oldest == newest => write!(f, "{} (protocol {newest})", self.version),
            (oldest, newest) => write!(f, "{} (protocol {oldest} to {newest})", self.version),
        }
    }
}

/// The protocol versions that are offered in every handshake.
pub(crate) fn speaks() -> VersionRange {
    if cfg!(debug_assertions) { overridden().unwrap_or(VersionRange::OURS) } else { VersionRange::OURS }
}

#[expect(clippy::disallowed_methods, reason = "a test's switch, not configuration")]
fn overridden() -> Option<VersionRange> {
    let newest = std::env::var("PROTOCOL_OF_WEFT").ok()?;
    let newest: u16 = newest.parse().expect("PROTOCOL_OF_WEFT is the newest version that is spoken, such as 3");
    VersionRange::new(newest.saturating_sub(1).max(1), newest)
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn the_message_keeps_its_bytes() {
        let release = Release { version: "0.1".to_owned(), speaks: (1, 2) };
        // Length of the program version, the program version, oldest and newest protocol version.
        assert_eq!(encode(&release), [3, b'0', b'.', b'1', 1, 2]);
    }

    #[test]
    fn releases_understand_each_other_where_their_protocols_meet() {
        let of = |speaks| Release { version: String::new(), speaks };
        assert!(of((1, 2)).understands(&of((2, 3))) && of((2, 3)).understands(&of((1, 2))));
        assert!(!of((1, 2)).understands(&of((3, 4))) && !of((3, 4)).understands(&of((1, 2))));
    }
}
