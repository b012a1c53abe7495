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
}

impl Checkpoints {
    /// Looks up a prefix of an engine's first host.
    pub(crate) async fn look_up(client: &MetadataClient, prefix: &Prefix) -> anyhow::Result<Self> {
        let sampled = SampledTiers::find(client).await?;
        let found = sampled.look_up(&prefix.blocks).await?;
        let mut known = Self { found, rule: prefix.key.hit_rule(), tails: HashMap::new() };
        let blocks: Vec<_> = prefix.blocks.iter().enumerate().take(known.matched()).collect();
        for tail in known.rule.tails() {
            for batch in blocks.chunks(LOOKUPS_MAX) {
                let nodes = try_join_all(batch.iter().map(|(_, block)| nodes_with(client, block, tail))).await;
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
        Ok(known)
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

async fn nodes_with(client: &MetadataClient, block: &BlockHash, tail: &Tail) -> Result<Vec<NodeId>, MetadataError> {
    let slots: Vec<_> = tail.slots(block).map(|slot| slot.index_key()).collect();
    let nodes = client.lookup(&slots, DEADLINE).await?.into_iter().filter_map(|(grant, count)| match grant.key {
        HolderKey::Node { node, .. } if count as usize == slots.len() => Some(node),
        _ => None,
    });
    Ok(nodes.collect())
}
