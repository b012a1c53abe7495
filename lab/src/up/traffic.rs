//! The built-in workload of `weft up`: a few minutes from the middle of an hour of chats and agents. Many sessions are
//! under way then, and their contexts together do not fit into the engines' devices.

use std::time::Duration;

use crate::workload::Row;
use crate::workload::generate::{Mix, Shape, generate};

/// Time over which the requests arrive, at speed 1.
const SPAN: Duration = Duration::from_secs(20);
/// Lengths relative to the real traces. At this scale, the longest prompt takes two thirds of the default device tier. A
/// prompt that takes nearly all of it would have to wait for other requests to finish, and its time to first token would
/// measure the length of their responses.
const LENGTH_SCALE: f64 = 0.125;
/// Blocks of the real traces have 512 tokens; [`LENGTH_SCALE`] applies to them, too.
pub(super) const BLOCK_TOKENS: u32 = 64;
/// Requests of the hour, unless more are wanted.
const HOUR_REQUESTS: usize = 3000;
/// Two requests of agents for each of a chat, as in the traces that the generator was fitted to.
const MIX: Mix = Mix { chat: 1.0, tool: 0.0, agent: 2.0 };

/// So many requests, in the order of their arrival.
pub(super) fn rows(requests: usize) -> Vec<Row> {
    let hour = Shape {
        seed: 1,
        requests: requests.max(HOUR_REQUESTS),
        span: Duration::from_secs(3600),
        length_scale: LENGTH_SCALE,
        block_tokens: BLOCK_TOKENS,
        mix: MIX,
    };
    let mut rows: Vec<Row> = generate(&hour).into_iter().skip((hour.requests - requests) / 2).take(requests).collect();
    let first = rows.first().map_or(0, |row| row.timestamp);
    let last = rows.last().map_or(0, |row| row.timestamp);
    let pace = 1e3 * SPAN.as_secs_f64() / (last - first).max(1) as f64;
    for row in &mut rows {
        row.timestamp = ((row.timestamp - first) as f64 * pace) as u64;
        row.think_ms = (row.think_ms as f64 * pace) as u64;
    }
    rows
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn each_request_fits_into_a_device_and_the_contexts_of_the_agents_do_not_fit_into_all() {
        const DEVICE_TOKENS: u64 = 25_000;
        let rows = rows(300);
        assert!(rows.len() == 300 && rows.iter().all(|row| row.tokens() < DEVICE_TOKENS));
        let contexts: HashMap<_, _> =
            rows.iter().filter(|row| row.calls_tool).map(|row| (&row.session_id, row.tokens())).collect();
        assert!(contexts.values().sum::<u64>() > u64::from(crate::up::ENGINES) * DEVICE_TOKENS, "{contexts:?}");
    }
}
