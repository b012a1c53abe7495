//! Fingerprints of how a prompt begins, to tell how many leading tokens two prompts share.

use std::sync::Arc;

/// Fingerprints of a prompt's leading chunks. Each one covers all chunks before it, too. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Beginning {
    space: u64,
    chunk_tokens: u32,
    chunks: Arc<[u64]>,
    /// The first of them once more: prompts that differ there are compared without a wait for memory.
    first: Option<u64>,
}

impl Beginning {
    /// `space`: any number for the model and the tenants that share its cache. Prompts of different spaces share
    /// nothing.
    #[must_use]
    pub fn new(space: u64, chunk_tokens: u32, chunks: Arc<[u64]>) -> Self {
        Self { space, chunk_tokens, first: chunks.first().copied(), chunks }
    }

    /// The number for its model and tenants.
    pub(crate) fn space(&self) -> u64 {
        self.space
    }

    /// Tokens of a chunk.
    pub(crate) fn chunk_tokens(&self) -> u32 {
        self.chunk_tokens
    }

    /// Fingerprints of its chunks.
    pub(crate) fn chunks(&self) -> &[u64] {
        &self.chunks
    }

    /// Fingerprint of so many leading tokens, and of its space. `None` if that is less than a chunk, or more than it has.
    pub(crate) fn prefix(&self, tokens: u32) -> Option<u64> {
        let last = tokens.checked_div(self.chunk_tokens)?.checked_sub(1)?;
        Some(self.chunks.get(last as usize)? ^ self.space)
    }

    /// Whether it comes first if prompts are sorted by their spaces, and then like words in a dictionary.
    pub(crate) fn is_before(&self, other: &Self) -> bool {
        if (self.space, self.first) != (other.space, other.first) {
            return (self.space, self.first) < (other.space, other.first);
        }
        let common = self.common(other, 0);
        self.chunks.get(common) < other.chunks.get(common)
    }

    /// Most leading tokens that the prompt shares with any one of the `others`.
    pub(crate) fn shared_tokens<'a>(&self, others: impl Iterator<Item = &'a Self>) -> u32 {
        let shared = others.filter(|other| other.space == self.space).fold(0, |most, other| self.common(other, most));
        u32::try_from(shared).unwrap_or(u32::MAX).saturating_mul(self.chunk_tokens)
    }

    /// Leading chunks that both have, but at least `least`. If they have no more, that takes a single comparison.
    fn common(&self, other: &Self, least: usize) -> usize {
        let mut end = self.chunks.len().min(other.chunks.len());
        if least >= end || self.first != other.first || self.chunks[least] != other.chunks[least] {
            return least;
        }
        let mut common = least + 1;
        while common < end {
            let middle = common.midpoint(end);
            if self.chunks[middle] == other.chunks[middle] {
                common = middle + 1;
            } else {
                end = middle;
            }
        }
        common
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_shared_with_any_prompt_counts() {
        let prompt = |space, chunks: &[u64]| Beginning::new(space, 64, chunks.into());
        let others =
            [prompt(1, &[1, 2]), prompt(1, &[1, 2, 3, 9]), prompt(1, &[1, 8, 8, 8, 8]), prompt(2, &[1, 2, 3, 4])];
        let shared = |chunks| prompt(1, chunks).shared_tokens(others.iter());
        assert_eq!(shared(&[1, 2, 3, 4]), 3 * 64);
        assert_eq!([shared(&[1]), shared(&[7, 2]), shared(&[])], [64, 0, 0]);
        assert_eq!(Beginning::default().shared_tokens([&Beginning::default()].into_iter()), 0);
    }
}
