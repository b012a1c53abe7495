//! A generated GPU host whose memory and disk are full. It makes up only the keys that it lists.

use std::time::Duration;

use anyhow::{Context, ensure};
use weft_index::{Change, Level, ReportAck};
use weft_metadata_client::{AllowanceRequest, Census, Levels, MetadataClient};
use weft_types::{ByteSize, HolderGrant, IndexKey, NodeId, Role, Tier};

use crate::bench::holder::{key, node, report};
use crate::bench::members::Members;

/// Blocks of 2 MiB in 1 TiB of memory.
pub(super) const HOST_BLOCKS: u64 = 1 << 19;
/// Blocks of 2 MiB in 30 TB, compressed.
pub(super) const DISK_BLOCKS: u64 = 20_600_000;
/// Changes in a report, as a node sends them.
const CHANGES: usize = 4096;
/// Longest wait for metadata.
pub(super) const DEADLINE: Duration = Duration::from_secs(120);

/// A node with host memory and a disk.
pub(super) struct Host {
    pub(super) name: NodeId,
    pub(super) client: MetadataClient,
    pub(super) levels: Levels,
    /// Number of prompts on its disk, each of which has an opening.
    prompts: u64,
    /// Number of openings that it may list.
    openings: u64,
    /// The holder of each tier, with the number of its last report.
    holders: Vec<(HolderGrant, u64)>,
}

impl Host {
    pub(super) async fn join(members: &Members, number: u64, prompt_blocks: u64) -> anyhow::Result<Self> {
        let name = format!("host-{number}");
        let client = MetadataClient::new(members.caller(Role::Node, &name)?, members.addrs());
        let mut spec = node(&name, 1)?;
        let sizes = [(Tier::Host, 1 << 40), (Tier::Disk, 30_000_000_000_000)];
        spec.capacity = sizes.map(|(tier, bytes)| (tier, ByteSize::from_bytes(bytes))).into();
        let holders = client.join(&spec, DEADLINE).await?.grants.into_iter().map(|grant| (grant, 0)).collect();
        let prompts = DISK_BLOCKS / prompt_blocks;
        Ok(Self { name: spec.id, client, levels: Levels::default(), prompts, openings: prompts, holders })
    }

    /// Share of the prompts on its disk whose openings it lists.
    pub(super) fn listed_openings(&self) -> f64 {
        self.openings as f64 / self.prompts as f64
    }

    pub(super) async fn ask_allowance(&mut self) -> anyhow::Result<()> {
        let census =
            |blocks: u64| Census { by_level: std::array::from_fn(|level| blocks >> (level + 1)), ..Census::default() };
        let [host, disk, devices] = [HOST_BLOCKS, DISK_BLOCKS, 0].map(census);
        let disk = Census { openings: self.openings, ..disk };
        let request = AllowanceRequest { node: self.name.clone(), host, disk, devices };
        let allowance = self.client.allowance(&request, DEADLINE).await?.context("the leader gives no allowance")?;
        self.levels = allowance.least;
        self.openings = self.prompts.min(allowance.openings);
        Ok(())
    }

    /// Reports the landmarks of both tiers, and the openings of the disk.
    pub(super) async fn fill(&mut self) -> anyhow::Result<()> {
        for (tier, blocks, openings) in [(Tier::Host, HOST_BLOCKS, 0), (Tier::Disk, DISK_BLOCKS, self.openings)] {
            let level = self.levels.of(tier);
            let place = self.holder(tier)?.0.holder.get() as usize;
            let landmarks = (0..blocks >> level.get()).map(|number| landmark(key(place, number), level));
            let openings = (blocks..blocks + openings).map(|number| key(place, number)).filter(|key| !level.lists(key));
            let mut keys = level.markers().chain(landmarks).chain(openings).peekable();
            while keys.peek().is_some() {
                self.report(tier, &keys.by_ref().take(CHANGES).collect::<Vec<_>>()).await?;
            }
        }
        Ok(())
    }

    /// Reports that a tier has stored these blocks.
    pub(super) async fn report(&mut self, tier: Tier, keys: &[IndexKey]) -> anyhow::Result<()> {
        let client = self.client.clone();
        let (grant, number) = self.holder(tier)?;
        *number += 1;
        let changes = keys.iter().copied().map(Change::Stored).collect();
        let acks = client.report(&[report(grant, *number, changes)], DEADLINE).await?;
        ensure!(acks == [ReportAck::Applied { number: *number }], "report {number} was answered {acks:?}");
        Ok(())
    }

    fn holder(&mut self, tier: Tier) -> anyhow::Result<&mut (HolderGrant, u64)> {
        self.holders.iter_mut().find(|(grant, _)| grant.key.tier() == tier).context("a tier without a grant")
    }
}

/// Turns a key into a landmark of a level.
fn landmark(key: IndexKey, level: Level) -> IndexKey {
    let bits = u128::from_le_bytes(*key.as_bytes());
    IndexKey::from_bytes((bits & !(u128::from(level.stride() - 1) << 112)).to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_keys_are_landmarks() {
        assert!(Level::sampled().all(|level| level.lists(&landmark(key(1, level.get().into()), level))));
    }
}
