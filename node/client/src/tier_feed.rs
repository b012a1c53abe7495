//! What the node's tiers store and evict, as events that an engine publishes among its own.
//!
//! # Invariants
//! - for each block and tier, events alternate between stored and removed: llm-d counts them;
//! - without a daemon, all blocks are removed. Their descriptions are offered to the next daemon, which may have them;
//! - the node is asked only once all events have been taken, so a slow caller needs no more memory than the table.

mod mirror;

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use weft_attach::{AttachmentId, Describe, Described, Description, ToEngine, ToNode};
use weft_types::BlockHash;

use self::mirror::Mirror;
pub use self::mirror::TierEvent;
use crate::NodeClient;

/// Oldest version of the socket's protocol that has [`Describe`].
const SINCE: u16 = 4;

/// Longest wait for an answer. No request waits for it, and a missed deadline would pause their calls, too.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// The events for one engine. Only [`TierFeed::take`] waits, and only one caller at a time may call that.
#[derive(Debug, Default)]
pub struct TierFeed {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    scope: Option<[u8; 32]>,
    /// The connection whose table is mirrored.
    attachment: Option<AttachmentId>,
    version: u64,
    mirror: Mirror,
    unsent: VecDeque<Description>,
    unsent_bytes: usize,
    events: VecDeque<TierEvent>,
    is_repeat_due: bool,
}

impl TierFeed {
    /// Follows the table of a scope, or none. The blocks of the scope before are removed.
    pub fn follow(&self, scope: Option<[u8; 32]>) {
        let mut state = self.state.lock();
        if state.scope != scope {
            state.withdraw();
            *state = State { scope, events: std::mem::take(&mut state.events), ..State::default() };
        }
    }

    /// Positions of those blocks that the node is not known to have a description of.
    #[must_use]
    pub fn undescribed(&self, blocks: &[BlockHash]) -> Vec<usize> {
        let state = self.state.lock();
        (0..blocks.len()).filter(|at| !state.mirror.contains(&blocks[*at])).collect()
    }

    /// Has a description sent to the node. It is dropped if too many wait already.
    pub fn describe(&self, description: Description) {
        self.state.lock().queue(description);
    }

    /// Has all blocks removed and stored again, for subscribers that have missed or forgotten them.
    pub fn repeat(&self) {
        self.state.lock().is_repeat_due = true;
    }

    /// Takes the next events, up to `max`. If none is left, it first exchanges news with the node.
    pub async fn take(&self, client: &NodeClient, max: usize) -> Vec<TierEvent> {
        let link = client.link().filter(|link| link.version() >= SINCE);
        loop {
            let request = self.state.lock().request(link.as_ref().map(|link| link.attachment()));
            let Some((link, request)) = link.as_ref().zip(request) else { break };
            let answer = match link.call(&ToNode::Describe(request), ANSWER_WAIT).await {
                Some(ToEngine::Described(answer)) => Some(answer),
                _ => None,
            };
            if !self.state.lock().answered(answer) {
                break;
            }
        }
        let mut state = self.state.lock();
        let count = state.events.len().min(max);
        state.events.drain(..count).collect()
    }
}

impl State {
    /// The next request on a connection; `None` if there are events to take, or nothing to ask.
    fn request(&mut self, attachment: Option<AttachmentId>) -> Option<Describe> {
        if self.attachment != attachment {
            self.withdraw();
            self.attachment = attachment;
        }
        if self.events.is_empty() && std::mem::take(&mut self.is_repeat_due) {
            self.events = self.mirror.repeat().into();
        }
        let scope = self.scope.filter(|_| attachment.is_some() && self.events.is_empty())?;
        let mut blocks = Vec::new();
        let mut bytes = 0;
        while bytes < Description::MESSAGE_SIZE
            && let Some(description) = self.unsent.pop_front()
        {
            bytes += description.size();
            blocks.push(description);
        }
        self.unsent_bytes -= bytes;
        Some(Describe { scope, after: self.version, blocks })
    }

    /// Takes an answer, or the lack of one. Returns whether there is more to exchange.
    fn answered(&mut self, answer: Option<Described>) -> bool {
        // Without an attachment, the scope has changed since the request.
        let Some(answer) = answer.filter(|_| self.attachment.is_some()) else {
            self.withdraw();
            return false;
        };
        self.version = answer.version;
        self.mirror.note(answer.rows);
        if answer.is_complete {
            self.events = self.mirror.apply().into();
        }
        !answer.is_complete || !self.unsent.is_empty()
    }

    /// Removes all blocks, and has them described again.
    fn withdraw(&mut self) {
        let (events, descriptions) = self.mirror.clear();
        self.version = 0;
        self.events.extend(events);
        for description in descriptions {
            self.queue(description);
        }
    }

    fn queue(&mut self, description: Description) {
        let size = description.size();
        if self.scope.is_some() && size <= Description::SIZE_MAX && self.unsent_bytes + size <= Description::MEMORY_MAX
        {
            self.unsent_bytes += size;
            self.unsent.push_back(description);
        }
    }
}
