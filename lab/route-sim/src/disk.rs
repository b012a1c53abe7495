//! The disk tier of a simulated node: [`weft_store::disk::DiskTier`] with the admission rule of nodes, on a device in
//! memory. Its blocks have a single byte each, so that a disk of terabytes takes some hundred bytes a block here.

use std::io::{self, IoSlice, IoSliceMut};
use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::Mutex;
use weft_store::TierChange;
use weft_store::disk::format::{PAGE_BYTES, Space, StoreId, footer_pages};
use weft_store::disk::{
    Admission, AdmissionRule, Candidate, Compression, Device, DiskBlock, DiskOptions, DiskTier, DiskWriter, PageBuffer,
    WriteBudget,
};
use weft_types::{BlockHash, ByteSize, Checksum};

/// Segments that a disk is divided into, as in a node.
const SEGMENTS: u64 = 256;
/// Fewest blocks of a segment: a disk with little room has fewer segments instead.
const SEGMENT_BLOCKS_MIN: u64 = 8;
/// Fewest segments: one is written, one is kept empty.
const SEGMENTS_MIN: u64 = 4;
/// How much may be rewritten, as in a node.
const REWRITE_PERCENT: u32 = 25;
/// Evicted blocks that the admission rule remembers, for each block on disk: in a node, one for each 256 KiB.
const REMEMBERED: usize = 8;
/// A page for the header of a block, and one for its byte.
const BLOCK_PAGES: u64 = 2;
/// The bytes of every block.
const DATA: [u8; 1] = [0];

/// Blocks on disk, and who may join them.
#[derive(Debug)]
pub(crate) struct Disk {
    tier: Arc<DiskTier>,
    writer: DiskWriter,
    admission: Admission,
    /// How many times host memory fits.
    memories: u64,
    budget: WriteBudget,
    blocks_per_day: u64,
    now_s: f64,
    space: Space,
    page: PageBuffer,
}

impl Disk {
    /// An empty disk with room for about so many blocks.
    pub(crate) fn new(blocks: usize, memories: u64, blocks_per_day: u64) -> Self {
        let blocks_max = blocks as u64;
        let each = (blocks_max / SEGMENTS).max(SEGMENT_BLOCKS_MIN);
        let segments = (blocks_max / each).max(SEGMENTS_MIN);
        let segment_bytes = (1 + each * BLOCK_PAGES + footer_pages(each)) * PAGE_BYTES as u64;
        let options = DiskOptions {
            owner: "simulated".parse().expect("letters are a name"),
            fresh_id: StoreId([0; 16]),
            size: ByteSize::from_bytes(segments * segment_bytes),
            blocks_max: u64::MAX,
            segment_bytes: Some(ByteSize::from_bytes(segment_bytes)),
            keys: None,
            rewrite_percent: REWRITE_PERCENT,
            compression: Compression::Never,
        };
        let opened = DiskTier::open(Arc::new(Memory::default()), options, Box::new(|| {}));
        let (tier, writer) = opened.expect("the segments are large enough, and memory does not fail");
        let space = Space { contract: Checksum::from_u64(0), parts: vec![DATA.len() as u64] };
        let admission = Admission::new(AdmissionRule::default(), blocks.saturating_mul(REMEMBERED));
        Self {
            tier,
            writer,
            admission,
            memories,
            budget: WriteBudget::new(1.0),
            blocks_per_day,
            now_s: 0.0,
            space,
            page: PageBuffer::new(PAGE_BYTES),
        }
    }

    pub(crate) fn contains(&self, block: &BlockHash) -> bool {
        self.tier.contains(block)
    }

    /// Reads a block, which keeps it longer. `false` if it is not here.
    pub(crate) fn read(&mut self, block: &BlockHash) -> bool {
        self.tier.read_any(block, DATA.len() as u64, &mut self.page).is_some()
    }

    /// Writes those of the offered blocks that the admission rule lets pass, unless a peer's disk has them.
    pub(crate) fn write<'a>(
        &mut self,
        now_s: f64,
        offered: impl Iterator<Item = &'a Candidate>,
        is_at_peer: &dyn Fn(&BlockHash) -> bool,
    ) {
        self.budget.pass(now_s - std::mem::replace(&mut self.now_s, now_s));
        let checksum = Checksum::of(&DATA);
        let supply = self.budget.supply();
        let has_room = self.writer.has_unused_room(1);
        let mut blocks = Vec::new();
        for candidate @ Candidate { block, owner, is_shared, .. } in offered {
            let prospect = self.admission.judge(candidate);
            let is_admitted =
                prospect.suits_full_drives(supply, self.memories) || has_room && prospect.suits_unused_room(supply);
            if is_admitted && !(self.tier.contains(block) || *is_shared && is_at_peer(block)) {
                blocks.push(DiskBlock { block: *block, owner: *owner, checksum, space: &self.space, bytes: &DATA });
            }
        }
        let rewritten = self.tier.stats().rewritten_blocks;
        self.writer.append(&blocks).expect("memory does not fail");
        self.budget.spend(blocks.len() as u64 + self.tier.stats().rewritten_blocks - rewritten, self.blocks_per_day);
    }

    pub(crate) fn take_changes(&mut self) -> Vec<TierChange> {
        self.tier.take_changes().expect("changes are taken before there are too many")
    }
}

/// A device that keeps each page without the zeros at its end.
#[derive(Debug, Default)]
struct Memory(Mutex<HashMap<u32, Segment>>);

#[derive(Debug, Default)]
struct Segment {
    bytes: u64,
    pages: Vec<Box<[u8]>>,
}

impl Memory {
    fn with<T>(&self, segment: u32, act: impl FnOnce(&mut Segment) -> T) -> io::Result<T> {
        self.0.lock().get_mut(&segment).map(act).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn page_of(offset: u64) -> usize {
    usize::try_from(offset).expect("it is in memory") / PAGE_BYTES
}

impl Device for Memory {
    fn segments(&self) -> io::Result<Vec<u32>> {
        Ok(self.0.lock().keys().copied().collect())
    }

    fn create(&self, segment: u32, bytes: u64) -> io::Result<()> {
        self.0.lock().entry(segment).or_default().bytes = bytes;
        Ok(())
    }

    fn remove(&self, segment: u32) -> io::Result<()> {
        self.0.lock().remove(&segment);
        Ok(())
    }

    fn bytes(&self, segment: u32) -> io::Result<u64> {
        self.with(segment, |segment| segment.bytes)
    }

    fn read(&self, segment: u32, offset: u64, into: &mut [IoSliceMut<'_>]) -> io::Result<()> {
        self.with(segment, |segment| {
            let pages = into.iter_mut().flat_map(|buffer| buffer.chunks_mut(PAGE_BYTES));
            for (number, page) in (page_of(offset)..).zip(pages) {
                let kept = segment.pages.get(number).map_or(&[][..], |kept| &kept[..]);
                page[..kept.len()].copy_from_slice(kept);
                page[kept.len()..].fill(0);
            }
        })
    }

    fn write(&self, segment: u32, offset: u64, from: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.with(segment, |segment| {
            let pages = from.iter().flat_map(|buffer| buffer.chunks(PAGE_BYTES));
            for (number, page) in (page_of(offset)..).zip(pages) {
                let used = page.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
                if segment.pages.len() <= number {
                    segment.pages.resize_with(number + 1, Box::default);
                }
                segment.pages[number] = page[..used].into();
            }
        })
    }

    fn sync(&self, _segment: u32) -> io::Result<()> {
        Ok(())
    }

    fn is_direct(&self) -> bool {
        true
    }
}
