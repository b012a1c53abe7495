//! How other routers guess the caches of engines that send no KV events.

use lru::LruCache;

use crate::{Setup, View, Workload};

/// llm-d's approximate index: the blocks that were last routed to each replica, as many as its cache holds.
#[derive(Debug)]
pub(super) struct LruIndex {
    routed: Vec<LruCache<u32, ()>>,
    capacity: usize,
}

impl LruIndex {
    pub(super) fn new(setup: &Setup, workload: &Workload) -> Self {
        let tokens = setup.engine.device_tokens + setup.host.map_or(0, |host| host.tokens);
        Self {
            routed: (0..setup.replicas).map(|_| LruCache::unbounded()).collect(),
            capacity: (tokens / u64::from(workload.block_tokens)) as usize,
        }
    }

    pub(super) fn leading_blocks(&self, view: &View<'_>, replica: usize) -> usize {
        view.request.blocks.iter().take_while(|block| self.routed[replica].contains(*block)).count()
    }

    pub(super) fn add(&mut self, view: &View<'_>, replica: usize) {
        let routed = &mut self.routed[replica];
        for block in view.request.blocks.iter().rev() {
            routed.put(*block, ());
        }
        while routed.len() > self.capacity {
            routed.pop_lru();
        }
    }
}

/// Dynamo's index with `--no-router-kv-events`: a block counts as cached for a while after it was routed to a replica.
#[derive(Debug)]
pub(super) struct TtlIndex {
    /// For each replica and block, when it expires.
    until_s: Vec<Vec<f32>>,
}

impl TtlIndex {
    /// The default of `--router-ttl`.
    const TTL_S: f64 = 120.0;

    pub(super) fn new(setup: &Setup, workload: &Workload) -> Self {
        Self { until_s: vec![vec![0.0; workload.blocks]; setup.replicas] }
    }

    pub(super) fn leading_blocks(&self, view: &View<'_>, replica: usize) -> usize {
        let is_cached = |block: &&u32| f64::from(self.until_s[replica][**block as usize]) > view.now_s;
        view.request.blocks.iter().take_while(is_cached).count()
    }

    pub(super) fn add(&mut self, view: &View<'_>, replica: usize) {
        for block in view.request.blocks.iter() {
            self.until_s[replica][*block as usize] = (view.now_s + Self::TTL_S) as f32;
        }
    }
}
