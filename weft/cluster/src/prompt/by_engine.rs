//! Finds the blocks that an engine has made of a prompt, in the conversations that nodes remember (docs/adr/0049).

use futures_util::future::join_all;
use weft_prompts::caller::Caller;
use weft_prompts::content::{Outline, Role};
use weft_prompts::conversations::{blocks_before, blocks_covering, key_number, refutes};
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::history::space;
use weft_prompts::scan::Scan;
use weft_types::{BlockHash, BlockSize, Conversation, FindConversation, FindRequest, ModelKey, Roster};

use crate::catalog::NODE_WITHIN;
use crate::cluster::{Cluster, target};

/// What an engine has made of a prompt, or of its beginning.
#[derive(Debug)]
pub(super) struct EngineBlocks {
    conversation: Conversation,
    outline: Outline,
    /// Chunks that both have.
    common: usize,
}

impl EngineBlocks {
    /// Asks all nodes for the request that is most like this one, which a caller with this `salt` has sent for a model of
    /// one of these `names`.
    pub(super) async fn find(
        cluster: &Cluster,
        roster: &Roster,
        scan: &Scan<'_>,
        (names, key): (impl Iterator<Item = &String>, &ModelKey),
        salt: &str,
    ) -> Option<Self> {
        let caller = Caller::new(None, 1, salt.to_owned(), Vec::new());
        let mut found = Vec::new();
        for name in names {
            let outline = Outline::of(space(name, &caller), scan);
            let chunks = outline.fingerprints.chunks().iter().take(Conversation::CHUNKS_MAX).copied().collect();
            let end = outline.ends.iter().rfind(|end| end.role != Role::Assistant).or(outline.ends.last())?.fingerprint;
            let request = FindRequest { key: key_number(key), end, chunks };
            for conversation in ask(cluster, roster, &request).await {
                let common = conversation.common_chunks(&request.chunks);
                found.push(Self { conversation, outline: outline.clone(), common });
            }
        }
        found.into_iter().max_by_key(|one| (one.is_same(), one.common, one.ends_with_response()))
    }

    /// The blocks up to the next position that is known, at which the prompt has surely ended.
    pub(super) fn blocks_beyond(&self) -> Vec<BlockHash> {
        let Conversation { blocks, anchors, .. } = &self.conversation;
        let shared = if self.is_whole() { self.outline.bytes } else { self.common * Fingerprints::CHUNK_BYTES };
        let next = anchors.iter().find(|anchor| anchor.bytes as usize >= shared);
        blocks.iter().copied().take(next.map_or(usize::MAX, |anchor| anchor.blocks as usize + 1)).collect()
    }

    /// The blocks of all requests of this chat and of their responses. Those of a turn are not among the later ones if its
    /// reasoning was dropped.
    pub(super) async fn of_all_turns(&self, cluster: &Cluster, roster: &Roster) -> Vec<Vec<BlockHash>> {
        let mut all = Vec::new();
        let ends = &self.outline.ends;
        for (at, end) in ends.iter().enumerate() {
            if ends.get(at + 1).is_none_or(|next| next.role == Role::Assistant) {
                let request = FindRequest { key: self.conversation.key, end: end.fingerprint, chunks: Vec::new() };
                all.extend(ask(cluster, roster, &request).await.into_iter().map(|turn| turn.blocks));
            }
        }
        all
    }

    /// Whether the prompt is the engine's request, followed by nothing but its response.
    fn ends_with_response(&self) -> bool {
        let request = self.outline.ends.iter().rfind(|end| end.role != Role::Assistant);
        !self.is_same() && request.is_some_and(|end| end.fingerprint == self.conversation.end)
    }

    /// Whether the engine got exactly this prompt.
    fn is_same(&self) -> bool {
        self.outline.ends.last().is_some_and(|end| end.fingerprint == self.conversation.end)
    }

    /// Whether the engine's request had all of the prompt, and perhaps more.
    pub(super) fn is_whole(&self) -> bool {
        self.ends_with_response() || self.common == self.outline.fingerprints.chunks().len()
    }

    /// Whether these are more right than the blocks that a tokenizer makes here.
    pub(super) fn corrects(&self, own: &[BlockHash]) -> bool {
        self.is_same() || refutes(&self.conversation, own)
    }

    /// The prompt's blocks, as far as they are known.
    pub(super) fn blocks(&self) -> Vec<BlockHash> {
        if self.ends_with_response() {
            return self.conversation.blocks.clone();
        }
        let bytes = if self.is_whole() { self.outline.bytes } else { self.common * Fingerprints::CHUNK_BYTES };
        self.conversation.blocks[..blocks_before(&self.conversation, bytes)].to_vec()
    }

    /// The same, or more where its end is not known.
    pub(super) fn blocks_covering(&self, block: BlockSize) -> Vec<BlockHash> {
        match self.is_whole() && !self.ends_with_response() {
            true => self.conversation.blocks[..blocks_covering(&self.conversation, self.outline.bytes, block)].to_vec(),
            false => self.blocks(),
        }
    }

    /// Tokens of the prompt: an estimate, unless the engine got exactly this one.
    pub(super) fn tokens(&self) -> usize {
        let Conversation { tokens, bytes, .. } = self.conversation;
        self.outline.bytes * tokens as usize / bytes.max(1) as usize
    }
}

/// The answers of all nodes.
async fn ask(cluster: &Cluster, roster: &Roster, request: &FindRequest) -> Vec<Conversation> {
    let targets: Vec<_> = roster.nodes.values().map(target).collect();
    let asked = targets.iter().map(|node| cluster.fabric.call::<FindConversation>(node, request, NODE_WITHIN));
    join_all(asked).await.into_iter().filter_map(|answer| answer.ok()?.0).collect()
}
