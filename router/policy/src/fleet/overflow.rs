//! The risk that answers outgrow a KV memory whose size is unknown.
//!
//! A prompt that does not fit waits, which shows the limit at once. But long answers fill the memory long after they were
//! routed, and then the engine begins nothing until some have ended. That happens first where most is held, so the more of
//! the memory answers take, the more evenly it is filled. What they have yet to generate counts, too: otherwise, all requests
//! of a burst would go where least is held, since they add little at first.

use super::decide::Snapshot;

/// KV memory that the requests at an endpoint take, in tokens.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Taken {
    pub(super) tokens: f64,
    /// Those of them that answers have generated.
    pub(super) generated: f64,
    /// Tokens that its answers are expected to add.
    pub(super) growth: f64,
}

impl Taken {
    /// Expected wait for memory, beyond that with its `part` of all endpoints' tokens, relative to the duration of an answer.
    /// `most`: tokens that are known to fit.
    fn wait(self, part: f64, most: f64) -> f64 {
        /// Assumed to fit in any case: a few answers at an idle fleet are no risk.
        const TOKENS_MIN: f64 = 16_384.0;
        /// Chance that the memory ends soon after the most that was seen to fit. It and the powers below were chosen in the
        /// simulator, so that sessions, whose prompts take most of the memory, do not move for it.
        const CHANCE: f64 = 0.25;
        let most = most.max(self.tokens).max(TOKENS_MIN);
        // So large a share of the answers has to end until it holds no more than its part.
        let surplus = (self.tokens + self.growth - part).max(0.0) / most;
        let growing = self.generated / self.tokens.max(1.0);
        CHANCE * (self.tokens / most).powi(8) * growing.powi(2) * surplus
    }
}

/// Adds that wait at the endpoints whose memory is unknown. `most`: as in [`Taken::wait`].
pub(super) fn expect_overflow(snapshots: &mut [Snapshot<'_, '_>], most: f64) {
    let tokens: f64 = snapshots.iter().map(|snapshot| snapshot.taken.tokens + snapshot.taken.growth).sum();
    // A faster GPU usually has more memory, and frees it sooner.
    let speeds: f64 = snapshots.iter().map(|snapshot| snapshot.slowness.recip()).sum();
    for snapshot in snapshots.iter_mut().filter(|snapshot| snapshot.crowding.fill == 0.0) {
        let part = tokens / speeds / snapshot.slowness;
        snapshot.crowding.unseen_answers += snapshot.taken.wait(part, most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_answers_at_an_endpoint_that_holds_more_than_the_others_are_likely_to_outgrow_it() {
        let wait = |tokens, generated, most| Taken { tokens, generated, growth: 0.0 }.wait(30_000.0, most);
        let near_the_most = wait(40_000.0, 30_000.0, 40_000.0);
        assert!(near_the_most > 0.0);
        assert_eq!(wait(30_000.0, 30_000.0, 40_000.0), 0.0, "the others are no better");
        assert_eq!(wait(40_000.0, 0.0, 40_000.0), 0.0, "prompts do not grow");
        assert!(wait(40_000.0, 30_000.0, 80_000.0) < near_the_most / 10.0, "twice as much was seen to fit");
    }
}
