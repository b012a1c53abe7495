//! The disk tier as everyone but its writer uses it: look-ups, reads and removals.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{IoSlice, IoSliceMut};
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use weft_types::{BlockHash, ByteSize, Checksum, NodeId, Owner, Tier};

use super::compression::{Compression, Speeds};
use super::device::Device;
use super::format::{PAGE_BYTES, RecordHeader, Space, StoreId, pages};
use super::index::{ENTRY_BITS, FoundOnDisk, Index, NUMBERS_MAX, Record, SegmentState, Turn};
use super::pages::{PageBuffer, is_aligned};
use super::recovery::{self, Recovered};
use super::removed::Removed;
use super::shortage::Shortage;
use super::stats::DiskStats;
use super::writer::DiskWriter;
use crate::{Account, AtRestKeys, Cleared, LeasedKeys, Tenants, TierChange, Unreadable};

/// Fewest segments: one is being written, one is kept empty, and the rest can be read.
const SEGMENTS_MIN: u64 = 4;

/// Segments that a tier is divided into, unless their length is given. Each is an open file, and is evicted as a whole.
const SEGMENTS: u64 = 256;

/// Segments that a tier may grow to: 4,096, sixteen times as many as at first. A tier that is to grow further is
/// created anew, and loses its blocks, which are few compared to its new size.
const GROWN_SEGMENTS_MAX: u64 = 4096;

/// Shortest segment by default: 4 MiB, so that a few blocks fit.
const SEGMENT_BYTES_MIN: u64 = 4 << 20;

/// Longest segment by default: 16 GiB, which the next start has to read after a crash.
const SEGMENT_BYTES_MAX: u64 = 16 << 30;

/// Most pages of a segment, 64 GiB: the index has room for as many records.
const PAGES_MAX: u64 = 1 << ENTRY_BITS;

/// When a tenant is over its quota, a 64th of the quota is freed in addition to the excess.
const TRIM_SHARE: u64 = 64;

/// Memory for compressed data that is kept between reads: 32 MiB, as much as 16 threads need for blocks of 2 MiB. Beyond
/// that, each read gets new memory.
const KEPT_BUFFERS_BYTES: usize = 32 << 20;

/// Options of a disk tier.
#[derive(Clone, Debug)]
pub struct DiskOptions {
    /// Node that owns the store. A folder of another node is refused.
    pub owner: NodeId,
    /// Random id, used only when the store is created.
    pub fresh_id: StoreId,
    /// Disk space for all segments.
    pub size: ByteSize,
    /// Most records in the index, each of which takes [`INDEXED_BYTES`](super::INDEXED_BYTES). Beyond that, the oldest
    /// segments are reclaimed, as when the tier is full.
    pub blocks_max: u64,
    /// Length of a segment in a new store. Default: a 256th of the size, from 4 MiB to 16 GiB. An existing store keeps
    /// its own.
    pub segment_bytes: Option<ByteSize>,
    /// Keys to encrypt blocks with; `None` to store them unencrypted.
    pub keys: Option<Arc<AtRestKeys>>,
    /// How much may be rewritten: when a segment is reclaimed, blocks that were read since are kept as long as all
    /// rewritten bytes stay under this percentage of all stored bytes.
    pub rewrite_percent: u32,
    /// Whether new blocks are compressed.
    pub compression: Compression,
}

/// Why a disk tier cannot be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DiskError {
    /// The size is too small, or does not suit the length of a segment.
    #[error(
        "the disk tier is too {}: {size} on a drive in segments of {segment_bytes}, expected {SEGMENTS_MIN} to \
         {NUMBERS_MAX} segments of at least 64KiB",
        if .size.bytes() / u64::from(NUMBERS_MAX) >= .segment_bytes.bytes() { "large" } else { "small" }
    )]
    Size {
        /// Size of the tier, as configured.
        size: ByteSize,
        /// Length of a segment, as configured or by default.
        segment_bytes: ByteSize,
    },
    /// The folder belongs to another node.
    #[error(
        "the disk folder belongs to node '{found}', but this is node '{owner}': use another folder, or empty this one"
    )]
    Foreign {
        /// Name of that node.
        found: String,
        /// Name of this node.
        owner: NodeId,
    },
    /// The device cannot list its segments.
    #[error("cannot list the segments of the disk tier: {0}")]
    Device(#[from] std::io::Error),
}

/// Totals of a disk tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskHeld {
    /// Blocks that can be read.
    pub blocks: usize,
    /// Bytes of their data as stored.
    pub bytes: u64,
    /// Bytes that they would take more without compression.
    pub saved_bytes: u64,
    /// Segments that can be read.
    pub segments: usize,
    /// Segments that the device failed on.
    pub failed_segments: usize,
    /// Memory that the index takes, in bytes.
    pub index_bytes: usize,
}

/// A segment, as shown to operators.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SegmentHeld {
    /// Number of the segment.
    pub segment: u32,
    /// Counts up over the whole store whenever a segment is begun. The lowest is reclaimed first.
    pub generation: u64,
    /// `free`, `active`, `sealed` or `failed`.
    pub state: String,
    /// Blocks in it that can be read.
    pub blocks: u64,
    /// Bytes of their data.
    pub bytes: u64,
}

/// Blocks on disk. Read from any thread; written by its one [`DiskWriter`].
pub struct DiskTier {
    pub(super) device: Arc<dyn Device>,
    pub(super) store: StoreId,
    pub(super) owner: NodeId,
    pub(super) segment_bytes: u64,
    pub(super) rewrite_percent: u32,
    pub(super) keys: Option<Arc<AtRestKeys>>,
    pub(super) stats: Mutex<DiskStats>,
    pub(super) speeds: Speeds,
    /// See [`DiskTier::shortage`].
    pub(super) shortage: Mutex<Option<Shortage>>,
    /// Memory for compressed data, for the next reads.
    buffers: Mutex<Vec<PageBuffer>>,
    index: Mutex<Index>,
    /// Serialises calls of [`DiskTier::cut`].
    cuts: Mutex<()>,
    /// Blocks that leases pin.
    leased: Mutex<Arc<LeasedKeys>>,
    pub(super) removed: Removed,
    changed: Box<dyn Fn() + Send + Sync>,
}

/// The blocks that a tier had at one moment. It has one cut at a time.
#[derive(Debug)]
pub struct DiskCut<'a> {
    tier: &'a DiskTier,
    _alone: MutexGuard<'a, ()>,
}

impl DiskCut<'_> {
    /// Passes every block to `each`. Locks the index in steps, so that others wait for one segment at most.
    pub fn list(self, mut each: impl FnMut(BlockHash)) {
        let segments = self.tier.index.lock().segments();
        for segment in 0..segments {
            let blocks = self.tier.index.lock().list_segment(segment);
            blocks.into_iter().for_each(&mut each);
        }
        let removed = self.tier.index.lock().end_cut();
        removed.into_iter().for_each(each);
    }
}

/// The data that was read differs from what was written.
const CORRUPT: Bad = Bad::Unreadable(Unreadable::Corrupt);

/// Why a record could not be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Bad {
    /// The device failed.
    Io,
    /// The data is damaged, or there is no key for it.
    Unreadable(Unreadable),
    /// The call failed for a [`Shortage`]: the next one may succeed.
    Shortage,
    /// The block has another size than the requested one.
    OtherSize,
}

impl DiskTier {
    /// Opens the store on the device, or creates one: reads the footers of sealed segments, and the whole of unfinished
    /// ones. `changed` is called whenever there is something to report.
    ///
    /// # Errors
    /// The size does not suit a store, the store belongs to another node, or the device fails.
    pub fn open(
        device: Arc<dyn Device>,
        options: DiskOptions,
        changed: Box<dyn Fn() + Send + Sync>,
    ) -> Result<(Arc<Self>, DiskWriter), DiskError> {
        let (segment_bytes, segments) = options.check(&*device)?;
        let Recovered { store, index, generation, wear_bytes, dropped } =
            recovery::recover(&*device, &options, segment_bytes, segments)?;
        let tier = Arc::new(Self {
            device,
            store,
            owner: options.owner,
            segment_bytes,
            rewrite_percent: options.rewrite_percent,
            keys: options.keys,
            stats: Mutex::new(DiskStats { wear_bytes, ..DiskStats::default() }),
            speeds: Speeds::default(),
            shortage: Mutex::new(dropped.first().map(|_| Shortage::Index)),
            buffers: Mutex::default(),
            index: Mutex::new(index),
            cuts: Mutex::default(),
            leased: Mutex::default(),
            removed: Removed::default(),
            changed,
        });
        for segment in dropped {
            tier.removed.push_segment(segment);
        }
        // Unlocking the index notifies the reporter of the blocks that were found.
        drop(tier.index());
        let writer = DiskWriter::new(Arc::clone(&tier), generation, options.blocks_max, options.compression);
        Ok((tier, writer))
    }

    /// Whether the index lists the block. Its data is verified only when it is read.
    #[must_use]
    pub fn contains(&self, block: &BlockHash) -> bool {
        self.index.lock().find(block).is_some()
    }

    /// Whether it has a block of this [name](BlockHash::name).
    #[must_use]
    pub fn has_name(&self, name: u64) -> bool {
        self.index().has_name(name)
    }

    /// Reads a block into the first bytes of `into`, and returns the checksum made by its writer. Nothing is copied if
    /// `into` has whole, aligned pages, as slots of an arena do. A compressed block is restored into `into`.
    ///
    /// `None` is a miss: the block is not here, or it is damaged. A damaged block is dropped and counted, and the
    /// content of `into` is then arbitrary.
    pub fn read(&self, block: &BlockHash, space: &Space, into: &mut [u8]) -> Option<Checksum> {
        let found = self.index.lock().find(block)?;
        let bytes = usize::try_from(space.block_bytes()).ok()?;
        if into.len() < bytes {
            return None;
        }
        if found.compressed {
            let outcome = self.read_compressed(block, &found, |its| match its.block_bytes() == space.block_bytes() {
                true if its == space => Ok(&mut into[..bytes]),
                true => Err(CORRUPT),
                false => Err(Bad::OtherSize),
            });
            return self.finish_read(block, &found, outcome.map(|(_, checksum)| checksum));
        }
        if found.bytes as usize != bytes {
            return None;
        }
        let padded = bytes.next_multiple_of(PAGE_BYTES);
        let outcome = if padded <= into.len() && is_aligned(&into[..padded]) {
            self.read_record(block, &found, &mut into[..padded])
        } else {
            let mut staged = PageBuffer::new(padded);
            let outcome = self.read_record(block, &found, staged.bytes_mut());
            into[..bytes].copy_from_slice(&staged.bytes()[..bytes]);
            outcome
        };
        let outcome =
            outcome.and_then(|header| if header.space == *space { Ok(header.checksum) } else { Err(CORRUPT) });
        self.finish_read(block, &found, outcome)
    }

    /// Reads a record whose data is not compressed, and verifies everything except that its space is the requested one:
    /// that is up to the caller. The returned header has the checksum made by the block's writer.
    fn read_record(&self, block: &BlockHash, found: &FoundOnDisk, into: &mut [u8]) -> Result<RecordHeader, Bad> {
        let mut header = self.read_stored(block, found, into)?;
        let data = &mut into[..found.bytes as usize];
        header.checksum = header.open(self.keys.as_deref(), self.store, data).map_err(Bad::Unreadable)?;
        Ok(header)
    }

    /// Reads a record whose data is compressed, and restores the block to where `into` says, which is given its space.
    /// Returns the header, and the checksum made by the block's writer.
    fn read_compressed<'a>(
        &self,
        block: &BlockHash,
        found: &FoundOnDisk,
        into: impl FnOnce(&Space) -> Result<&'a mut [u8], Bad>,
    ) -> Result<(RecordHeader, Checksum), Bad> {
        let mut buffer = self.buffers.lock().pop().unwrap_or_else(|| PageBuffer::new(0));
        buffer.at_least(found.bytes as usize);
        let padded = (found.bytes as usize).next_multiple_of(PAGE_BYTES);
        let outcome = self.read_stored(block, found, &mut buffer.bytes_mut()[..padded]).and_then(|header| {
            let data = &mut buffer.bytes_mut()[..found.bytes as usize];
            let into = into(&header.space)?;
            let opened = header.open_timed(self.keys.as_deref(), self.store, data, into, &self.speeds.restore);
            opened.map(|checksum| (header, checksum)).map_err(Bad::Unreadable)
        });
        let mut buffers = self.buffers.lock();
        let kept: usize = buffers.iter().map(|buffer| buffer.bytes().len()).sum();
        if kept + buffer.bytes().len() <= KEPT_BUFFERS_BYTES {
            buffers.push(buffer);
        }
        outcome
    }

    /// Reads a record with its data as stored, and verifies that it is the one that was found.
    fn read_stored(&self, block: &BlockHash, found: &FoundOnDisk, into: &mut [u8]) -> Result<RecordHeader, Bad> {
        let mut page = PageBuffer::new(PAGE_BYTES);
        let offset = u64::from(found.page) * PAGE_BYTES as u64;
        let bytes = into.len();
        let mut buffers = [IoSliceMut::new(page.bytes_mut()), IoSliceMut::new(into)];
        let begun = Instant::now();
        if let Err(error) = self.device.read(found.place.segment, offset, &mut buffers) {
            self.stats.lock().count_error(&error);
            let errors = self.stats().io_errors;
            if errors.is_power_of_two() {
                tracing::warn!(%error, segment = found.place.segment, errors, "disk tier: cannot read a block");
            }
            return Err(Shortage::of(&error).map_or(Bad::Io, |_| Bad::Shortage));
        }
        self.speeds.device.add(bytes, begun.elapsed());
        let header = RecordHeader::decode(&page.pages_mut()[0], self.store).ok_or(CORRUPT)?;
        let here = header.block == *block
            && (header.segment, header.generation, header.page) == (found.place.segment, found.generation, found.page);
        let as_found =
            header.stored_bytes() == u64::from(found.bytes) && header.compressed.is_some() == found.compressed;
        if here && as_found { Ok(header) } else { Err(CORRUPT) }
    }

    /// Reads a block whatever its layout: `into` gets at least its size. Returns its header with the checksum made by the
    /// block's writer.
    pub(super) fn read_whole(
        &self,
        block: &BlockHash,
        found: &FoundOnDisk,
        bytes: Option<u64>,
        into: &mut PageBuffer,
    ) -> Result<RecordHeader, Bad> {
        if found.compressed {
            let (header, checksum) = self.read_compressed(block, found, |its| {
                let its_bytes = its.block_bytes();
                if bytes.is_some_and(|bytes| bytes != its_bytes) {
                    return Err(Bad::OtherSize);
                }
                let its_bytes = usize::try_from(its_bytes).map_err(|_| Bad::OtherSize)?;
                into.at_least(its_bytes);
                Ok(&mut into.bytes_mut()[..its_bytes])
            })?;
            return Ok(RecordHeader { checksum, ..header });
        }
        if bytes.is_some_and(|bytes| bytes != u64::from(found.bytes)) {
            return Err(Bad::OtherSize);
        }
        into.at_least(found.bytes as usize);
        let padded = (found.bytes as usize).next_multiple_of(PAGE_BYTES);
        self.read_record(block, found, &mut into.bytes_mut()[..padded])
    }

    /// Drops a block whose record cannot be used, unless its segment was begun anew during the read.
    pub(super) fn drop_bad(&self, block: &BlockHash, found: &FoundOnDisk, bad: Bad) {
        if matches!(bad, Bad::OtherSize | Bad::Shortage) {
            return;
        }
        let locked = matches!(bad, Bad::Unreadable(Unreadable::NoKey | Unreadable::OtherKey));
        self.stats.lock().locked_blocks += u64::from(locked);
        // The key may still come: after a start, the node learns of its owners a moment later.
        let is_gone = bad != Bad::Unreadable(Unreadable::NoKey) && self.index().remove_found(block, found);
        // Blocks of removed tenants are expected to become unreadable: no warning.
        if is_gone && bad == CORRUPT {
            let to_log = count(&mut self.stats.lock().corrupt_blocks);
            if let Some(dropped) = to_log {
                let segment = found.place.segment;
                let page = found.page;
                tracing::warn!(?block, segment, page, dropped, "disk tier: dropped a damaged block");
            }
        }
    }

    /// Reads a block of `bytes` whatever its contract, otherwise as [`DiskTier::read`]. For peers, who request blocks
    /// by hash alone.
    pub fn read_any(&self, block: &BlockHash, bytes: u64, into: &mut PageBuffer) -> Option<Checksum> {
        let found = self.index.lock().find(block)?;
        let outcome = self.read_whole(block, &found, Some(bytes), into);
        self.finish_read(block, &found, outcome.map(|header| header.checksum))
    }

    /// Counts a finished read, or drops the block if it failed.
    fn finish_read(&self, block: &BlockHash, found: &FoundOnDisk, outcome: Result<Checksum, Bad>) -> Option<Checksum> {
        match outcome {
            Ok(checksum) => {
                self.index.lock().used(found);
                let mut stats = self.stats.lock();
                stats.read_blocks += 1;
                stats.read_bytes += u64::from(found.bytes);
                Some(checksum)
            }
            Err(bad) => {
                self.drop_bad(block, found, bad);
                None
            }
        }
    }

    /// Replaces the set of blocks that leases pin. These are rewritten when their segment is reclaimed, as long as they
    /// fill no more than half of the tier.
    pub fn set_leased(&self, leased: Arc<LeasedKeys>) {
        *self.leased.lock() = leased;
    }

    pub(super) fn leased(&self) -> Arc<LeasedKeys> {
        Arc::clone(&self.leased.lock())
    }

    /// Bytes of each tenant's blocks, for tenants that have some.
    #[must_use]
    pub fn uses(&self, tenants: &Tenants) -> BTreeMap<Account, u64> {
        let mut uses = BTreeMap::new();
        for (owner, bytes) in self.index.lock().owned() {
            *uses.entry(tenants.account(owner)).or_insert(0) += bytes;
        }
        uses
    }

    /// Removes the oldest blocks of tenants that are over their quota, and a few more, so that not every new block
    /// needs another search. Their space is free when their segment is reclaimed. After a restart, they may be back
    /// until this is called. Returns how many were removed.
    ///
    /// `in_all`: the [uses](DiskTier::uses) of all tiers that share the quotas, this one included. Each removes the same
    /// fraction of what it has.
    pub fn trim(&self, tenants: &Tenants, in_all: &BTreeMap<Account, u64>) -> usize {
        let mut forgotten = 0;
        for (account, has) in self.uses(tenants) {
            let all = in_all.get(&account).map_or(has, |all| has.max(*all));
            let Some(quota) = tenants.quota(account, Tier::Disk).filter(|quota| all > *quota) else { continue };
            let stays = u128::from(quota - quota / TRIM_SHARE) * u128::from(has) / u128::from(all);
            let excess = has - u64::try_from(stays).unwrap_or(has);
            let mut index = self.index();
            let oldest = index.oldest_of(|owner| tenants.account(owner) == account, excess);
            forgotten += oldest.iter().filter(|block| index.remove(block)).count();
        }
        self.stats.lock().over_quota_blocks += forgotten as u64;
        forgotten
    }

    /// Removes every block for which `asked` is `true`, given its hash and its contract, except those for which `keep`
    /// is. They stay away after a restart once [`DiskWriter::write_tombstones`] has recorded them; the same goes for
    /// matching blocks that were removed earlier without a tombstone. Locks the index in steps, so that others wait for
    /// one segment at most.
    pub fn clear(
        &self,
        asked: impl Fn(&BlockHash, Checksum) -> bool,
        mut keep: impl FnMut(&BlockHash) -> bool,
    ) -> Cleared {
        let mut cleared = Cleared::default();
        let segments = self.index.lock().written();
        let tombstones = |segment: &u32| self.index.lock().tombstones(*segment);
        let buried: HashMap<BlockHash, Turn> = segments.iter().flat_map(tombstones).collect();
        for segment in segments {
            let mut index = self.index();
            for Record { block, contract, is_found, turn, .. } in index.records(segment) {
                if !asked(&block, contract) {
                    continue;
                }
                if is_found && keep(&block) {
                    cleared.kept += 1;
                    continue;
                }
                cleared.removed += u64::from(is_found && index.remove(&block));
                if buried.get(&block).is_none_or(|tombstone| *tombstone < turn) {
                    self.removed.push(block);
                }
            }
        }
        cleared
    }

    /// Removes a block. `false` if it was not here. It stays away after a restart once
    /// [`DiskWriter::write_tombstones`] has recorded that.
    pub fn remove(&self, block: &BlockHash) -> bool {
        let mut index = self.index();
        let removed = index.remove(block);
        if removed {
            self.removed.push(*block);
        }
        removed
    }

    /// Waits until all removals are recorded on disk; `false` if they are not after `within`.
    #[must_use]
    pub fn settled(&self, within: Duration) -> bool {
        self.removed.settled(within)
    }

    /// Changes since this was last called; `None` if there were too many to keep: then [`DiskTier::cut`] has to be
    /// called.
    #[must_use]
    pub fn take_changes(&self) -> Option<Vec<TierChange>> {
        self.index.lock().changes().take()
    }

    /// Passes every block to `each`, and takes the changes as [`DiskTier::take_changes`] does, both as of the moment of
    /// the call. Locks the index in steps, so that others wait for one segment at most.
    pub fn cut(&self, each: impl FnMut(BlockHash)) -> Option<Vec<TierChange>> {
        let (cut, changes) = self.begin_cut();
        cut.list(each);
        changes
    }

    /// The first half of [`DiskTier::cut`], which takes no time.
    #[must_use]
    pub fn begin_cut(&self) -> (DiskCut<'_>, Option<Vec<TierChange>>) {
        let cut = DiskCut { tier: self, _alone: self.cuts.lock() };
        let mut index = self.index.lock();
        index.begin_cut();
        (cut, index.changes().take())
    }

    /// Passes every block and its contract to `each`, oldest first, but for those that come or go meanwhile. Locks the
    /// index in steps, and not while `each` runs.
    pub fn for_each(&self, mut each: impl FnMut(&BlockHash, Checksum)) {
        let segments = self.index.lock().written();
        for segment in segments {
            let records = self.index.lock().records(segment);
            for record in records.iter().filter(|record| record.is_found) {
                each(&record.block, record.contract);
            }
        }
    }

    /// The blocks that have one of these keys, with their contracts and owners.
    #[must_use]
    pub fn among(&self, keys: &LeasedKeys) -> Vec<(BlockHash, Checksum, Owner)> {
        let mut found = Vec::new();
        let segments = if keys.is_empty() { Vec::new() } else { self.index.lock().written() };
        for segment in segments {
            let mut records = self.index.lock().records(segment);
            records.retain(|record| record.is_found && keys.contains(&record.block.index_key()));
            found.extend(records.iter().map(|record| (record.block, record.contract, record.owner)));
        }
        found
    }

    /// Whether the tier has had a block of this contract since it was opened.
    #[must_use]
    pub fn knows_contract(&self, contract: Checksum) -> bool {
        self.index.lock().knows_contract(contract)
    }

    /// Whether the tier has this block, under one of these contracts.
    #[must_use]
    pub fn is_of(&self, block: &BlockHash, contracts: &[Checksum]) -> bool {
        self.index.lock().contract_of(block).is_some_and(|contract| contracts.contains(&contract))
    }

    /// Drops the blocks of a segment from the index, as changes, and returns how many there were. For a tier that is
    /// given up: nothing is recorded on its device.
    pub fn forget_segment(&self, segment: u32) -> usize {
        let mut index = self.index();
        let records = index.records(segment);
        records.iter().filter(|record| record.is_found && index.remove(&record.block)).count()
    }

    /// Totals of the tier.
    #[must_use]
    pub fn held(&self) -> DiskHeld {
        let index = self.index.lock();
        DiskHeld {
            blocks: index.len(),
            bytes: index.bytes(),
            saved_bytes: index.saved_bytes(),
            segments: index.count(SegmentState::Sealed) + index.count(SegmentState::Active),
            failed_segments: index.count(SegmentState::Failed),
            index_bytes: index.memory_bytes(),
        }
    }

    /// Every segment that was created, oldest first.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentHeld> {
        self.index.lock().list()
    }

    /// What keeps the tier from using all of its size, as of the last time that it needed room.
    #[must_use]
    pub fn shortage(&self) -> Option<Shortage> {
        *self.shortage.lock()
    }

    /// Counters of the tier.
    #[must_use]
    pub fn stats(&self) -> DiskStats {
        *self.stats.lock()
    }

    /// Whether I/O bypasses the page cache.
    #[must_use]
    pub fn is_direct(&self) -> bool {
        self.device.is_direct()
    }

    /// Locks the index. Dropping the guard calls `changed` if the change log has grown.
    pub(super) fn index(&self) -> IndexGuard<'_> {
        IndexGuard { index: self.index.lock(), tier: self }
    }

    /// Writes pages, and counts their bytes.
    pub(super) fn write(&self, segment: u32, page: u64, from: &mut [IoSlice<'_>]) -> std::io::Result<()> {
        let bytes = from.iter().map(|buffer| buffer.len() as u64).sum::<u64>();
        let mut stats = self.stats.lock();
        stats.written_bytes += bytes;
        stats.wear_bytes += bytes;
        drop(stats);
        self.device.write(segment, page * PAGE_BYTES as u64, from)
    }

    /// Number of pages of a segment.
    pub(super) fn segment_pages(&self) -> u64 {
        pages(self.segment_bytes)
    }
}

impl fmt::Debug for DiskTier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskTier").field("device", &self.device).field("held", &self.held()).finish_non_exhaustive()
    }
}

impl DiskOptions {
    /// Length and number of the segments. An existing store keeps the length of its segments, if the configured size
    /// allows it.
    ///
    /// # Errors
    /// The size does not suit a store, the store belongs to another node, or the device fails.
    pub fn check(&self, device: &dyn Device) -> Result<(u64, u32), DiskError> {
        let Some(header) = recovery::first_header(device)? else { return self.check_new() };
        if header.node != self.owner.to_string() {
            return Err(DiskError::Foreign { found: header.node, owner: self.owner.clone() });
        }
        let segments = self.size.bytes().checked_div(header.segment_bytes).unwrap_or(0);
        match u32::try_from(segments) {
            Ok(number) if (SEGMENTS_MIN..=GROWN_SEGMENTS_MAX).contains(&segments) && suits(header.segment_bytes) => {
                Ok((header.segment_bytes, number))
            }
            _ => self.check_new(),
        }
    }

    /// Length and number of the segments of a new store.
    ///
    /// # Errors
    /// The size does not suit a store.
    pub fn check_new(&self) -> Result<(u64, u32), DiskError> {
        let size = self.size.bytes();
        let default = || (size / SEGMENTS).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX);
        let asked = self.segment_bytes.map_or_else(default, ByteSize::bytes);
        let segment_bytes = asked / PAGE_BYTES as u64 * PAGE_BYTES as u64;
        let segments = size.checked_div(segment_bytes).unwrap_or(0);
        match u32::try_from(segments) {
            Ok(number) if (SEGMENTS_MIN..=NUMBERS_MAX.into()).contains(&segments) && suits(segment_bytes) => {
                Ok((segment_bytes, number))
            }
            _ => Err(DiskError::Size { size: self.size, segment_bytes: ByteSize::from_bytes(asked) }),
        }
    }
}

/// Whether segments may have this length.
fn suits(segment_bytes: u64) -> bool {
    (16..=PAGES_MAX).contains(&pages(segment_bytes))
}

/// Counts an event, and returns the new count if it is worth a log line: for the first event, the second, the fourth
/// and so on. A damaged disk has thousands.
fn count(number: &mut u64) -> Option<u64> {
    *number += 1;
    number.is_power_of_two().then_some(*number)
}

/// The locked index.
pub(super) struct IndexGuard<'a> {
    index: MutexGuard<'a, Index>,
    tier: &'a DiskTier,
}

impl std::ops::Deref for IndexGuard<'_> {
    type Target = Index;

    fn deref(&self) -> &Index {
        &self.index
    }
}

impl std::ops::DerefMut for IndexGuard<'_> {
    fn deref_mut(&mut self) -> &mut Index {
        &mut self.index
    }
}

impl Drop for IndexGuard<'_> {
    fn drop(&mut self) {
        if self.index.changes().has_grown() {
            (self.tier.changed)();
        }
    }
}
