//! The router's view of the cluster: who is in it, and who holds which block.

mod tails;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use serde::Serialize;
use tokio::sync::watch;
use weft_events::SentPrompt;
use weft_index::Match;
use weft_metadata_client::Follower;
use weft_types::{BlockSize, EndpointId, HolderId, HolderKey, IndexKey, NodeId, PrefetchRequest, Roster, Tier};

/// Blocks that were stored more recently than this may not be listed yet: the engine saves them, its node reports them,
/// the metadata group commits the report, and the router follows.
pub const LISTED_AFTER: Duration = Duration::from_secs(2);

/// A local copy of the directory. Lookups send no messages.
pub trait Residency: Send + Sync + 'static {
    /// Leading blocks by holder, with the roster they belong to.
    fn lookup(&self, prefix: &[IndexKey]) -> (Vec<Match>, Arc<Roster>);
    /// Time since the copy was last known to be up to date; `None`: it is not a copy.
    fn age(&self) -> Option<Duration> {
        None
    }
    /// Notifies receivers whenever the roster changes.
    fn rosters(&self) -> watch::Receiver<Arc<Roster>>;
    /// Whether [`Residency::sent`] has a use for prompts.
    fn wants_prompts(&self) -> bool {
        false
    }
    /// An endpoint is about to get this prompt.
    fn sent(&self, _endpoint: &EndpointId, _prompt: &Arc<SentPrompt>) {}
}

impl Residency for Follower {
    fn lookup(&self, prefix: &[IndexKey]) -> (Vec<Match>, Arc<Roster>) {
        Follower::lookup(self, prefix)
    }

    fn age(&self) -> Option<Duration> {
        Some(self.staleness())
    }

    fn rosters(&self) -> watch::Receiver<Arc<Roster>> {
        self.roster_changes()
    }
}

/// A directory without nodes and blocks, for a router without metadata.
#[derive(Debug, Default)]
pub struct NoMetadata(watch::Sender<Arc<Roster>>);

impl Residency for NoMetadata {
    fn lookup(&self, _prefix: &[IndexKey]) -> (Vec<Match>, Arc<Roster>) {
        (Vec::new(), Arc::clone(&self.0.borrow()))
    }

    fn rosters(&self) -> watch::Receiver<Arc<Roster>> {
        self.0.subscribe()
    }
}

/// Leading tokens of one prompt, by who holds them.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Holdings {
    devices: BTreeMap<EndpointId, u32>,
    /// Leading tokens in the best tier of each node that has any, in the order of the nodes' names.
    nodes: Vec<(NodeId, u32)>,
    /// Leading tokens in each tier of the same nodes, in the same order.
    tiers: Vec<OnNode>,
    without_tail: Range<u32>,
}

/// Leading tokens of one prompt in the tiers of one node. Blocks in the object store are listed nowhere.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct OnNode {
    /// In the node's memory.
    pub host_tokens: u32,
    /// On the node's disk.
    pub disk_tokens: u32,
}

impl Holdings {
    /// Computes how many leading tokens each holder has. Of several ranks of an endpoint, or several tiers of a node,
    /// the best one counts.
    pub fn new(matches: &[Match], roster: &Roster, block_size: BlockSize) -> Self {
        let (mut devices, mut nodes): (BTreeMap<_, u32>, BTreeMap<&NodeId, OnNode>) = Default::default();
        for found in matches {
            let tokens = found.blocks.saturating_mul(block_size.get());
            match holder(roster, found.holder) {
                Some(HolderKey::Device { endpoint, .. }) => {
                    let best = devices.entry(endpoint.clone()).or_default();
                    *best = tokens.max(*best);
                }
                Some(HolderKey::Node { node, tier }) => {
                    let on_node = nodes.entry(node).or_default();
                    match tier {
                        Tier::Host => on_node.host_tokens = tokens,
                        _ => on_node.disk_tokens = tokens,
                    }
                }
                None => {}
            }
        }
        let best = |(node, tiers): (&&NodeId, &OnNode)| ((*node).clone(), tiers.host_tokens.max(tiers.disk_tokens));
        Self {
            devices,
            nodes: nodes.iter().map(best).collect(),
            tiers: nodes.into_values().collect(),
            without_tail: 0..0,
        }
    }

    /// Leading tokens in the device memory of an endpoint.
    pub fn device(&self, endpoint: &EndpointId) -> u32 {
        self.devices.get(endpoint).copied().unwrap_or(0)
    }

    /// Tokens after the last checkpoint at any node, as far as a node has their blocks. Empty for a model without tails.
    pub fn without_tail(&self) -> Range<u32> {
        self.without_tail.clone()
    }

    /// Leading tokens in the best tier of a node.
    pub fn node(&self, node: &NodeId) -> u32 {
        self.position(node).map_or(0, |at| self.nodes[at].1)
    }

    /// Leading tokens in each tier of a node.
    pub fn by_tier(&self, node: &NodeId) -> OnNode {
        self.position(node).map(|at| self.tiers[at]).unwrap_or_default()
    }

    fn position(&self, node: &NodeId) -> Option<usize> {
        self.nodes.binary_search_by(|(holder, _)| holder.cmp(node)).ok()
    }

    /// This node, followed by random others that have at least so many leading tokens. To fetch from several fills the
    /// link, and as they are random, no node serves all requests.
    pub fn with_others(&self, node: &NodeId, tokens: u32) -> Vec<NodeId> {
        let others = self.nodes.iter().filter(|(other, has)| *has >= tokens && other != node).map(|(other, _)| other);
        let some = others.sample(&mut rand::rng(), PrefetchRequest::PEERS_MAX - 1);
        std::iter::once(node).chain(some).cloned().collect()
    }

    /// Leading tokens in the best tier of each node that has any.
    pub fn nodes(&self) -> &[(NodeId, u32)] {
        &self.nodes
    }
}

/// Whether the index has a block in the device memory of an endpoint. `None`: it lists only a sample of that memory, which
/// the block is not in.
pub fn is_on_device(residency: &dyn Residency, endpoint: &EndpointId, block: IndexKey) -> Option<bool> {
    let lists = |key| {
        let (matches, roster) = residency.lookup(&[key]);
        Holdings::new(&matches, &roster, BlockSize::DEFAULT).device(endpoint) > 0
    };
    let is_listed = lists(block);
    (is_listed || !lists(weft_index::Level::SAMPLED)).then_some(is_listed)
}

fn holder(roster: &Roster, holder: HolderId) -> Option<&HolderKey> {
    roster.holders.get(&holder).map(|grant| &grant.key)
}

#[cfg(test)]
mod tests {
    use weft_types::{Generation, HolderGrant, Incarnation};

    use super::*;

    fn roster(keys: Vec<HolderKey>) -> Roster {
        let grants = keys.into_iter().zip(0..).map(|(key, number)| {
            let holder = HolderId::new(number);
            (holder, HolderGrant { key, holder, generation: Generation::new(1), incarnation: Incarnation::new(1) })
        });
        Roster { holders: grants.collect(), ..Roster::default() }
    }

    #[test]
    fn ranks_and_tiers_count_as_the_best_of_them() {
        let e1 = "e1";
        let n1 = "n1";
        let n2 = "n2";
        let n3 = "n3";
        let device = |rank| HolderKey::Device { endpoint: e1.parse().unwrap(), rank };
        let node = |name: &str, tier| HolderKey::Node { node: name.parse().unwrap(), tier };
        let keys = vec![
            device(0),
            device(1),
            node(n1, Tier::Host),
            node(n1, Tier::Disk),
            node(n2, Tier::Host),
            node(n3, Tier::Host),
        ];
        let blocks = [2, 1, 3, 5, 7, 6].into_iter().zip(0..);
        let matches: Vec<_> = blocks.map(|(blocks, number)| Match { holder: HolderId::new(number), blocks }).collect();
        let holdings = Holdings::new(&matches, &roster(keys), BlockSize::new(10).unwrap());
        assert_eq!((holdings.device(&e1.parse().unwrap()), holdings.device(&"e2".parse().unwrap())), (20, 0));
        let nodes = [(n1, 50), (n2, 70), (n3, 60)].map(|(node, tokens)| (node.parse().unwrap(), tokens));
        assert_eq!(holdings.nodes(), nodes);
        let by_tier = [n1, "n4"].map(|node| holdings.by_tier(&node.parse().unwrap()));
        assert_eq!(by_tier, [OnNode { host_tokens: 30, disk_tokens: 50 }, OnNode::default()]);
    }

    #[test]
    fn a_node_is_joined_by_others_that_have_as_much() {
        let names = ["n1", "n2", "n3", "n4", "n5"].map(|name| name.parse::<NodeId>().unwrap());
        let nodes = names.iter().cloned().zip([40, 30, 40, 50, 40]).collect();
        let holdings = Holdings { nodes, ..Holdings::default() };
        let found = holdings.with_others(&names[2], 40);
        assert_eq!((found.len(), &found[0]), (3, &names[2]));
        assert!(found[1] != found[2] && !found[1..].contains(&names[2]) && !found.contains(&names[1]), "{found:?}");
        assert_eq!(holdings.with_others(&names[3], 50), names[3..4]);
    }
}
