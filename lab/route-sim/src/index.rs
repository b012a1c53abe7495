//! Index of the blocks that each replica holds. As with real routers, it is updated with a delay.

use std::collections::VecDeque;

/// Memory that a block is in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BlockPlace {
    Device,
    Host,
    Disk,
}

/// The index of a router. What device memory has of a prompt is always a prefix, whose length is found by binary search.
/// The tiers of nodes may lack blocks in between.
#[derive(Debug)]
pub(crate) struct Index {
    lag_s: f64,
    /// For each block, one bit per replica.
    device: Vec<u64>,
    /// For each block, one bit per node.
    host: Vec<u64>,
    /// The same. Empty without disks.
    disk: Vec<u64>,
    pending: VecDeque<Change>,
}

#[derive(Debug)]
struct Change {
    due_s: f64,
    holder: usize,
    place: BlockPlace,
    block: u32,
    stored: bool,
}

impl Index {
    pub(crate) fn new(blocks: usize, has_disks: bool, lag_s: f64) -> Self {
        let disk = vec![0; if has_disks { blocks } else { 0 }];
        Self { lag_s, device: vec![0; blocks], host: vec![0; blocks], disk, pending: VecDeque::new() }
    }

    /// Reports blocks that were stored or evicted now. `holder`: the replica for device memory, the node for its tiers.
    pub(crate) fn report(&mut self, now_s: f64, holder: usize, place: BlockPlace, blocks: &[u32], stored: bool) {
        for block in blocks {
            let change = Change { due_s: now_s + self.lag_s, holder, place, block: *block, stored };
            match self.lag_s {
                0.0 => self.apply(&change),
                _ => self.pending.push_back(change),
            }
        }
    }

    /// Applies all changes that are due by now.
    pub(crate) fn catch_up(&mut self, now_s: f64) {
        while self.pending.front().is_some_and(|change| change.due_s <= now_s) {
            if let Some(change) = self.pending.pop_front() {
                self.apply(&change);
            }
        }
    }

    /// Number of leading blocks in a replica's device memory.
    pub(crate) fn device(&self, replica: usize, blocks: &[u32]) -> usize {
        blocks.partition_point(|block| self.device[*block as usize] >> replica & 1 == 1)
    }

    /// Number of leading blocks in the one of a node's tiers that has most.
    pub(crate) fn node(&self, node: usize, blocks: &[u32]) -> usize {
        let leading = |tier: &[u64]| {
            let holders = blocks.iter().map(|block| tier.get(*block as usize).copied().unwrap_or(0));
            holders.take_while(|nodes| nodes >> node & 1 == 1).count()
        };
        leading(&self.host).max(leading(&self.disk))
    }

    fn apply(&mut self, change: &Change) {
        let masks = match change.place {
            BlockPlace::Device => &mut self.device,
            BlockPlace::Host => &mut self.host,
            BlockPlace::Disk => &mut self.disk,
        };
        let mask = &mut masks[change.block as usize];
        let bit = 1 << change.holder;
        *mask = if change.stored { *mask | bit } else { *mask & !bit };
    }
}
