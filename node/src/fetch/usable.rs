//! Fetches the longest usable prefix of a prompt, for contracts with tails.
//!
//! Blocks after the last checkpoint are of no use, so the checkpoint is chosen before anything is fetched. That takes two
//! round trips to the directory at most: one for the blocks that this node lacks, and one for their tails. Peers
//! that list only a sample are asked for both, too.
//!
//! A fetch that is given up spares the engine nothing beyond the checkpoint before it. It ends, at the latest, when the
//! engine would have computed what it is for.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::time::Instant;
use weft_metadata_client::Lead;
use weft_store::Arena;
use weft_types::{BlockHash, Owner, Tail};

use super::leads::trail;
use super::{Clues, Fetcher, Limits};
use crate::hit::{End, HitSearch};

/// Checkpoints that one load tries: 3. After these, it has what is in host memory.
const ATTEMPTS_MAX: usize = 3;

/// Blocks and slots that peers hold, each with a peer that has said so if the directory does not list it.
type AtPeers = HashMap<BlockHash, Option<Lead>>;

impl Fetcher {
    /// Extends a search to the disk, peers and the bucket. Fetched blocks are accounted to `owner`. `before`: the blocks
    /// of the prompt that precede the search.
    pub(crate) async fn extend_usable(
        self: &Arc<Self>,
        before: &[BlockHash],
        search: &mut HitSearch,
        owner: Owner,
        mut limits: Limits,
    ) {
        let begun = Instant::now();
        let computed_by = |blocks: f64| {
            let computing = limits.computing.map(|each| each.mul_f64(blocks));
            begun + computing.unwrap_or(self.timeouts.fetch).min(self.timeouts.fetch)
        };
        let deadline = limits.deadline.min(computed_by(search.gain(search.last_end())));
        let at_peers = self.survey(before, search, deadline).await;
        let mut failed = Vec::new();
        while failed.len() < ATTEMPTS_MAX {
            let end = self.best_checkpoint(search, &at_peers, &failed);
            let gain = search.gain(end);
            limits.deadline = deadline.min(computed_by(gain));
            if gain == 0.0 || Instant::now() >= limits.deadline {
                return;
            }
            let missing = search.pin(end);
            // Each slot is worth its share of what the whole hit spares.
            let computing = limits.computing.map(|each| each.mul_f64(gain / missing.len().max(1) as f64));
            let mut run = Vec::new();
            // Tails come first, and are no landmarks: the directory would not lead to the peer that has them.
            let lead = missing.iter().find_map(|slot| at_peers.get(slot)?.as_ref());
            let hinted = lead.map(|lead| (lead.node.clone(), lead.bulk)).into_iter().collect();
            let here = search.blocks[..end.blocks].iter().take_while(|block| search.arena.tier().contains(block));
            let front = before.iter().chain(here).map(BlockHash::index_key).collect();
            let clues = Clues { hinted, front, ..Clues::default() };
            self.extend_by(&search.arena, owner, &missing, &mut run, Limits { computing, ..limits }, clues).await;
            let gap = missing.get(run.len()).copied();
            search.add(&missing, run);
            // After a stall, another attempt would wait for the same source.
            let Some(gap) = gap.filter(|_| begun.elapsed() < limits.stall.min(self.timeouts.stall)) else { return };
            failed.push(gap);
        }
    }

    /// Finds out how many leading blocks exist. Returns those that peers hold, their inner ends, and the last slots of
    /// their tails.
    async fn survey(&self, before: &[BlockHash], search: &mut HitSearch, deadline: Instant) -> AtPeers {
        let HitSearch { arena, rule, blocks, inner_ends, matched, usable, .. } = search;
        let lacking: Vec<_> = blocks[*matched..].iter().copied().filter(|block| !self.has(arena, block)).collect();
        let (leads, listed) = tokio::join!(self.leads(before, blocks, deadline), self.listed(&lacking, deadline));
        let mut at_peers = self.with_answers(listed, &leads, &lacking, deadline).await;
        let gap = lacking.iter().find(|block| !at_peers.contains_key(*block));
        *matched = blocks.iter().take_while(|block| Some(*block) != gap).count();
        let mut lacking = Vec::new();
        let later = inner_ends.iter().filter(|end| (usable.blocks..=*matched).contains(&end.blocks));
        let inner: Vec<_> = later.filter_map(|end| Some(end.inner?.hash)).collect();
        lacking.extend(inner.iter().filter(|block| !self.has(arena, block)));
        for block in blocks.iter().take(*matched).skip(usable.blocks).chain(&inner) {
            let tails = rule.tails().iter().filter(|tail| !self.has_tail(arena, block, tail));
            lacking.extend(tails.map(|tail| tail.last_slot(block)));
        }
        at_peers.extend(self.listed(&lacking, deadline).await);
        self.with_answers(at_peers, &leads, &lacking, deadline).await
    }

    /// The peers that may have more of a prompt than they list.
    async fn leads(&self, before: &[BlockHash], blocks: &[BlockHash], deadline: Instant) -> Vec<Lead> {
        match self.remote.as_ref().filter(|_| Instant::now() < deadline) {
            Some(remote) => self.locate(remote, &trail(&[], before), blocks, deadline).await.leads,
            None => Vec::new(),
        }
    }

    /// Adds those of these blocks that the leads have.
    async fn with_answers(
        &self,
        mut known: AtPeers,
        leads: &[Lead],
        blocks: &[BlockHash],
        deadline: Instant,
    ) -> AtPeers {
        let Some(remote) = &self.remote else { return known };
        for (lead, answer) in self.ask_leads(remote, leads, blocks, deadline).await {
            for (block, _) in blocks.iter().zip(answer).filter(|(_, presence)| presence.is_held()) {
                known.entry(*block).or_default().get_or_insert_with(|| lead.clone());
            }
        }
        known
    }

    /// The end of the longest prefix that can be made usable without the blocks and slots that have `failed` to arrive.
    fn best_checkpoint(&self, search: &HitSearch, at_peers: &AtPeers, failed: &[BlockHash]) -> End {
        let leading = search.blocks[..search.matched].iter().take_while(|block| !failed.contains(block)).count();
        let has_block = |block: &BlockHash| {
            !failed.contains(block) && (at_peers.contains_key(block) || self.has(&search.arena, block))
        };
        search.best_end(leading, has_block, |block, tail| {
            let exists = at_peers.contains_key(&tail.last_slot(block)) || self.has_tail(&search.arena, block, tail);
            exists && (failed.is_empty() || tail.slots(block).all(|slot| !failed.contains(&slot)))
        })
    }

    /// Those of these blocks that the directory lists at other nodes.
    async fn listed(&self, blocks: &[BlockHash], deadline: Instant) -> AtPeers {
        let Some(remote) = self.remote.as_ref().filter(|_| !blocks.is_empty() && Instant::now() < deadline) else {
            return AtPeers::new();
        };
        let keys: Vec<_> = blocks.iter().map(BlockHash::index_key).collect();
        let held: Vec<bool> =
            self.ask_directory(remote, deadline, |patience| remote.directory.held(&keys, patience)).await;
        blocks.iter().zip(held).filter_map(|(block, is_held)| is_held.then_some((*block, None))).collect()
    }

    fn has_tail(&self, arena: &Arena, block: &BlockHash, tail: &Tail) -> bool {
        tail.slots(block).all(|slot| self.has(arena, &slot))
    }

    /// Whether a block is in host memory, on a device that backs it, on disk or in the bucket.
    pub(crate) fn has(&self, arena: &Arena, block: &BlockHash) -> bool {
        let is_in_memory = arena.tier().lists(block);
        is_in_memory
            || self.disk.as_ref().and_then(|disk| disk.readable()).is_some_and(|tier| tier.contains(block))
            || self.is_in_objects(block)
    }
}
