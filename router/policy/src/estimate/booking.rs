//! What the router keeps of a request until it ends, to learn from its response.

use std::time::Instant;

use weft_types::EndpointId;

use super::cache_size::Probe;
use super::speeds::Prefill;
use crate::{Priors, Terms};

/// A request in flight, and the situation when it was routed.
#[derive(Debug)]
pub(crate) struct Booking {
    pub(crate) endpoint: EndpointId,
    /// Number that stands for its model and tenant.
    pub(crate) space: u64,
    pub(super) terms: Terms,
    pub(super) tokens: u32,
    /// Leading tokens of the prompt that a request there had, too.
    pub(super) shared_tokens: u32,
    pub(super) streamed: bool,
    pub(super) routed: Instant,
    /// No other prompt was queued there, so its prefill could begin at once.
    pub(super) is_first: bool,
    /// The engine had other requests.
    pub(super) beside_others: bool,
    /// A fetch could begin at once.
    pub(crate) links_free: bool,
    /// Requests of other routers may have been ahead of it, so that the duration of its own prefill is unknown.
    pub(super) behind_others: bool,
    /// It may have waited for room, which says nothing about the engine's speed.
    pub(super) may_block: bool,
    /// Tokens of context that ran there, with its own.
    pub(super) context_tokens: f64,
    /// [`Work::predicted`](super::work::Work::predicted) there.
    pub(super) work_done: f64,
    /// Its measured prefill, if the cached tokens were a guess: until the request ends, the engine may report them.
    pub(super) prefill: Option<Prefill>,
    /// What it shows of the size of the engine's cache.
    pub(super) probe: Option<Probe>,
}

impl Booking {
    /// The engine says that it computed so many tokens of the prompt. This only replaces a guess.
    pub(crate) fn computed(&mut self, tokens: u32, priors: &Priors) {
        if let Some(prefill) = &mut self.prefill {
            prefill.work = [priors.work(self.tokens, tokens); 2];
        }
        if let Some(probe) = &mut self.probe {
            probe.computed(tokens);
        }
    }
}
