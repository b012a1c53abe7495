//! Tracks the time of the last sign of life. openraft's core publishes metrics after each message, but none while
//! it waits for a disk that hangs: without a time stamp, the last metrics would look current forever.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::Raft;

/// A shared time stamp. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct LastHeard(Arc<Mutex<Instant>>);

impl LastHeard {
    /// Starts at the current time.
    pub(super) fn now() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Starts at the current time, and is touched whenever openraft publishes metrics. An idle core publishes none, so it
    /// gets a message after a silence of `idle_max`.
    pub(super) fn of(raft: Raft, idle_max: Duration) -> Self {
        let last_heard = Self::now();
        let touched = last_heard.clone();
        let mut metrics = raft.metrics();
        tokio::spawn(async move {
            loop {
                match tokio::time::timeout(idle_max, metrics.changed()).await {
                    Ok(Ok(())) => touched.touch(),
                    Ok(Err(_)) => return,
                    // If Raft has stopped, the next round notices.
                    Err(_) => drop(raft.with_raft_state(|_| ()).await),
                }
            }
        });
        last_heard
    }

    pub(super) fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    /// Time since it was last touched.
    pub(super) fn age(&self) -> Duration {
        self.0.lock().elapsed()
    }
}
