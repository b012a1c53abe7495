//! How long a request waits for the first step that it can be part of.
//!
//! An engine takes in requests only between two steps, and each step ends with a token for every stream. So the last token
//! from an endpoint shows how much is left of its step. Whether a request is in time for the next one also depends on what
//! the router does not see: the network, the engine's tokenizer, and whether it plans a step ahead. So that is learnt from
//! first tokens. Without it, the router would prefer just those endpoints whose next step it misses.

/// How far an endpoint's step has got when a request is sent there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Phase {
    /// Duration of the step.
    pub(crate) step_seconds: f64,
    /// What is left of that. `None`: it was not seen to begin, or should be over.
    pub(crate) left_seconds: Option<f64>,
}

/// Steps that requests have missed.
#[derive(Debug, Default)]
pub(crate) struct MissedSteps {
    /// Beyond those [on their way](ON_THE_WAY), whenever they were sent.
    planned: Mean,
    /// By the time that was left of the step under way.
    by_class: [Mean; ON_THE_WAY.len()],
}

/// Steps that are missed with up to 1 ms, 2 ms, 4 ms and so on left, if the way to an engine's scheduler and back takes about
/// 3 ms.
const ON_THE_WAY: [f64; 7] = [0.8, 0.6, 0.37, 0.14, 0.02, 0.0, 0.0];

/// Steps that are planned before the one under way ends: so vLLM 0.32 and SGLang 0.5 do on GPUs, unless told otherwise.
const PLANNED: f64 = 1.0;

/// Missed steps of the last requests.
#[derive(Clone, Copy, Debug, Default)]
struct Mean {
    steps: f64,
    requests: f64,
}

impl MissedSteps {
    /// Seconds until the first step that a request can be part of.
    pub(crate) fn wait(&self, Phase { step_seconds, left_seconds }: Phase) -> f64 {
        let left_seconds = left_seconds.unwrap_or(step_seconds / 2.0);
        let class = class(left_seconds);
        let planned = self.planned.or(PLANNED).clamp(0.0, PLANNED);
        left_seconds + step_seconds * self.by_class[class].or(ON_THE_WAY[class] + planned)
    }

    /// Learns from a first token that `took` so many seconds, of which `prefill_seconds` were predicted for its own steps.
    /// Nothing else may have delayed it.
    pub(crate) fn observe(&mut self, phase: Phase, took: f64, prefill_seconds: f64) {
        /// Most steps that count as missed: one for the way there, and one that was planned ahead. The prediction for a
        /// prompt that takes longer may be wrong by a step.
        const STEPS_MAX: f64 = 2.0;
        let Phase { step_seconds, left_seconds } = phase;
        let Some(left_seconds) = left_seconds.filter(|_| prefill_seconds < STEPS_MAX * step_seconds) else { return };
        let missed = ((took - left_seconds - prefill_seconds) / step_seconds).round().clamp(0.0, STEPS_MAX);
        let class = class(left_seconds);
        self.by_class[class].add(missed);
        self.planned.add(missed - ON_THE_WAY[class]);
    }
}

impl Mean {
    fn add(&mut self, steps: f64) {
        /// Weight that earlier requests keep: the last 32 count.
        const KEPT: f64 = 31.0 / 32.0;
        self.steps = KEPT * self.steps + steps;
        self.requests = KEPT * self.requests + 1.0;
    }

    /// The mean, with an assumption that is worth two requests.
    fn or(self, assumed: f64) -> f64 {
        (self.steps + 2.0 * assumed) / (self.requests + 2.0)
    }
}

/// Place in [`MissedSteps`].
fn class(left_seconds: f64) -> usize {
    [0.001, 0.002, 0.004, 0.008, 0.016, 0.032].iter().filter(|bound| **bound < left_seconds).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Milliseconds that requests are expected to wait with 6 and 40 left of a step of 50. Engines need to hear of a request
    /// `ahead_ms` before a step.
    fn learnt_waits_ms(ahead_ms: f64) -> [f64; 2] {
        let phase = |left_ms: f64| Phase { step_seconds: 0.05, left_seconds: Some(left_ms / 1e3) };
        let mut missed = MissedSteps::default();
        for left_ms in [6.0, 40.0].repeat(200) {
            let wait_ms = left_ms + 50.0 * ((ahead_ms - left_ms) / 50.0).ceil();
            // The prompt takes a little longer than predicted.
            missed.observe(phase(left_ms), wait_ms / 1e3 + 0.07, 0.06);
        }
        [6.0, 40.0].map(|left_ms| missed.wait(phase(left_ms)) * 1e3)
    }

    #[test]
    fn a_step_that_begins_before_a_request_arrives_does_not_count() {
        // With 60 ms, each step is planned during the one before.
        for (ahead_ms, expected) in [(1.0, [6.0, 40.0]), (10.0, [56.0, 40.0]), (60.0, [106.0, 90.0])] {
            let waits = learnt_waits_ms(ahead_ms);
            assert!((0..2).all(|at| (waits[at] - expected[at]).abs() < 3.0), "{ahead_ms} ms ahead: {waits:?}");
        }
    }

    #[test]
    fn engines_are_taken_to_plan_ahead_until_any_first_tokens_show_otherwise() {
        let phase = |left_seconds| Phase { step_seconds: 0.1, left_seconds: Some(left_seconds) };
        let mut missed = MissedSteps::default();
        assert_eq!(missed.wait(phase(0.025)), 0.125);
        for _ in 0..50 {
            missed.observe(phase(0.08), 0.08 + 0.11, 0.11);
        }
        assert!(missed.wait(phase(0.025)) < 0.035, "{missed:?}");
    }

    #[test]
    fn nothing_is_learnt_from_a_long_prompt_or_a_step_that_was_not_seen_to_begin() {
        let seen = Phase { step_seconds: 0.05, left_seconds: Some(0.025) };
        let mut missed = MissedSteps::default();
        missed.observe(seen, 1.2, 1.0);
        missed.observe(Phase { left_seconds: None, ..seen }, 0.2, 0.06);
        assert_eq!(missed.wait(seen), MissedSteps::default().wait(seen));
    }
}
