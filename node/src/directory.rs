//! The directory as a node uses it to find holders of blocks: an interface between fetching and metadata.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use parking_lot::Mutex;
use weft_metadata_client::{Lead, LocateRequest, MetadataClient, MetadataError};
use weft_transport::{CallError, Fabric, Target};
use weft_types::{BlockHash, HolderGrant, HolderKey, Incarnation, IndexKey, NodeId, NodeSpec, Role, Tier};

use crate::holds::{Holds, HoldsRequest, Presence};
use crate::recall::{Prepare, PrepareRequest, Prepared};

/// A peer that holds leading blocks of a prefix in its host tier, on disk, or in both.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PeerHolder {
    /// Name of the node.
    pub(crate) node: NodeId,
    /// Address from which it serves blocks.
    pub(crate) bulk: SocketAddr,
    /// Number of leading blocks that it holds.
    pub(crate) blocks: usize,
    /// Number of leading blocks that it holds in its host tier. Those after them are read from its disk.
    pub(crate) in_memory: usize,
    /// Whether a router named it. Routers do not say which tier has the blocks.
    pub(crate) is_hinted: bool,
    /// Whether it has said so itself. The directory may list less of it.
    pub(crate) was_asked: bool,
}

/// What the directory knows of a span of a prompt.
#[derive(Debug, Default)]
pub(crate) struct Located {
    /// Peers that hold leading blocks.
    pub(crate) holders: Vec<PeerHolder>,
    /// Peers that may hold more than they list.
    pub(crate) leads: Vec<Lead>,
}

impl PeerHolder {
    /// A peer that holds all of these blocks in its host tier.
    pub(crate) const fn new(node: NodeId, bulk: SocketAddr, blocks: usize) -> Self {
        Self { node, bulk, blocks, in_memory: blocks, is_hinted: false, was_asked: false }
    }

    /// A peer that holds all of these blocks according to a router.
    pub(crate) fn hinted(node: NodeId, bulk: SocketAddr, blocks: usize) -> Self {
        Self { is_hinted: true, ..Self::new(node, bulk, blocks) }
    }

    /// The slowest tier that this many leading blocks are read from.
    pub(crate) const fn tier(&self, blocks: usize) -> Tier {
        if blocks <= self.in_memory { Tier::Host } else { Tier::Disk }
    }
}

/// Finds nodes that hold leading blocks of a prefix, except this one.
pub(crate) trait Directory: fmt::Debug + Send + Sync {
    /// Peers that hold some, in no particular order.
    fn holders<'a>(
        &'a self,
        prefix: &'a [IndexKey],
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<PeerHolder>, MetadataError>>;

    /// Like [`Directory::holders`], with the peers that are worth asking.
    fn locate<'a>(
        &'a self,
        request: &'a LocateRequest,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Located, MetadataError>> {
        Box::pin(
            async move { Ok(Located { holders: self.holders(&request.span, deadline).await?, leads: Vec::new() }) },
        )
    }

    /// Asks a lead which of these blocks it has. `None`: it did not answer.
    fn ask<'a>(&'a self, _: &'a Lead, _: &'a [BlockHash], _: Duration) -> BoxFuture<'a, Option<Vec<Presence>>> {
        Box::pin(std::future::ready(None))
    }

    /// A peer that a lookup has named, to ask it.
    fn lead(&self, _: &NodeId) -> Option<Lead> {
        None
    }

    /// Tells a peer of a fetch. `None`: it did not answer.
    fn prepare<'a>(&'a self, _: &'a NodeId, _: &'a PrepareRequest, _: Duration) -> BoxFuture<'a, Option<Prepared>> {
        Box::pin(std::future::ready(None))
    }

    /// For each of these blocks, whether any peer lists it.
    fn held<'a>(
        &'a self,
        blocks: &'a [IndexKey],
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<bool>, MetadataError>> {
        let is_held = move |block| async move { Ok(!self.holders(block, deadline).await?.is_empty()) };
        Box::pin(try_join_all(blocks.chunks(1).map(is_held)))
    }
}

/// The directory of the metadata group. Addresses of nodes are cached, and fetched again when a node turns up with an
/// unknown incarnation.
#[derive(Debug)]
pub(crate) struct MetadataDirectory {
    metadata: MetadataClient,
    control: Fabric,
    me: NodeId,
    addresses: Mutex<Arc<Addresses>>,
    leads: Mutex<BTreeMap<NodeId, Lead>>,
}

type Addresses = BTreeMap<NodeId, (Incarnation, SocketAddr)>;

/// Number of leading blocks in one tier of a node.
type FoundBlocks = (NodeId, Tier, Incarnation, u32);

impl MetadataDirectory {
    /// Looks blocks up in `metadata` on behalf of the node `me`.
    pub(crate) fn new(metadata: MetadataClient, control: Fabric, me: NodeId) -> Self {
        Self { metadata, control, me, addresses: Mutex::default(), leads: Mutex::default() }
    }

    async fn read_roster(&self, deadline: Duration) -> Result<Arc<Addresses>, MetadataError> {
        let nodes = self.metadata.roster(deadline).await?.nodes;
        let lead = |spec: &NodeSpec| Lead { node: spec.id.clone(), fabric: spec.fabric, bulk: spec.bulk };
        *self.leads.lock() = nodes.iter().map(|(node, spec)| (node.clone(), lead(spec))).collect();
        let addresses = Arc::new(nodes.into_iter().map(|(node, spec)| (node, (spec.incarnation, spec.bulk))).collect());
        *self.addresses.lock() = Arc::clone(&addresses);
        Ok(addresses)
    }

    /// The peers among the holders of a lookup.
    async fn peers(
        &self,
        matches: Vec<(HolderGrant, u32)>,
        deadline: Duration,
    ) -> Result<Vec<PeerHolder>, MetadataError> {
        let found: Vec<FoundBlocks> = matches
            .into_iter()
            .filter_map(|(grant, blocks)| match grant.key {
                HolderKey::Node { node, tier: tier @ (Tier::Host | Tier::Disk) } if node != self.me => {
                    Some((node, tier, grant.incarnation, blocks))
                }
                _ => None,
            })
            .collect();
        if found.is_empty() {
            return Ok(Vec::new());
        }
        let mut addresses = Arc::clone(&self.addresses.lock());
        if found.iter().any(|(node, _, incarnation, _)| address(&addresses, node, *incarnation).is_none()) {
            addresses = self.read_roster(deadline).await?;
        }
        Ok(by_node(found, &addresses))
    }
}

/// Joins the tiers of each node, which are read together: it counts with the one that holds most.
fn by_node(found: Vec<FoundBlocks>, addresses: &Addresses) -> Vec<PeerHolder> {
    let mut peers = BTreeMap::<NodeId, PeerHolder>::new();
    for (node, tier, incarnation, blocks) in found {
        let (Some(bulk), blocks) = (address(addresses, &node, incarnation), blocks as usize) else { continue };
        let on_disk = PeerHolder { in_memory: 0, ..PeerHolder::new(node.clone(), bulk, blocks) };
        let peer = peers.entry(node).or_insert(on_disk);
        peer.blocks = peer.blocks.max(blocks);
        if tier == Tier::Host {
            peer.in_memory = blocks;
        }
    }
    peers.into_values().collect()
}

fn address(addresses: &Addresses, node: &NodeId, incarnation: Incarnation) -> Option<SocketAddr> {
    addresses.get(node).filter(|(life, _)| *life == incarnation).map(|(_, bulk)| *bulk)
}

impl Directory for MetadataDirectory {
    fn lead(&self, node: &NodeId) -> Option<Lead> {
        self.leads.lock().get(node).cloned()
    }

    fn prepare<'a>(
        &'a self,
        node: &'a NodeId,
        request: &'a PrepareRequest,
        deadline: Duration,
    ) -> BoxFuture<'a, Option<Prepared>> {
        Box::pin(async move {
            if self.lead(node).is_none() {
                self.read_roster(deadline).await.ok()?;
            }
            let target = Target { addr: self.lead(node)?.fabric, role: Role::Node, name: Some(node.name().clone()) };
            let answer = self.control.call::<Prepare>(&target, request, deadline).await;
            // It may have moved. One of an earlier release only refuses.
            if answer.as_ref().is_err_and(|error| !matches!(error, CallError::Refused { .. })) {
                self.leads.lock().remove(node);
            }
            answer.ok()
        })
    }

    fn holders<'a>(
        &'a self,
        prefix: &'a [IndexKey],
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<PeerHolder>, MetadataError>> {
        Box::pin(async move { self.peers(self.metadata.lookup(prefix, deadline).await?, deadline).await })
    }

    fn locate<'a>(
        &'a self,
        request: &'a LocateRequest,
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Located, MetadataError>> {
        Box::pin(async move {
            let found = self.metadata.locate(request, deadline).await?;
            let matches = found.matches.into_iter().map(|found| (found.grant, found.blocks)).collect();
            Ok(Located { holders: self.peers(matches, deadline).await?, leads: found.leads })
        })
    }

    fn ask<'a>(
        &'a self,
        lead: &'a Lead,
        blocks: &'a [BlockHash],
        deadline: Duration,
    ) -> BoxFuture<'a, Option<Vec<Presence>>> {
        let ask = move |blocks: &'a [BlockHash]| async move {
            let target = Target { addr: lead.fabric, role: Role::Node, name: Some(lead.node.name().clone()) };
            self.control.call::<Holds>(&target, &HoldsRequest { blocks: blocks.to_vec() }, deadline).await
        };
        let answers = try_join_all(blocks.chunks(HoldsRequest::BLOCKS_MAX).map(ask));
        Box::pin(async move {
            let all: Vec<_> = answers.await.ok()?.into_iter().flat_map(|answer| answer.blocks).collect();
            (all.len() == blocks.len()).then_some(all)
        })
    }

    fn held<'a>(
        &'a self,
        blocks: &'a [IndexKey],
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<bool>, MetadataError>> {
        let ask = move |blocks: &'a [IndexKey]| async move {
            let nowhere = self.metadata.last_copies(&self.me, blocks, deadline).await?;
            let held = (0..).take(blocks.len()).map(|at| nowhere.binary_search(&at).is_err());
            Ok::<Vec<_>, MetadataError>(held.collect())
        };
        let answers = try_join_all(blocks.chunks(MetadataClient::LAST_COPIES_MAX).map(ask));
        Box::pin(async move { Ok(answers.await?.concat()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tiers_of_a_node_count_together() {
        let [both, disk, restarted] = ["both", "disk", "restarted"].map(|name| name.parse::<NodeId>().unwrap());
        let life = Incarnation::new(1);
        let bulk = "127.0.0.1:1".parse().unwrap();
        let addresses = Addresses::from([&both, &disk, &restarted].map(|node| (node.clone(), (life, bulk))));
        let found = vec![
            (both.clone(), Tier::Host, life, 3),
            (both.clone(), Tier::Disk, life, 5),
            (disk.clone(), Tier::Disk, life, 4),
            (restarted, Tier::Host, Incarnation::new(2), 9),
        ];
        let peers = by_node(found, &addresses);
        let holds = |node, blocks, in_memory| PeerHolder { in_memory, ..PeerHolder::new(node, bulk, blocks) };
        assert_eq!(peers, [holds(both, 5, 3), holds(disk, 4, 0)]);
        assert_eq!([3, 4].map(|blocks| peers[0].tier(blocks)), [Tier::Host, Tier::Disk]);
    }
}
