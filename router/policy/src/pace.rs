//! Learns the [`Step`] of endpoints from the pace of their answers, by weighted least squares.
//!
//! Context and prompts are told apart because they vary differently. Without that, the time for prompts would pass for that
//! of the context: more of both run at busy times. So even answers in one piece, whose first tokens are never seen, show how
//! fast prompts are computed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Priors;
use crate::step::{EQUAL, Step};

/// What the pace of an endpoint's answers shows about its steps. Observations count by their relative errors, so that
/// slow ones count little: the engine may have computed prompts meanwhile that this router does not know of.
///
/// Routers tell each other, see [`Fleet::paces`](crate::Fleet::paces).
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pace {
    observations: f64,
    // Sums over them.
    weight: f64,
    context: f64,
    seconds: f64,
    context_squared: f64,
    context_seconds: f64,
    work: f64,
    work_squared: f64,
    work_context: f64,
    work_seconds: f64,
}

/// What an endpoint did while it generated an answer, or a part of one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observation {
    pub(crate) steps: u32,
    pub(crate) seconds: f64,
    /// Mean tokens of context that ran.
    pub(crate) context_tokens: f64,
    /// [`Priors::work`] for all prompts that were computed.
    pub(crate) work: f64,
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

    pub(crate) fn observe(&mut self, Observation { steps, seconds, context_tokens: context, work }: Observation) {
        let steps = f64::from(steps.max(1));
        let seconds = (seconds / steps).max(1e-6);
        let work = work.max(0.0) / steps;
        let weight = seconds.powi(-2);
        self.keep(Self::KEPT);
        self.observations += 1.0;
        self.weight += weight;
        self.context += weight * context;
        self.seconds += weight * seconds;
        self.context_squared += weight * context.powi(2);
        self.context_seconds += weight * context * seconds;
        self.work += weight * work;
        self.work_squared += weight * work.powi(2);
        self.work_context += weight * work * context;
        self.work_seconds += weight * work * seconds;
    }

    /// Lets this much time pass. An endpoint that was slow once gets no requests, and could never show that it has
    /// recovered. This way, it is tried again after some minutes.
    pub(crate) fn fade(&mut self, elapsed: Duration) {
        /// Time after which an observation counts for a third: longer than long answers take.
        const SECONDS: f64 = 300.0;
        /// Less is forgotten altogether: the sums would reach zero one by one, and their ratios be no numbers.
        const OBSERVATIONS_MIN: f64 = 1e-9;
        if self.observations > 0.0 {
            self.keep((-elapsed.as_secs_f64() / SECONDS).exp());
            if self.observations < OBSERVATIONS_MIN {
                *self = Self::default();
            }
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
        self.observations <= OBSERVATIONS_MAX
            && (self.observations == 0.0) == (self.weight == 0.0)
            && self.sums_mut().iter().all(|sum| sum.is_finite() && **sum >= 0.0)
    }

    fn sums_mut(&mut self) -> [&mut f64; 10] {
        [
            &mut self.observations,
            &mut self.weight,
            &mut self.context,
            &mut self.seconds,
            &mut self.context_squared,
            &mut self.context_seconds,
            &mut self.work,
            &mut self.work_squared,
            &mut self.work_context,
            &mut self.work_seconds,
        ]
    }

    /// The same with the products taken about the means: variances and covariances, times the weight.
    fn centred(&self) -> Self {
        let context = self.context / self.weight;
        let work = self.work / self.weight;
        Self {
            context_squared: (self.context_squared - context * self.context).max(0.0),
            context_seconds: self.context_seconds - context * self.seconds,
            work_squared: (self.work_squared - work * self.work).max(0.0),
            work_context: self.work_context - work * self.context,
            work_seconds: self.work_seconds - work * self.seconds,
            ..*self
        }
    }

    /// The step of several endpoints with the same model, as if they were equally fast. `prefill`: their speed of prompts in
    /// tokens per second, if that is known otherwise.
    pub(crate) fn common<'p>(all: impl Iterator<Item = &'p Self>, priors: &Priors, prefill: Option<f64>) -> Step {
        /// Most of a step that counts as the time for prompts, and most of the rest as that for the context, even if
        /// observations are misleading.
        const SHARE_MAX: f64 = 0.9;
        /// Least part of the assumed time for the context, chosen in the simulator. If the time for prompts is overrated,
        /// the context would otherwise seem to take none.
        const CONTEXT_MIN: f64 = 0.5;
        let mut sum = Self::default();
        // Endpoints may differ in speed, so only the differences at each of them show the effects of context and prompts.
        for pace in all.filter(|pace| pace.weight > 0.0) {
            sum.add(pace.centred());
        }
        // Without observations for some minutes, nothing is known.
        if sum.observations < 0.01 {
            return priors.step();
        }
        let [seconds, context, work] = [sum.seconds, sum.context, sum.work].map(|total| total / sum.weight);
        let prompt = prefill.map_or_else(|| sum.prompt(priors.step_of(seconds, context, work)), f64::recip);
        let prompt = prompt.min(SHARE_MAX * seconds / work);
        let rest = seconds - prompt * work;
        let assumed = priors.step_of(rest, context, 0.0).each;
        let believed = sum.belief_in_each();
        let each =
            (sum.context_seconds - prompt * sum.work_context + believed * assumed) / (sum.context_squared + believed);
        let each = each.max(CONTEXT_MIN * assumed).min(SHARE_MAX * rest / context.max(1.0));
        Step { empty: rest - each * context, each, prompt, stretch: seconds / rest }
    }

    /// Weight of the assumed [`Step::each`] beside these [centred](Self::centred) sums.
    fn belief_in_each(&self) -> f64 {
        Self::ASSUMED * self.weight / self.observations * (self.context / self.weight).max(1.0).powi(2)
    }

    /// [`Step::prompt`] by these [centred](Self::centred) sums. It is the `assumed` one as long as prompts hardly vary.
    fn prompt(&self, assumed: Step) -> f64 {
        /// The assumption is worth one observation with so much more work in a step than the others: half of a step's time.
        const ASSUMED_WORK: f64 = 100.0;
        /// Most by which GPUs differ from the assumption. Waits for room would pass for slower prompts.
        const FACTOR_MAX: f64 = 3.0;
        let in_each = self.belief_in_each();
        let in_prompt = self.weight / self.observations * ASSUMED_WORK.powi(2);
        // The two normal equations, solved by Cramer's rule.
        let context = self.context_squared + in_each;
        let work = self.work_squared + in_prompt;
        let both = self.work_context;
        let by_context = self.context_seconds + in_each * assumed.each;
        let by_work = self.work_seconds + in_prompt * assumed.prompt;
        let prompt = (context * by_work - both * by_context) / (context * work - both.powi(2));
        prompt.max(assumed.prompt / FACTOR_MAX).min(assumed.prompt * FACTOR_MAX)
    }

    /// Factor by which the steps of this endpoint take longer than the `common` one.
    pub(crate) fn slowness(&self, common: Step) -> f64 {
        if self.weight <= 0.0 {
            return 1.0;
        }
        let believed = Self::ASSUMED * self.weight / self.observations * common.empty;
        let expected = common.empty * self.weight + common.each * self.context + common.prompt * self.work;
        let factor = (self.seconds + believed) / (expected + believed);
        if (factor - 1.0).abs() < EQUAL { 1.0 } else { factor }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prompts take twice as long as is assumed for such a step.
    const TRUE: Step = Step { prompt: 5e-4, ..Step::of(0.05, 4e-7) };

    /// An endpoint that is so much slower, seen with this context, and this work in each step.
    fn beside_prompts(slower: f64, loads: impl IntoIterator<Item = (f64, f64)>) -> Pace {
        let mut pace = Pace::default();
        for (context_tokens, work) in loads {
            let seconds = slower * (TRUE.seconds(context_tokens) + TRUE.prompt * work);
            pace.observe(Observation { steps: 1, seconds, context_tokens, work });
        }
        pace
    }

    fn seen(slower: f64, contexts: &[f64]) -> Pace {
        beside_prompts(slower, contexts.iter().map(|context| (*context, 0.0)))
    }

    fn common(all: &[Pace]) -> Step {
        Pace::common(all.iter(), &Priors::default(), None)
    }

    fn assert_near(step: Step, expected: Step, apart: f64) {
        for (one, other) in [(step.empty, expected.empty), (step.each, expected.each)] {
            assert!((one / other - 1.0).abs() < apart, "{step:?} {expected:?}");
        }
    }

    #[test]
    fn steps_are_assumed_until_answers_show_them() {
        assert_eq!(common(&[Pace::default(); 2]), Priors::default().step());
        let common = common(&[seen(1.0, &[10_000.0])]);
        let seconds = common.seconds(10_000.0);
        assert!((seconds / TRUE.seconds(10_000.0) - 1.0).abs() < 1e-6, "one answer tells the pace: {common:?}");
        assert_near(common, TRUE, 0.05);
        assert!((common.empty / common.prompt - 200.0).abs() < 1e-6, "no prompt was seen: {common:?}");
    }

    #[test]
    fn the_effect_of_context_is_learnt_from_loads_that_vary() {
        let loads = [5e4, 1e5, 4e5, 1e6, 2e5, 8e5, 1e5, 1e6, 3e5, 5e4];
        assert_near(common(&[seen(1.0, &loads); 2]), TRUE, 0.2);
    }

    #[test]
    fn prompts_are_told_from_the_context_although_both_grow_with_the_load() {
        let loads = [(5e4, 0.0), (6e4, 200.0), (1e5, 100.0), (1.2e5, 400.0), (2e5, 300.0), (2e5, 700.0)];
        let step = common(&[beside_prompts(1.0, loads.repeat(5)); 4]);
        assert_near(step, TRUE, 0.2);
        assert!((step.prompt / TRUE.prompt - 1.0).abs() < 0.05, "{step:?}");
    }

    #[test]
    fn a_known_speed_of_prompts_shows_the_step_although_all_steps_are_alike() {
        let pace = beside_prompts(1.0, [(1e5, 540.0); 20]);
        let step = Pace::common([pace].iter(), &Priors::default(), Some(1.0 / TRUE.prompt));
        assert_near(step, TRUE, 0.01);
        assert!((step.stretch - 4.0).abs() < 1e-6, "{step:?}");
    }

    #[test]
    fn time_is_left_for_weights_and_context_if_prompts_seem_to_take_all() {
        let pace = beside_prompts(1.0, [(1e5, 0.0), (2e5, 900.0)].repeat(10));
        let step = Pace::common([pace].iter(), &Priors::default(), Some(100.0));
        assert!(step.empty > 0.0 && step.each > 0.0, "{step:?}");
    }

    #[test]
    fn equal_endpoints_stay_equal_and_a_slower_one_is_known_after_few_answers() {
        let slowness = |all: &[Pace]| all.iter().map(|pace| pace.slowness(common(all))).collect::<Vec<_>>();
        let equal = slowness(&[seen(1.02, &[1e4, 2e4]), seen(1.0, &[3e4, 1e4]), Pace::default()]);
        assert_eq!(equal, [1.0; 3]);
        let unequal = slowness(&[seen(1.0, &[1e4, 2e4]), seen(2.0, &[3e4, 1e4])]);
        assert!(unequal[1] > 1.3 * unequal[0], "{unequal:?}");
    }

    /// After some 62 hours, the sums would be too small for a float, each at another time.
    #[test]
    fn an_endpoint_that_was_idle_for_days_is_as_fast_as_the_others() {
        for minutes in (3_600..3_900).step_by(5) {
            let mut pace = seen(2.0, &[1e4]);
            pace.fade(Duration::from_secs(600));
            pace.fade(Duration::from_secs(60 * minutes));
            assert_eq!((pace.slowness(TRUE), pace.is_valid()), (1.0, true), "{minutes}");
        }
    }

    #[test]
    fn an_endpoint_is_no_slower_for_getting_more_prompts() {
        let all = [0.0, 300.0].map(|more| beside_prompts(1.0, [(1e5, more), (1e5, more + 200.0)].repeat(10)));
        let common = common(&all);
        assert_eq!(all.map(|pace| pace.slowness(common)), [1.0; 2]);
    }
}
