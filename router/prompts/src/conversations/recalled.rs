//! What an earlier request shows of a prompt's blocks, and what the prompt adds to that for later ones.

use std::iter::once;
use std::sync::Arc;

use weft_types::{Anchor, BlockHash, Conversation, EnginePrompt};

use super::reach::{Continuation, Reach};
use crate::content::{Outline, Role};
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
    pub(super) fn continued(before: &Arc<Conversation>, by: Continuation, reach: Reach) -> Self {
        let blocks = reach.blocks(before);
        Self { before: Arc::clone(before), chunks: before.chunks.len(), blocks, continuation: Some(by) }
    }

    pub(super) fn branched(before: &Arc<Conversation>, chunks: usize) -> Self {
        let blocks = blocks_before(before, chunks * Fingerprints::CHUNK_BYTES);
        Self { before: Arc::clone(before), chunks, blocks, continuation: None }
    }

    /// The blocks that the prompt is expected to begin with.
    pub fn blocks(&self) -> &[BlockHash] {
        &self.before.blocks[..self.blocks]
    }

    /// Number of leading chunks of the prompt that they stand for.
    pub(crate) fn chunks(&self) -> usize {
        self.chunks
    }

    /// Whether the prompt has all of the earlier request.
    pub(crate) fn is_continued(&self) -> bool {
        self.continuation.is_some()
    }

    /// Tokens of content of this size, if it has as many for each byte as the earlier request.
    pub(crate) fn tokens_of(&self, size: usize) -> u32 {
        count(size.saturating_mul(self.before.tokens as usize) / self.before.size.max(1) as usize)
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

/// Number of a conversation's blocks before a place in its content. It is exact at anchors, and in proportion between them.
pub fn blocks_before(conversation: &Conversation, bytes: usize) -> usize {
    let end = Anchor { bytes: conversation.bytes, blocks: conversation.prompt_blocks };
    let anchors = || conversation.anchors.iter().copied().chain(once(end));
    let from = anchors().rfind(|anchor| anchor.bytes as usize <= bytes).unwrap_or_default();
    let between = anchors().find(|anchor| anchor.bytes as usize > bytes).map_or(0, |to| {
        let blocks = to.blocks.saturating_sub(from.blocks) as usize;
        blocks * (bytes - from.bytes as usize) / (to.bytes - from.bytes) as usize
    });
    (from.blocks as usize + between).min(conversation.blocks.len())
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
    let common = before.blocks.iter().zip(&prompt.blocks).take_while(|(theirs, ours)| theirs == ours).count();
    conversation.anchors = recalled.anchors(common);
    if let Some(continuation) = recalled.continuation {
        conversation.replaces = Some(before.end);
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
