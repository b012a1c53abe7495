//! What comes before the first message of the user, in parts that can be compared one by one.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Places at which a system prompt is compared from its end.
const WINDOWS: usize = 32;
const WINDOW_BYTES: usize = 16;

/// Settings, tools and system prompt, without their text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Head {
    /// Length of all of them.
    pub bytes: u32,
    /// Fingerprint of all of them.
    pub(crate) fingerprint: u64,
    pub(crate) settings: u64,
    /// Hash of the tools in their order, and one that is the same for any order.
    pub(crate) tools: u64,
    pub(crate) tool_set: u64,
    /// Length of the longest text in the system prompt.
    text_bytes: u32,
    /// Hashes of a few bytes of that, at even distances from its end. Unlike fingerprints, they show what is the same
    /// *after* a change.
    pub(crate) windows: [u8; WINDOWS],
}

impl Head {
    pub(super) fn add_tool(&mut self, hash: u64) {
        self.tools = xxh3_64_with_seed(&hash.to_le_bytes(), self.tools);
        self.tool_set = self.tool_set.wrapping_add(hash);
    }

    /// Returns whether it is the longest text so far.
    pub(super) fn add_text(&mut self, seed: u64, text: &[u8]) -> bool {
        if text.len() <= self.text_bytes as usize {
            return false;
        }
        self.text_bytes = u32::try_from(text.len()).unwrap_or(u32::MAX);
        let parts = text.rchunks_exact(self.step());
        self.windows = [0; _];
        for (window, part) in self.windows.iter_mut().zip(parts) {
            *window = (xxh3_64_with_seed(&part[..WINDOW_BYTES], seed) as u8).max(1);
        }
        true
    }

    /// About how many bytes at the end of that text are the same in both.
    pub(crate) fn common_end(&self, other: &Self) -> u32 {
        let same =
            self.windows.iter().zip(other.windows).take_while(|(ours, theirs)| **ours == *theirs && *theirs != 0);
        (same.count() * self.step()) as u32
    }

    fn step(&self) -> usize {
        (self.text_bytes as usize).div_ceil(WINDOWS).next_power_of_two().max(WINDOW_BYTES)
    }
}
