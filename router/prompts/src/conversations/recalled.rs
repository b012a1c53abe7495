//! What an earlier request shows of a prompt's blocks, and what the prompt adds to that for later ones.

use std::sync::Arc;

use weft_types::{Anchor, BlockHash, BlockSize, Conversation, EnginePrompt};

use super::anchors::blocks_before;
use super::reach::{Continuation, Reach};
use crate::content::{BYTES_A_TOKEN, Outline, Role};
use crate::fingerprints::Fingerprints;

/// Most anchors of a conversation. The first ones stay: other conversations branch there.
const ANCHORS_MAX: usize = 32;

/// An earlier request that a prompt continues, or begins like.
#[derive(Clone, Debug)]
pub struct Recalled {
    before: Arc<Conversation>,
    /// Chunks that both have.
    chunks: usize,
    /// Blocks that both are expected to have.
    blocks: usize,
    /// `None`: the prompt branches off before that request's end.
    continuation: Option<Continuation>,
}

impl Recalled {
    pub(super) fn continued(before: Conversation, by: Continuation, reach: Reach) -> Self {
        Self {
            chunks: before.chunks.len(),
            blocks: reach.blocks(&before),
            continuation: Some(by),
            before: Arc::new(before),
        }
    }

    pub(super) fn branched(before: Conversation, chunks: usize) -> Self {
        let blocks = blocks_before(&before, chunks * Fingerprints::CHUNK_BYTES);
        Self { before: Arc::new(before), chunks, blocks, continuation: None }
    }

    /// The blocks that the prompt is expected to begin with.
    pub fn blocks(&self) -> &[BlockHash] {
        &self.before.blocks[..self.blocks]
    }

    pub(super) fn keep_full_blocks(&mut self, size: BlockSize) {
        self.blocks = self.blocks.min((self.before.tokens / size.get()) as usize);
    }

    /// Number of leading chunks of the prompt that they stand for.
    pub(crate) fn chunks(&self) -> usize {
        self.chunks
    }

    /// Length of the content that both have.
    pub(super) fn bytes(&self) -> usize {
        if self.is_continued() { self.before.bytes as usize } else { self.chunks * Fingerprints::CHUNK_BYTES }
    }

    /// How many of the prompt's actual blocks the earlier request had.
    pub(super) fn common(&self, prompt: &EnginePrompt) -> usize {
        common_blocks(&self.before.blocks, &prompt.blocks)
    }

    /// Whether the prompt has all of the earlier request.
    pub(crate) fn is_continued(&self) -> bool {
        self.continuation.is_some()
    }

    /// Tokens of content of this size. The earlier request shows how many a byte has, as far as it is as long: its own count
    /// may be mostly that of a video, or of the template's text.
    pub(crate) fn tokens_of(&self, size: usize) -> u32 {
        let tokens = self.before.tokens as usize;
        let of_before = self.before.size.max(1) as usize;
        let same = if self.is_continued() { of_before.min(size) } else { 0 };
        let like = (size - same).min(of_before);
        count((same * tokens + like * tokens.min(of_before)) / of_before + (size - same - like) / BYTES_A_TOKEN)
    }

    /// Whether these blocks, which the router has made itself, have one that was wrong for the earlier request.
    pub(crate) fn refutes(&self, own: &[BlockHash]) -> bool {
        refutes(&self.before, own)
    }

    /// The anchors of a prompt that has so many `common` blocks with the earlier request.
    fn anchors(&self, common: usize) -> Vec<Anchor> {
        let before = &self.before;
        let last = match self.continuation {
            Some(_) => Anchor { bytes: before.bytes, blocks: count(common).min(before.prompt_blocks) },
            None => Anchor { bytes: count(self.chunks * Fingerprints::CHUNK_BYTES), blocks: count(common) },
        };
        let earlier = before.anchors.iter().filter(|anchor| anchor.bytes < last.bytes && anchor.blocks <= last.blocks);
        let mut anchors: Vec<_> = earlier.copied().chain([last]).collect();
        if anchors.len() > ANCHORS_MAX {
            anchors.remove(ANCHORS_MAX / 2);
        }
        anchors
    }
}

/// Whether these blocks, which were made of a tokenizer's tokens, have the one that was wrong for a conversation.
pub fn refutes(conversation: &Conversation, own: &[BlockHash]) -> bool {
    conversation.misread.is_some_and(|(at, name)| own.get(at as usize).is_some_and(|block| block.name() == name))
}

/// Number of leading blocks that are the same.
pub(super) fn common_blocks(ours: &[BlockHash], theirs: &[BlockHash]) -> usize {
    ours.iter().zip(theirs).take_while(|(ours, theirs)| ours == theirs).count()
}

/// Describes a request whose `prompt` an engine has announced, without its blocks.
pub(crate) fn describe(
    key: u64,
    outline: &Outline,
    prompt: &EnginePrompt,
    recalled: Option<&Recalled>,
) -> Option<Conversation> {
    let chunks = outline.fingerprints.chunks();
    let end = outline.ends.last().filter(|_| chunks.len() <= Conversation::CHUNKS_MAX)?;
    let prompt_blocks = count(prompt.blocks.len());
    let mut conversation = Conversation {
        key,
        end: end.fingerprint,
        chunks: chunks.to_vec(),
        bytes: count(outline.bytes),
        size: count(outline.size()),
        tokens: prompt.tokens,
        prompt_blocks,
        turn_blocks: prompt_blocks,
        ..Conversation::default()
    };
    let Some(recalled) = recalled else { return Some(conversation) };
    let before = &recalled.before;
    let common = recalled.common(prompt);
    conversation.anchors = recalled.anchors(common);
    if let Some(continuation) = recalled.continuation {
        // Otherwise, only the earlier request leads to its last blocks, such as those of reasoning that was dropped.
        conversation.replaces = (common == before.blocks.len()).then_some(before.end);
        conversation.outcome = continuation.outcome(before, common);
        if end.role != Role::User && !continuation.has_user() {
            conversation.turn_blocks = before.turn_blocks.min(prompt_blocks);
        }
    }
    Some(conversation)
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
