//! Inputs and result of a routing decision.

use std::time::Instant;

use serde::Serialize;
use weft_types::{EndpointId, NodeId};

use crate::{Beginning, EngineEstimate, ScoringContext, Terms};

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
    #[must_use]
    pub fn copied_tokens(&self) -> u32 {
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
#[derive(Clone, PartialEq, Debug)]
pub struct Candidate<'a> {
    /// Name of the endpoint.
    pub endpoint: EndpointId,
    /// Node whose tiers the endpoint loads from. Without a node it does not fetch from peers either.
    pub node: Option<NodeId>,
    /// Among the most eligible endpoints of those that were not yet tried for this request.
    pub usable: bool,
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
    /// Speed at which its node has lately fetched from peers, in tokens a second; `None` if the node has not told that.
    pub peer_tokens_per_second: Option<f64>,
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

/// State of one endpoint at the time of a decision.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Considered {
    /// Name of the endpoint.
    pub endpoint: EndpointId,
    /// Requests that the endpoint was answering, including those of other routers.
    pub in_flight: u32,
    /// Always 0. Released JSON has the field.
    pub avoided_seconds: f64,
    /// Tokens of the prompt that the endpoint could get without computing them.
    pub overlap: Overlap,
    /// The node that a fetch would come from.
    pub peer: Option<NodeId>,
    /// What the router knew of its engine.
    pub estimate: EngineEstimate,
    /// Its predicted times, and its cost.
    pub terms: Terms,
}

/// The endpoint that a request goes to, and the reasons.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Decision {
    /// Index of the picked endpoint in `considered`.
    pub picked: usize,
    /// All usable endpoints, in the order of the candidates.
    pub considered: Vec<Considered>,
    /// What was expected of the request at all endpoints.
    pub context: ScoringContext,
    /// Identifies the request to the [`Fleet`](crate::Fleet) when its first token comes, and when it ends.
    #[serde(skip)]
    pub ticket: Ticket,
}

impl Decision {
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
