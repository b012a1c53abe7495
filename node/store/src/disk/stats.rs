//! Counters of the disk tier. Flash wears with every byte written, so writes are counted in bytes.

use super::shortage::Shortage;

/// Counters since the tier was opened, except for the wear, which is that of the store's whole life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskStats {
    /// Blocks that were stored.
    pub stored_blocks: u64,
    /// Bytes of their data.
    pub stored_bytes: u64,
    /// All bytes written to the device: data, padding, headers, footers, rewritten blocks.
    pub written_bytes: u64,
    /// Blocks that were rewritten when their segment was reclaimed, because they were used or leased.
    pub rewritten_blocks: u64,
    /// Bytes of their data.
    pub rewritten_bytes: u64,
    /// Blocks that were evicted with their segment.
    pub evicted_blocks: u64,
    /// Blocks that were removed because their tenant was over its quota.
    pub over_quota_blocks: u64,
    /// Blocks that were read.
    pub read_blocks: u64,
    /// Bytes of their data.
    pub read_bytes: u64,
    /// Blocks that were dropped because they were damaged.
    pub corrupt_blocks: u64,
    /// Reads that missed because there was no key for the block, or it was written under another one.
    pub locked_blocks: u64,
    /// Calls to the device that failed.
    pub io_errors: u64,
    /// Of those, calls for which something had run out ([`Shortage`]): the device is not at fault.
    pub shortages: u64,
    /// Bytes written to the device over the store's life.
    pub wear_bytes: u64,
}

impl DiskStats {
    /// Adds the counters of another tier.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            stored_blocks: self.stored_blocks + other.stored_blocks,
            stored_bytes: self.stored_bytes + other.stored_bytes,
            written_bytes: self.written_bytes + other.written_bytes,
            rewritten_blocks: self.rewritten_blocks + other.rewritten_blocks,
            rewritten_bytes: self.rewritten_bytes + other.rewritten_bytes,
            evicted_blocks: self.evicted_blocks + other.evicted_blocks,
            over_quota_blocks: self.over_quota_blocks + other.over_quota_blocks,
            read_blocks: self.read_blocks + other.read_blocks,
            read_bytes: self.read_bytes + other.read_bytes,
            corrupt_blocks: self.corrupt_blocks + other.corrupt_blocks,
            locked_blocks: self.locked_blocks + other.locked_blocks,
            io_errors: self.io_errors + other.io_errors,
            shortages: self.shortages + other.shortages,
            wear_bytes: self.wear_bytes + other.wear_bytes,
        }
    }

    /// Calls that failed by a fault of the device.
    #[must_use]
    pub fn faults(&self) -> u64 {
        self.io_errors - self.shortages
    }

    /// Counts a call that failed.
    pub(super) fn count_error(&mut self, error: &std::io::Error) {
        self.io_errors += 1;
        self.shortages += u64::from(Shortage::of(error).is_some());
    }

    /// Bytes written for each byte stored; 1 would be ideal.
    #[must_use]
    pub fn write_amplification(&self) -> f64 {
        if self.stored_bytes == 0 { 1.0 } else { self.written_bytes as f64 / self.stored_bytes as f64 }
    }
}
