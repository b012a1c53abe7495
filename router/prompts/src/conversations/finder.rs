//! Asks a node for a conversation to which the router only has a cue. The request waits for that, but such a conversation is
//! old: its blocks take far longer to load.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use weft_conversations::NodeNumber;
use weft_types::{Conversation, FindConversation, FindRequest, NodeId};

use super::{Conversations, Recollection};
use crate::content::Outline;
use crate::nodes::Nodes;

/// Longest wait for a node, which answers from memory.
const WITHIN: Duration = Duration::from_millis(100);
/// Time for which a node is not asked after that.
const PAUSE: Duration = Duration::from_secs(10);

/// Finds conversations here or at their nodes.
#[derive(Debug)]
pub(crate) struct Finder {
    conversations: Arc<Conversations>,
    nodes: Arc<Nodes>,
    /// Nodes that have not answered lately.
    paused_until: Mutex<HashMap<NodeId, Instant>>,
}

impl Finder {
    pub(crate) fn new(conversations: Arc<Conversations>, nodes: Arc<Nodes>) -> Self {
        Self { conversations, nodes, paused_until: Mutex::default() }
    }

    /// As [`Conversations::recollect`].
    pub(crate) async fn find(&self, key: u64, outline: &Outline, is_text: bool) -> Recollection {
        let known = self.conversations.recollect(key, outline, is_text);
        let Some((number, request)) = self.conversations.cue(key, outline, known.whole.as_ref()) else { return known };
        let roster = self.nodes.roster();
        let nodes = roster.nodes.keys().filter(|node| NodeNumber::of(node) == number);
        let found = join_all(nodes.map(|node| self.ask(node, &request))).await;
        for conversation in found.into_iter().flatten() {
            self.conversations.add(conversation, number);
        }
        self.conversations.recollect(key, outline, is_text)
    }

    async fn ask(&self, node: &NodeId, request: &FindRequest) -> Option<Conversation> {
        self.paused_until.lock().retain(|_, until| Instant::now() < *until);
        let _permit = self.nodes.begin().filter(|_| !self.paused_until.lock().contains_key(node))?;
        let Ok(answer) = timeout(WITHIN, self.nodes.call::<FindConversation>(node, request)).await else {
            self.paused_until.lock().insert(node.clone(), Instant::now() + PAUSE);
            return None;
        };
        answer.ok()?.0
    }
}
