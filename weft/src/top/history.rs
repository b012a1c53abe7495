//! Recent history of a router: differences of its totals between two updates, as points of line charts.

use std::collections::VecDeque;
use std::time::Instant;

use super::state::State;

/// Most points that are kept: the columns of a wide terminal.
const POINTS_MAX: usize = 240;
/// Ratios are stored as integers in units of one thousandth. That is enough, since a chart is at most a few dozen steps
/// high.
pub(super) const RATIO_ONE: u64 = 1000;

/// The charts of one router.
#[derive(Debug, Default)]
pub(super) struct History {
    before: Option<Totals>,
    /// Requests per second that ended, as of the last update.
    pub(super) per_second: Option<f64>,
    pub(super) requests: Points,
    /// Share of prompt tokens that were not computed, in units of `1 / RATIO_ONE`.
    pub(super) not_computed: Points,
    /// Median milliseconds to the first token.
    pub(super) first_token: Points,
}

/// Points of a chart, the newest last.
#[derive(Debug, Default)]
pub(super) struct Points(VecDeque<u64>);

#[derive(Clone, Copy, Debug)]
struct Totals {
    at: Instant,
    ended: u64,
    prompt_tokens: u64,
    matched: u64,
}

impl History {
    /// Adds the totals of an update.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "points of a line"
    )]
    pub(super) fn enter(&mut self, state: &State, at: Instant) {
        let (hits, prompt_tokens) = state.hits();
        let now = Totals { at, ended: state.ended(), prompt_tokens, matched: hits.iter().sum() };
        // Totals that are lower than before come from a router that was restarted.
        if let Some(before) = self.before.filter(|before| before.ended <= now.ended) {
            let seconds = at.duration_since(before.at).as_secs_f64();
            if seconds > 0.0 {
                let rate = (now.ended - before.ended) as f64 / seconds;
                self.per_second = Some(rate);
                self.requests.push(rate.round() as u64);
            }
            let prompts = now.prompt_tokens.saturating_sub(before.prompt_tokens);
            let matched = now.matched.saturating_sub(before.matched) * RATIO_ONE;
            if let Some(ratio) = matched.checked_div(prompts) {
                self.not_computed.push(ratio);
            }
        } else {
            self.per_second = None;
        }
        if let Some(ttft) = state.recent.ttft_seconds {
            self.first_token.push((ttft.p50 * 1e3).round() as u64);
        }
        self.before = Some(now);
    }
}

impl Points {
    fn push(&mut self, point: u64) {
        if self.0.len() == POINTS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(point);
    }

    /// The last `most` points, the newest last.
    pub(super) fn last(&self, most: usize) -> Vec<u64> {
        self.0.iter().skip(self.0.len().saturating_sub(most)).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn state(ended: u64, prompt_tokens: u64, matched: u64) -> State {
        State {
            requests: [("ok".to_owned(), ended)].into(),
            prompt_tokens,
            matched_tokens: [("device".to_owned(), matched)].into(),
            ..State::default()
        }
    }

    #[test]
    fn a_rate_needs_two_updates_and_restarts_reset_it() {
        let mut history = History::default();
        let start = Instant::now();
        let second = |number: u64| start + Duration::from_secs(number);
        history.enter(&state(10, 1000, 0), second(0));
        assert_eq!(history.per_second, None, "a rate needs two updates");
        history.enter(&state(30, 3000, 1500), second(2));
        assert_eq!(history.per_second, Some(10.0));
        assert_eq!(history.not_computed.last(9), [750], "1500 of 2000 new tokens");
        history.enter(&state(1, 50, 0), second(3));
        assert_eq!(history.per_second, None, "the router was restarted");
        assert_eq!(history.requests.last(9), [10]);
    }

    #[test]
    fn points_are_bounded_and_the_newest_stay() {
        let mut points = Points::default();
        for point in 0..1000 {
            points.push(point);
        }
        assert_eq!(points.0.len(), POINTS_MAX);
        assert_eq!(points.last(2), [998, 999]);
    }
}
