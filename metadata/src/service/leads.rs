//! Chooses the nodes that another one asks how much of a span they have, since they list only landmarks.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_index::{Match, Sighting};
use weft_metadata_proto::v1::Lead;
use weft_types::{HolderId, HolderKey, Name, NodeId, Roster};

/// Most nodes to ask: 8. They are asked at once, and with more, hardly any more tokens are found.
const LEADS_MAX: usize = 8;

/// The nodes other than `asker` that may have as much as the best of `matches`, those that list the deepest block first.
/// `before`: number of blocks before the span, as the depths of `sightings` count them.
pub(super) fn leads(
    roster: &Roster,
    asker: &Name,
    matches: &[Match],
    sightings: &[Sighting],
    before: usize,
) -> Vec<Lead> {
    let peer = |holder: HolderId| match &roster.holders.get(&holder)?.key {
        HolderKey::Node { node, .. } if node.name() != asker => Some(node),
        _ => None,
    };
    let best = matches.iter().find(|found| peer(found.holder).is_some()).map_or(0, |found| found.blocks as usize);
    let mut depths = BTreeMap::<&NodeId, usize>::new();
    for sighting in sightings.iter().filter(|sighting| sighting.at_most >= best) {
        if let Some(node) = peer(sighting.holder) {
            let depth = depths.entry(node).or_default();
            *depth = sighting.depth.max(*depth);
        }
    }
    let mut nodes: Vec<_> = depths.into_iter().collect();
    // Each asker begins after its own name, so that equal nodes are asked equally often.
    nodes.sort_unstable_by_key(|(node, depth)| (Reverse(*depth), node.name() < asker, *node));
    // Many nodes have a system prompt. Without a listed block in the span, asking a few of them would be a guess.
    if let Some((_, left_out)) = nodes.get(LEADS_MAX).copied() {
        nodes.truncate(LEADS_MAX);
        nodes.retain(|(_, depth)| *depth > left_out.min(before));
    }
    let specs = nodes.into_iter().filter_map(|(node, _)| roster.nodes.get(node));
    specs.map(|spec| Lead { node: spec.id.clone(), fabric: spec.fabric, bulk: spec.bulk }).collect()
}

#[cfg(test)]
mod tests {
    use weft_types::{Generation, HolderGrant, Incarnation, NodeSpec, Tier};

    use super::*;

    /// Nodes `a` to `z`, whose disks are the holders 0 to 25.
    fn roster() -> Roster {
        let mut roster = Roster::default();
        for (number, name) in (0..).zip('a'..='z') {
            let id: NodeId = name.to_string().parse().unwrap();
            let holder = HolderId::new(number);
            let incarnation = Incarnation::new(1);
            let key = HolderKey::Node { node: id.clone(), tier: Tier::Disk };
            roster.holders.insert(holder, HolderGrant { key, holder, generation: Generation::new(1), incarnation });
            let fabric = "127.0.0.1:1".parse().unwrap();
            let capacity = BTreeMap::new();
            let spec = NodeSpec { id, incarnation, fabric, bulk: fabric, capacity, labels: BTreeMap::new() };
            roster.nodes.insert(spec.id.clone(), spec);
        }
        roster
    }

    fn seen(holder: u32, depth: usize, at_most: usize) -> Sighting {
        Sighting { holder: HolderId::new(holder), depth, at_most }
    }

    /// The names of the leads for node `c`, with ten blocks before the span.
    fn asked(matches: &[Match], sightings: &[Sighting]) -> String {
        let leads = leads(&roster(), &"c".parse().unwrap(), matches, sightings, 10);
        leads.iter().map(|lead| lead.node.to_string()).collect()
    }

    #[test]
    fn the_deepest_peers_are_asked_unless_another_is_known_to_have_more() {
        let sightings = [seen(0, 15, 9), seen(1, 30, 40), seen(2, 60, 70), seen(3, 0, 4)];
        assert_eq!(asked(&[], &sightings), "bad");
        let matches = [(2, 50), (1, 20)].map(|(holder, blocks)| Match { holder: HolderId::new(holder), blocks });
        assert_eq!(asked(&matches, &sightings), "b", "the asker's own blocks do not count");
    }

    #[test]
    fn some_of_many_equal_peers_are_asked_only_if_they_have_a_landmark_of_the_span() {
        let all = |depth| (0..26).map(|holder| seen(holder, depth, 20)).collect::<Vec<_>>();
        assert_eq!(asked(&[], &all(11)), "defghijk");
        assert_eq!(asked(&[], &all(3)), "");
        assert_eq!(asked(&[], &[all(3), vec![seen(25, 7, 20)]].concat()), "z");
    }
}
