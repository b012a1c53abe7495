//! Inputs and result of a routing decision.

use std::time::{Duration, Instant};

use serde::Serialize;
use weft_types::{EndpointId, NodeId};

use crate::Beginning;

/// Leading tokens of the prompt that an endpoint can get without computing them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Overlap {
    /// In the engine's device memory, or being computed for a prompt that waits there for its first token.
    pub device_tokens: u32,
    /// In the tiers of the endpoint's own node.
    pub local_tokens: u32,
    /// In the tiers of the best other node.
    pub peer_tokens: u32,
}

impl Overlap {
    /// Tokens of which there will be one more copy if the endpoint gets the request, whether it fetches or computes
    /// them: another node has them, and its own has not.
    pub(crate) fn copied_tokens(&self) -> u32 {
        self.peer_tokens.saturating_sub(self.local_tokens.max(self.device_tokens))
    }
}

/// The properties of a request that the policy uses.
#[derive(Clone, Debug)]
pub struct Ask {
    /// Tokens of the request's prompt.
    pub tokens: u32,
    /// Fingerprints of the prompt's leading chunks.
    pub beginning: Beginning,
    /// Whether the answer is streamed, so that its first token will be seen.
    pub streamed: bool,
    /// Adapter that the request is for, as a number that is the same at all routers; `None` for the base model.
    pub adapter: Option<u64>,
}

/// An endpoint that serves the model.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate<'a> {
    /// Name of the endpoint.
    pub endpoint: EndpointId,
    /// Node whose tiers the endpoint loads from. Without a node it does not fetch from peers either.
    pub node: Option<NodeId>,
    /// Healthy, and not yet tried for this request.
    pub usable: bool,
    /// Added to the endpoint's cost after it was full or late, so that others are preferred for a while.
    pub avoided: Duration,
    /// When the last token of any answer came from the endpoint; `None`: none has.
    pub last_token: Option<Instant>,
    /// The endpoint computes prompts for others, and answers requests only if no other endpoint can.
    pub prefills: bool,
    /// Leading tokens of the prompt in the endpoint's device memory.
    pub device_tokens: u32,
    /// Whether the engine reports what it caches. If not, `device_tokens` is guessed from the prompts that the endpoint
    /// was sent, including those that still wait there.
    pub reported: bool,
    /// Tokens for which the endpoint's device memory has room; 0 if that is unknown.
    pub memory_tokens: u64,
    /// Requests that the endpoint runs at most at the same time; `None` if that is unknown.
    pub places: Option<u32>,
    /// Most requests that its gauges have shown to run at the same time; 0 if these were never read.
    pub most_running: u32,
    /// Capacity of the node's tiers in tokens; 0 if it has none, or if it is unknown.
    pub tier_tokens: u64,
    /// Leading tokens in the tiers of each node that has any, under this endpoint's model key; sorted by node.
    pub nodes: &'a [(NodeId, u32)],
}

/// Where an endpoint gets the part of a prefix that its device memory lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// No source: the part is computed.
    #[default]
    Nothing,
    /// From the tiers of the endpoint's node.
    Local,
    /// From the tiers of the endpoint's node as far as they have it, and the rest from another node.
    Peer,
}

impl Source {
    /// All sources. Of two with the same cost the first is used, which puts less load on the network.
    pub const ALL: [Self; 3] = [Self::Nothing, Self::Local, Self::Peer];
}

/// Terms of an endpoint's cost, with its cheapest source.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
pub struct Terms {
    /// The source that costs least.
    pub source: Source,
    /// Tokens that are loaded from the node's tiers.
    pub local_tokens: u32,
    /// Tokens that are fetched from a peer.
    pub peer_tokens: u32,
    /// Tokens that are computed. At least 1: an engine always computes the last token, whatever it has cached.
    pub computed_tokens: u32,
    /// Seconds until the prefills that were routed there earlier are done, and until there is room for the request.
    pub wait_seconds: f64,
    /// Seconds of these until there is room: a place among the running requests, and KV memory.
    pub room_seconds: f64,
    /// Seconds until the loads are done, including the queues of both links.
    pub fetch_seconds: f64,
    /// Seconds to load the adapter, times the likelihood that it has to be loaded.
    pub adapter_seconds: f64,
    /// Seconds of the request's own prefill, including loading its adapter.
    pub prefill_seconds: f64,
    /// Cost of the time to the first token: [`Terms::ttft_seconds`], with its weight.
    pub first_seconds: f64,
    /// Seconds from the first token to the last, if the answer gets as long as recent ones.
    pub answer_seconds: f64,
    /// Seconds by which the request delays others there, added up.
    pub others_seconds: f64,
    /// Cost of the request's waiting for room, and of what it evicts.
    pub full_seconds: f64,
    /// Part of the cost that later requests with the same prefix bear: they need not compute it there, and fewer of them
    /// run side by side.
    pub shared_seconds: f64,
    /// Total cost: as defined in the crate's documentation, with [`Considered::avoided_seconds`].
    pub cost_seconds: f64,
}

impl Terms {
    /// Predicted time to first token.
    #[must_use]
    pub fn ttft_seconds(&self) -> f64 {
        self.wait_seconds.max(self.fetch_seconds) + self.prefill_seconds
    }
}

/// State of one endpoint at the time of a decision.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Considered {
    /// Name of the endpoint.
    pub endpoint: EndpointId,
    /// Requests that the endpoint was answering, including those of other routers.
    pub in_flight: u32,
    /// Part of the cost that was added so that other endpoints are preferred.
    pub avoided_seconds: f64,
    /// Tokens of the prompt that the endpoint could get without computing them.
    pub overlap: Overlap,
    /// The node that a fetch would come from.
    pub peer: Option<NodeId>,
    /// Its cost.
    pub terms: Terms,
}

/// The endpoint that a request goes to, and the reasons.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Decision {
    /// Index of the picked endpoint in `considered`.
    pub picked: usize,
    /// All usable endpoints, in the order of the candidates.
    pub considered: Vec<Considered>,
    /// Requests that each second of prefill at the picked endpoint delays, apart from those that will come later.
    pub beta: f64,
    /// Identifies the request to the [`Fleet`](crate::Fleet) when its first token comes, and when it ends.
    #[serde(skip)]
    pub ticket: Ticket,
}

impl Decision {
    pub(crate) fn new(picked: usize, considered: Vec<Considered>, ticket: Ticket) -> Self {
        let beta = f64::from(considered[picked].in_flight) + 1.0;
        Self { picked, considered, beta, ticket }
    }

    /// The endpoint that was picked.
    #[must_use]
    pub fn endpoint(&self) -> &EndpointId {
        &self.considered[self.picked].endpoint
    }

    /// The terms of the endpoint that was picked.
    #[must_use]
    pub fn terms(&self) -> &Terms {
        &self.considered[self.picked].terms
    }
}

/// Identifies a request that was routed and has not ended. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Ticket(pub(crate) u64);
