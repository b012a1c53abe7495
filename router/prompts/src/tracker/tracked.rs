//! What the path of a request knows of the task that tracks it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::timeout;

use crate::keeper::StoredPrompt;
use crate::promise::Promise;

/// Longest delay of a response for the node to say what it keeps. Mostly it has said so long before, or does so within a few
/// round trips.
const PROMISED_WITHIN: Duration = Duration::from_millis(250);

/// A request at an engine with a node.
#[derive(Debug)]
pub struct Tracked {
    expected: StoredPrompt,
    pub(super) announced: Arc<OnceLock<Announced>>,
    has_begun: watch::Sender<bool>,
    /// `None`: the client asks for nothing, or was told.
    promise: Option<oneshot::Receiver<Promise>>,
}

/// What the engine has made of the prompt.
#[derive(Debug)]
pub(super) struct Announced {
    pub(super) stored: StoredPrompt,
    pub(super) seen_tokens: Option<u32>,
}

impl Tracked {
    pub(super) fn new(
        expected: StoredPrompt,
        has_begun: watch::Sender<bool>,
        promise: Option<oneshot::Receiver<Promise>>,
    ) -> Self {
        Self { expected, announced: Arc::default(), has_begun, promise }
    }

    /// The engine has accepted the request, and its response begins.
    pub fn response_begins(&self) {
        self.has_begun.send_replace(true);
    }

    /// The engine's node.
    pub fn node(&self) -> &weft_types::NodeId {
        &self.expected.node
    }

    /// Whether the engine has announced the prompt.
    pub fn is_announced(&self) -> bool {
        self.announced.get().is_some()
    }

    /// Leading tokens whose blocks the most similar earlier request had; `None`: there was none, or the engine has not said.
    pub fn seen_tokens(&self) -> Option<u32> {
        self.announced.get()?.seen_tokens
    }

    /// The prompt's blocks, as far as they are known; `None`: none is.
    pub fn stored(&self) -> Option<&StoredPrompt> {
        Some(self.announced.get().map_or(&self.expected, |announced| &announced.stored))
            .filter(|stored| !stored.blocks.is_empty())
    }

    /// Waits for what the node keeps on the client's request; `None`: it asks for nothing, or that is not known in time.
    pub async fn promise(&mut self) -> Option<Promise> {
        let promise = self.promise.take()?;
        self.response_begins();
        timeout(PROMISED_WITHIN, promise).await.ok()?.ok()
    }
}
