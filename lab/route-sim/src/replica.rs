//! A replica: an engine, and the requests that wait for their first token there.

use weft_engine_model::Engine;

/// State of a replica, except for its node.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) engine: Engine<u32>,
    /// When the steps that are under way began.
    pub(crate) began_s: f64,
    /// Incremented whenever these steps change, which invalidates older predictions of their end.
    pub(crate) version: u64,
    /// Requests that have not ended, by router.
    pub(crate) in_flight: Vec<u32>,
    /// Those of them that are streamed, and have a first token.
    pub(crate) streams: Vec<u32>,
    pub(crate) backlog: Backlog,
    /// Time in which prompts were computed.
    pub(crate) busy_s: f64,
}

/// Prompts without a first token, with the predictions from when they were routed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    pub(crate) requests: u32,
    pub(crate) tokens: u64,
    seconds: f64,
    /// When the last of them left, or when the first one came.
    since_s: f64,
}

impl Backlog {
    pub(crate) fn add(&mut self, now_s: f64, tokens: u64, seconds: f64) {
        if self.requests == 0 {
            self.since_s = now_s;
        }
        self.requests += 1;
        self.tokens += tokens;
        self.seconds += seconds;
    }

    pub(crate) fn remove(&mut self, now_s: f64, tokens: u64, seconds: f64) {
        self.since_s = now_s;
        self.requests -= 1;
        self.tokens -= tokens;
        self.seconds = if self.requests == 0 { 0.0 } else { self.seconds - seconds };
    }

    /// Seconds until these prompts are computed.
    pub(crate) fn wait_s(&self, now_s: f64) -> f64 {
        let first_s = self.seconds / f64::from(self.requests.max(1));
        (self.seconds - (now_s - self.since_s).clamp(0.0, first_s.max(0.0))).max(0.0)
    }
}
