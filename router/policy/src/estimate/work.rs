//! How much [work](crate::Priors::work) for prompts an endpoint has done so far. Answers take longer by what is done while
//! they run.
//!
//! A first token shows that a prompt is done. Without streams, prompts are taken to be computed in order as soon as they
//! were sent. Other routers tell only how much they send in a second.

use std::time::Instant;

use super::ewma::DecayingSum;

/// The work of an endpoint, in tokens.
#[derive(Debug)]
pub(super) struct Work {
    at: Instant,
    /// For all prompts of this router.
    sent: f64,
    /// The part of that which is left, by the predictions.
    left: f64,
    /// The part whose answers have begun.
    begun: f64,
    /// For prompts of other routers.
    theirs: f64,
    theirs_per_second: f64,
    /// For the prompts that this router has sent in the last ten seconds.
    lately: DecayingSum<10>,
}

impl Work {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            at: now,
            sent: 0.0,
            left: 0.0,
            begun: 0.0,
            theirs: 0.0,
            theirs_per_second: 0.0,
            lately: DecayingSum::default(),
        }
    }

    /// Lets time pass until now, at an endpoint with this speed of prompts.
    pub(super) fn go_on(&mut self, now: Instant, tokens_per_second: f64) {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        self.left = (self.left - seconds * tokens_per_second).max(0.0);
        self.theirs += seconds * self.theirs_per_second;
        self.at = self.at.max(now);
    }

    /// Other routers send so much in a second from now on.
    pub(super) fn beside(&mut self, per_second: f64) {
        self.theirs_per_second = per_second;
    }

    /// A prompt is sent there.
    pub(super) fn send(&mut self, work: u32) {
        let work = f64::from(work);
        self.sent += work;
        self.left += work;
        self.lately.add(self.at, work);
    }

    /// The answer to a prompt begins.
    pub(super) fn begin(&mut self, work: u32) {
        self.begun += f64::from(work);
    }

    /// What is done, by the first tokens.
    pub(super) fn seen(&self) -> f64 {
        self.begun + self.theirs
    }

    /// What is done, by the predictions. Unlike [`Work::seen`], it includes part of the prompt that is being computed.
    pub(super) fn predicted(&self) -> f64 {
        self.sent - self.left + self.theirs
    }

    /// What this router has sent in a second lately.
    pub(super) fn own_per_second(&self) -> f64 {
        self.lately.per_second(self.at)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "work needs some instant to begin at")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn prompts_are_predicted_to_be_computed_at_once_but_seen_only_with_their_first_tokens() {
        let start = Instant::now();
        let mut work = Work::new(start);
        work.beside(10.0);
        work.send(3_000);
        work.go_on(start + Duration::from_secs(2), 1_000.0);
        assert_eq!([work.predicted(), work.seen()], [2_020.0, 20.0]);
        work.begin(3_000);
        work.go_on(start + Duration::from_secs(10), 1_000.0);
        assert_eq!([work.predicted(), work.seen()], [3_100.0, 3_100.0]);
    }
}
