//! Sessions between two of their requests: how long they wait for a tool, and that their context is in memory when they
//! go on.

mod ahead;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};
use weft_policy::{PauseEvent, Pauses};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::ahead::Ahead;
use crate::fingerprints::Fingerprints;
use crate::keeper::{Keeper, StoredPrompt};
use crate::prefetch_hints::{Hint, Hints};

/// What is known of sessions that wait for a tool.
#[derive(Debug)]
pub struct Sessions {
    pauses: Mutex<Pauses>,
    keeper: Keeper,
    ahead: Mutex<Ahead>,
    hints: Arc<Hints>,
}

impl Sessions {
    /// Has the context of sessions kept by `keeper`, and loaded by `hints`.
    pub fn new(keeper: Keeper, hints: Arc<Hints>) -> Self {
        Self { pauses: Mutex::default(), keeper, ahead: Mutex::default(), hints }
    }

    /// Has nodes load what they evicted of a waiting session's context, from when its tool may be done. Never returns.
    pub async fn load_ahead(&self) {
        const EVERY: Duration = Duration::from_secs(1);
        let mut ticks = interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            self.load_due(Instant::now());
        }
    }

    /// Does that once, for the sessions whose tools may be done by now.
    pub fn load_due(&self, now: Instant) {
        let due = self.ahead.lock().take_due(now);
        for (_, prompt) in due.into_iter().filter(|(end, _)| self.pauses.lock().is_pausing(*end)) {
            let blocks = prompt.whole();
            let StoredPrompt { node, contract, owner, .. } = prompt;
            self.hints.send(Hint { node, contract, blocks, owner, peers: Vec::new() });
        }
    }

    /// A prompt was sent to an endpoint. Returns how long its session had paused, if it goes on from another prompt.
    /// `space`: key of the model and the caller, as in the history.
    pub fn go_on(&self, space: u64, prompt: &Fingerprints) -> Option<Duration> {
        let ends = prompt.chunks().iter().map(|chunk| chunk ^ space);
        self.pauses.lock().goes_on(Instant::now(), ends)
    }

    /// An answer has ended that calls the tool of this name. If the session is expected to go on, has the node evict its
    /// context later than others, and returns within which time that is.
    pub fn pause(&self, space: u64, prompt: &Fingerprints, tool: &[u8], stored: &StoredPrompt) -> Option<Duration> {
        let end = prompt.chunks().last()? ^ space;
        let now = Instant::now();
        let expected = self.pauses.lock().begins(now, end, xxh3_64_with_seed(tool, space))?;
        self.keeper.expect(stored, expected.within);
        self.ahead.lock().add(now, expected.from, end, stored);
        Some(expected.within)
    }

    /// For another router, as [`Pauses::events_after`].
    pub fn events_after(&self, number: u64) -> (Vec<PauseEvent>, u64) {
        self.pauses.lock().events_after(Instant::now(), number)
    }

    /// Learns from another router.
    pub fn add_remote(&self, events: &[PauseEvent]) {
        self.pauses.lock().add_remote(Instant::now(), events);
    }
}
