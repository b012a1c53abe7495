//! What one node, or the bucket, knows about the heir of a contract, and what follows from several such records.

use serde::{Deserialize, Serialize};

/// The state of a contract's inheritance. Numbers are wire identity, and names are stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeirRecord {
    /// 0: no engine without an identity is known to have used the contract.
    Unused,
    /// 1: such an engine may have stored blocks, which nobody has claimed.
    Unclaimed,
    /// 2: the identity with this digest has claimed them, so that no other can.
    Claimed(String),
    /// 3: all nodes and the bucket have accepted the claim of this digest.
    Heir(String),
    /// 4: nobody inherits, for good.
    Nobody,
}

impl HeirRecord {
    /// What two records amount to. Claims of two identities cancel each other.
    pub(super) fn merge(self, other: Self) -> Self {
        if self.digest().zip(other.digest()).is_some_and(|(one, other)| one != other) {
            return Self::Nobody;
        }
        std::cmp::max_by_key(self, other, Self::progress)
    }

    /// The digest that has claimed the blocks.
    pub(super) fn digest(&self) -> Option<&str> {
        match self {
            Self::Claimed(digest) | Self::Heir(digest) => Some(digest),
            Self::Unused | Self::Unclaimed | Self::Nobody => None,
        }
    }

    /// Whether any identity could still become the heir.
    pub(super) fn is_open(&self) -> bool {
        matches!(self, Self::Unused | Self::Unclaimed)
    }

    fn progress(&self) -> u8 {
        match self {
            Self::Unused => 0,
            Self::Unclaimed => 1,
            Self::Claimed(_) => 2,
            Self::Heir(_) => 3,
            Self::Nobody => 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::HeirRecord::{Claimed, Heir, Nobody, Unclaimed, Unused};

    #[test]
    fn records_only_advance_and_rival_claims_cancel() {
        let all = [Unused, Unclaimed, Claimed("a".into()), Heir("a".into()), Nobody];
        for (at, later) in all.iter().enumerate() {
            for earlier in &all[..=at] {
                assert_eq!(earlier.clone().merge(later.clone()), *later);
                assert_eq!(later.clone().merge(earlier.clone()), *later);
            }
        }
        assert_eq!(Heir("a".into()).merge(Claimed("b".into())), Nobody);
    }

    #[test]
    fn records_keep_their_bytes() {
        let all = [Unused, Unclaimed, Claimed("a".into()), Heir("a".into()), Nobody];
        assert_eq!(encode(&all), [0, 1, 2, 1, b'a', 3, 1, b'a', 4]);
        let text = r#"["unused","unclaimed",{"claimed":"a"},{"heir":"a"},"nobody"]"#;
        assert_eq!(serde_json::to_string(&all).unwrap(), text);
    }
}
