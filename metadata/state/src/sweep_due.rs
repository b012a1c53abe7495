//! When the entries of retired holders are worth removing.
//!
//! They are masked at once, but only a visit to the whole index finds them. So in a large directory they stay until they are a
//! good part of it, and a lost or restarted holder costs work in proportion to its own entries.

use crate::Directory;

/// Blocks that a sweep visits, at most, for each entry that it removes.
const VISITS_PER_ENTRY: u64 = 16;
/// An index of so many blocks is swept in any case, which takes about a second.
const FEW_BLOCKS: u64 = 1 << 19;
/// Retired holders whose numbers are worth a sweep, however few entries they have.
const RETIRED_MAX: usize = 256;

impl Directory {
    /// Whether the leader should propose a [`Command::Sweep`](crate::Command::Sweep).
    #[must_use]
    pub fn sweep_due(&self) -> bool {
        let retired = self.index.retired().count();
        let blocks = self.index.len() as u64;
        let is_worth_it = blocks <= FEW_BLOCKS + VISITS_PER_ENTRY * self.index.unswept();
        // Nodes fill 90 % of the directory, and the masked entries a sixteenth of that.
        let lacks_room = blocks > self.blocks_max() as u64 / 100 * 97;
        let lacks_numbers = retired >= RETIRED_MAX || self.numbers.room(self.limits.holders) < RETIRED_MAX;
        retired > 0 && (is_worth_it || lacks_room || lacks_numbers)
    }
}

#[cfg(test)]
mod tests {
    use weft_types::{HolderId, IndexKey};

    use super::*;

    #[test]
    fn a_large_directory_is_swept_only_in_proportion_to_what_was_lost_or_if_it_lacks_room() {
        let mut directory = Directory::new();
        let key = |number: u128| {
            IndexKey::from_bytes(number.wrapping_mul(0x9E37_79B9_7F4A_7C15_F39C_C060_5CED_C835).to_be_bytes())
        };
        for (holder, keys) in [(0, 0..1_000), (1, 1_000..101_000), (2, 101_000..1_000_000)] {
            directory.index.load(&[HolderId::new(holder)], &keys.map(key).collect::<Vec<_>>());
        }
        let sweeps = |directory: &mut Directory| {
            std::iter::from_fn(|| directory.sweep_due().then(|| directory.index.sweep(10_000))).count()
        };
        directory.index.retire(HolderId::new(0));
        assert_eq!(sweeps(&mut directory), 0);
        directory.index.retire(HolderId::new(1));
        let visited = 10_000 * sweeps(&mut directory);
        let removed = 1_000_000 - directory.index.len();
        assert!(removed > 70_000 && visited < 16 * removed, "{visited} for {removed}");
        directory.limits.blocks = 900_000;
        sweeps(&mut directory);
        assert_eq!((directory.index.len(), directory.index.retired().count()), (899_000, 0));
    }
}
