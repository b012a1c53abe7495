//! Asks the directory where a prompt has tails, and so how much of each holder's blocks is usable.

use std::collections::HashMap;

use anyhow::Context;
use futures_util::future::try_join_all;
use weft_metadata_client::{MetadataClient, MetadataError};
use weft_metadata_proto::v1::{HolderMatch, LookupResponse};
use weft_types::{BlockHash, HitRule, HolderKey, NodeId, Tail, Tier};

use crate::cluster::DEADLINE;
use crate::prompt::Prefix;
use crate::sampled::SampledTiers;

/// Lookups at a time: 16, which hides round trips and leaves a member time for others.
const LOOKUPS_MAX: usize = 16;

/// The holders of a prompt's blocks and tails.
#[derive(Debug)]
pub(crate) struct Checkpoints {
    /// Leading blocks of each holder, with or without tails.
    pub(crate) found: LookupResponse,
    rule: HitRule,
    /// Nodes that have a tail of the block at a position.
    tails: HashMap<(usize, Tail), Vec<NodeId>>,
    /// The last inner end that a node has, and the number of full blocks before it.
    inner_end: Option<(usize, BlockHash)>,
}

impl Checkpoints {
    /// Looks up a prefix of an engine's first host.
    pub(crate) async fn look_up(client: &MetadataClient, prefix: &Prefix) -> anyhow::Result<Self> {
        let sampled = SampledTiers::find(client).await?;
        let found = sampled.look_up(&prefix.blocks).await?;
        let mut known = Self { found, rule: prefix.key.hit_rule(), tails: HashMap::new(), inner_end: None };
        let blocks: Vec<_> = prefix.blocks.iter().enumerate().take(known.matched()).collect();
        for tail in known.rule.tails() {
            for batch in blocks.chunks(LOOKUPS_MAX) {
                let nodes =
                    try_join_all(batch.iter().map(|(_, block)| nodes_with(client, tail.slots(block).collect()))).await;
                let keys = batch.iter().map(|(at, _)| (*at, tail.clone()));
                known.tails.extend(keys.zip(nodes.context("cannot look the prompt's tails up")?));
            }
            let last_slots: Vec<_> = blocks.iter().map(|(_, block)| tail.last_slot(block)).collect();
            for (node, answer) in sampled.ask(&last_slots).await {
                for (at, _) in answer.iter().enumerate().filter(|(_, slot)| slot.is_held()) {
                    known.tails.entry((at, tail.clone())).or_default().push(node.clone());
                }
            }
        }
        known.add_inner_ends(client, prefix).await?;
        Ok(known)
    }

    /// Looks for inner ends near the end of what nodes have. Their tails count for the block before them.
    async fn add_inner_ends(&mut self, client: &MetadataClient, prefix: &Prefix) -> anyhow::Result<()> {
        let near = self.matched().saturating_sub(1)..=self.matched();
        let ends: Vec<_> = prefix.inner_ends.iter().filter(|(blocks, _)| near.contains(blocks)).collect();
        for batch in ends.chunks(LOOKUPS_MAX) {
            let nodes = try_join_all(batch.iter().map(|(_, end)| nodes_with(client, self.rule.inner_slots(end)))).await;
            for ((blocks, end), nodes) in batch.iter().zip(nodes.context("cannot look the prompt's tails up")?) {
                if !nodes.is_empty() {
                    self.inner_end = Some((*blocks, *end));
                }
                for tail in self.rule.tails().iter().filter(|_| *blocks > 0) {
                    self.tails.entry((blocks - 1, tail.clone())).or_default().extend(nodes.iter().cloned());
                }
            }
        }
        Ok(())
    }

    /// The hash of the inner end with which the longest usable prefix ends, if it has one.
    pub(crate) fn inner_end(&self) -> Option<BlockHash> {
        self.inner_end.filter(|(blocks, _)| *blocks == self.longest()).map(|(_, end)| end)
    }

    /// Usable blocks of a holder. The tails may be in any tier of its node. An engine is taken to have those that any
    /// node has, and if it has more blocks than all nodes, the one at their end.
    pub(crate) fn usable(&self, holder: &HolderMatch) -> usize {
        let blocks = holder.blocks as usize;
        self.rule.usable(blocks, |at, tail| {
            let nodes = self.tails.get(&(at, tail.clone())).map_or(&[][..], Vec::as_slice);
            match &holder.grant.key {
                HolderKey::Node { node, .. } => nodes.contains(node),
                HolderKey::Device { .. } => !nodes.is_empty() || blocks > self.matched(),
            }
        })
    }

    /// Most usable blocks at any node.
    pub(crate) fn longest(&self) -> usize {
        self.at_nodes().map(|holder| self.usable(holder)).max().unwrap_or(0)
    }

    /// Most leading blocks at any node.
    fn matched(&self) -> usize {
        self.at_nodes().map(|holder| holder.blocks as usize).max().unwrap_or(0)
    }

    fn at_nodes(&self) -> impl Iterator<Item = &HolderMatch> {
        self.found.matches.iter().filter(|holder| holder.grant.key.tier() != Tier::Device)
    }
}

async fn nodes_with(client: &MetadataClient, slots: Vec<BlockHash>) -> Result<Vec<NodeId>, MetadataError> {
    let slots: Vec<_> = slots.iter().map(BlockHash::index_key).collect();
    let nodes = client.lookup(&slots, DEADLINE).await?.into_iter().filter_map(|(grant, count)| match grant.key {
        HolderKey::Node { node, .. } if count as usize == slots.len() => Some(node),
        _ => None,
    });
    Ok(nodes.collect())
}
