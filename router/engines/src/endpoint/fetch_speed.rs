//! How fast an endpoint's node fetches from other nodes, as that node has measured it.
//!
//! First tokens show this speed only at an idle engine, and only if the router expected the fetch. So a network that is
//! faster than assumed would stay unknown.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The last speed that the node told, and when it was asked.
#[derive(Debug, Default)]
pub struct FetchSpeed {
    /// 0: none was told.
    tokens_per_second: AtomicU32,
    asked: Mutex<Option<Instant>>,
}

impl FetchSpeed {
    /// Least time between two questions to a node.
    const ASK_EVERY: Duration = Duration::from_secs(5);

    /// In tokens a second; `None` if the node has not told it.
    pub fn get(&self) -> Option<f64> {
        Some(self.tokens_per_second.load(Ordering::Relaxed)).filter(|speed| *speed > 0).map(f64::from)
    }

    /// Records what the node has told.
    pub fn set(&self, tokens_per_second: u32) {
        self.tokens_per_second.store(tokens_per_second, Ordering::Relaxed);
    }

    /// Whether the node should be asked again. If so, it counts as asked.
    pub fn take_due(&self, now: Instant) -> bool {
        let mut asked = self.asked.lock();
        let is_due = asked.is_none_or(|asked| now.saturating_duration_since(asked) >= Self::ASK_EVERY);
        if is_due {
            *asked = Some(now);
        }
        is_due
    }
}
