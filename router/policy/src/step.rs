//! How long the steps of an endpoint take. With each step, every running answer gets one token.
//!
//! A step reads the weights of the model, and the KV cache of all running requests. So its duration is linear in the
//! tokens of context that run.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Endpoints whose speeds differ by less count as equal. Measurements of equal ones scatter that much, and a router that
/// believed them would load those endpoints unequally.
pub(crate) const EQUAL: f64 = 0.2;

/// Duration of a step, in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Step {
    /// Without any context.
    pub(crate) empty: f64,
    /// More for each token of context.
    pub(crate) each: f64,
}

/// What the pace of an endpoint's answers shows about its steps. Observations count by their relative errors, so that
/// slow ones count little: the engine may have computed prompts meanwhile that this router does not know of.
///
/// Routers tell each other, see [`Fleet::paces`](crate::Fleet::paces).
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Pace {
    observations: f64,
    // Sums over them.
    weight: f64,
    context: f64,
    seconds: f64,
    context_squared: f64,
    context_seconds: f64,
}

impl Step {
    /// Assumed ratio of [`Step::each`] to [`Step::empty`], until the load has varied enough to tell: the size of a
    /// token's KV cache relative to that of the weights. It is 8e-6 for models with 8 billion parameters, and 2e-6 for
    /// those with 70 billion.
    const EACH: f64 = 8e-6;

    /// An assumed step.
    pub(crate) fn assumed(seconds: f64) -> Self {
        Self { empty: seconds, each: seconds * Self::EACH }
    }

    /// Seconds for a step with so many tokens of context.
    pub(crate) fn seconds(&self, context_tokens: f64) -> f64 {
        self.empty + self.each * context_tokens
    }

    fn times(&self, factor: f64) -> Self {
        Self { empty: self.empty * factor, each: self.each * factor }
    }
}

impl Pace {
    /// Weight that earlier observations keep when a new one is added: the last 20 count.
    const KEPT: f64 = 0.95;
    /// Observations that an assumption is worth.
    const ASSUMED: f64 = 2.0;

    /// Whether an answer has shown its pace lately.
    pub(crate) fn is_known(&self) -> bool {
        self.observations > 0.5
    }

    /// Learns from tokens that took so long each, while so many tokens of context ran.
    pub(crate) fn observe(&mut self, context_tokens: f64, token: Duration) {
        let seconds = token.as_secs_f64().max(1e-6);
        let weight = seconds.powi(-2);
        self.keep(Self::KEPT);
        self.observations += 1.0;
        self.weight += weight;
        self.context += weight * context_tokens;
        self.seconds += weight * seconds;
        self.context_squared += weight * context_tokens.powi(2);
        self.context_seconds += weight * context_tokens * seconds;
    }

    /// Lets this much time pass. An endpoint that was slow once gets no requests, and could never show that it has
    /// recovered. This way, it is tried again after some minutes.
    pub(crate) fn fade(&mut self, elapsed: Duration) {
        /// Time after which an observation counts for a third: longer than long answers take.
        const SECONDS: f64 = 300.0;
        if self.observations > 0.0 {
            self.keep((-elapsed.as_secs_f64() / SECONDS).exp());
        }
    }

    /// Reduces the weight of all observations to this share.
    fn keep(&mut self, share: f64) {
        for sum in self.sums_mut() {
            *sum *= share;
        }
    }

    /// Adds what another router has observed at the same endpoint.
    pub(crate) fn add(&mut self, mut other: Self) {
        for (sum, more) in self.sums_mut().into_iter().zip(other.sums_mut()) {
            *sum += *more;
        }
    }

    /// Whether it could have been observed.
    pub(crate) fn is_valid(mut self) -> bool {
        /// A pace has at most this many observations, since earlier ones lose weight.
        const OBSERVATIONS_MAX: f64 = 1.0 / (1.0 - Pace::KEPT);
        self.observations <= OBSERVATIONS_MAX && self.sums_mut().iter().all(|sum| sum.is_finite() && **sum >= 0.0)
    }

    fn sums_mut(&mut self) -> [&mut f64; 6] {
        let Self { observations, weight, context, seconds, context_squared, context_seconds } = self;
        [observations, weight, context, seconds, context_squared, context_seconds]
    }

    /// The step of several endpoints with the same model, as if they were equally fast. `assumed` counts as some
    /// observations.
    pub(crate) fn common<'p>(all: impl Iterator<Item = &'p Self>, assumed: Step) -> Step {
        let mut sum = Self::default();
        // Endpoints may differ in speed, so only the differences at each of them show the effect of context.
        let mut variance = 0.0;
        let mut covariance = 0.0;
        for pace in all.filter(|pace| pace.observations > 0.0) {
            sum.observations += pace.observations;
            sum.weight += pace.weight;
            sum.context += pace.context;
            sum.seconds += pace.seconds;
            variance += (pace.context_squared - pace.context.powi(2) / pace.weight).max(0.0);
            covariance += pace.context_seconds - pace.context * pace.seconds / pace.weight;
        }
        // Without observations for some minutes, nothing is known.
        if sum.observations < 0.01 {
            return assumed;
        }
        let context = sum.context / sum.weight;
        let seconds = sum.seconds / sum.weight;
        let believed = Self::ASSUMED * sum.weight / sum.observations * context.max(1.0).powi(2);
        let each = seconds / (1.0 / Step::EACH + context);
        let each = (covariance + believed * each) / (variance + believed);
        // Most of a step is never the context's, even if observations are misleading.
        let each = each.clamp(0.0, 0.9 * seconds / context.max(1.0));
        Step { empty: seconds - each * context, each }
    }

    /// The step of this endpoint: the common one, times how much slower it has been.
    pub(crate) fn own(&self, common: Step) -> Step {
        if self.observations <= 0.0 {
            return common;
        }
        let believed = Self::ASSUMED * self.weight / self.observations * common.empty;
        let expected = common.empty * self.weight + common.each * self.context;
        let factor = (self.seconds + believed) / (expected + believed);
        if (factor - 1.0).abs() < EQUAL { common } else { common.times(factor) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE: Step = Step { empty: 0.05, each: 4e-7 };

    /// An endpoint that is so much slower, seen with this context.
    fn seen(slower: f64, contexts: &[f64]) -> Pace {
        let mut pace = Pace::default();
        for context in contexts {
            pace.observe(*context, Duration::from_secs_f64(slower * TRUE.seconds(*context)));
        }
        pace
    }

    fn assert_near(step: Step, expected: Step, apart: f64) {
        for (one, other) in [(step.empty, expected.empty), (step.each, expected.each)] {
            assert!((one / other - 1.0).abs() < apart, "{step:?} {expected:?}");
        }
    }

    #[test]
    fn steps_are_assumed_until_answers_show_them() {
        let assumed = Step::assumed(0.01);
        assert_eq!(Pace::common([Pace::default(); 2].iter(), assumed), assumed);
        let common = Pace::common([seen(1.0, &[10_000.0])].iter(), assumed);
        let seconds = common.seconds(10_000.0);
        assert!((seconds / TRUE.seconds(10_000.0) - 1.0).abs() < 1e-6, "one answer tells the pace: {common:?}");
        assert_near(common, TRUE, 0.05);
    }

    #[test]
    fn the_effect_of_context_is_learnt_from_loads_that_vary() {
        let loads = [5e4, 1e5, 4e5, 1e6, 2e5, 8e5, 1e5, 1e6, 3e5, 5e4];
        let costly = Pace::common([seen(1.0, &loads), seen(1.0, &loads)].iter(), Step::assumed(0.01));
        assert_near(costly, TRUE, 0.2);
    }

    #[test]
    fn equal_endpoints_stay_equal_and_a_slower_one_is_known_after_few_answers() {
        let seconds = |all: &[Pace]| {
            let common = Pace::common(all.iter(), Step::assumed(0.01));
            all.iter().map(|pace| pace.own(common).seconds(1e4)).collect::<Vec<_>>()
        };
        let equal = seconds(&[seen(1.02, &[1e4, 2e4]), seen(1.0, &[3e4, 1e4]), Pace::default()]);
        assert!(equal.iter().all(|one| *one == equal[0]), "{equal:?}");
        let unequal = seconds(&[seen(1.0, &[1e4, 2e4]), seen(2.0, &[3e4, 1e4])]);
        assert!(unequal[1] > 1.3 * unequal[0], "{unequal:?}");
    }
}
