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

/// Steps that requests have missed, by the time that was left of the one under way: up to 1 ms, 2 ms, 4 ms and so on.
#[derive(Debug)]
pub(crate) struct MissedSteps([Mean; 7]);

#[derive(Clone, Copy, Debug)]
struct Mean {
    steps: f64,
    requests: f64,
}

impl MissedSteps {
    /// Seconds until the first step that a request can be part of.
    pub(crate) fn wait(&self, Phase { step_seconds, left_seconds }: Phase) -> f64 {
        let left_seconds = left_seconds.unwrap_or(step_seconds / 2.0);
        left_seconds + step_seconds * self.0[class(left_seconds)].steps
    }

    /// Learns from a first token that `took` so many seconds, of which `prefill_seconds` were predicted for its own steps.
    /// Nothing else may have delayed it.
    pub(crate) fn observe(&mut self, phase: Phase, took: f64, prefill_seconds: f64) {
        /// Most steps that count as missed: one for the way there, and one that was planned ahead. The prediction for a
        /// prompt that takes longer may be wrong by a step.
        const STEPS_MAX: f64 = 2.0;
        /// So many of the last requests count.
        const REQUESTS_MAX: f64 = 32.0;
        let Phase { step_seconds, left_seconds } = phase;
        let Some(left_seconds) = left_seconds.filter(|_| prefill_seconds < STEPS_MAX * step_seconds) else { return };
        let missed = ((took - left_seconds - prefill_seconds) / step_seconds).round().clamp(0.0, STEPS_MAX);
        let mean = &mut self.0[class(left_seconds)];
        mean.requests = (mean.requests + 1.0).min(REQUESTS_MAX);
        mean.steps += (missed - mean.steps) / mean.requests;
    }
}

impl Default for MissedSteps {
    /// As if the way to an engine's scheduler and back took about 3 ms. That is worth two requests.
    fn default() -> Self {
        Self([0.8, 0.6, 0.37, 0.14, 0.02, 0.0, 0.0].map(|steps| Mean { steps, requests: 2.0 }))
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
        [6.0, 40.0].map(|left_ms| (missed.wait(phase(left_ms)) * 1e3).round())
    }

    #[test]
    fn a_step_that_begins_before_a_request_arrives_does_not_count() {
        assert_eq!(learnt_waits_ms(1.0), [6.0, 40.0]);
        assert_eq!(learnt_waits_ms(10.0), [56.0, 40.0]);
        assert_eq!(learnt_waits_ms(60.0), [106.0, 90.0], "each step is planned during the one before");
    }

    #[test]
    fn nothing_is_learnt_from_a_long_prompt_or_a_step_that_was_not_seen_to_begin() {
        let seen = Phase { step_seconds: 0.05, left_seconds: Some(0.025) };
        let mut missed = MissedSteps::default();
        missed.observe(seen, 1.2, 1.0);
        missed.observe(Phase { left_seconds: None, ..seen }, 0.2, 0.06);
        assert_eq!(missed.wait(seen), 0.025);
    }
}
