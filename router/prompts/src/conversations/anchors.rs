//! Places a position of a conversation's content among its blocks. That is only known at *anchors*, where earlier prompts have
//! ended or branched.

use weft_types::{Anchor, BlockSize, Conversation};

/// Most bytes of a token, on average over a part of a prompt: twice as many as English prose has.
const TOKEN_BYTES_MAX: usize = 8;
/// Most tokens that a template puts before all content.
const PREAMBLE_TOKENS_MAX: usize = 512;

/// The likely number of a conversation's blocks before a position: in proportion between anchors.
pub fn blocks_before(conversation: &Conversation, bytes: usize) -> usize {
    let (from, to) = around(conversation, bytes);
    let between = to.map_or(0, |to| {
        let blocks = to.blocks.saturating_sub(from.blocks) as usize;
        blocks * (bytes - from.bytes as usize) / (to.bytes - from.bytes) as usize
    });
    (from.blocks as usize + between).min(conversation.blocks.len())
}

/// A number of its prompt's blocks that covers a position, even if each byte before it is a token, as in a table of numbers.
pub fn blocks_covering(conversation: &Conversation, bytes: usize, block: BlockSize) -> usize {
    let all = conversation.blocks.len().min(conversation.prompt_blocks as usize);
    let (from, Some(to)) = around(conversation, bytes) else { return all };
    let preamble = if from.bytes == 0 { PREAMBLE_TOKENS_MAX } else { 0 };
    let reasoning = conversation.size.saturating_sub(conversation.bytes) as usize;
    let most_before = (bytes - from.bytes as usize + preamble + reasoning).div_ceil(block.tokens());
    let fewest_after = (to.bytes as usize - bytes) / TOKEN_BYTES_MAX / block.tokens();
    let bound = (from.blocks as usize + most_before).min((to.blocks as usize).saturating_sub(fewest_after));
    bound.max(blocks_before(conversation, bytes) + 1).min(all)
}

/// The last anchor up to a position, and the next one.
fn around(conversation: &Conversation, bytes: usize) -> (Anchor, Option<Anchor>) {
    let end = Anchor { bytes: conversation.bytes, blocks: conversation.prompt_blocks };
    let anchors = || conversation.anchors.iter().copied().chain([end]);
    let from = anchors().rfind(|anchor| anchor.bytes as usize <= bytes).unwrap_or_default();
    (from, anchors().find(|anchor| anchor.bytes as usize > bytes))
}

#[cfg(test)]
mod tests {
    use weft_types::BlockHash;

    use super::*;

    /// A table of 3,000 bytes and tokens, then 8,000 bytes of prose in 2,000 tokens.
    #[test]
    fn a_dense_part_is_covered_at_once_and_closely_once_a_prompt_has_branched_there() {
        let blocks = vec![BlockHash::from_bytes([0; 32]); 80];
        let mut prompt = Conversation { bytes: 11_000, prompt_blocks: 78, blocks, ..Conversation::default() };
        let covering = |prompt: &_, bytes| blocks_covering(prompt, bytes, BlockSize::DEFAULT);
        assert_eq!([blocks_before(&prompt, 3_000), covering(&prompt, 3_000), covering(&prompt, 11_000)], [21, 55, 78]);
        prompt.anchors.push(Anchor { bytes: 2_816, blocks: 46 });
        assert_eq!(covering(&prompt, 3_000), 49);
    }
}
