//! Which of its blocks a holder lists, if the directory has no room for all.
//!
//! At level *n*, a holder lists the blocks whose key has *n* zero bits at a fixed place: its *landmarks*, one in 2ⁿ.
//! This depends on the key alone, so all holders list the same blocks of a prompt, and none has to know where in a
//! prompt a block is. The landmarks of a level are also landmarks of all lower levels.
//!
//! A holder above level 0 is *sampled*. It says so with two further keys, [`Level::SAMPLED`] and [`Level::marker`], which
//! are reported, replicated and repaired like blocks.

use serde::{Deserialize, Serialize};
use weft_types::IndexKey;

/// All bytes of a marker but the last.
const MARKER: [u8; IndexKey::LEN - 1] = *b"weft sampled at";

/// How sparsely a holder lists its blocks: one in 2 to the power of the level.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(from = "u8")]
pub struct Level(u8);

impl Level {
    /// Every block is listed.
    pub const ALL: Self = Self(0);

    /// One block in 32,768, which is fewer than one in any prompt.
    pub const MAX: Self = Self(15);

    /// Number of levels.
    pub const COUNT: usize = Self::MAX.0 as usize + 1;

    /// The key that every sampled holder lists.
    pub const SAMPLED: IndexKey = Self::ALL.marker();

    /// The highest level at which this block is listed.
    #[must_use]
    pub fn of(key: &IndexKey) -> Self {
        // The first bytes of a key choose its partition and its place in the table, which have to stay uniform.
        let bits = u16::from_le_bytes([key.as_bytes()[14], key.as_bytes()[15]]);
        Self::from(u8::try_from(bits.trailing_zeros()).unwrap_or(u8::MAX))
    }

    /// The level as a number.
    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// Number of blocks for each one that is listed, on average.
    #[must_use]
    pub const fn stride(self) -> u32 {
        1 << self.0
    }

    /// Whether the block is a landmark of this level.
    #[must_use]
    pub fn lists(self, key: &IndexKey) -> bool {
        Self::of(key) >= self
    }

    /// The key that the holders at this level list.
    #[must_use]
    pub const fn marker(self) -> IndexKey {
        let mut bytes = [self.0; IndexKey::LEN];
        bytes.split_at_mut(MARKER.len()).0.copy_from_slice(&MARKER);
        IndexKey::from_bytes(bytes)
    }

    /// The keys that a holder at this level lists besides its blocks.
    pub fn markers(self) -> impl Iterator<Item = IndexKey> {
        [Self::SAMPLED, self.marker()].into_iter().filter(move |_| self > Self::ALL)
    }

    /// Whether a key is a marker, and not a block.
    #[must_use]
    pub fn is_marker(key: &IndexKey) -> bool {
        key.as_bytes().starts_with(&MARKER)
    }

    /// The levels above 0, ascending.
    pub fn sampled() -> impl Iterator<Item = Self> {
        (1..=Self::MAX.0).map(Self)
    }
}

impl From<u8> for Level {
    /// Numbers above [`Level::MAX`] count as that.
    fn from(level: u8) -> Self {
        Self(level.min(Self::MAX.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_level_lists_half_of_the_one_below() {
        let key = |bits: u16| IndexKey::from_bytes(u128::from(bits.swap_bytes()).to_be_bytes());
        for level in Level::sampled() {
            let listed = (0..=u16::MAX).filter(|bits| level.lists(&key(*bits))).count();
            assert_eq!(listed, 65_536 >> level.get());
        }
    }

    /// Processes of different releases have to agree on these.
    #[test]
    fn landmarks_and_markers_keep_their_bytes() {
        let mut bytes = [0xff; 16];
        bytes[14] = 0b1010_0000;
        assert_eq!(Level::of(&IndexKey::from_bytes(bytes)), Level::from(5));
        assert_eq!(Level::SAMPLED.as_bytes(), b"weft sampled at\0");
        assert_eq!(Level::from(5).marker().as_bytes(), b"weft sampled at\x05");
        assert_eq!(Level::ALL.markers().count(), 0);
    }
}
