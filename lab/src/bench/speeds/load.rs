//! A seeded load for the comparison: requests of mixed lengths that arrive at random, whether or not earlier ones were
//! answered.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_engine_model::{Limits, Speeds};

use super::predict::{Arrival, predict};

/// Share of the engine's capacity. Requests often wait for each other then, but queues do not grow without end.
const LOAD: f64 = 0.6;
/// Most requests, so that a fast engine does not get too many for its client.
const REQUESTS_MAX: usize = 2000;
/// Requests by which the capacity is measured in virtual time.
const SAMPLE: usize = 500;
/// Shortest prompt, as a divisor of the longest one.
const SHORTEST: f64 = 32.0;
/// Tokens of the shortest and the longest answer.
const OUTPUT_TOKENS: [f64; 2] = [4.0, 96.0];

/// Requests that arrive within `span_s` seconds. Equal seeds give requests of equal lengths; how fast they arrive depends
/// on the engine.
pub(super) fn load(seed: u64, speeds: Speeds, limits: Limits, prompt_tokens_max: u32, span_s: f64) -> Vec<Arrival> {
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    let longest = f64::from(prompt_tokens_max);
    let sample: Vec<Arrival> = (0..SAMPLE).map(|_| at_once(&mut dice, longest)).collect();
    let all_s = predict(speeds, limits, &sample).iter().fold(0.0, |all_s, times| times.last_s.max(all_s));
    let mean_gap_s = all_s / SAMPLE as f64 / LOAD;
    let mut arrivals = Vec::new();
    let mut at_s = 0.0;
    while arrivals.len() < REQUESTS_MAX {
        // The gaps between independent arrivals are distributed exponentially.
        at_s -= mean_gap_s * (1.0 - dice.random_range(0.0..1.0_f64)).ln();
        if at_s > span_s {
            break;
        }
        arrivals.push(Arrival { at_s, ..at_once(&mut dice, longest) });
    }
    arrivals
}

fn at_once(dice: &mut impl RngExt, longest: f64) -> Arrival {
    let prompt_tokens = between(dice, longest / SHORTEST, longest);
    let output_tokens = between(dice, OUTPUT_TOKENS[0], OUTPUT_TOKENS[1]);
    Arrival { at_s: 0.0, prompt_tokens, output_tokens }
}

/// A length whose logarithm is distributed evenly: most are short, as in real traces.
fn between(dice: &mut impl RngExt, shortest: f64, longest: f64) -> u32 {
    let length = shortest * (longest / shortest).powf(dice.random_range(0.0..1.0));
    length.round().max(1.0) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEEDS: Speeds = Speeds { step_s: 0.03, request_s: 0.002, context_s: 2e-6, token_s: 0.001, pair_s: 1e-6 };
    const LIMITS: Limits =
        Limits { step_tokens: 2048, requests: 256, block_tokens: 16, blocks: 1 << 20, plans_ahead: true };

    #[test]
    fn the_load_is_repeatable_and_fits_the_engine() {
        let arrivals = load(1, SPEEDS, LIMITS, 1000, 300.0);
        assert_eq!(arrivals, load(1, SPEEDS, LIMITS, 1000, 300.0));
        assert_ne!(arrivals, load(2, SPEEDS, LIMITS, 1000, 300.0));
        assert!(arrivals.is_sorted_by(|a, b| a.at_s <= b.at_s) && arrivals.len() > 100, "{}", arrivals.len());
        let waits = predict(SPEEDS, LIMITS, &arrivals);
        let longest_s = waits.iter().fold(0.0, |longest_s, times| times.last_s.max(longest_s));
        assert!(longest_s < 60.0, "the queue does not grow: {longest_s}");
    }
}
