//! The writer of a disk tier. Blocks are appended to the active segment in batches; a full segment is sealed with a
//! footer, and the oldest one is reclaimed.
//!
//! ```text
//!   append ─► active ── full ─► sync, footer, sync ─► sealed ── oldest ─► leased and used blocks rewritten ─► free ─► active
//! ```
//!
//! # What is synced, and when
//! A segment's header is synced before its first record is written, its records before the footer, and then the footer:
//! three syncs a segment, none a batch. A loss of power costs at most the blocks of the active segment, which a cache
//! can afford; a killed process loses nothing that was appended. A rewritten block is synced before the header of the
//! segment that it came from is overwritten by the next [`DiskWriter::write_tombstones`].

mod tombstones;

use std::io::IoSlice;
use std::sync::Arc;

use hashbrown::HashSet;
use weft_types::{BlockHash, Checksum, Owner};

use super::compression::{Compression, Judge};
use super::format::{
    COMPRESSED_PARTS_MAX, FooterEntry, Life, PAGE_BYTES, PARTS_MAX, RecordHeader, SegmentHeader, Space, Trailer,
    footer_pages, pages,
};
use super::index::{FoundOnDisk, SegmentState};
use super::pages::{PageBuffer, is_aligned};
use super::shortage::Shortage;
use super::tier::DiskTier;
use crate::{AtRestKeys, LeasedKeys};

/// Bytes of one write: 16 MiB, many times what any device needs to run at full speed, and short enough to wait for.
const WRITE_BYTES_MAX: u64 = 16 << 20;

/// Blocks of one write: 256. Each takes two buffers, so that is half of what one call accepts.
const WRITE_BLOCKS_MAX: usize = 256;

/// Bytes of blocks that are compressed before they are written: 4 MiB, so that little memory is needed. Devices run at
/// full speed with writes of this length, too.
const COMPRESSED_AT_ONCE: u64 = 4 << 20;

/// A block to be written.
#[derive(Clone, Copy, Debug)]
pub struct DiskBlock<'a> {
    /// Hash of the block.
    pub block: BlockHash,
    /// Owner of the block.
    pub owner: Owner,
    /// Checksum of its bytes, made by its writer.
    pub checksum: Checksum,
    /// Contract and layout of the block.
    pub space: &'a Space,
    /// Its bytes, maybe followed by others. Whole, aligned pages are written without a copy.
    pub bytes: &'a [u8],
}

/// Outcome of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Appended {
    /// Blocks that were written.
    pub stored: usize,
    /// Blocks that were on disk already.
    pub present: usize,
    /// Blocks that fit into no segment, have too many parts, or come with fewer bytes than they declare. With
    /// encryption, also those whose owner has no key yet.
    pub refused: usize,
}

/// The device failed. Blocks of the batch that were written before that are on disk; the rest is not. The next call
/// continues with another segment.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} of the disk tier: {source}")]
pub struct WriteError {
    /// What was attempted.
    pub operation: &'static str,
    /// Error of the device.
    #[source]
    pub source: std::io::Error,
}

/// Appends blocks to a disk tier. Each tier has one writer.
#[derive(Debug)]
pub struct DiskWriter {
    tier: Arc<DiskTier>,
    /// For the next segment.
    generation: u64,
    active: Option<Active>,
    headers: PageBuffer,
    staged: PageBuffer,
    judge: Judge,
    /// Memory for the compressed blocks of a batch.
    compressed: Vec<u8>,
    /// Creating a segment failed the last time: the tier makes do with those that it has, and tries again whenever it
    /// begins one.
    no_more_segments: bool,
    /// See [`super::DiskOptions::blocks_max`].
    pub(super) blocks_max: u64,
}

#[derive(Clone, Copy, Debug)]
struct Active {
    segment: u32,
    generation: u64,
    /// First page that is not written yet.
    page: u64,
    /// Number of records written so far.
    records: u32,
}

/// A block as it is written.
#[derive(Clone, Copy, Debug)]
struct Outgoing<'a> {
    block: DiskBlock<'a>,
    /// Its data if it is compressed.
    compressed: Option<&'a [u8]>,
}

impl<'a> Outgoing<'a> {
    fn as_it_is(block: DiskBlock<'a>) -> Self {
        Self { block, compressed: None }
    }

    /// Bytes of its data.
    fn bytes(&self) -> usize {
        let whole = || usize::try_from(self.block.space.block_bytes()).expect("it is in memory");
        self.compressed.map_or_else(whole, <[u8]>::len)
    }

    /// Its data, maybe followed by other bytes.
    fn data(&self) -> &'a [u8] {
        self.compressed.unwrap_or(self.block.bytes)
    }

    /// Bytes of the pages that its data takes.
    fn padded(&self) -> usize {
        self.bytes().next_multiple_of(PAGE_BYTES)
    }

    fn record_pages(&self) -> u64 {
        1 + pages(self.bytes() as u64)
    }

    /// Its pages, if they can be written in place: they are aligned, and not to be encrypted.
    fn in_place(&self, encrypted: bool) -> Option<&'a [u8]> {
        self.data().get(..self.padded()).filter(|bytes| !encrypted && is_aligned(bytes))
    }
}

impl DiskWriter {
    pub(super) fn new(tier: Arc<DiskTier>, generation: u64, blocks_max: u64, compression: Compression) -> Self {
        Self {
            tier,
            generation,
            active: None,
            headers: PageBuffer::new(0),
            staged: PageBuffer::new(0),
            judge: Judge::new(compression),
            compressed: Vec::new(),
            no_more_segments: false,
            blocks_max,
        }
    }

    /// The tier that it writes to.
    #[must_use]
    pub fn tier(&self) -> &Arc<DiskTier> {
        &self.tier
    }

    /// Changes whether blocks are compressed from now on.
    pub fn set_compression(&mut self, compression: Compression) {
        self.judge.set_rule(compression);
    }

    /// Number of the next segment, for [`DiskWriter::has_room`].
    #[must_use]
    pub fn next_segment(&self) -> u64 {
        self.generation
    }

    /// Whether so many bytes of blocks can be written without evicting what was written since [`DiskWriter::next_segment`]
    /// returned `since`.
    #[must_use]
    pub fn has_room(&self, since: u64, bytes: u64) -> bool {
        let index = self.tier.index();
        let missing = if self.no_more_segments { index.count(SegmentState::Absent) } else { 0 };
        let usable = u64::from(index.segments()).saturating_sub((missing + index.count(SegmentState::Failed)) as u64);
        // Blocks of more than a third of a segment leave up to a third of it empty.
        let needed = (bytes + bytes / 2).div_ceil(self.tier.segment_bytes);
        // One more was active before, and one is always kept empty.
        self.generation - since + needed + 2 <= usable
    }

    /// Whether so many bytes of blocks can be written without evicting any.
    #[must_use]
    pub fn has_unused_room(&self, bytes: u64) -> bool {
        let is_short = self.tier.shortage().is_some();
        let index = self.tier.index();
        if is_short && index.len() > 0 {
            return false;
        }
        let unused = index.unused() as u64;
        // As above. One is always kept empty.
        (bytes + bytes / 2).div_ceil(self.tier.segment_bytes) < unused
    }

    /// Writes blocks, in as few writes as possible. They can be read when this returns.
    ///
    /// # Errors
    /// The device failed.
    pub fn append(&mut self, blocks: &[DiskBlock<'_>]) -> Result<Appended, WriteError> {
        let mut done = Appended::default();
        let mut new = Vec::with_capacity(blocks.len());
        let mut seen = HashSet::with_capacity(blocks.len());
        for block in blocks {
            let has_key = self.tier.keys.as_ref().is_none_or(|keys| keys.has_key(block.owner));
            if !has_key || !self.fits_at_all(block) {
                done.refused += 1;
            } else if self.tier.contains(&block.block) || !seen.insert(block.block) {
                done.present += 1;
            } else {
                new.push(*block);
            }
        }
        let mut rest = &new[..];
        while !rest.is_empty() {
            let bytes = if self.judge.compresses() { COMPRESSED_AT_ONCE } else { WRITE_BYTES_MAX };
            let (now, later) = rest.split_at(at_once(rest, bytes));
            self.compressing(now, |writer, blocks| writer.append_new(blocks))?;
            done.stored += now.len();
            rest = later;
        }
        Ok(done)
    }

    /// Compresses blocks, where that pays, and passes them on.
    fn compressing<T>(&mut self, blocks: &[DiskBlock<'_>], then: impl FnOnce(&mut Self, &[Outgoing<'_>]) -> T) -> T {
        // Taken, since writing may reclaim a segment, and compress its blocks again.
        let mut compressed = std::mem::take(&mut self.compressed);
        compressed.clear();
        let mut ends = Vec::with_capacity(blocks.len());
        for block in blocks {
            let bytes = usize::try_from(block.space.block_bytes()).ok().and_then(|bytes| block.bytes.get(..bytes));
            let bytes = bytes.filter(|_| block.space.parts.len() <= COMPRESSED_PARTS_MAX);
            let is_smaller = bytes.is_some_and(|bytes| self.judge.compress(bytes, &self.tier.speeds, &mut compressed));
            ends.push(is_smaller.then_some(compressed.len()));
        }
        let mut begin = 0;
        let mut outgoing = Vec::with_capacity(blocks.len());
        for (block, end) in blocks.iter().zip(ends) {
            let data = end.map(|end| &compressed[std::mem::replace(&mut begin, end)..end]);
            outgoing.push(Outgoing { block: *block, compressed: data });
        }
        let done = then(self, &outgoing);
        self.compressed = compressed;
        done
    }

    fn append_new(&mut self, blocks: &[Outgoing<'_>]) -> Result<(), WriteError> {
        let mut rest = blocks;
        let mut has_tried = false;
        while !rest.is_empty() {
            if self.fitting(rest) == 0 {
                self.roll()?;
            }
            let mut count = self.fitting(rest);
            // Making room may rewrite blocks, and leave no space: then it is not tried again before something is written.
            if !std::mem::replace(&mut has_tried, true) {
                self.make_room_in_index(count)?;
                count = self.fitting(rest);
            }
            if count == 0 {
                continue;
            }
            has_tried = false;
            let (now, later) = rest.split_at(count);
            self.write(now, None)?;
            let mut stats = self.tier.stats.lock();
            stats.stored_blocks += count as u64;
            stats.stored_bytes += now.iter().map(|block| block.bytes() as u64).sum::<u64>();
            rest = later;
        }
        Ok(())
    }

    /// Makes everything appended so far survive a loss of power.
    ///
    /// # Errors
    /// The device failed: it is unknown which blocks of the active segment are durable, and each is verified when it is
    /// read.
    pub fn sync(&mut self) -> Result<(), WriteError> {
        let Some(active) = self.active else { return Ok(()) };
        self.tier.device.sync(active.segment).map_err(|source| self.failed("sync a segment", source))
    }

    /// Seals the active segment with a footer, so that the next start need not read all of it.
    ///
    /// # Errors
    /// The device failed: the next start reads the whole segment.
    pub fn seal(&mut self) -> Result<(), WriteError> {
        let Some(active) = self.active.take() else { return Ok(()) };
        self.tier.index().set_state(active.segment, SegmentState::Sealed);
        // The footer must not list records that are not durable yet.
        self.tier.device.sync(active.segment).map_err(|source| self.failed("sync a segment", source))?;
        let entries = self.tier.index().footer(active.segment);
        let life = Life { segment: active.segment, generation: active.generation };
        let footer = footer(&self.tier, life, &entries);
        let page = self.tier.segment_pages() - pages(footer.bytes().len() as u64);
        let written = self.tier.write(active.segment, page, &mut [IoSlice::new(footer.bytes())]);
        written.map_err(|source| self.failed("write a footer", source))?;
        self.tier.device.sync(active.segment).map_err(|source| self.failed("sync a footer", source))
    }

    fn failed(&self, operation: &'static str, source: std::io::Error) -> WriteError {
        self.tier.stats.lock().count_error(&source);
        WriteError { operation, source }
    }

    fn fits_at_all(&self, block: &DiskBlock<'_>) -> bool {
        let bytes = block.space.block_bytes();
        // Segment header, record and footer. At most half of a segment, so that used blocks can be rewritten.
        let pages = 1 + 1 + pages(bytes) + footer_pages(1);
        let whole = block.bytes.len() as u64 >= bytes && bytes > 0;
        whole
            && u32::try_from(bytes).is_ok()
            && block.space.parts.len() <= PARTS_MAX
            && 2 * pages <= self.tier.segment_pages()
    }

    /// How many of the blocks, from the first, fit into one write to the active segment.
    fn fitting(&self, blocks: &[Outgoing<'_>]) -> usize {
        let Some(active) = self.active else { return 0 };
        let mut page = active.page;
        let mut records = u64::from(active.records);
        let start = page;
        let fits = |block: &&Outgoing<'_>| {
            page += block.record_pages();
            records += 1;
            let first = records == u64::from(active.records) + 1;
            page + footer_pages(records) <= self.tier.segment_pages()
                && (first || (page - start) * PAGE_BYTES as u64 <= WRITE_BYTES_MAX)
        };
        blocks.iter().take(WRITE_BLOCKS_MAX).take_while(fits).count()
    }

    /// Writes blocks, which have to fit, in one go. `again` is where a block that is rewritten was found: the new
    /// record counts only if the old one still does. On failure, the segment ends where it is.
    fn write(&mut self, blocks: &[Outgoing<'_>], again: Option<&FoundOnDisk>) -> Result<(), WriteError> {
        let Some(active) = self.active else { return Ok(()) };
        self.headers.at_least(blocks.len() * PAGE_BYTES);
        let keys = self.tier.keys.as_deref();
        stage(&mut self.staged, blocks, keys.is_some());
        let mut staged = self.staged.bytes_mut();
        let mut page = active.page;
        let mut entries = Vec::with_capacity(blocks.len());
        for ((outgoing, header), sequence) in blocks.iter().zip(self.headers.pages_mut()).zip(active.records..) {
            let block = &outgoing.block;
            // A segment has at most 2^24 pages, and a block fewer than 2^32 bytes: both were checked.
            let at = u32::try_from(page).unwrap_or(u32::MAX);
            let mut record = RecordHeader {
                segment: active.segment,
                generation: active.generation,
                sequence,
                page: at,
                block: block.block,
                checksum: block.checksum,
                space: block.space.clone(),
                owner: block.owner,
                compressed: None,
                envelope: None,
            };
            if let Some(data) = outgoing.compressed {
                record.set_compressed(data);
            }
            // A tombstone has no data to encrypt.
            if let Some(keys) = keys.filter(|_| !block.bytes.is_empty()) {
                let data = staged.split_off_mut(..outgoing.padded()).unwrap_or_default();
                record.encrypt(keys, self.tier.store, &mut data[..outgoing.bytes()]);
            }
            record.encode(self.tier.store, header);
            entries.push(FooterEntry {
                block: block.block,
                page: at,
                bytes: u32::try_from(outgoing.bytes()).unwrap_or(u32::MAX),
                block_bytes: u32::try_from(block.space.block_bytes()).unwrap_or(u32::MAX),
                contract: block.space.contract,
                owner: block.owner,
            });
            page += outgoing.record_pages();
        }
        let mut staged = self.staged.bytes();
        let mut buffers = Vec::with_capacity(2 * blocks.len());
        for (header, block) in self.headers.bytes().as_chunks::<PAGE_BYTES>().0.iter().zip(blocks) {
            let data = match block.in_place(keys.is_some()) {
                Some(bytes) => bytes,
                None => staged.split_off(..block.padded()).unwrap_or_default(),
            };
            buffers.extend([header, data].into_iter().filter(|bytes| !bytes.is_empty()).map(IoSlice::new));
        }
        if let Err(source) = self.tier.write(active.segment, active.page, &mut buffers) {
            let error = self.failed("write blocks", source);
            if let Err(error) = self.seal() {
                tracing::warn!(%error, "cannot write a segment's footer: the next start has to read the whole segment");
            }
            return Err(error);
        }
        let records = active.records + u32::try_from(blocks.len()).unwrap_or(u32::MAX);
        self.active = Some(Active { page, records, ..active });
        let mut index = self.tier.index();
        if again.is_none_or(|found| index.is_current(found)) {
            for entry in entries {
                index.insert(active.segment, entry);
            }
        } else {
            // The block was removed meanwhile. Without a tombstone, the next start would find this record.
            for entry in &entries {
                self.tier.removed.push(entry.block);
            }
        }
        Ok(())
    }

    /// Seals the active segment and begins another; then reclaims the oldest one, if none is free for the next time.
    fn roll(&mut self) -> Result<(), WriteError> {
        if let Err(error) = self.seal() {
            tracing::warn!(%error, "cannot write a segment's footer: the next start has to read the whole segment");
        }
        let segment = self.free_segment()?;
        let generation = self.generation;
        self.generation += 1;
        let header = SegmentHeader {
            store: self.tier.store,
            segment,
            generation,
            segment_bytes: self.tier.segment_bytes,
            wear_bytes: self.tier.stats().wear_bytes,
            node: self.tier.owner.to_string(),
            master: self.tier.keys.as_deref().map_or([0; 8], AtRestKeys::name),
        };
        let mut page = PageBuffer::new(PAGE_BYTES);
        page.bytes_mut().copy_from_slice(&header.encode());
        let begun = self.tier.write(segment, 0, &mut [IoSlice::new(page.bytes())]);
        if let Err(source) = begun.and_then(|()| self.tier.device.sync(segment)) {
            let state = Shortage::of(&source).map_or(SegmentState::Failed, |_| SegmentState::Free);
            self.tier.index().set_state(segment, state);
            return Err(self.failed("begin a segment", source));
        }
        self.tier.index().set(segment, SegmentState::Active, generation);
        self.active = Some(Active { segment, generation, page: 1, records: 0 });
        self.judge.begin_segment();
        let full = self.no_more_segments || self.tier.index().next_absent().is_none();
        if full && self.tier.index().first(SegmentState::Free).is_none() {
            if !self.no_more_segments {
                // It is as large as it should be.
                self.tier.shortage.lock().take();
            }
            self.reclaim();
        }
        Ok(())
    }

    /// Reclaims the oldest segments until the index has room for so many more records, or only has those that were
    /// rewritten for that.
    fn make_room_in_index(&mut self, records: usize) -> Result<(), WriteError> {
        let is_full = |writer: &Self| writer.tier.index().entries() + records as u64 > writer.blocks_max;
        if !is_full(self) {
            return Ok(());
        }
        if self.tier.shortage.lock().replace(Shortage::Index).is_none() {
            tracing::warn!(
                blocks_max = self.blocks_max,
                "disk tier: the index is full before the disk is, so the oldest blocks make room: raise disk.index_memory"
            );
        }
        while is_full(self) && self.reclaim() {}
        // The active segment alone fills it.
        if is_full(self) && self.active.is_some_and(|active| active.records > 0) {
            self.roll()?;
            self.reclaim();
        }
        Ok(())
    }

    fn free_segment(&mut self) -> Result<u32, WriteError> {
        let (free, absent) = {
            let index = self.tier.index();
            (index.first(SegmentState::Free), index.next_absent())
        };
        if let Some(segment) = free.filter(|_| !self.no_more_segments) {
            return Ok(segment);
        }
        let oldest = self.victim(&self.tier.leased());
        if let Some(segment) = absent {
            match self.grow(segment) {
                Ok(()) => return Ok(segment),
                // There is no other segment either: the next write tries again.
                Err(source) if free.or(oldest).is_none() => return Err(self.failed("make a segment", source)),
                Err(_) if self.no_more_segments => {}
                Err(source) => {
                    let error = self.failed("make another segment", source);
                    tracing::warn!(%error, "the disk tier cannot grow for now, so the oldest blocks make room");
                    self.no_more_segments = true;
                }
            }
        }
        if let Some(segment) = free {
            return Ok(segment);
        }
        let nothing = || WriteError { operation: "find a segment", source: std::io::Error::other("all have failed") };
        let oldest = oldest.ok_or_else(nothing)?;
        self.free(oldest);
        Ok(oldest)
    }

    /// Creates a segment, and records what that lacks.
    fn grow(&mut self, segment: u32) -> std::io::Result<()> {
        let created = self.tier.device.create(segment, self.tier.segment_bytes);
        *self.tier.shortage.lock() = created.as_ref().err().and_then(Shortage::of);
        self.no_more_segments &= created.is_err();
        created
    }

    /// The segment to reclaim next: the oldest, except for those that leased blocks fill by more than half. If that
    /// goes for all segments, the oldest.
    fn victim(&self, leased: &LeasedKeys) -> Option<u32> {
        let sealed = self.tier.index().sealed();
        let half = self.tier.segment_pages() / 2;
        let spare = |segment: &&u32| leased.is_empty() || self.tier.index().leased_pages(**segment, leased) <= half;
        sealed.iter().find(spare).or(sealed.first()).copied()
    }

    /// Reclaims a segment. Its leased blocks are rewritten, and those that were read, as far as `rewrite_percent`
    /// allows; both together take at most half a segment, so that space is gained in the end. `false` if there is no
    /// segment to reclaim.
    fn reclaim(&mut self) -> bool {
        let leased = self.tier.leased();
        let Some(victim) = self.victim(&leased) else { return false };
        let worth = self.tier.index().worth_keeping(victim, &leased);
        let stats = self.tier.stats();
        let share = stats.stored_bytes / 100 * u64::from(self.tier.rewrite_percent);
        let mut budget = share.saturating_sub(stats.rewritten_bytes);
        let mut room = self.tier.segment_pages() / 2;
        for (block, found, is_leased) in worth {
            let bytes = u64::from(found.bytes);
            let Some(left) = room.checked_sub(1 + pages(bytes)) else { break };
            room = left;
            if !is_leased {
                let Some(left) = budget.checked_sub(bytes) else { break };
                budget = left;
            }
            if let Err(error) = self.write_again(&block, &found) {
                tracing::warn!(%error, "cannot keep frequently used blocks of a segment that is being overwritten");
                break;
            }
        }
        self.free(victim);
        true
    }

    fn write_again(&mut self, block: &BlockHash, found: &FoundOnDisk) -> Result<(), WriteError> {
        let mut data = PageBuffer::new(0);
        let header = match self.tier.read_whole(block, found, None, &mut data) {
            Ok(header) => header,
            Err(bad) => {
                self.tier.drop_bad(block, found, bad);
                return Ok(());
            }
        };
        let RecordHeader { checksum, space, owner, .. } = &header;
        let again = [DiskBlock { block: *block, owner: *owner, checksum: *checksum, space, bytes: data.bytes() }];
        self.compressing(&again, |writer, again| {
            if writer.fitting(again) == 1 && writer.tier.index().is_current(found) {
                writer.write(again, Some(found))?;
                let mut stats = writer.tier.stats.lock();
                stats.rewritten_blocks += 1;
                stats.rewritten_bytes += again.iter().map(|block| block.bytes() as u64).sum::<u64>();
            }
            Ok(())
        })
    }

    fn free(&self, segment: u32) {
        let mut index = self.tier.index();
        if index.is_outlived(segment) {
            let tombstones = index.footer(segment).into_iter().filter(FooterEntry::is_tombstone);
            for entry in tombstones {
                self.tier.removed.push(entry.block);
            }
        }
        let gone = index.empty(segment);
        index.set_state(segment, SegmentState::Free);
        // Blocks that are removed from now on are not found here and get no tombstone: the segment itself has to be
        // scrubbed.
        self.tier.removed.push_segment(segment);
        self.tier.stats.lock().evicted_blocks += gone as u64;
    }
}

/// Encodes a footer.
pub(super) fn footer(tier: &DiskTier, life: Life, entries: &[FooterEntry]) -> PageBuffer {
    let bytes = footer_pages(entries.len() as u64) * PAGE_BYTES as u64;
    let mut footer = PageBuffer::new(usize::try_from(bytes).expect("it fits into a segment"));
    Trailer::encode(tier.store, life, entries, footer.bytes_mut());
    footer
}

/// How many of the blocks, from the first, have so many bytes. At least one.
fn at_once(blocks: &[DiskBlock<'_>], bytes: u64) -> usize {
    let mut taken = 0;
    let fits = |block: &&DiskBlock<'_>| {
        taken += block.space.block_bytes();
        taken <= bytes
    };
    blocks.iter().take(WRITE_BLOCKS_MAX).take_while(fits).count().max(1)
}

/// Copies the blocks that cannot be written in place to aligned pages, one after the other.
fn stage(staged: &mut PageBuffer, blocks: &[Outgoing<'_>], encrypted: bool) {
    let others = || blocks.iter().filter(|block| block.in_place(encrypted).is_none());
    staged.at_least(others().map(Outgoing::padded).sum());
    let mut into = staged.bytes_mut();
    for block in others() {
        let Some(pages) = into.split_off_mut(..block.padded()) else { return };
        pages[..block.bytes()].copy_from_slice(&block.data()[..block.bytes()]);
        pages[block.bytes()..].fill(0);
    }
}
