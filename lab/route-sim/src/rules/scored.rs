//! Rules that combine prefix and load with fixed weights.

use super::guessed::{LruIndex, TtlIndex};
use super::least;
use crate::{Choice, EngineView, Peer, Rule, Setup, View, Workload};

/// The scorers of llm-d and the Gateway API Inference Extension.
#[derive(Debug)]
pub(super) struct Llmd {
    /// Weights of the prefix, the queue and free KV memory.
    weights: [f64; 3],
    /// `None`: the precise index, from KV events.
    guessed: Option<LruIndex>,
}

impl Llmd {
    /// The default profile, which needs no events.
    pub(super) fn default_profile(setup: &Setup, workload: &Workload) -> Self {
        Self { weights: [3.0, 2.0, 2.0], guessed: Some(LruIndex::new(setup, workload)) }
    }

    /// The precise profile; with the approximate index where engines send no events.
    pub(super) fn precise_profile(setup: &Setup, workload: &Workload) -> Self {
        Self { weights: [2.0, 1.0, 1.0], guessed: (!setup.reports).then(|| LruIndex::new(setup, workload)) }
    }
}

impl Rule for Llmd {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let [prefix, queue, free] = self.weights;
        let score = |replica: usize| {
            let engine = &view.engines[replica];
            let cached = self.guessed.as_ref().map_or(engine.local_blocks, |index| index.leading_blocks(view, replica));
            prefix * ratio(view, cached as f64) + queue * queue_score(view, engine) + free * free_score(engine)
        };
        let replica = least(view.usable(), dice, |replica| -score(replica));
        if let Some(index) = &mut self.guessed {
            index.add(view, replica);
        }
        Choice { replica, peer: Peer::IfFaster, turn: 0 }
    }
}

/// Dynamo's KV router at temperature 0. The cost is the number of prefill blocks still to be computed, including the
/// request's uncached ones, plus the blocks in use after its admission.
#[derive(Debug)]
pub(super) struct Dynamo {
    /// Weight of the blocks in use. 1 is the default; 0 ignores them, which was the best setting found.
    decode_weight: f64,
    /// `None`: engines send KV events.
    guessed: Option<TtlIndex>,
}

impl Dynamo {
    /// Weight of a cached block in host memory, compared with one in device memory.
    const HOST_CREDIT: f64 = 0.75;

    pub(super) fn new(decode_weight: f64, setup: &Setup, workload: &Workload) -> Self {
        Self { decode_weight, guessed: (!setup.reports).then(|| TtlIndex::new(setup, workload)) }
    }
}

impl Rule for Dynamo {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let block = f64::from(view.block_tokens);
        let cost = |replica: usize| {
            let engine = &view.engines[replica];
            let device =
                self.guessed.as_ref().map_or(engine.device_blocks, |index| index.leading_blocks(view, replica));
            let cached = device as f64 + Self::HOST_CREDIT * (engine.local_blocks - engine.device_blocks) as f64;
            let prompt = engine.waiting_tokens as f64 + f64::from(view.request.input_tokens);
            (prompt / block - cached).max(0.0) + self.decode_weight * engine.used_blocks_after as f64
        };
        let replica = least(view.usable(), dice, cost);
        if let Some(index) = &mut self.guessed {
            index.add(view, replica);
        }
        Choice { replica, peer: Peer::IfFaster, turn: 0 }
    }
}

fn ratio(view: &View<'_>, blocks: f64) -> f64 {
    blocks * f64::from(view.block_tokens) / f64::from(view.request.input_tokens)
}

/// 1 for the shortest queue, 0 for the longest.
fn queue_score(view: &View<'_>, engine: &EngineView) -> f64 {
    let queues = view.engines.iter().map(|engine| f64::from(engine.queued));
    let shortest = queues.clone().fold(f64::INFINITY, f64::min);
    let longest = queues.fold(0.0, f64::max);
    if longest > shortest { (longest - f64::from(engine.queued)) / (longest - shortest) } else { 1.0 }
}

fn free_score(engine: &EngineView) -> f64 {
    1.0 - engine.used_blocks as f64 / engine.capacity_blocks.max(1) as f64
}
