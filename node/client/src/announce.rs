//! Tells the node which blocks the engine makes of a request that a router has tagged. Routers find the conversation's
//! next turn by them.

use weft_attach::{AnnouncePrefill, AnnouncePrompt, AnnounceResponse, BLOCKS_PER_MESSAGE_MAX, ToNode};
use weft_types::{BlockHash, PrefillCounts, RequestTag};

use crate::NodeClient;

/// Oldest version of the socket's protocol that has announcements.
const SINCE: u16 = 4;
/// The same for those of prefills.
const PREFILLS_SINCE: u16 = 8;

impl NodeClient {
    /// Announces a prompt of so many `tokens`, with its full blocks. `is_stored`: the engine stores them as soon as it has
    /// computed them. Never blocks.
    pub fn announce_prompt(&self, tag: RequestTag, tokens: u32, blocks: &[BlockHash], is_stored: bool) {
        self.announce(&ToNode::AnnouncePrompt(AnnouncePrompt { tag, tokens, is_stored, blocks: leading(blocks) }));
    }

    /// Announces that a request has ended, with the blocks that follow those of its prompt. Never blocks.
    pub fn announce_response(&self, tag: RequestTag, blocks: &[BlockHash]) {
        self.announce(&ToNode::AnnounceResponse(AnnounceResponse { tag, blocks: leading(blocks) }));
    }

    /// Announces where the tokens of a prompt come from, for the report. Never blocks.
    pub fn announce_prefill(&self, tag: Option<RequestTag>, counts: PrefillCounts) {
        if let Some(link) = self.live().filter(|link| link.version() >= PREFILLS_SINCE) {
            link.send(&ToNode::AnnouncePrefill(AnnouncePrefill { tag, owner: self.owner, counts }));
        }
    }

    fn announce(&self, message: &ToNode) {
        if let Some(link) = self.live().filter(|link| link.version() >= SINCE) {
            link.send(message);
        }
    }
}

fn leading(blocks: &[BlockHash]) -> Vec<BlockHash> {
    blocks[..blocks.len().min(BLOCKS_PER_MESSAGE_MAX)].to_vec()
}
