//! The state and the work of the disk tier.

use std::sync::Arc;

use prometheus::{Gauge, GaugeVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec};
use weft_types::when_asked;

use crate::disk::{Disk, Drive, Phase};
use crate::metrics::{advance, saturating};

when_asked! {
    /// State and work of the disk tier.
    pub(crate) struct DiskWork(disk: Arc<Disk>) {
        /// Disk space configured for the tier.
        capacity: IntGauge("weft_node_disk_capacity_bytes"),
        /// 1 for the current phase of the tier, 0 for all others. It is `aside` only if all its drives are.
        phase: IntGaugeVec("weft_node_disk_phase"; "phase"),
        /// 1 for the current phase of a drive, 0 for all others.
        drive_phase: IntGaugeVec("weft_node_drive_phase"; "drive", "phase"),
        /// Bytes of the blocks on a drive.
        drive_bytes: IntGaugeVec("weft_node_drive_bytes"; "drive"),
        /// Bytes written to a drive over the life of its store.
        drive_wear: IntGaugeVec("weft_node_drive_wear_bytes"; "drive"),
        /// How many times as long a slow drive takes as the node's others; 1 if it is not slow.
        drive_slowdown: GaugeVec("weft_node_drive_slowdown"; "drive"),
        /// Bytes that may be written to all drives in a day; 0 without a limit.
        budget: IntGauge("weft_node_disk_write_budget_bytes"),
        /// Share of a day's budget that is left. Below a half, blocks are selected; at 0, only pinned ones are written.
        balance: Gauge("weft_node_disk_write_balance"),
        /// Memory that the index of the tier takes.
        index: IntGauge("weft_node_disk_index_bytes"),
        /// Kind of I/O: 1 for direct I/O or for the page cache, while the tier is in use.
        io: IntGaugeVec("weft_node_disk_io_info"; "io"),
        /// Time that the last start took to open the disk tier.
        opening: Gauge("weft_node_disk_recovery_seconds"),
        /// Bytes written to all drives over the life of their stores, including earlier starts; 0 until they are open.
        wear: IntGauge("weft_node_disk_wear_bytes"),
        /// Segments that cannot be used because the device failed on them.
        failed_segments: IntGauge("weft_node_disk_failed_segments"),
        /// Blocks of the disk tier, by what happened to them.
        blocks: IntCounterVec("weft_node_disk_blocks_total"; "outcome"),
        /// Bytes of the disk tier: stored, written to the device for that, rewritten, read.
        bytes: IntCounterVec("weft_node_disk_bytes_total"; "outcome"),
        /// Failed calls to the device.
        errors: IntCounter("weft_node_disk_errors_total"),
    }
}

impl DiskWork {
    fn count(&self) {
        self.capacity.set(saturating(self.disk.capacity().bytes()));
        let phase = self.disk.phase();
        for each in Phase::ALL {
            self.phase.with_label_values(&[each.as_str()]).set(i64::from(each == phase));
        }
        self.budget.set(saturating(self.disk.wear.bytes_per_day().unwrap_or(0)));
        self.balance.set(self.disk.wear.budget().balance_days());
        for (drive, slowdown) in self.disk.drives().iter().zip(self.disk.slowdowns()) {
            self.drive_slowdown.with_label_values(&[drive.path().to_string_lossy()]).set(slowdown);
            self.count_drive(drive);
        }
        let direct = self.disk.tier().map(|drives| drives.each().iter().all(|tier| tier.is_direct()));
        for (io, is_used) in [("direct", direct == Some(true)), ("page_cache", direct == Some(false))] {
            self.io.with_label_values(&[io]).set(i64::from(is_used));
        }
        let held = self.disk.held();
        self.failed_segments.set(saturating(held.failed_segments as u64));
        self.index.set(saturating(held.index_bytes as u64));
        let (stats, took) = self.disk.stats().unwrap_or_default();
        if let Some(took) = took {
            self.opening.set(took.as_secs_f64());
        }
        self.wear.set(saturating(stats.wear_bytes));
        for (outcome, blocks) in [
            ("stored", stats.stored_blocks),
            ("read", stats.read_blocks),
            ("rewritten", stats.rewritten_blocks),
            ("evicted", stats.evicted_blocks),
            ("over_quota", stats.over_quota_blocks),
            ("corrupt", stats.corrupt_blocks),
            ("locked", stats.locked_blocks),
        ] {
            advance(&self.blocks.with_label_values(&[outcome]), blocks);
        }
        for (outcome, bytes) in [
            ("stored", stats.stored_bytes),
            ("written", stats.written_bytes),
            ("rewritten", stats.rewritten_bytes),
            ("read", stats.read_bytes),
        ] {
            advance(&self.bytes.with_label_values(&[outcome]), bytes);
        }
        advance(&self.errors, stats.io_errors);
    }

    fn count_drive(&self, drive: &Drive) {
        let path = &*drive.path().to_string_lossy();
        let phase = drive.phase();
        for each in Phase::ALL {
            self.drive_phase.with_label_values(&[path, each.as_str()]).set(i64::from(each == phase));
        }
        self.drive_bytes.with_label_values(&[path]).set(saturating(drive.tier().map_or(0, |tier| tier.held().bytes)));
        let (stats, _) = drive.stats().unwrap_or_default();
        self.drive_wear.with_label_values(&[path]).set(saturating(stats.wear_bytes));
    }
}
