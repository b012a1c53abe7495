//! Asks the nodes that list only a sample of their blocks, so that commands show exactly what these have.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use anyhow::Context;
use futures_util::{StreamExt, stream};
use weft_metadata_client::{Level, MetadataClient};
use weft_metadata_proto::v1::{HolderMatch, LookupResponse};
use weft_node::{Holds, HoldsRequest, Presence};
use weft_types::{BlockHash, HolderGrant, HolderKey, NodeId, NodeSpec, Tier};

use crate::cluster::{DEADLINE, target};

/// Nodes that are asked at a time: 64, which hides round trips.
const ASKED_MAX: usize = 64;

/// The tiers that list only a sample, and their nodes. Empty in a small cluster.
pub(crate) struct SampledTiers<'a> {
    client: &'a MetadataClient,
    tiers: Vec<HolderGrant>,
    nodes: Vec<NodeSpec>,
}

impl<'a> SampledTiers<'a> {
    pub(crate) async fn find(client: &'a MetadataClient) -> anyhow::Result<Self> {
        let sampled = client.lookup(&[Level::SAMPLED], DEADLINE).await.context("cannot look the prompt up")?;
        let tiers: Vec<_> = sampled.into_iter().map(|(grant, _)| grant).collect();
        let names: BTreeSet<_> = tiers.iter().filter_map(node_of).collect();
        let mut nodes = Vec::new();
        if !names.is_empty() {
            let roster = client.roster(DEADLINE).await.context("cannot read the list of nodes")?;
            nodes.extend(roster.nodes.into_values().filter(|node| names.contains(&node.id)));
        }
        Ok(Self { client, tiers, nodes })
    }

    /// Leading blocks of each holder. For a node that does not answer, the directory's estimate stays.
    pub(crate) async fn look_up(&self, blocks: &[BlockHash]) -> anyhow::Result<LookupResponse> {
        let keys: Vec<_> = blocks.iter().map(BlockHash::index_key).collect();
        let mut found = self.client.lookup_as_of(&keys, DEADLINE).await.context("cannot look the prompt up")?;
        for (node, answer) in self.ask(blocks).await {
            for grant in self.tiers.iter().filter(|grant| node_of(grant) == Some(node)) {
                let has = |block: &&Presence| if grant.key.tier() == Tier::Host { block.host } else { block.disk };
                let blocks = u32::try_from(answer.iter().take_while(has).count())?;
                found.matches.retain(|known| known.grant != *grant);
                found.matches.extend((blocks > 0).then(|| HolderMatch { grant: grant.clone(), blocks }));
            }
        }
        found.matches.sort_by_key(|found| (Reverse(found.blocks), found.grant.holder));
        Ok(found)
    }

    /// For each node that answers, which of these blocks it has.
    pub(crate) async fn ask(&self, blocks: &[BlockHash]) -> Vec<(&NodeId, Vec<Presence>)> {
        let asking: Vec<_> = self.nodes.iter().map(|node| self.ask_one(node, blocks)).collect();
        let answers: Vec<_> = stream::iter(asking).buffered(ASKED_MAX).collect().await;
        self.nodes.iter().zip(answers).filter_map(|(node, answer)| Some((&node.id, answer?))).collect()
    }

    async fn ask_one(&self, node: &NodeSpec, blocks: &[BlockHash]) -> Option<Vec<Presence>> {
        let mut all = Vec::new();
        for some in blocks.chunks(HoldsRequest::BLOCKS_MAX) {
            let request = HoldsRequest { blocks: some.to_vec() };
            all.extend(self.client.fabric().call::<Holds>(&target(node), &request, DEADLINE).await.ok()?.blocks);
        }
        Some(all)
    }
}

fn node_of(grant: &HolderGrant) -> Option<&NodeId> {
    match &grant.key {
        HolderKey::Node { node, .. } => Some(node),
        HolderKey::Device { .. } => None,
    }
}
