//! Input and output of a routing rule.

use weft_policy::{Ask, Beginning, Hold, Waited};

use crate::{Request, Setup};

/// A routing rule.
pub trait Rule {
    /// Picks the replica for a request. `dice`: any random number.
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice;

    /// Whether a router has to ask [`Rule::holds`] before it routes a request.
    fn may_hold(&self, _now_s: f64, _router: usize) -> bool {
        false
    }

    /// Whether a request that has `waited` so long in its router goes on waiting.
    fn holds(&mut self, _view: &View<'_>, _waited: Waited) -> Option<Hold> {
        None
    }

    /// Reports the first token of a streamed answer.
    fn first_token(&mut self, _now_s: f64, _number: usize) {}

    /// Reports that a streamed answer has so many tokens now: soon after the first one, and then now and again.
    fn generated(&mut self, _now_s: f64, _number: usize, _tokens: u32) {}

    /// Reports how many tokens of a prompt the engine had cached, just before the end of its answer.
    fn cached(&mut self, _number: usize, _tokens: u32) {}

    /// Reports the end of an answer with so many tokens.
    fn ended(&mut self, _now_s: f64, _number: usize, _tokens: u32) {}

    /// Whether the node is told that the session of a request that has ended will go on.
    fn expects_next(&mut self, _now_s: f64, _request: &Request) -> bool {
        false
    }

    /// Whether all engines can read one memory with the sum of their sizes, at no cost. Such a memory cannot be built;
    /// the rule is an upper bound for the others.
    fn pools_memory(&self) -> bool {
        false
    }
}

/// State of the fleet when a request arrives.
#[derive(Debug)]
pub struct View<'a> {
    /// Virtual time.
    pub now_s: f64,
    /// The simulated fleet.
    pub setup: &'a Setup,
    /// Number of the request.
    pub number: usize,
    /// Router that the request came to.
    pub router: usize,
    /// The request.
    pub request: &'a Request,
    /// Whether the request's first token will be seen.
    pub streamed: bool,
    /// Tokens in a block.
    pub block_tokens: u32,
    /// All engines, by replica.
    pub engines: &'a [EngineView],
}

impl View<'_> {
    /// The request as weft's policy needs it.
    pub(crate) fn ask(&self) -> Ask {
        let chunks = self.request.blocks.iter().copied().map(u64::from).collect();
        let beginning = Beginning::new(0, self.block_tokens, chunks);
        Ask { tokens: self.request.input_tokens, beginning, streamed: self.streamed, adapter: None }
    }

    /// Tokens in so many blocks.
    pub(crate) fn tokens(&self, blocks: usize) -> u32 {
        blocks as u32 * self.block_tokens
    }

    /// Replicas that take new requests.
    pub(crate) fn usable(&self) -> impl Iterator<Item = usize> + Clone {
        (0..self.engines.len()).filter(|replica| self.engines[*replica].serves)
    }
}

/// State of one replica. Held blocks are as in the index. The other values are current, which favours rules that would
/// have to request them from the engines.
#[derive(Clone, Copy, Debug)]
pub struct EngineView {
    /// Whether the replica takes new requests.
    pub serves: bool,
    /// Requests that this router has routed there and that have not ended.
    pub in_flight: u32,
    /// When the streams of this router there last got a token; `None`: it has none that have begun.
    pub last_token_s: Option<f64>,
    /// Requests that run.
    pub running: u32,
    /// Requests that wait to run.
    pub queued: u32,
    /// Tokens to compute for requests without a first token, as predicted when they were routed.
    pub waiting_tokens: u64,
    /// Seconds until these tokens are computed.
    pub wait_s: f64,
    /// Blocks of device memory in use.
    pub used_blocks: usize,
    /// Capacity of device memory in blocks.
    pub capacity_blocks: usize,
    /// Blocks that would be in use if this request were added.
    pub used_blocks_after: usize,
    /// Leading blocks of the prompt in device memory.
    pub device_blocks: usize,
    /// Leading blocks of the prompt in device memory, or in a tier of its node if that has more.
    pub local_blocks: usize,
    /// Leading blocks of the prompt that other nodes could fetch from there: those in a tier of its node or, without host
    /// memory, in device memory.
    pub lent_blocks: usize,
}

/// Decision of a rule.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Choice {
    /// Replica that the request goes to.
    pub replica: usize,
    /// Peer from which blocks are fetched for the request.
    pub peer: Peer,
    /// Priority at an engine that computes prompts [by priority](crate::Engine::by_priority): the lowest goes first,
    /// and among equals the first to arrive.
    pub turn: u64,
}

/// Whether blocks are fetched from a peer.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Peer {
    /// Nothing is fetched.
    Never,
    /// From this replica's node.
    From(usize),
    /// Fetches if that is faster, by the true rates. An engine can decide this itself when it has the request.
    IfFaster,
}
