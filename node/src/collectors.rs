//! Metrics that are collected when Prometheus asks, from the state of the node.

mod disk;
mod disputes;
mod failures;
mod limits;
mod object;

use std::sync::Arc;

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec};
use weft_store::Held;
use weft_types::{Tier, when_asked};

pub(crate) use self::disk::DiskWork;
pub(crate) use self::disputes::Disputes;
pub(crate) use self::failures::Failures;
pub(crate) use self::limits::LimitsReached;
pub(crate) use self::object::ObjectHoldings;
use crate::attached_engines::AttachedEngines;
use crate::metrics::{advance, saturating};
use crate::tenants;
use crate::tiers::Tiers;

/// Tenants with time series of their own: 64, so that a node has few series.
const TENANTS_SHOWN_MAX: usize = 64;

/// Label for all other tenants: no name has parentheses.
const OTHER_TENANTS: &str = "(others)";

when_asked! {
    /// What the node holds.
    pub(crate) struct Holdings(tiers: Tiers, engines: Arc<AttachedEngines>) {
        /// Engines that compute other KV than is stored, unless others have confirmed that they are right. The node's log and `weft status` say more.
        mismatched: IntGauge("weft_node_mismatched_engines"),
        /// Blocks held, by tier; in device memory, as engines report it.
        blocks: IntGaugeVec("weft_node_blocks"; "tier"),
        /// Bytes of blocks held, by tier; in device memory, as engines report it.
        bytes: IntGaugeVec("weft_node_bytes"; "tier"),
        /// Bytes that blocks would take more without compression, by tier: on disk, and in object storage.
        saved: IntGaugeVec("weft_node_compression_saved_bytes"; "tier"),
        /// Slots of the host tier, by state; pinned, leased and promised slots also count as complete.
        slots: IntGaugeVec("weft_node_host_slots"; "state"),
        /// Shared memory: used by arenas, or left.
        memory: IntGaugeVec("weft_node_memory_bytes"; "use"),
        /// Arenas that were given up in use, to divide the memory anew between contracts. Their engines attached again,
        /// to smaller or larger ones.
        divided: IntCounter("weft_node_divided_arenas_total"),
        /// Bytes of KV cache for which the devices of the attached engines have room. Host memory should have no less.
        device_capacity: IntGauge("weft_node_device_capacity_bytes"),
        /// Blocks that have left host memory while a device has them, and that its engine will write back.
        device_only: IntGauge("weft_node_device_only_blocks"),
        /// Such blocks that were not written back: their engine was killed, or needed the pages at once.
        lost: IntCounter("weft_node_missed_write_backs_total"),
        /// Blocks that have made room in host memory because a device or another node had them.
        dropped: IntCounter("weft_node_dropped_copies_total"),
        /// Slots of windows and states that have made room in host memory because later turns of their chat had replaced them.
        outdated: IntCounter("weft_node_dropped_outdated_blocks_total"),
        /// Blocks that this node holds for peers, in memory that its own engines do not need.
        guests: IntGauge("weft_node_guest_blocks"),
        /// Such blocks that have made room before any node had fetched them.
        evicted_guests: IntCounter("weft_node_evicted_guest_blocks_total"),
        /// Other blocks evicted from host memory to make room.
        evicted: IntCounter("weft_node_evicted_blocks_total"),
        /// Of the evicted blocks, those that were never requested since the node started. Prefetches and pushes count
        /// as requests.
        evicted_unused: IntCounter("weft_node_evicted_unused_blocks_total"),
        /// Of the evicted blocks, those whose tenant was over its quota, or over its share.
        evicted_for: IntCounterVec("weft_node_evicted_tenant_blocks_total"; "reason"),
        /// Bytes of blocks held, by tenant. Tenants without a quota, and those beyond the first 64 with one, are
        /// counted together.
        tenants: IntGaugeVec("weft_node_tenant_bytes"; "tier", "tenant"),
    }
}

impl Holdings {
    fn count(&self) {
        let mut total = Held::default();
        let mut bytes = 0;
        let mut device_capacity = 0;
        for arena in self.tiers.arenas.all() {
            let held = arena.tier().held();
            total.complete += held.complete;
            total.on_device += held.on_device;
            device_capacity += arena.tier().device_capacity() as u64 * arena.region().geometry().block_bytes;
            total.guests += held.guests;
            total.pinned += held.pinned;
            total.leased += held.leased;
            total.promised += held.promised;
            total.reserved += held.reserved;
            total.evicting += held.evicting;
            bytes += held.complete as u64 * arena.region().geometry().block_bytes;
        }
        let set = |gauge: &IntGaugeVec, label, value| gauge.with_label_values(&[label]).set(saturating(value));
        let (device_blocks, device_bytes) = self.engines.device_held();
        set(&self.blocks, Tier::Host.as_str(), total.complete as u64);
        set(&self.bytes, Tier::Host.as_str(), bytes);
        set(&self.blocks, Tier::Device.as_str(), device_blocks);
        set(&self.bytes, Tier::Device.as_str(), device_bytes);
        if let Some(disk) = &self.tiers.disk {
            let held = disk.held();
            set(&self.blocks, Tier::Disk.as_str(), held.blocks as u64);
            set(&self.bytes, Tier::Disk.as_str(), held.bytes);
            set(&self.saved, Tier::Disk.as_str(), held.saved_bytes);
        }
        if let Some(objects) = &self.tiers.objects {
            set(&self.saved, Tier::Object.as_str(), objects.held().saved_bytes);
        }
        set(&self.slots, "complete", total.complete as u64);
        set(&self.slots, "pinned", total.pinned as u64);
        set(&self.slots, "leased", total.leased as u64);
        set(&self.slots, "promised", total.promised as u64);
        set(&self.slots, "reserved", total.reserved as u64);
        set(&self.slots, "evicting", total.evicting as u64);
        let left = self.tiers.arenas.budget().left().bytes();
        let all = self.tiers.arenas.budget().total().bytes();
        set(&self.memory, "left", left);
        set(&self.memory, "arenas", all - left);
        advance(&self.divided, self.tiers.arenas.divided());
        let evicted = self.tiers.arenas.evicted();
        self.device_capacity.set(saturating(device_capacity));
        self.device_only.set(saturating(total.on_device as u64));
        advance(&self.lost, evicted.lost);
        advance(&self.dropped, evicted.spares);
        advance(&self.outdated, evicted.outdated);
        self.guests.set(saturating(total.guests as u64));
        advance(&self.evicted_guests, evicted.guests);
        advance(&self.evicted, evicted.blocks);
        advance(&self.evicted_unused, evicted.unused);
        advance(&self.evicted_for.with_label_values(&["over_quota"]), evicted.over_quota);
        advance(&self.evicted_for.with_label_values(&["over_share"]), evicted.over_share);
        self.mismatched.set(saturating(self.engines.mismatches().len() as u64));
        self.count_tenants();
    }

    fn count_tenants(&self) {
        // Drops the series of tenants that are gone.
        self.tenants.reset();
        self.tenants.with_label_values(&[Tier::Host.as_str(), OTHER_TENANTS]);
        let mut shown = 0;
        for one in tenants::uses(&self.tiers) {
            let tenant = one.tenant.filter(|_| !one.quota.is_empty() && shown < TENANTS_SHOWN_MAX);
            shown += usize::from(tenant.is_some());
            let name = tenant.as_ref().map_or(OTHER_TENANTS, |tenant| tenant.name().as_str());
            for (tier, bytes) in one.bytes {
                self.tenants.with_label_values(&[tier.as_str(), name]).add(saturating(bytes));
            }
        }
    }
}
