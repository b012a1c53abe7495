//! Recovery: builds the index from what is on the device at a start.
//!
//! Of a sealed segment, only the footer is read, which lists its records. One that was not sealed (the process was
//! killed, or the power failed) is read record by record, and the data of every block is verified. Damage at its end is
//! cut off, and damage before other records is skipped. Whatever cannot be read counts as empty space: no damage keeps
//! a cache from starting.

use std::io::{self, IoSlice, IoSliceMut};

use weft_types::Checksum;

use super::device::Device;
use super::format::{
    FooterEntry, Life, PAGE_BYTES, Page, RecordHeader, SegmentHeader, StoreId, Trailer, alias, footer_pages, pages,
};
use super::index::{Index, NUMBERS_MAX, SegmentState};
use super::pages::PageBuffer;
use super::tier::{DiskError, DiskOptions};
use crate::AtRestKeys;

/// Segments between two progress messages in the log.
const PROGRESS: usize = 64;

/// Bytes between two progress messages while a whole segment is read: 1 GiB, seconds on slow flash.
const PROGRESS_BYTES: u64 = 1 << 30;

/// Bytes that are read together with a trailer: enough for the table of a segment of 219 blocks. A longer one costs
/// another read.
const FOOTER_BYTES: u64 = 16 << 10;

/// How far to search for the next record after damage: 64 MiB, several times the longest write.
const GAP_BYTES_MAX: u64 = 64 << 20;

/// Bytes read at once during this search.
const LOOK_BYTES: u64 = 1 << 20;

/// Result of a recovery.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) store: StoreId,
    pub(super) index: Index,
    /// For the next segment.
    pub(super) generation: u64,
    pub(super) wear_bytes: u64,
    /// The oldest segments, for whose blocks the index has no room. They count as reclaimed.
    pub(super) dropped: Vec<u32>,
}

/// Counts for the log.
#[derive(Default)]
struct Tally {
    read_whole: usize,
    damaged_blocks: u64,
    empty_segments: usize,
}

/// The first segment header that can be read: it has the owner of the store and the length of its segments. `None` if
/// there is none.
pub(super) fn first_header(device: &dyn Device) -> io::Result<Option<SegmentHeader>> {
    let mut numbers = device.segments()?;
    numbers.sort_unstable();
    let whole = |header: &SegmentHeader| device.bytes(header.segment).is_ok_and(|bytes| bytes == header.segment_bytes);
    Ok(numbers.into_iter().filter_map(|number| read_header(device, number)).find(whole))
}

/// Builds the index from all segments.
pub(super) fn recover(
    device: &dyn Device,
    options: &DiskOptions,
    segment_bytes: u64,
    segments: u32,
) -> Result<Recovered, DiskError> {
    let master = options.keys.as_deref().map_or([0; 8], AtRestKeys::name);
    let (headers, free, wear_bytes) = keep(device, segment_bytes, segments, master)?;
    let all = || headers.iter().map(|header| header.segment).chain(free.iter().copied());
    let mut index = Index::new(segments, all().max().map_or(0, |last| last + 1));
    for number in all() {
        index.set_state(number, SegmentState::Free);
    }
    let store = headers.first().map_or(options.fresh_id, |header| header.store);
    let (dropped, records) = beyond(device, &headers, options.blocks_max);
    let (dropped, headers) = headers.split_at(dropped);
    if !dropped.is_empty() {
        tracing::warn!(
            segments = dropped.len(),
            blocks_max = options.blocks_max,
            "disk tier: dropping the oldest segments, for whose blocks the index has no room (disk.index_memory)"
        );
    }
    index.expect(to_len(records));
    let dropped = dropped.iter().map(|header| header.segment).collect();
    let mut recovered = Recovered { store, index, generation: 1, wear_bytes, dropped };
    let mut tally = Tally { empty_segments: free.len(), ..Tally::default() };
    for (done, header) in headers.iter().enumerate() {
        if done > 0 && done % PROGRESS == 0 {
            tracing::info!(
                segments = done,
                of = headers.len(),
                blocks = recovered.index.len(),
                "reading the disk tier"
            );
        }
        recovered.segment(device, header, &mut tally);
    }
    tracing::info!(
        segments = headers.len(),
        blocks = recovered.index.len(),
        bytes = recovered.index.bytes(),
        read_whole = tally.read_whole,
        damaged_blocks = tally.damaged_blocks,
        empty_segments = tally.empty_segments,
        "read the disk tier",
    );
    Ok(recovered)
}

/// How many of the oldest segments the index has no room for, and how many records the footers of the others list. The
/// newest is always kept.
fn beyond(device: &dyn Device, headers: &[SegmentHeader], blocks_max: u64) -> (usize, u64) {
    let mut page = PageBuffer::new(PAGE_BYTES);
    let mut records = 0;
    for (at, header) in headers.iter().enumerate().rev() {
        let last = read(device, header.segment, header.segment_bytes - PAGE_BYTES as u64, page.bytes_mut());
        let trailer = last.ok().and_then(|()| trailer_of(header, &page.pages_mut()[0]));
        let more = trailer.map_or(0, |trailer| u64::from(trailer.entries).min(pages(header.segment_bytes)));
        if records > 0 && records + more > blocks_max {
            return (at + 1, records);
        }
        records += more;
    }
    (0, records)
}

/// Headers of the segments to keep, oldest first (so that of two records of a block, the later one counts), and numbers
/// of those that count as empty: without a valid header, or written under another master key. If there are too many,
/// empty segments are removed first, then the oldest. Also returns the highest wear in any header: the device stays as
/// worn as it is, whichever segments are kept.
fn keep(
    device: &dyn Device,
    segment_bytes: u64,
    segments: u32,
    master: [u8; 8],
) -> io::Result<(Vec<SegmentHeader>, Vec<u32>, u64)> {
    let mut headers = Vec::<SegmentHeader>::new();
    let mut free = Vec::new();
    let mut locked = 0;
    let mut wear_bytes = 0;
    let mut numbers = device.segments()?;
    numbers.sort_unstable();
    for number in numbers {
        let header = read_header(device, number);
        wear_bytes = header.as_ref().map_or(0, |header| header.wear_bytes).max(wear_bytes);
        if number >= NUMBERS_MAX || !device.bytes(number).is_ok_and(|bytes| bytes == segment_bytes) {
            tracing::warn!(segment = number, "disk tier: removing a segment of another size, with its blocks");
            drop(device.remove(number));
            continue;
        }
        let of_store = |header: &SegmentHeader| headers.first().is_none_or(|first| first.store == header.store);
        match header.filter(|header| header.segment_bytes == segment_bytes).filter(of_store) {
            Some(header) if header.master == master => headers.push(header),
            other => {
                locked += usize::from(other.is_some());
                free.push(number);
            }
        }
    }
    if locked > 0 {
        tracing::warn!(
            segments = locked,
            "disk tier: treating segments as empty that were written with another master key, or without one"
        );
    }
    headers.sort_by_key(|header| header.generation);
    let surplus = (headers.len() + free.len()).saturating_sub(segments as usize);
    let empty = surplus.min(free.len());
    let oldest = headers.drain(..surplus - empty).map(|header| header.segment);
    for number in free.drain(..empty).chain(oldest) {
        tracing::info!(
            segment = number,
            "disk tier: removing a segment with its blocks, since the tier's size was reduced"
        );
        drop(device.remove(number));
    }
    Ok((headers, free, wear_bytes))
}

impl Recovered {
    fn segment(&mut self, device: &dyn Device, header: &SegmentHeader, tally: &mut Tally) {
        self.generation = self.generation.max(header.generation + 1);
        let entries = match read_footer(device, header) {
            Some(entries) => entries,
            None => {
                tally.read_whole += 1;
                let entries = Scan { device, header, page: PageBuffer::new(PAGE_BYTES), logged: 0 }.records(tally);
                if !entries.is_empty()
                    && let Err(error) = seal(device, header, &entries)
                {
                    tracing::warn!(%error, segment = header.segment,
                        "disk tier: cannot seal a segment: the next start has to read it again");
                }
                entries
            }
        };
        // The header was written before the rest of the segment. For the newest segment, no later header counts that.
        self.wear_bytes = self.wear_bytes.max(header.wear_bytes.saturating_add(written_bytes(&entries)));
        if entries.is_empty() {
            return;
        }
        self.index.set(header.segment, SegmentState::Sealed, header.generation);
        self.index.expect_in(header.segment, entries.len());
        for entry in entries {
            if entry.is_tombstone() {
                // An older version has removed a compressed block, which it knows under this hash.
                self.index.remove(&alias(&entry.block));
            }
            self.index.insert(header.segment, entry);
        }
    }
}

fn read_header(device: &dyn Device, segment: u32) -> Option<SegmentHeader> {
    let mut page = PageBuffer::new(PAGE_BYTES);
    read(device, segment, 0, page.bytes_mut()).ok()?;
    let header = SegmentHeader::decode(&page.pages_mut()[0])?;
    (header.segment == segment).then_some(header)
}

/// Decodes the last page of a segment; `None` unless it is a trailer of the same generation.
fn trailer_of(header: &SegmentHeader, page: &Page) -> Option<Trailer> {
    let trailer = Trailer::decode(page, header.store)?;
    ((trailer.segment, trailer.generation) == (header.segment, header.generation)).then_some(trailer)
}

/// Entries of the segment's footer; `None` without a valid footer of the same generation.
fn read_footer(device: &dyn Device, header: &SegmentHeader) -> Option<Vec<FooterEntry>> {
    let length = FOOTER_BYTES.min(header.segment_bytes);
    let start = header.segment_bytes - length;
    let mut end = PageBuffer::new(to_len(length));
    read(device, header.segment, start, end.bytes_mut()).ok()?;
    let trailer = trailer_of(header, end.pages_mut().last()?)?;
    let table = trailer.table(header.segment_bytes)?;
    let entries = if table.start >= start {
        trailer.entries(&end.bytes()[to_len(table.start - start)..to_len(table.end - start)], header.store)?
    } else {
        let mut whole = PageBuffer::new(to_len(table.end - table.start));
        read(device, header.segment, table.start, whole.bytes_mut()).ok()?;
        trailer.entries(whole.bytes(), header.store)?
    };
    let first = table.start / PAGE_BYTES as u64;
    let inside =
        |entry: &FooterEntry| entry.page > 0 && u64::from(entry.page) + 1 + pages(u64::from(entry.bytes)) <= first;
    (entries.len() as u64 <= first && entries.iter().all(inside)).then_some(entries)
}

/// Bytes that were written to a segment with these records: its header, everything up to the last record, its footer.
fn written_bytes(entries: &[FooterEntry]) -> u64 {
    let ends = entries.iter().map(|entry| u64::from(entry.page) + 1 + pages(u64::from(entry.bytes)));
    (ends.max().unwrap_or(1) + footer_pages(entries.len() as u64)) * PAGE_BYTES as u64
}

fn seal(device: &dyn Device, header: &SegmentHeader, entries: &[FooterEntry]) -> io::Result<()> {
    let length = footer_pages(entries.len() as u64) * PAGE_BYTES as u64;
    let mut footer = PageBuffer::new(to_len(length));
    let life = Life { segment: header.segment, generation: header.generation };
    Trailer::encode(header.store, life, entries, footer.bytes_mut());
    // The records that were read may never have been synced.
    device.sync(header.segment)?;
    device.write(header.segment, header.segment_bytes - length, &mut [IoSlice::new(footer.bytes())])?;
    device.sync(header.segment)
}

/// A segment read record by record.
struct Scan<'a> {
    device: &'a dyn Device,
    header: &'a SegmentHeader,
    page: PageBuffer,
    /// How many steps of [`PROGRESS_BYTES`] were logged.
    logged: u64,
}

impl Scan<'_> {
    /// Every intact record.
    fn records(mut self, tally: &mut Tally) -> Vec<FooterEntry> {
        let mut entries = Vec::new();
        let mut at = 1;
        let mut records = 0_u64;
        loop {
            let record = match self.record(at) {
                Some(record) => record,
                None => match self.next_record(at) {
                    Some(record) => record,
                    None => break,
                },
            };
            let missing = u64::from(record.sequence).saturating_sub(records);
            tally.damaged_blocks += missing;
            records = u64::from(record.sequence) + 1;
            at = u64::from(record.page) + record.pages();
            self.log_progress(at * PAGE_BYTES as u64);
            if self.is_whole(&record) {
                let number = |bytes| u32::try_from(bytes).expect("it has fewer than 4 GiB, as was checked");
                entries.push(FooterEntry {
                    block: record.block,
                    page: record.page,
                    bytes: number(record.stored_bytes()),
                    block_bytes: number(record.space.block_bytes()),
                    contract: record.space.contract,
                    owner: record.owner,
                });
            } else {
                tally.damaged_blocks += 1;
            }
        }
        let cut = at * PAGE_BYTES as u64;
        tracing::info!(
            segment = self.header.segment,
            blocks = entries.len(),
            cut,
            "disk tier: read an unfinished segment"
        );
        entries
    }

    /// Logs the progress after each step of [`PROGRESS_BYTES`].
    fn log_progress(&mut self, bytes: u64) {
        let steps = bytes / PROGRESS_BYTES;
        if steps > std::mem::replace(&mut self.logged, steps) {
            let segment = self.header.segment;
            let of = self.header.segment_bytes;
            tracing::info!(segment, bytes, of, "reading an unfinished segment of the disk tier");
        }
    }

    /// The record at a page, if there is one.
    fn record(&mut self, at: u64) -> Option<RecordHeader> {
        if at >= pages(self.header.segment_bytes) {
            return None;
        }
        read(self.device, self.header.segment, at * PAGE_BYTES as u64, self.page.bytes_mut()).ok()?;
        let record = RecordHeader::decode(&self.page.pages_mut()[0], self.header.store)?;
        self.belongs(&record, at).then_some(record)
    }

    fn belongs(&self, record: &RecordHeader, at: u64) -> bool {
        let fits = u32::try_from(record.space.block_bytes()).is_ok()
            && at + record.pages() + footer_pages(1) <= pages(self.header.segment_bytes);
        let here = (record.segment, record.generation) == (self.header.segment, self.header.generation);
        here && u64::from(record.page) == at && fits
    }

    /// The next record after damage, if it is near enough.
    fn next_record(&mut self, from: u64) -> Option<RecordHeader> {
        let end = (from * PAGE_BYTES as u64).saturating_add(GAP_BYTES_MAX).min(self.header.segment_bytes);
        let mut offset = from * PAGE_BYTES as u64;
        let mut look = PageBuffer::new(to_len(LOOK_BYTES));
        while offset < end {
            let length = to_len(LOOK_BYTES.min(end - offset));
            let window = &mut look.bytes_mut()[..length];
            if read(self.device, self.header.segment, offset, window).is_ok() {
                for (page, at) in look.pages_mut()[..length / PAGE_BYTES].iter().zip(offset / PAGE_BYTES as u64..) {
                    let record = RecordHeader::decode(page, self.header.store);
                    if let Some(record) = record.filter(|record| self.belongs(record, at)) {
                        return Some(record);
                    }
                }
            }
            offset += LOOK_BYTES;
        }
        None
    }

    fn is_whole(&self, record: &RecordHeader) -> bool {
        let bytes = record.stored_bytes();
        if bytes == 0 {
            // A tombstone has no data.
            return true;
        }
        let mut data = PageBuffer::new(to_len(bytes));
        let offset = (u64::from(record.page) + 1) * PAGE_BYTES as u64;
        let read = read(self.device, self.header.segment, offset, data.bytes_mut());
        read.is_ok() && Checksum::of(&data.bytes()[..to_len(bytes)]) == record.checksum
    }
}

fn read(device: &dyn Device, segment: u32, offset: u64, into: &mut [u8]) -> io::Result<()> {
    device.read(segment, offset, &mut [IoSliceMut::new(into)])
}

fn to_len(bytes: u64) -> usize {
    usize::try_from(bytes).expect("a segment's pages fit into the address space")
}
