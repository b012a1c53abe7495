//! KV memory that is kept free of new prompts, so that sessions find their contexts when they go on.
//!
//! An engine gives all its memory to the requests that it can run. The context of an agent is then evicted within the seconds
//! that its tool takes. Computing it again slows down all answers, so that still more run at once, and the fleet stays in
//! that state at a load that it could serve.
//!
//! Fewer requests at once have a price, too: each bears more of the time in which a step reads the weights. That share is
//! proportional to 1 / fill. The time for lost contexts is taken to grow by a factor of e with each quarter of the memory. So
//! their sum is least where fill² = ¼ · share at full memory / lost time.
//!
//! The wait for that falls on the requests with new prompts. So it is limited in proportion to the lost time: it may be
//! worth seconds to keep the long contexts of agents, but not those of short chats.
//!
//! In a long line, they would wait for longer than that in any case. If nothing were reserved then, every session would lose
//! its context in the line, which would never get shorter. So the limit also grows with the time that the prompts in the
//! line take, if much is lost.
//!
//! A wait that is far shorter than an answer reserves next to nothing: all new prompts come to its end, and as many run as
//! without it, only later. So such a limit is shortened further.

use std::time::Duration;

use super::decide::{Snapshot, Weighed, tokens_per_second};
use super::{Fleet, lost};

impl Weighed<'_, '_> {
    /// Share of its memory that the requests at this endpoint should fill at most. 1 or more: nothing is reserved.
    pub(super) fn fill_max(&self, index: usize) -> f64 {
        /// Share of the memory with which the lost time grows by a factor of e: see above.
        const GROWS_WITH: f64 = 0.25;
        let Snapshot { step, in_flight, crowding, .. } = &self.snapshots[index];
        let lost = lost::mean_seconds(&self.snapshots);
        let share = self.outlook.length * step.empty * crowding.fill / (f64::from(*in_flight) + 1.0);
        if lost > 0.0 && share > 0.0 { (GROWS_WITH * share / lost).sqrt() } else { f64::INFINITY }
    }

    /// Seconds that a new prompt may wait, however few others do.
    fn for_the_loss(&self) -> f64 {
        /// Seconds for each one that a request loses: that delays all the others at its endpoint, which are about as many.
        const FOR_EACH_LOST: f64 = 14.0;
        /// The loss is an estimate. This limits what a wrong one costs.
        const SECONDS_MAX: f64 = 10.0;
        (FOR_EACH_LOST * lost::mean_seconds(&self.snapshots) * self.own_share()).min(SECONDS_MAX)
    }

    /// Seconds more, behind prompts with so much work. The power and the factor were chosen in the simulator.
    fn for_the_line(&self, work: u64) -> f64 {
        /// With more, responses end sooner in overload, but the latest first tokens come later than without any reserve.
        const FACTOR: f64 = 0.75;
        /// The loss is an estimate. This limits what a wrong one costs, relative to the time that those prompts take.
        const FACTOR_MAX: f64 = 4.0;
        // Other routers fill what this one reserves. Its line then grows, and must not make it reserve for longer.
        if self.snapshots.iter().any(|snapshot| snapshot.of_others > 0) {
            return 0.0;
        }
        (FACTOR * self.outlook.wasted.powi(2)).min(FACTOR_MAX) * work as f64 / tokens_per_second(&self.snapshots)
    }

    /// Share of a wait of so many seconds that is worth it.
    fn worth(&self, seconds: f64) -> f64 {
        /// Share of an answer's duration from which a wait counts in full. In the simulator, half of that does as well.
        const OF_AN_ANSWER: f64 = 0.1;
        let steps: f64 = self.snapshots.iter().map(|one| one.step.stretch * one.duration_of_step()).sum();
        let answer_seconds = self.outlook.length * steps / self.snapshots.len() as f64;
        (seconds / (OF_AN_ANSWER * answer_seconds)).min(1.0)
    }
}

impl Fleet {
    /// Sets how long a new prompt is [held](Fleet::holds) at most, so that sessions keep their contexts. Zero, the
    /// default: that depends on how much they lose.
    #[must_use]
    pub fn reserving(self, within: Duration) -> Self {
        Self { reserve_within: within, ..self }
    }

    /// How long a new prompt is held at most. `line_work`: see [`Line::work`](crate::Line::work).
    pub(super) fn reserve_within(&self, weighed: &Weighed<'_, '_>, line_work: u64) -> Duration {
        if !self.reserve_within.is_zero() {
            return self.reserve_within;
        }
        let seconds = weighed.for_the_loss() + weighed.for_the_line(line_work);
        Duration::try_from_secs_f64(weighed.worth(seconds) * seconds).unwrap_or_default()
    }
}
