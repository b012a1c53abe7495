//! Fetches the longest usable prefix of a prompt, for contracts with tails.
//!
//! Blocks after the last checkpoint are of no use, so the checkpoint is chosen before anything is fetched. That takes two
//! round trips to the directory at most: one for the blocks that this node lacks, and one for their tails.
//!
//! A fetch that is given up spares the engine nothing beyond the checkpoint before it. It ends, at the latest, when the
//! engine would have computed what it is for.

use std::collections::HashSet;
use std::sync::Arc;

use tokio::time::Instant;
use weft_store::Arena;
use weft_types::{BlockHash, Owner, Tail};

use super::{Fetcher, Limits};
use crate::hit::HitSearch;

/// Checkpoints that one load tries: 3. After these, it has what is in host memory.
const ATTEMPTS_MAX: usize = 3;

impl Fetcher {
    /// Extends a search to the disk, peers and the bucket. Fetched blocks are accounted to `owner`.
    pub(crate) async fn extend_usable(self: &Arc<Self>, search: &mut HitSearch, owner: Owner, mut limits: Limits) {
        let begun = Instant::now();
        let computed_by = |blocks: usize| {
            let computing = limits.computing.map(|each| each.mul_f64(blocks as f64));
            begun + computing.unwrap_or(self.timeouts.fetch).min(self.timeouts.fetch)
        };
        let deadline = limits.deadline.min(computed_by(search.blocks.len() - search.usable));
        let at_peers = self.survey(search, deadline).await;
        let mut failed = Vec::new();
        while failed.len() < ATTEMPTS_MAX {
            let end = self.best_checkpoint(search, &at_peers, &failed);
            let gain = end.saturating_sub(search.usable);
            limits.deadline = deadline.min(computed_by(gain));
            if gain == 0 || Instant::now() >= limits.deadline {
                return;
            }
            let missing = search.pin(end);
            // Each slot is worth its share of what the whole hit spares.
            let computing = limits.computing.map(|each| each.mul_f64(gain as f64 / missing.len().max(1) as f64));
            let mut run = Vec::new();
            self.extend(&search.arena, owner, &missing, &mut run, Limits { computing, ..limits }).await;
            let gap = missing.get(run.len()).copied();
            search.add(&missing, run);
            let Some(gap) = gap else { return };
            failed.push(gap);
        }
    }

    /// Finds out how many leading blocks exist. Returns the last slots of those of their tails that peers hold.
    async fn survey(&self, search: &mut HitSearch, deadline: Instant) -> HashSet<BlockHash> {
        let HitSearch { arena, rule, blocks, matched, usable, .. } = search;
        let lacking: Vec<_> = blocks[*matched..].iter().copied().filter(|block| !self.has(arena, block)).collect();
        let at_peers = self.at_peers(&lacking, deadline).await;
        let gap = lacking.iter().find(|block| !at_peers.contains(*block));
        *matched = blocks.iter().take_while(|block| Some(*block) != gap).count();
        let mut lacking = Vec::new();
        for block in blocks.iter().take(*matched).skip(*usable) {
            let tails = rule.tails().iter().filter(|tail| !self.has_tail(arena, block, tail));
            lacking.extend(tails.map(|tail| tail.last_slot(block)));
        }
        self.at_peers(&lacking, deadline).await
    }

    /// Length of the longest prefix that can be made usable without the blocks and slots that have `failed` to arrive.
    fn best_checkpoint(&self, search: &HitSearch, at_peers: &HashSet<BlockHash>, failed: &[BlockHash]) -> usize {
        let blocks = &search.blocks[..search.matched];
        let leading = blocks.iter().take_while(|block| !failed.contains(block)).count();
        search.rule.usable(leading, |at, tail| {
            let block = &blocks[at];
            let exists = at_peers.contains(&tail.last_slot(block)) || self.has_tail(&search.arena, block, tail);
            exists && (failed.is_empty() || tail.slots(block).all(|slot| !failed.contains(&slot)))
        })
    }

    /// Those of these blocks that the directory lists at other nodes.
    async fn at_peers(&self, blocks: &[BlockHash], deadline: Instant) -> HashSet<BlockHash> {
        let Some(remote) = self.remote.as_ref().filter(|_| !blocks.is_empty() && Instant::now() < deadline) else {
            return HashSet::new();
        };
        let keys: Vec<_> = blocks.iter().map(BlockHash::index_key).collect();
        let held = self.ask_directory(remote, deadline, |patience| remote.directory.held(&keys, patience)).await;
        blocks.iter().zip(held).filter_map(|(block, is_held)| is_held.then_some(*block)).collect()
    }

    fn has_tail(&self, arena: &Arena, block: &BlockHash, tail: &Tail) -> bool {
        tail.slots(block).all(|slot| self.has(arena, &slot))
    }

    /// Whether a block is in host memory, on disk or in the bucket.
    fn has(&self, arena: &Arena, block: &BlockHash) -> bool {
        let is_in_memory = arena.tier().contains(block);
        is_in_memory
            || self.disk.as_ref().and_then(|disk| disk.readable()).is_some_and(|tier| tier.contains(block))
            || self.is_in_objects(block)
    }
}
