//! Ties what a conversation says to the blocks that an engine made of it (docs/adr/0049).
//!
//! ```text
//!   router ── request with a tag ──► engine ── tag, blocks ──► node ── conversation, when its response ends ──► all routers
//!      └───────────── asks for the blocks of the tag, and says what the request was about ──┘
//! ```

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{BlockHash, ContractId, control_message, methods};

// Method numbers 100 to 119 belong to the node. The release of commit f29358a9 refuses them.
methods! {
    /// Returns what an engine has announced under a tag. For routers.
    pub AskPrompt = 100, "prompt": PromptRequest => PromptResponse;
    /// Says which conversation an announced prompt belongs to. The node adds the blocks, and passes it on to all routers
    /// when the response has ended. For routers.
    pub Remember = 101, "remember": RememberRequest => ();
    /// The conversations that a node remembers, the oldest first, and then each new one. For routers.
    pub FollowConversations = 102, "conversations": FollowRequest => Conversation;
    /// Returns the conversation that has the most in common with some content. For operators, and since 0.2.0 for routers.
    pub FindConversation = 103, "conversation": FindRequest => FindResponse;
    /// Returns how many leading blocks are in a node's memory. For routers.
    pub AskStored = 104, "stored": StoredRequest => StoredResponse;
    /// Has a node remember a conversation that is no request of its own, with its blocks. For routers. Releases before 0.2.0
    /// refuse it.
    pub RememberPart = 110, "remember_part": Conversation => ();
}

/// A random number by which router and engine name a request to their node. Only they know it until the engine has
/// announced the request's prompt, and the first announcement counts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestTag(pub [u8; 16]);

/// A prompt, as an engine has rendered and hashed it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EnginePrompt {
    /// Number of tokens.
    pub tokens: u32,
    /// Whether the engine stores the blocks as soon as it has computed them.
    pub is_stored: bool,
    /// Its full blocks.
    pub blocks: Vec<BlockHash>,
}

/// A request and its response, by fingerprints of the request's content and by the engine's blocks. It has no text.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Conversation {
    /// Number of the model key of its blocks.
    pub key: u64,
    /// Fingerprint of all content. Like the following ones, it depends on the model's name and the caller's salt.
    pub end: u64,
    /// Fingerprints of the full chunks of the content.
    pub chunks: Vec<u64>,
    /// Length of the content.
    pub bytes: u32,
    /// The same with reasoning.
    pub size: u32,
    /// Tokens of the prompt.
    pub tokens: u32,
    /// Blocks of the prompt.
    pub prompt_blocks: u32,
    /// Blocks up to the user's last message, after which templates may drop reasoning later.
    pub turn_blocks: u32,
    /// Places at which earlier prompts ended or branched, in order.
    pub anchors: Vec<Anchor>,
    /// The `end` of the request that this one continues, with all of its blocks.
    pub replaces: Option<u64>,
    /// How much of that request's blocks this one began with, if that says something about the model's template.
    pub outcome: Option<ReuseOutcome>,
    /// Position and name of the first wrong block that a router's own tokenizer made of the prompt.
    pub misread: Option<(u32, u64)>,
    /// Blocks of the prompt, and then those of the response.
    pub blocks: Vec<BlockHash>,
}

/// A place in a conversation, in both measures.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Anchor {
    /// Length of the content before it.
    pub bytes: u32,
    /// Number of full blocks before it.
    pub blocks: u32,
}

/// How far a prompt began with the blocks of the request before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReuseOutcome {
    /// The routers' number for what the prompt has added.
    pub continuation: u8,
    /// Whether it was up to the end of the response, up to that of the prompt, or up to the user's last message.
    pub reached: [bool; 3],
}

impl Conversation {
    /// Most chunks: two million tokens of text. A longer conversation is not remembered.
    pub const CHUNKS_MAX: usize = 1 << 15;

    /// Identifies the conversation with this `end` under a model `key`.
    #[must_use]
    pub const fn id_of(key: u64, end: u64) -> u64 {
        key ^ end
    }

    /// Identifies it.
    #[must_use]
    pub const fn id(&self) -> u64 {
        Self::id_of(self.key, self.end)
    }

    /// Number of leading chunks that it has in common with other content.
    #[must_use]
    pub fn common_chunks(&self, chunks: &[u64]) -> usize {
        // A fingerprint also stands for all chunks before it.
        let mut common = 0..self.chunks.len().min(chunks.len());
        while !common.is_empty() {
            let middle = common.start.midpoint(common.end);
            common = if self.chunks[middle] == chunks[middle] { middle + 1..common.end } else { common.start..middle };
        }
        common.start
    }

    /// Memory that it takes, with its entries in tables, in bytes.
    #[must_use]
    pub fn memory(&self) -> usize {
        let lists = size_of_val(&*self.blocks) + size_of_val(&*self.anchors) + 2 * size_of_val(&*self.chunks);
        2 * size_of::<Self>() + lists
    }
}

/// Request of [`AskPrompt`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PromptRequest {
    /// The tag of the request.
    pub tag: RequestTag,
    /// How long the node may wait for the engine, in milliseconds.
    pub wait_ms: u16,
}

/// Response of [`AskPrompt`]; `None`: no engine has announced the tag.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PromptResponse(pub Option<EnginePrompt>);

/// Request of [`Remember`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RememberRequest {
    /// The tag of the request.
    pub tag: RequestTag,
    /// Without blocks.
    pub conversation: Conversation,
}

/// Request of [`FollowConversations`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FollowRequest {
    /// Most [memory](Conversation::memory) of earlier conversations: the oldest are left out.
    pub earlier_bytes: u64,
}

/// Request of [`FindConversation`], with the members of a [`Conversation`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FindRequest {
    /// Number of the model key.
    pub key: u64,
    /// Fingerprint of all content.
    pub end: u64,
    /// Fingerprints of its full chunks.
    pub chunks: Vec<u64>,
}

/// Response of [`FindConversation`]; `None`: none begins like the content.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FindResponse(pub Option<Conversation>);

/// Request of [`AskStored`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredRequest {
    /// Contract of the blocks.
    pub contract: ContractId,
    /// The blocks.
    pub blocks: Vec<BlockHash>,
}

/// Response of [`AskStored`]: a number of blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredResponse(pub u32);

control_message!(PromptRequest, PromptResponse, RememberRequest, FollowRequest, Conversation);
control_message!(FindRequest, FindResponse, StoredRequest, StoredResponse);

impl fmt::Display for RequestTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// A text that is not a tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the tag of a request: expected 32 hexadecimal digits")]
pub struct ParseTagError;

impl FromStr for RequestTag {
    type Err = ParseTagError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut bytes = [0; _];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| ParseTagError)?;
        Ok(Self(bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Contract;
    use crate::codec::encode;

    #[test]
    fn messages_keep_their_bytes() {
        let tag = RequestTag([9; 16]);
        let blocks = vec![BlockHash::from_bytes([7; 32])];
        let conversation = Conversation {
            key: 1,
            end: 2,
            chunks: vec![3],
            bytes: 4,
            size: 5,
            tokens: 6,
            prompt_blocks: 7,
            turn_blocks: 8,
            anchors: vec![Anchor { bytes: 9, blocks: 10 }],
            replaces: Some(11),
            outcome: Some(ReuseOutcome { continuation: 12, reached: [true, false, true] }),
            misread: Some((13, 14)),
            blocks: blocks.clone(),
        };
        let members = [1, 2, 1, 3, 4, 5, 6, 7, 8, 1, 9, 10, 1, 11, 1, 12, 1, 0, 1, 1, 13, 14, 1];
        let remember = RememberRequest { tag, conversation };
        assert_eq!(encode(&remember), [&[9; 16][..], &members, &[7; 32]].concat());
        assert_eq!(encode(&PromptRequest { tag, wait_ms: 5 }), [&[9; 16][..], &[5]].concat());
        let prompt = EnginePrompt { tokens: 70, is_stored: true, blocks: blocks.clone() };
        assert_eq!(encode(&PromptResponse(Some(prompt))), [&[1, 70, 1, 1][..], &[7; 32]].concat());
        assert_eq!(encode(&FollowRequest { earlier_bytes: 3 }), [3]);
        assert_eq!(encode(&FindRequest { key: 1, end: 2, chunks: vec![3] }), [1, 2, 1, 3]);
        let contract = Contract::default().id();
        assert_eq!(encode(&StoredRequest { contract, blocks }), [&encode(&contract)[..], &[1], &[7; 32]].concat());
        assert_eq!([encode(&StoredResponse(4)), encode(&FindResponse(None))], [[4], [0]]);
    }

    #[test]
    fn common_chunks_end_at_the_first_difference() {
        let conversation = Conversation { chunks: vec![1, 2, 3, 4], ..Conversation::default() };
        let others: [&[u64]; 5] = [&[], &[9, 9], &[1, 2, 9, 9, 9], &[1, 2, 3], &[1, 2, 3, 4, 5]];
        assert_eq!(others.map(|chunks| conversation.common_chunks(chunks)), [0, 0, 2, 3, 4]);
    }
}
