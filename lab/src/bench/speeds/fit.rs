//! Finds the speeds with which the engine model takes as long as a real engine did.
//!
//! The requests of a trial arrive at once at an idle engine. Which steps it computes then does not depend on its speeds,
//! so all times are sums of known multiples of the speeds. The model itself tells the multiples: it runs the trial with
//! one speed at 1 and the others at 0.

use weft_engine_model::{Limits, Speeds};

use super::least_squares::{Equation, UNKNOWNS, solve};
use super::predict::{Arrival, Times, predict};

/// Requests of equal length that are sent at once to an idle engine.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Trial {
    pub(super) requests: u32,
    pub(super) prompt_tokens: u32,
    pub(super) output_tokens: u32,
}

/// What was measured of a trial: the times of the request that got its first token last.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Measurement {
    pub(super) trial: Trial,
    pub(super) times: Times,
}

/// What is known of an engine.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Fitted {
    pub(super) speeds: Speeds,
    /// What each request waits outside of steps: for HTTP and the tokenizer, in seconds.
    pub(super) outside_s: f64,
}

impl Trial {
    /// The times of the request that gets its first token last.
    pub(super) fn times(&self, speeds: Speeds, limits: Limits) -> Times {
        let Self { requests, prompt_tokens, output_tokens } = *self;
        let arrivals = vec![Arrival { at_s: 0.0, prompt_tokens, output_tokens }; requests as usize];
        let times = predict(speeds, limits, &arrivals);
        // Requests run in the order of their arrival.
        times.last().copied().unwrap_or_default()
    }
}

/// Fits speeds to measurements. Relative errors count, so that short times matter as much as long ones.
pub(super) fn fit(measurements: &[Measurement], limits: Limits) -> Fitted {
    let mut equations = Vec::new();
    for Measurement { trial, times } in measurements {
        let units: Vec<Times> = (0..UNKNOWNS - 1).map(|at| trial.times(unit(at), limits)).collect();
        if trial.requests == 1 {
            // Several requests do not arrive quite at once, so the first ones run a step earlier.
            equations.push(equation(&units, 1.0, times.first_s, |times| times.first_s));
        }
        equations.push(equation(&units, 0.0, times.last_s - times.first_s, |times| times.last_s - times.first_s));
    }
    let [step_s, request_s, context_s, token_s, pair_s, outside_s] = solve(&equations);
    Fitted { speeds: Speeds { step_s, request_s, context_s, token_s, pair_s }, outside_s }
}

/// A second for one of the speeds, in the order of their declaration.
fn unit(at: usize) -> Speeds {
    let one = |speed| if speed == at { 1.0 } else { 0.0 };
    Speeds { step_s: one(0), request_s: one(1), context_s: one(2), token_s: one(3), pair_s: one(4) }
}

/// `outside` tells how often the time includes what a request waits outside of steps.
fn equation(units: &[Times], outside: f64, measured_s: f64, part: impl Fn(&Times) -> f64) -> Equation {
    let mut factors = [outside; UNKNOWNS];
    for (factor, times) in factors.iter_mut().zip(units) {
        *factor = part(times);
    }
    Equation { factors: factors.map(|factor| factor / measured_s), value: 1.0 }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::super::trials::trials;
    use super::*;

    const LIMITS: Limits =
        Limits { step_tokens: 2048, requests: 256, block_tokens: 16, blocks: 1 << 20, plans_ahead: true };
    const OUTSIDE_S: f64 = 0.004;

    /// Measures a simulated engine, whose times vary by up to `noise`.
    fn measured(speeds: Speeds, noise: f64) -> Vec<Measurement> {
        let mut dice = ChaCha8Rng::seed_from_u64(1);
        let mut measure = |trial: Trial| {
            let Times { first_s, last_s } = trial.times(speeds, LIMITS);
            let mut blur = |time_s: f64| time_s * (1.0 + noise * dice.random_range(-1.0..1.0));
            let first = blur(first_s + OUTSIDE_S);
            Measurement { trial, times: Times { first_s: first, last_s: first + blur(last_s - first_s) } }
        };
        trials(1000).into_iter().map(&mut measure).collect()
    }

    fn assert_near(fitted: Fitted, speeds: Speeds, apart: f64) {
        let Speeds { step_s, request_s, context_s, token_s, pair_s } = fitted.speeds;
        let found = [step_s, request_s, context_s, token_s, pair_s, fitted.outside_s];
        let Speeds { step_s, request_s, context_s, token_s, pair_s } = speeds;
        let expected = [step_s, request_s, context_s, token_s, pair_s, OUTSIDE_S];
        for (found, expected) in found.into_iter().zip(expected) {
            assert!((found / expected - 1.0).abs() < apart, "{fitted:?} {speeds:?}");
        }
    }

    #[test]
    fn the_speeds_of_a_simulated_engine_are_recovered() {
        let on_a_cpu = Speeds { step_s: 0.03, request_s: 0.002, context_s: 2e-6, token_s: 0.001, pair_s: 1e-6 };
        assert_near(fit(&measured(on_a_cpu, 0.0), LIMITS), on_a_cpu, 1e-3);
        assert_near(fit(&measured(on_a_cpu, 0.01), LIMITS), on_a_cpu, 0.3);
    }
}
