//! Fingerprints of prompts, which show how long a prefix two prompts have in common without keeping either.
//!
//! ```text
//! fingerprint[i] = xxh3(second half of chunk i, seeded with xxh3(first half, seeded with fingerprint[i-1]))
//! fingerprint[-1] = a random seed of this process; or one made of model and salt, if other routers need the same
//! ```
//! A chunk is 256 bytes of a conversation's [content](crate::content), or 64 tokens, which is about as much. A
//! fingerprint stands for the chunk and everything before it, and reveals nothing to anybody who does not know the
//! seed.

use std::sync::Arc;

use weft_policy::Beginning;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Fingerprints of the full chunks of a prompt, from its first. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Fingerprints(Arc<[u64]>);

impl Fingerprints {
    /// Tokens of a chunk.
    pub const CHUNK_TOKENS: u32 = 64;
    /// Bytes of a chunk.
    pub const CHUNK_BYTES: usize = Self::CHUNK_TOKENS as usize * size_of::<u32>();

    /// Fingerprints of a prompt's tokens.
    pub fn of_tokens(seed: u64, tokens: &[u32]) -> Self {
        let mut last = seed;
        let fingerprint = |chunk: &[u32; Self::CHUNK_TOKENS as usize]| {
            let mut bytes = [0; Self::CHUNK_BYTES];
            for (out, token) in bytes.as_chunks_mut().0.iter_mut().zip(chunk) {
                *out = token.to_le_bytes();
            }
            last = following(last, &bytes);
            last
        };
        Self(tokens.as_chunks().0.iter().map(fingerprint).collect())
    }

    /// One for each chunk.
    pub fn chunks(&self) -> &[u64] {
        &self.0
    }

    /// The fingerprints for the policy. `space`: key of the model and the caller, as in the history.
    pub fn beginning(&self, space: u64) -> Beginning {
        Beginning::new(space, Self::CHUNK_TOKENS, Arc::clone(&self.0))
    }

    /// Tokens of all chunks.
    pub fn tokens(&self) -> u32 {
        Self::tokens_of(self.0.len())
    }

    /// Leading tokens that both prompts have in common.
    pub fn common_tokens(&self, other: &Self) -> u32 {
        Self::tokens_of(self.0.iter().zip(&*other.0).take_while(|(ours, theirs)| ours == theirs).count())
    }

    /// Tokens in so many chunks.
    pub fn tokens_of(chunks: usize) -> u32 {
        u32::try_from(chunks).unwrap_or(u32::MAX).saturating_mul(Self::CHUNK_TOKENS)
    }
}

impl From<Vec<u64>> for Fingerprints {
    fn from(chunks: Vec<u64>) -> Self {
        Self(chunks.into())
    }
}

/// Makes the fingerprints of content that comes in pieces.
pub(crate) struct Fingerprinter {
    chunks: Vec<u64>,
    /// The last of them, or the seed.
    last: u64,
    /// The chunk that has begun, of which so many bytes are `filled`.
    open: [u8; Fingerprints::CHUNK_BYTES],
    filled: usize,
}

impl Fingerprinter {
    /// `expected`: about how many bytes will come.
    pub(crate) fn new(seed: u64, expected: usize) -> Self {
        let chunks = Vec::with_capacity(expected / Fingerprints::CHUNK_BYTES);
        Self { chunks, last: seed, open: [0; _], filled: 0 }
    }

    pub(crate) fn push(&mut self, mut bytes: &[u8]) {
        while let Some((first, rest)) = bytes.split_at_checked(Fingerprints::CHUNK_BYTES - self.filled) {
            let mut chunk = first;
            if self.filled > 0 {
                self.open[self.filled..].copy_from_slice(first);
                chunk = &self.open;
            }
            self.last = following(self.last, chunk);
            self.chunks.push(self.last);
            self.filled = 0;
            bytes = rest;
        }
        self.open[self.filled..][..bytes.len()].copy_from_slice(bytes);
        self.filled += bytes.len();
    }

    /// Adds so many zeros.
    pub(crate) fn pad(&mut self, bytes: usize) {
        const ZEROS: [u8; Fingerprints::CHUNK_BYTES] = [0; _];
        for _ in 0..bytes / ZEROS.len() {
            self.push(&ZEROS);
        }
        self.push(&ZEROS[..bytes % ZEROS.len()]);
    }

    /// Length of the content so far.
    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * Fingerprints::CHUNK_BYTES + self.filled
    }

    /// Fingerprint of the content so far.
    pub(crate) fn so_far(&self) -> u64 {
        following(self.last, &self.open[..self.filled])
    }

    pub(crate) fn finish(self) -> Fingerprints {
        self.chunks.into()
    }
}

/// Fingerprint of a chunk, or of its beginning, after the `last` one.
fn following(last: u64, chunk: &[u8]) -> u64 {
    /// Short enough for xxh3 to hash it with the seed itself, without deriving a secret from that first.
    const BYTES_AT_ONCE: usize = Fingerprints::CHUNK_BYTES / 2;
    chunk.chunks(BYTES_AT_ONCE).fold(last, |seed, half| xxh3_64_with_seed(half, seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompts_are_alike_up_to_the_chunk_in_which_they_differ() {
        let tokens: Vec<u32> = (0..300).collect();
        let mut other = tokens.clone();
        other[130] = 7;
        let [ours, theirs] = [&tokens, &other].map(|tokens| Fingerprints::of_tokens(1, tokens));
        assert_eq!((ours.tokens(), ours.common_tokens(&theirs), ours.common_tokens(&ours)), (256, 128, 256));
        assert_eq!(ours.common_tokens(&Fingerprints::of_tokens(2, &tokens)), 0, "another process, other fingerprints");
        assert_ne!(ours.chunks()[3], theirs.chunks()[3], "equal chunks after a difference are not the same beginning");
    }

    #[test]
    fn content_has_the_same_fingerprints_in_pieces_of_any_size() {
        let text: Vec<u8> = (0..=255).cycle().take(2000).collect();
        let in_pieces = |size| {
            let mut fingerprinter = Fingerprinter::new(1, 0);
            for piece in text.chunks(size) {
                fingerprinter.push(piece);
            }
            (fingerprinter.bytes(), fingerprinter.so_far(), fingerprinter.finish())
        };
        assert_eq!([1, 100, 256, 700].map(in_pieces), [2000; 4].map(in_pieces));
        assert_eq!(in_pieces(2000).2.tokens(), 7 * 64);
    }
}
