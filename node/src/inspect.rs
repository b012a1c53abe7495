//! The state of a node in detail, for operators: where its blocks are, what is being fetched, and who owns them.

use std::sync::Arc;
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use weft_store::Arena;
use weft_store::disk::SegmentHeld;
use weft_types::{ContractId, control_message, methods};

use crate::fetch::Fetcher;
use crate::tenants::{self, TenantUse};
use crate::tiers::Tiers;

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns the state of the node's tiers, flights and tenants. For operators.
    pub Inspect = 64, "inspect": InspectRequest => InspectResponse;
}

/// Request of [`Inspect`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InspectRequest {}

/// State of a node at one moment.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InspectResponse {
    /// Tenants that have blocks here, or a quota.
    pub tenants: Vec<TenantUse>,
    /// Shared memory, with one region per contract.
    pub regions: Vec<RegionInspected>,
    /// Shared memory that belongs to no region.
    pub memory_left_bytes: u64,
    /// The disk tier.
    pub disk: Option<DiskInspected>,
    /// Groups of blocks that are being fetched.
    pub flights: Vec<FlightInspected>,
    /// The object tier, which all nodes share.
    pub object: Option<ObjectInspected>,
}

/// A shared memory region, divided into slots of equal size.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RegionInspected {
    /// Contract of its blocks.
    pub contract: ContractId,
    /// Name of the model.
    pub model: String,
    /// Bytes of a block.
    pub block_bytes: u64,
    /// Bytes of a slot: a block, rounded up to pages.
    pub slot_bytes: u64,
    /// Number of slots.
    pub slots: u32,
    /// Of those, slots whose pages are faulted in.
    pub ready: u32,
    /// Whether it uses reserved huge pages.
    pub huge_pages: bool,
    /// Blocks that can be found.
    pub complete: u64,
    /// Of those, blocks that are being read.
    pub pinned: u64,
    /// Of those, blocks that a lease keeps from eviction.
    pub leased: u64,
    /// Slots being written.
    pub reserved: u64,
    /// Slots whose block was removed, but is still being read.
    pub evicting: u64,
    /// Blocks that were evicted since the region was created.
    pub evicted: u64,
    /// Of those, blocks whose tenant was over its quota.
    pub over_quota: u64,
    /// Of those, blocks whose tenant had more than its share.
    pub over_share: u64,
}

/// The disk tier.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskInspected {
    /// `opening`, `open`, `hangs`, `aside` or `closed`.
    pub phase: String,
    /// Configured disk space.
    pub capacity_bytes: u64,
    /// Bytes written to the device over the life of the store.
    pub wear_bytes: u64,
    /// Bytes written to the device since the start, for each thousand bytes stored.
    pub written_per_thousand: u64,
    /// Segments that were created, oldest first, of one drive after another.
    pub segments: Vec<SegmentHeld>,
}

/// The object tier.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ObjectInspected {
    /// Space that all nodes together may use.
    pub capacity_bytes: u64,
    /// Space that they use.
    pub bytes: u64,
    /// Number of blocks in it.
    pub blocks: u64,
    /// Whether this node does not read it for now: it cannot be reached, or has failed.
    pub paused: bool,
}

/// Blocks that are fetched together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FlightInspected {
    /// `disk`, `object` or `peer`.
    pub source: String,
    /// Blocks that have not arrived yet.
    pub blocks: u64,
    /// Time since the flight began.
    #[serde(rename = "age_s", serialize_with = "write_age", deserialize_with = "read_age")]
    pub age: Duration,
}

control_message!(InspectRequest, InspectResponse);

/// Writes seconds in JSON.
fn write_age<S: Serializer>(age: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    match serializer.is_human_readable() {
        true => age.as_secs_f64().serialize(serializer),
        false => age.serialize(serializer),
    }
}

fn read_age<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    match deserializer.is_human_readable() {
        true => Duration::try_from_secs_f64(f64::deserialize(deserializer)?).map_err(D::Error::custom),
        false => Duration::deserialize(deserializer),
    }
}

/// Collects the state.
pub(crate) fn inspect(tiers: &Tiers, fetcher: &Fetcher) -> InspectResponse {
    let disk = tiers.disk.as_ref().map(|disk| {
        let (stats, _) = disk.stats().unwrap_or_default();
        DiskInspected {
            phase: disk.phase().as_str().to_owned(),
            capacity_bytes: disk.capacity().bytes(),
            wear_bytes: stats.wear_bytes,
            written_per_thousand: (stats.write_amplification() * 1000.0) as u64,
            segments: disk.tier().map(|tier| tier.segments()).unwrap_or_default(),
        }
    });
    InspectResponse {
        tenants: tenants::uses(tiers),
        regions: tiers.arenas.all().iter().map(region).collect(),
        memory_left_bytes: tiers.arenas.budget().left().bytes(),
        disk,
        object: object(tiers),
        flights: fetcher.flights(),
    }
}

/// The object tier, if there is one.
fn object(tiers: &Tiers) -> Option<ObjectInspected> {
    let objects = tiers.objects.as_ref()?;
    let held = objects.held();
    let capacity_bytes = objects.capacity().bytes();
    Some(ObjectInspected { capacity_bytes, bytes: held.bytes, blocks: held.blocks as u64, paused: held.paused })
}

/// State of one region.
fn region(arena: &Arc<Arena>) -> RegionInspected {
    let (held, ready) = {
        let tier = arena.tier();
        (tier.held(), tier.ready())
    };
    let geometry = arena.region().geometry();
    RegionInspected {
        contract: arena.contract().id(),
        model: arena.contract().model_key.model.clone(),
        block_bytes: geometry.block_bytes,
        slot_bytes: geometry.slot_bytes,
        slots: geometry.slots,
        ready,
        huge_pages: arena.region().is_huge(),
        complete: held.complete as u64,
        pinned: held.pinned as u64,
        leased: held.leased as u64,
        reserved: held.reserved as u64,
        evicting: held.evicting as u64,
        evicted: held.evicted,
        over_quota: held.over_quota,
        over_share: held.over_share,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json, to_value};
    use weft_types::Tier;
    use weft_types::codec::encode;

    use super::*;
    use crate::fixtures::{arenas, contract};

    #[test]
    fn messages_keep_their_bytes() {
        assert!(encode(&InspectRequest {}).is_empty());
        let acme = TenantUse {
            tenant: Some("acme".parse().unwrap()),
            weight: 100,
            bytes: [(Tier::Host, 5)].into(),
            quota: [(Tier::Disk, 6)].into(),
        };
        let response = InspectResponse {
            tenants: vec![acme],
            regions: Vec::new(),
            memory_left_bytes: 9,
            disk: None,
            object: Some(ObjectInspected { capacity_bytes: 8, bytes: 7, blocks: 1, paused: true }),
            flights: vec![FlightInspected { source: "disk".to_owned(), blocks: 2, age: Duration::from_secs(1) }],
        };
        // One tenant: its name, weight; one tier, host, and its bytes; one quota, disk, and its bytes.
        let tenants = [&[1, 1, 4][..], b"acme", &[100, 1, 1, 5, 1, 2, 6]].concat();
        // No region; memory left; no disk; one flight: source, blocks, one second; an object tier.
        let rest = [&[0, 9, 0, 1, 4][..], b"disk", &[2, 1, 0, 1, 8, 7, 1, 1]].concat();
        assert_eq!(encode(&response), [tenants, rest].concat());
    }

    #[test]
    fn json_has_contracts_as_text_and_ages_in_seconds_and_can_be_read_back() {
        let arenas = arenas(2);
        let contract = contract(4096);
        let _lease = arenas.attach(&contract, &[]).unwrap();
        let tiers = Tiers { arenas, disk: None, objects: None };
        let mut found = inspect(&tiers, &crate::fixtures::fetcher());
        found.flights.push(FlightInspected { source: "peer".to_owned(), blocks: 3, age: Duration::from_millis(1500) });
        let json = to_value(&found).unwrap();
        assert_eq!(json["regions"][0]["contract"], contract.id().to_string());
        assert_eq!(json["flights"][0], json!({ "source": "peer", "blocks": 3, "age_s": 1.5 }));
        assert_eq!(from_value::<InspectResponse>(json).unwrap(), found);
    }
}
