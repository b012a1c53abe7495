//! Replays a workload against the directory of full hosts: how much of what it reuses do nodes find?
//!
//! Each request goes to a random host, which is the worst case. That host looks for the blocks it lacks as a node does,
//! with the real leader, and then holds the whole prompt in one tier. Leads answer from the bench's own books. The
//! prompts are of any age on their disks: if these list only some of their openings, as many of the prompts have one.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;

use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_index::Report;
use weft_metadata_client::{LocateRequest, MetadataClient};
use weft_route_sim::Workload;
use weft_types::{BlockSize, HolderKey, IndexKey, NodeId, Tier};

use super::host::{DEADLINE, Host};
use crate::bench::holder::key;

/// Blocks in a node's flight.
const SPAN: usize = 512;

/// Places of keys from here on are not those of holders.
const FIRST_PLACE: usize = 1 << 20;

/// Share of the reusable tokens that is found if all of them are in this tier. Replays differ in their `number`.
pub(super) async fn share(
    hosts: &mut [Host],
    leader: SocketAddr,
    workload: &Workload,
    tier: Tier,
    number: usize,
) -> anyhow::Result<f64> {
    let each = (workload.block_tokens / BlockSize::DEFAULT.get()) as usize;
    let keys: Vec<_> = (0..workload.blocks * each).map(|block| key(FIRST_PLACE + number, block as u64)).collect();
    let numbers: HashMap<NodeId, usize> = hosts.iter().map(|host| host.name.clone()).zip(0..).collect();
    let mut random = StdRng::seed_from_u64(1);
    let mut held = vec![HashSet::new(); hosts.len()];
    let mut seen = HashSet::new();
    let mut unreported = vec![Vec::new(); hosts.len()];
    let mut reusable = 0;
    let mut found = 0;
    for request in &workload.requests {
        let me = random.random_range(0..hosts.len());
        let usable = workload.reusable(request);
        let leading = |blocks: &HashSet<_>| each * usable.iter().take_while(|block| blocks.contains(*block)).count();
        let keys_of = |block: usize| &keys[block * each..][..each];
        let wanted = leading(&seen);
        let mut here = leading(&held[me]);
        if here < wanted {
            report(hosts, tier, &mut unreported).await?;
        }
        let chain: Vec<_> = usable.iter().flat_map(|block| keys_of(*block as usize)).copied().collect();
        while here < wanted {
            let end = chain.len().min(here + SPAN);
            let before = LocateRequest::trail(chain[..here].iter().copied());
            let client = MetadataClient::new(hosts[me].client.fabric().clone(), vec![leader]);
            let located = client.locate(&LocateRequest { before, span: chain[here..end].to_vec() }, DEADLINE).await?;
            let has = |node: &NodeId| leading(&held[numbers[node]]).min(end);
            let listed = located.matches.iter().filter_map(|found| match &found.grant.key {
                HolderKey::Node { node, .. } => Some(has(node).min(here + found.blocks as usize)),
                HolderKey::Device { .. } => None,
            });
            match listed.chain(located.leads.iter().map(|lead| has(&lead.node))).max() {
                Some(reach) if reach > here => here = reach,
                _ => break,
            }
        }
        reusable += wanted;
        found += here;
        let level = hosts[me].levels.of(tier);
        if tier == Tier::Disk && random.random_bool(hosts[me].listed_openings()) {
            unreported[me].extend(chain.get(here));
        }
        for block in request.blocks.iter() {
            seen.insert(*block);
            if held[me].insert(*block) {
                unreported[me].extend(keys_of(*block as usize).iter().filter(|key| level.lists(key)));
            }
        }
    }
    Ok(found as f64 / reusable.max(1) as f64)
}

/// Has every host report the keys that it has not reported yet.
async fn report(hosts: &mut [Host], tier: Tier, unreported: &mut [Vec<IndexKey>]) -> anyhow::Result<()> {
    let report = async |(host, keys): (&mut Host, &mut Vec<IndexKey>)| {
        for some in std::mem::take(keys).chunks(Report::CHANGES_MAX) {
            host.report(tier, some).await?;
        }
        anyhow::Ok(())
    };
    try_join_all(hosts.iter_mut().zip(unreported).map(report)).await.map(drop)
}
