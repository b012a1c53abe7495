//! Routing decisions in virtual time, and what the fleet learns from the outcome.

#![expect(clippy::unwrap_used, reason = "a panic shows where a test failed")]
#![expect(clippy::disallowed_methods, reason = "a fleet needs some instant to begin at; the clock is never read again")]

mod admission;
mod answers;
mod by_its_turn;
mod decisions;
mod evicted;
mod hand_over;
mod hold;
mod in_one_piece;
mod memory;
mod moves;
mod speeds;
mod two_routers;
mod unseen;

use weft_policy::{Ask, Beginning, Candidate, Priors};

/// Prefill at 1,000 tokens per second, in steps that take no further time: a prompt of 1,000 tokens takes one second.
const PRIORS: Priors = Priors {
    prefill_tokens_per_second: 1_000.0,
    local_tokens_per_second: 50_000.0,
    peer_tokens_per_second: 20_000.0,
    step_tokens: 0.0,
    attention_tokens: f64::INFINITY,
    load_start_ms: 0.0,
    learn: true,
};

/// A usable endpoint without cached tokens and without a node.
fn candidate(name: &str) -> Candidate<'static> {
    Candidate {
        endpoint: name.parse().unwrap(),
        node: None,
        usable: true,
        last_token: None,
        prefills: false,
        device_tokens: 0,
        reported: true,
        memory_tokens: 0,
        places: None,
        peer_tokens_per_second: None,
        tier_tokens: 0,
        nodes: &[],
    }
}

/// A request with a streamed answer, whose prompt shares no prefix with others.
fn ask(tokens: u32) -> Ask {
    Ask { tokens, beginning: Beginning::default(), streamed: true, adapter: None }
}
