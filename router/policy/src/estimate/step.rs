//! The duration of an engine's steps, which is its TPOT, and how it is learnt from responses.
//!
//! A step reads the weights of the model and the KV cache of all running requests, gives each of them a token, and may
//! compute prompts. So its duration is linear in the tokens of context that run, and in the [work](Priors::work) for prompts.
//! The time for prompts is subtracted, and the rest is fitted to the context by weighted least squares.

use std::time::Duration;

use crate::Priors;

/// Engines whose speeds differ by less count as equal. Measurements of equal ones scatter that much, and a router that
/// believed them would load those engines unequally.
pub(crate) const EQUAL: f64 = 0.2;

/// Duration of a step, in seconds.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Step {
    /// Without any context or prompt.
    pub(crate) base: f64,
    pub(crate) per_context_token: f64,
    pub(crate) per_prefill_token: f64,
}

impl Step {
    /// Seconds for a step that computes no prompt, with so many tokens of context.
    pub(crate) fn seconds(&self, context_tokens: f64) -> f64 {
        self.base + self.per_context_token * context_tokens
    }

    pub(crate) fn times(&self, factor: f64) -> Self {
        Self {
            base: self.base * factor,
            per_context_token: self.per_context_token * factor,
            per_prefill_token: self.per_prefill_token * factor,
        }
    }
}

/// What an engine did while it decoded a response, or a part of one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    pub(crate) steps: u32,
    pub(crate) seconds: f64,
    /// Mean tokens of context that ran.
    pub(crate) context_tokens: f64,
    /// [`Priors::work`] for all prompts that were computed.
    pub(crate) work: f64,
}

impl Observation {
    pub(crate) fn step_seconds(&self) -> f64 {
        (self.seconds / f64::from(self.steps.max(1))).max(1e-6)
    }
}

/// Weighted sums over the observations at one engine, for each step. Observations count by their relative errors, so that
/// slow ones count little: the engine may have computed prompts meanwhile that this router does not know of.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StepRegression {
    observations: f64,
    weight: f64,
    context: f64,
    seconds: f64,
    work: f64,
    context_squared: f64,
    context_seconds: f64,
    context_work: f64,
}

impl StepRegression {
    /// Weight that earlier observations keep when a new one is added: the last 20 count.
    const KEPT: f64 = 0.95;
    /// Observations that an assumption is worth.
    const ASSUMED: f64 = 2.0;

    /// Whether a response has shown the engine's TPOT lately.
    pub(crate) fn is_known(&self) -> bool {
        self.observations > 0.5
    }

    /// Adds an observation. If the earlier ones have shorter steps than `credible_seconds`, they lose their weight: an
    /// engine's first response may have been a burst.
    pub(crate) fn observe(&mut self, observation: Observation, credible_seconds: f64) {
        let context = observation.context_tokens;
        let seconds = observation.step_seconds();
        let work = observation.work.max(0.0) / f64::from(observation.steps.max(1));
        let weight = seconds.powi(-2);
        let excess = self.weight / self.observations * credible_seconds.powi(2);
        if excess > 1.0 {
            *self = Self { observations: self.observations / excess, ..Self::default().plus(excess.powi(-2), self) };
        }
        let new = Self {
            observations: 1.0,
            weight,
            context: weight * context,
            seconds: weight * seconds,
            work: weight * work,
            context_squared: weight * context * context,
            context_seconds: weight * context * seconds,
            context_work: weight * context * work,
        };
        *self = new.plus(Self::KEPT, self);
    }

    /// Lets this much time pass. An engine that was slow once gets no requests, and could never show that it has
    /// recovered. This way, it is tried again after some minutes.
    pub(crate) fn fade(&mut self, elapsed: Duration) {
        /// Time after which an observation counts for 1/e: longer than long responses take.
        const SECONDS: f64 = 300.0;
        if self.observations > 0.0 {
            let kept = (-elapsed.as_secs_f64() / SECONDS).exp();
            // Otherwise, the sums would reach zero one by one, and their ratios be no numbers.
            let is_forgotten = kept * self.observations < 1e-9;
            *self = Self::default().plus(if is_forgotten { 0.0 } else { kept }, self);
        }
    }

    /// These sums, and `other` times `share`.
    fn plus(&self, share: f64, other: &Self) -> Self {
        Self {
            observations: self.observations + share * other.observations,
            weight: self.weight + share * other.weight,
            context: self.context + share * other.context,
            seconds: self.seconds + share * other.seconds,
            work: self.work + share * other.work,
            context_squared: self.context_squared + share * other.context_squared,
            context_seconds: self.context_seconds + share * other.context_seconds,
            context_work: self.context_work + share * other.context_work,
        }
    }

    /// The same with the products taken about the mean context: variance and covariances, times the weight.
    fn centred(&self) -> Self {
        let context = self.context / self.weight;
        Self {
            context_squared: (self.context_squared - context * self.context).max(0.0),
            context_seconds: self.context_seconds - context * self.seconds,
            context_work: self.context_work - context * self.work,
            ..*self
        }
    }

    /// The step of several engines with the same model, as if they were equally fast. `prefill`: their speed of prompts in
    /// tokens per second, if that is known. Otherwise, it has the usual proportion to the step.
    pub(crate) fn common<'r>(all: impl Iterator<Item = &'r Self>, priors: &Priors, prefill: Option<f64>) -> Step {
        /// Most of a step that counts as the time for prompts, and most of the rest as that for the context, even if
        /// observations are misleading.
        const SHARE_MAX: f64 = 0.9;
        // Engines may differ in speed, so only the differences at each of them show the effect of the context.
        let sum = all.filter(|one| one.weight > 0.0).fold(Self::default(), |sum, one| sum.plus(1.0, &one.centred()));
        // Without observations for some minutes, nothing is known.
        if sum.observations < 0.01 {
            return priors.step();
        }
        let [seconds, context, work] = [sum.seconds, sum.context, sum.work].map(|total| total / sum.weight);
        let usual = || priors.step_of(seconds, context, work).per_prefill_token;
        let per_prefill_token = prefill.map_or_else(usual, f64::recip).min(SHARE_MAX * seconds / work);
        let decode = seconds - per_prefill_token * work;
        let assumed = priors.step_of(decode, context, 0.0).per_context_token;
        let believed = Self::ASSUMED * sum.weight / sum.observations * context.max(1.0).powi(2);
        let covariance = sum.context_seconds - per_prefill_token * sum.context_work;
        let fitted = (covariance + believed * assumed) / (sum.context_squared + believed);
        // If the time for prompts is overrated, the context would seem to take none.
        let per_context_token = fitted.max(assumed / 2.0).min(SHARE_MAX * decode / context.max(1.0));
        Step { base: decode - per_context_token * context, per_context_token, per_prefill_token }
    }

    /// Factor by which the steps of this engine take longer than the `common` one.
    pub(crate) fn slowness(&self, common: Step) -> f64 {
        if self.weight <= 0.0 {
            return 1.0;
        }
        let believed = Self::ASSUMED * self.weight / self.observations * common.base;
        let expected =
            common.base * self.weight + common.per_context_token * self.context + common.per_prefill_token * self.work;
        let factor = (self.seconds + believed) / (expected + believed);
        if (factor - 1.0).abs() < EQUAL { 1.0 } else { factor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prompts take twice as long as is assumed for such a step.
    const TRUE: Step = Step { base: 0.05, per_context_token: 4e-7, per_prefill_token: 5e-4 };

    /// An engine that is so much slower, seen with this context, and this work in each step.
    fn beside_prompts(slower: f64, loads: impl IntoIterator<Item = (f64, f64)>) -> StepRegression {
        let mut regression = StepRegression::default();
        for (context_tokens, work) in loads {
            let seconds = slower * (TRUE.seconds(context_tokens) + TRUE.per_prefill_token * work);
            regression.observe(Observation { steps: 1, seconds, context_tokens, work }, 0.0);
        }
        regression
    }

    fn seen(slower: f64, contexts: &[f64]) -> StepRegression {
        beside_prompts(slower, contexts.iter().map(|context| (*context, 0.0)))
    }

    fn common(all: &[StepRegression], prefill: Option<f64>) -> Step {
        StepRegression::common(all.iter(), &Priors::default(), prefill)
    }

    fn assert_true(step: Step, apart: f64) {
        for (one, other) in [(step.base, TRUE.base), (step.per_context_token, TRUE.per_context_token)] {
            assert!((one / other - 1.0).abs() < apart, "{step:?}");
        }
    }

    #[test]
    fn steps_are_assumed_until_responses_show_them() {
        assert_eq!(common(&[StepRegression::default(); 2], None), Priors::default().step());
        let step = common(&[seen(1.0, &[10_000.0])], None);
        assert!((step.seconds(10_000.0) / TRUE.seconds(10_000.0) - 1.0).abs() < 1e-6, "one tells the TPOT: {step:?}");
        assert_true(step, 0.05);
        assert!((step.base / step.per_prefill_token - 200.0).abs() < 1e-6, "no prompt was seen: {step:?}");
    }

    #[test]
    fn the_effect_of_context_is_learnt_from_loads_that_vary() {
        let loads = [5e4, 1e5, 4e5, 1e6, 2e5, 8e5, 1e5, 1e6, 3e5, 5e4];
        assert_true(common(&[seen(1.0, &loads); 2], None), 0.2);
    }

    #[test]
    fn the_time_for_prompts_does_not_pass_for_that_of_the_context() {
        let loads = [(5e4, 0.0), (6e4, 200.0), (1e5, 100.0), (1.2e5, 400.0), (2e5, 300.0), (2e5, 700.0)];
        assert_true(common(&[beside_prompts(1.0, loads.repeat(5))], Some(1.0 / TRUE.per_prefill_token)), 0.05);
    }

    #[test]
    fn time_is_left_for_weights_and_context_if_prompts_seem_to_take_all() {
        let step = common(&[beside_prompts(1.0, [(1e5, 0.0), (2e5, 900.0)].repeat(10))], Some(100.0));
        assert!(step.base > 0.0 && step.per_context_token > 0.0, "{step:?}");
    }

    #[test]
    fn equal_engines_stay_equal_and_a_slower_one_is_known_after_few_responses() {
        let slowness =
            |all: &[StepRegression]| all.iter().map(|one| one.slowness(common(all, None))).collect::<Vec<_>>();
        let equal = slowness(&[seen(1.02, &[1e4, 2e4]), seen(1.0, &[3e4, 1e4]), StepRegression::default()]);
        assert_eq!(equal, [1.0; 3]);
        let unequal = slowness(&[seen(1.0, &[1e4, 2e4]), seen(2.0, &[3e4, 1e4])]);
        assert!(unequal[1] > 1.3 * unequal[0], "{unequal:?}");
    }

    /// After some 62 hours, the sums would be too small for a float, each at another time.
    #[test]
    fn an_engine_that_was_idle_for_days_is_as_fast_as_the_others() {
        for minutes in (3_600..3_900).step_by(5) {
            let mut regression = seen(2.0, &[1e4]);
            regression.fade(Duration::from_secs(600));
            regression.fade(Duration::from_secs(60 * minutes));
            assert_eq!(regression.slowness(TRUE), 1.0, "{minutes}");
        }
    }

    #[test]
    fn an_engine_is_no_slower_for_getting_more_prompts() {
        let all = [0.0, 300.0].map(|more| beside_prompts(1.0, [(1e5, more), (1e5, more + 200.0)].repeat(10)));
        let step = common(&all, Some(1.0 / TRUE.per_prefill_token));
        assert_eq!(all.map(|one| one.slowness(step)), [1.0; 2]);
    }
}
