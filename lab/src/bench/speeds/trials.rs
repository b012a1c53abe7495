//! The requests by which an engine's speeds are measured.

use super::fit::Trial;

/// Tokens of each answer: enough for requests that did not begin in the same step to run together most of the time.
const OUTPUT_TOKENS: u32 = 32;
/// Prompts of one request at a time, as divisors of the longest one.
const SINGLE: [u32; 5] = [16, 8, 4, 2, 1];
/// Numbers of short requests at once.
const TOGETHER: [u32; 4] = [2, 4, 8, 16];
/// Number of long requests at once.
const LONG_TOGETHER: u32 = 4;

/// Trials with prompts of up to so many tokens. Together, they tell all speeds apart.
pub(super) fn trials(prompt_tokens_max: u32) -> Vec<Trial> {
    let trial = |requests, divisor: u32| Trial {
        requests,
        prompt_tokens: (prompt_tokens_max / divisor).max(1),
        output_tokens: OUTPUT_TOKENS,
    };
    let mut trials: Vec<Trial> = SINGLE.map(|divisor| trial(1, divisor)).into();
    trials.extend(TOGETHER.map(|requests| trial(requests, SINGLE[0])));
    trials.push(trial(LONG_TOGETHER, 1));
    trials
}
