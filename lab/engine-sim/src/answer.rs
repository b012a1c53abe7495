//! Answers of the simulated model, which are determined by the prompt.
//!
//! Only tokens that stay the same as text are generated. So a client that sends an answer back in the next turn of its
//! chat sends exactly the tokens that were cached.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use weft_tokens::{ModelFiles, StableTokens};

/// Natural length of answers in tokens, if `max_tokens` is not set.
const NATURAL_TOKENS: std::ops::Range<u32> = 32..256;

/// The tokens that the model can generate.
#[derive(Clone, Debug)]
pub(crate) struct Vocabulary {
    words: std::sync::Arc<[u32]>,
}

/// An endless answer.
#[derive(Clone, Debug)]
pub(crate) struct Completion {
    words: std::sync::Arc<[u32]>,
    dice: ChaCha8Rng,
    natural: usize,
}

impl Vocabulary {
    /// `None` if no token of the model stays the same as text.
    pub(crate) fn of(files: &ModelFiles) -> Option<Self> {
        let words = StableTokens::of(files);
        (!words.ids().is_empty()).then(|| Self { words: words.ids().into() })
    }

    /// The answer to a prompt, always the same one.
    pub(crate) fn completion(&self, prompt: &[u32]) -> Completion {
        let mut seed = blake3::Hasher::new();
        for token in prompt {
            seed.update(&token.to_le_bytes());
        }
        let mut dice = ChaCha8Rng::from_seed(*seed.finalize().as_bytes());
        let natural = NATURAL_TOKENS.start + dice.next_u32() % (NATURAL_TOKENS.end - NATURAL_TOKENS.start);
        Completion { words: self.words.clone(), dice, natural: natural as usize }
    }
}

impl Completion {
    /// Number of tokens after which the model would stop by itself.
    pub(crate) fn natural_tokens(&self) -> usize {
        self.natural
    }
}

impl Iterator for Completion {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        Some(self.words[self.dice.next_u32() as usize % self.words.len()])
    }
}
