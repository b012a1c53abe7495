//! What is kept of a prompt once its request was sent to an engine: counts and fingerprints, but no text.

use weft_policy::Terms;
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::prompt::{FoundBy, TokenScale};
use weft_types::BlockSize;

use crate::usage::Usage;

/// A prompt, without its text.
#[derive(Clone, Debug)]
pub(crate) struct PromptSummary {
    /// Hash of the model and the salt. A request can only use blocks that were cached under the same ones.
    pub(crate) space: u64,
    /// Number of tokens, counted or estimated.
    pub(crate) tokens: u32,
    /// Whether a tokenizer counted the tokens. Otherwise, they are estimated from the content's size.
    pub(crate) counted: bool,
    pub(crate) found_by: FoundBy,
    /// Whether the tokens are estimated because the body was too large for the tokenizer.
    pub(crate) too_large: bool,
    /// Whether the index could not tell who had a prompt that began like this one.
    pub(crate) is_misread: bool,
    /// Leading tokens of which a node had the blocks, but not the tails that a hit needs.
    pub(crate) tokens_without_tail: u32,
    /// Largest block size of the model's engines, which reuse only whole blocks.
    pub(crate) block_size: BlockSize,
    /// Of its tokens if they were counted, and otherwise of its content.
    pub(crate) fingerprints: Fingerprints,
    /// Those of its content, by which history and sessions know it.
    pub(crate) content: Fingerprints,
    pub(crate) scale: TokenScale,
}

impl PromptSummary {
    /// Block size where no engine of a model reports one: vLLM's default on CPUs. On GPUs most are smaller.
    pub(crate) const BLOCK_UNKNOWN: BlockSize = BlockSize::new(128).expect("128 is not 0");

    /// Whether the index was searched for its blocks.
    pub(crate) fn is_indexed(&self) -> bool {
        self.found_by != FoundBy::History
    }

    /// Tokens of a beginning, from what its `fingerprints` stand for.
    pub(crate) fn tokens_of(&self, length: u32) -> u32 {
        if self.counted { length } else { self.scale.tokens(length) }
    }

    /// Tokens that an engine is expected not to compute on these terms.
    pub(crate) fn expected_hit_tokens(&self, terms: &Terms) -> u32 {
        self.tokens.saturating_sub(terms.computed_tokens)
    }

    /// Tokens that the engine reports as cached. If the router knew none of the prompt's tokens, they are scaled to
    /// its estimate.
    pub(crate) fn cached_tokens(&self, usage: &Usage) -> Option<u32> {
        let cached = usage.cached_tokens?;
        Some(if self.is_indexed() { cached } else { scaled(cached, self.tokens, usage.prompt_tokens) })
    }

    /// Tokens that an engine need not compute if it has this many leading ones: whole blocks, without the prompt's last
    /// token.
    pub(crate) fn reusable_tokens(&self, leading: u32) -> u32 {
        let tokens = leading.min(self.tokens.saturating_sub(1));
        tokens - tokens % self.block_size.get()
    }
}

/// `part` × `count` / `whole`: scales a part of a prompt of `whole` tokens to a tokenizer that counts `count` tokens in
/// it.
pub(crate) fn scaled(part: u32, count: u32, whole: u32) -> u32 {
    u32::try_from(u64::from(part) * u64::from(count) / u64::from(whole.max(1))).unwrap_or(u32::MAX)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A prompt whose tokens were counted.
    pub(crate) fn summary(tokens: u32) -> PromptSummary {
        PromptSummary {
            space: 0,
            tokens,
            counted: true,
            found_by: FoundBy::Tokenizer,
            too_large: false,
            is_misread: false,
            tokens_without_tail: 0,
            block_size: BlockSize::DEFAULT,
            fingerprints: Fingerprints::default(),
            content: Fingerprints::default(),
            scale: TokenScale::default(),
        }
    }

    #[test]
    fn an_estimated_prompt_counts_cached_tokens_in_its_own_measure() {
        let usage = Usage { prompt_tokens: 320, cached_tokens: Some(160) };
        let counted = summary(640);
        assert_eq!(counted.cached_tokens(&usage), Some(160));
        let estimated = PromptSummary { counted: false, found_by: FoundBy::History, ..counted };
        assert_eq!(estimated.cached_tokens(&usage), Some(320));
        assert_eq!(estimated.cached_tokens(&Usage { cached_tokens: None, ..usage }), None);
    }
}
