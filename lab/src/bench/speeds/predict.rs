//! Runs requests through the engine model in virtual time.

use std::sync::Arc;

use weft_engine_model::{Engine, Limits, Request, Speeds};

/// A request, as far as its time depends on it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Arrival {
    /// When it arrives, in seconds.
    pub(super) at_s: f64,
    pub(super) prompt_tokens: u32,
    pub(super) output_tokens: u32,
}

/// How long a client waited, in seconds since the request arrived.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(super) struct Times {
    pub(super) first_s: f64,
    pub(super) last_s: f64,
}

/// Returns the times of each request. They must be in order of arrival, and share no prefix.
pub(super) fn predict(speeds: Speeds, limits: Limits, arrivals: &[Arrival]) -> Vec<Times> {
    let mut engine: Engine<u32> = Engine::new(speeds, limits);
    let mut times = vec![Times::default(); arrivals.len()];
    let mut now_s = 0.0;
    let mut next = 0;
    loop {
        while next < arrivals.len() && arrivals[next].at_s <= now_s {
            engine.add(request(next, &arrivals[next]));
            next += 1;
        }
        // One step at a time, since the next request can run from the next step on.
        let Some(step_s) = engine.begin(1) else {
            let Some(arrival) = arrivals.get(next) else { return times };
            now_s = arrival.at_s;
            continue;
        };
        now_s += step_s;
        for progress in engine.end() {
            let number = progress.number as usize;
            let waited_s = now_s - arrivals[number].at_s;
            if progress.first.is_some() {
                times[number].first_s = waited_s;
            }
            times[number].last_s = waited_s;
        }
    }
}

fn request(number: usize, arrival: &Arrival) -> Request<u32> {
    Request {
        number: number as u64,
        turn: 0,
        prompt_tokens: arrival.prompt_tokens,
        output_tokens: arrival.output_tokens,
        blocks: Arc::from([]),
        loads: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { step_tokens: 100, requests: 8, block_tokens: 16, blocks: 1000, plans_ahead: false };

    #[test]
    fn a_request_waits_for_the_step_under_way_and_shares_the_next_ones() {
        let speeds = Speeds { step_s: 1.0, request_s: 0.0, context_s: 0.0, token_s: 0.0, pair_s: 0.0 };
        let arrival = |at_s, output_tokens| Arrival { at_s, prompt_tokens: 10, output_tokens };
        let times = predict(speeds, LIMITS, &[arrival(5.0, 3), arrival(5.25, 1), arrival(100.0, 2)]);
        let expected = [(1.0, 3.0), (1.75, 1.75), (1.0, 2.0)];
        assert_eq!(times, expected.map(|(first_s, last_s)| Times { first_s, last_s }));
    }
}
