//! Rules that consider only load, and the greedy rule.

use super::least;
use crate::{Choice, Peer, Rule, View};

/// The next replica in turn.
#[derive(Debug, Default)]
pub(super) struct RoundRobin {
    next: usize,
}

impl Rule for RoundRobin {
    fn route(&mut self, view: &View<'_>, _dice: u64) -> Choice {
        let replica = view.usable().find(|replica| *replica >= self.next).or_else(|| view.usable().next()).unwrap_or(0);
        self.next = replica + 1;
        Choice { replica, peer: Peer::IfFaster, turn: 0 }
    }
}

/// The replica with the fewest requests in flight.
#[derive(Debug)]
pub(super) struct LeastRequests;

impl Rule for LeastRequests {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let key = |replica: usize| f64::from(view.engines[replica].in_flight);
        Choice { replica: least(view.usable(), dice, key), peer: Peer::IfFaster, turn: 0 }
    }
}

/// The replica with the fewest tokens to compute.
#[derive(Debug)]
pub(super) struct LeastTokens;

impl Rule for LeastTokens {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let key = |replica: usize| view.engines[replica].waiting_tokens as f64;
        Choice { replica: least(view.usable(), dice, key), peer: Peer::IfFaster, turn: 0 }
    }
}

/// The replica with the earliest first token, as in Mooncake's conductor. Only the request's own time counts, not that
/// of others.
#[derive(Debug)]
pub(super) struct Greedy;

impl Rule for Greedy {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let key = |replica: usize| {
            let engine = &view.engines[replica];
            let cached = engine.local_blocks as f64 * f64::from(view.block_tokens);
            let tokens = f64::from(view.request.input_tokens) - cached;
            engine.wait_s + tokens * view.setup.engine.speeds.token_s / view.setup.factor(replica)
        };
        Choice { replica: least(view.usable(), dice, key), peer: Peer::IfFaster, turn: 0 }
    }
}
