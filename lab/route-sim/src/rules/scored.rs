//! Rules that combine prefix and load with fixed weights.

use super::least;
use crate::lru::LruList;
use crate::{Choice, EngineView, Peer, Rule, Setup, View, Workload};

/// Gateway API Inference Extension (llm-d) with its default profile. Weights: 3 for the prefix, by an approximate index
/// of the cache's size; 2 for the queue; 2 for free KV memory.
#[derive(Debug)]
pub(super) struct Gie {
    /// For each replica, the blocks that were routed there last, up to the capacity of its cache.
    routed: Vec<LruList>,
    capacity: usize,
}

impl Gie {
    pub(super) fn new(setup: &Setup, workload: &Workload) -> Self {
        let tokens = setup.engine.device_tokens + setup.host.map_or(0, |host| host.tokens);
        Self {
            routed: (0..setup.replicas).map(|_| LruList::new(workload.blocks)).collect(),
            capacity: (tokens / u64::from(workload.block_tokens)) as usize,
        }
    }
}

impl Rule for Gie {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let prompt = &view.request.blocks;
        let matched: Vec<f64> = self
            .routed
            .iter()
            .map(|routed| prompt.iter().take_while(|block| routed.contains(**block)).count() as f64)
            .collect();
        let score = |replica: usize| {
            let engine = &view.engines[replica];
            3.0 * ratio(view, matched[replica]) + 2.0 * queue_score(view, engine) + 2.0 * free_score(engine)
        };
        let replica = least(view.usable(), dice, |replica| -score(replica));
        let routed = &mut self.routed[replica];
        for block in prompt.iter().rev() {
            routed.remove(*block);
            routed.push(*block);
        }
        while routed.len() > self.capacity {
            routed.pop_oldest();
        }
        Choice { replica, peer: Peer::IfFaster, turn: 0 }
    }
}

/// llm-d with a precise prefix index. Weights: 2 for the prefix, 1 for the queue, 1 for free KV memory.
#[derive(Debug)]
pub(super) struct Llmd;

impl Rule for Llmd {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let score = |replica: usize| {
            let engine = &view.engines[replica];
            2.0 * ratio(view, engine.local_blocks as f64) + queue_score(view, engine) + free_score(engine)
        };
        Choice { replica: least(view.usable(), dice, |replica| -score(replica)), peer: Peer::IfFaster, turn: 0 }
    }
}

/// Dynamo's KV router at temperature 0. The cost is the number of prefill blocks still to be computed, including the
/// request's uncached ones, plus the blocks in use after its admission.
#[derive(Debug)]
pub(super) struct Dynamo {
    /// Weight of the blocks in use. 1 is the default; 0 ignores them, which was the best setting found.
    pub(super) decode_weight: f64,
}

impl Dynamo {
    /// Weight of a cached block in host memory, compared with one in device memory.
    const HOST_CREDIT: f64 = 0.75;
}

impl Rule for Dynamo {
    fn route(&mut self, view: &View<'_>, dice: u64) -> Choice {
        let block = f64::from(view.block_tokens);
        let cost = |replica: usize| {
            let engine = &view.engines[replica];
            let host = (engine.local_blocks - engine.device_blocks) as f64;
            let cached = engine.device_blocks as f64 + Self::HOST_CREDIT * host;
            let prompt = engine.waiting_tokens as f64 + f64::from(view.request.input_tokens);
            (prompt / block - cached).max(0.0) + self.decode_weight * engine.used_blocks_after as f64
        };
        Choice { replica: least(view.usable(), dice, cost), peer: Peer::IfFaster, turn: 0 }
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
