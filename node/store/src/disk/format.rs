//! Layout of a segment file: header, records, footer. Drawn in `docs/store-format.md`.
//!
//! ```text
//!   page 0   1        1+n                                    …          last page
//!   ┌────────┬────────┬──────────┬────────┬──────────┬───────┬─────────┬─────────┐
//!   │ header │ record │ data     │ record │ data     │ …     │ table   │ trailer │
//!   └────────┴────────┴──────────┴────────┴──────────┴───────┴─────────┴─────────┘
//! ```
//!
//! Everything is aligned to pages of 4 KiB, so that it can be written and read with direct I/O. All numbers are
//! little-endian. Header, record and trailer pages end in a checksum of their own, seeded with the store's id: bytes
//! that an engine stored cannot pass for a page of another store, nor for one of this store without knowing its id.
//!
//! # Compressed blocks
//! Versions that cannot read them find intact records and tables: of other blocks, which nobody asks for, since each
//! compressed block is listed there under its [`alias`]. So these versions count, evict and clear compressed blocks as
//! all others, and miss them.

use std::ops::Range;

use weft_types::{BlockHash, Checksum, Contract, Owner};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes of a page. Direct I/O needs offsets and lengths that are multiples of it, on every device there is.
pub const PAGE_BYTES: usize = 4096;

/// Parts a block may have on disk: as many as a record's page has room for.
pub const PARTS_MAX: usize = (ENVELOPE_AT - PARTS_AT) / 8;

/// Parts that a compressed block may have.
pub const COMPRESSED_PARTS_MAX: usize = (ENVELOPE_AT - COMPRESSED_PARTS_AT) / 8;

/// Bytes of one entry of a footer's table.
pub const ENTRY_BYTES: usize = 56;

const SEGMENT_MAGIC: &[u8; 8] = b"WEFTSEG1";
const RECORD_MAGIC: &[u8; 8] = b"WEFTREC1";
const TRAILER_MAGIC: &[u8; 8] = b"WEFTIDX4";
const PARTS_AT: usize = 88;
/// Of a compressed block, after the only part that versions without compression see.
const COMPRESSED_AT: usize = PARTS_AT + 8;
const COMPRESSED_PARTS_AT: usize = COMPRESSED_AT + 16;
const NODE_AT: usize = 48;
const CHECKSUM_AT: usize = PAGE_BYTES - 8;
const OWNER_AT: usize = CHECKSUM_AT - Owner::LEN;
const ENVELOPE_AT: usize = OWNER_AT - 48;

/// Content of a page.
pub type Page = [u8; PAGE_BYTES];

/// Random id that a store gets when it is created. No two stores have the same.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreId(pub [u8; 16]);

/// What a block on disk has to match besides the requested hash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Space {
    /// Checksum of the canonical model key of its contract.
    pub contract: Checksum,
    /// Bytes of each part, in order.
    pub parts: Vec<u64>,
}

/// First page of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// The store that it belongs to.
    pub store: StoreId,
    /// Number of the segment.
    pub segment: u32,
    /// Counts up over the whole store whenever a segment is begun, so that each use of a segment has its own.
    pub generation: u64,
    /// Length of every segment file.
    pub segment_bytes: u64,
    /// Bytes written to the device over the store's life, up to when this segment was begun.
    pub wear_bytes: u64,
    /// Name of the node that owns the store, at most 63 bytes.
    pub node: String,
    /// Name of the master key that its records are encrypted under ([`crate::AtRestKeys::name`]); zeros if they are
    /// not.
    pub master: [u8; 8],
}

/// The page before a block's data.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordHeader {
    /// Segment that the record was written to.
    pub segment: u32,
    /// Generation of that segment.
    pub generation: u64,
    /// Number of the record in its segment, from 0.
    pub sequence: u32,
    /// Number of this page in the segment.
    pub page: u32,
    /// Hash of the block.
    pub block: BlockHash,
    /// Checksum of the data as stored. Made by the block's writer, unless the data is compressed or encrypted.
    pub checksum: Checksum,
    /// Contract and layout of the block.
    pub space: Space,
    /// Owner of the block.
    pub owner: Owner,
    /// Only for compressed data.
    pub compressed: Option<Compressed>,
    /// Only for encrypted data ([`crate::AtRestKeys`]).
    pub envelope: Option<Envelope>,
}

/// What is needed to restore a block from compressed data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Compressed {
    /// Bytes of the data as stored: fewer than the block has.
    pub bytes: u32,
    /// Checksum of the block, made by its writer; 0 if the data is encrypted, since the envelope has it then.
    pub checksum: Checksum,
}

/// What is needed to decrypt the data, together with the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// Random bytes that the record's key is derived from.
    pub salt: [u8; 16],
    /// Identifies that key.
    pub check: [u8; 8],
    /// Checksum of the block, made by its writer and masked with the key.
    pub checksum: u64,
    /// Authentication tag of GCM.
    pub tag: [u8; 16],
}

/// A record as the footer lists it. One without data is a tombstone: it voids all earlier records of the same block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FooterEntry {
    /// Hash of the block.
    pub block: BlockHash,
    /// Page of its record.
    pub page: u32,
    /// Bytes of its data as stored; 0 for a tombstone.
    pub bytes: u32,
    /// Bytes of the block: more than `bytes` if it is compressed, and equal otherwise. A table has only their sum over
    /// all compressed blocks, so that decoding it divides that in proportion to `bytes`.
    pub block_bytes: u32,
    /// Checksum of the canonical model key of its contract.
    pub contract: Checksum,
    /// Owner of the block.
    pub owner: Owner,
}

/// One use of a segment, from when it is begun until it is begun anew.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Life {
    /// Number of the segment.
    pub segment: u32,
    /// Generation of the segment.
    pub generation: u64,
}

/// Last page of a full segment: locates its table of records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Trailer {
    /// Number of the segment.
    pub segment: u32,
    /// Generation of the segment.
    pub generation: u64,
    /// Number of entries in the table, which ends right before this page.
    pub entries: u32,
    /// Checksum of the table.
    pub checksum: u64,
    /// Number of compressed blocks, which are the last entries.
    pub compressed: u32,
    /// Bytes of these blocks before they were compressed.
    pub compressed_from: u64,
}

/// Number of pages that `bytes` take.
#[must_use]
pub const fn pages(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_BYTES as u64)
}

/// Number of pages of a footer with so many entries, trailer included.
#[must_use]
pub const fn footer_pages(entries: u64) -> u64 {
    pages(entries * ENTRY_BYTES as u64) + 1
}

/// The hash under which a compressed block is stored: its own, with all bits inverted. The alias of an alias is the
/// block's hash.
#[must_use]
pub fn alias(block: &BlockHash) -> BlockHash {
    BlockHash::from_bytes(block.as_bytes().map(|byte| !byte))
}

impl Space {
    /// The space of a contract's blocks.
    #[must_use]
    pub fn of(contract: &Contract) -> Self {
        let parts = contract.parts.iter().map(|part| part.bytes).collect();
        Self { contract: Checksum::of(&contract.model_key.canonical()), parts }
    }

    /// Bytes of a block.
    #[must_use]
    pub fn block_bytes(&self) -> u64 {
        self.parts.iter().sum()
    }
}

impl StoreId {
    fn seed(self) -> u64 {
        let (head, _) = self.0.split_first_chunk().expect("16 bytes begin with 8");
        u64::from_le_bytes(*head)
    }
}

impl SegmentHeader {
    /// Encodes the header as a page.
    #[must_use]
    pub fn encode(&self) -> Page {
        let mut page = [0; PAGE_BYTES];
        put(&mut page, 0, SEGMENT_MAGIC);
        put(&mut page, 8, &self.segment.to_le_bytes());
        put(&mut page, 12, &u32::try_from(self.node.len()).unwrap_or(0).to_le_bytes());
        put(&mut page, 16, &self.generation.to_le_bytes());
        put(&mut page, 24, &self.segment_bytes.to_le_bytes());
        put(&mut page, 32, &self.store.0);
        put(&mut page, NODE_AT, self.node.as_bytes());
        put(&mut page, NODE_AT + 64, &self.wear_bytes.to_le_bytes());
        put(&mut page, NODE_AT + 72, &self.master);
        seal(&mut page, self.store);
        page
    }

    /// Decodes a page; `None` if it is not a segment header.
    #[must_use]
    pub fn decode(page: &Page) -> Option<Self> {
        let store = StoreId(array(page, 32));
        if !is_sealed(page, SEGMENT_MAGIC, store) {
            return None;
        }
        let len = u32_at(page, 12) as usize;
        let node = page[NODE_AT..NODE_AT + 64].get(..len)?;
        Some(Self {
            store,
            segment: u32_at(page, 8),
            generation: u64_at(page, 16),
            segment_bytes: u64_at(page, 24),
            wear_bytes: u64_at(page, NODE_AT + 64),
            node: String::from_utf8(node.to_vec()).ok()?,
            master: array(page, NODE_AT + 72),
        })
    }
}

impl RecordHeader {
    /// Encodes the header into a page.
    ///
    /// # Panics
    /// If there are more parts than [`PARTS_MAX`], or than [`COMPRESSED_PARTS_MAX`] for compressed data.
    pub fn encode(&self, store: StoreId, page: &mut Page) {
        page.fill(0);
        put(page, 0, RECORD_MAGIC);
        put(page, 8, &self.generation.to_le_bytes());
        put(page, 16, &self.segment.to_le_bytes());
        put(page, 20, &self.sequence.to_le_bytes());
        put(page, 24, &self.page.to_le_bytes());
        let parts = u32::try_from(self.space.parts.len()).unwrap_or(u32::MAX);
        put(page, 64, &self.space.contract.get().to_le_bytes());
        put(page, 72, &self.stored_bytes().to_le_bytes());
        put(page, 80, &self.checksum.get().to_le_bytes());
        let parts_at = match &self.compressed {
            None => {
                put(page, 28, &parts.to_le_bytes());
                put(page, 32, self.block.as_bytes());
                PARTS_AT
            }
            Some(compressed) => {
                put(page, 28, &1_u32.to_le_bytes());
                put(page, 32, alias(&self.block).as_bytes());
                put(page, PARTS_AT, &self.stored_bytes().to_le_bytes());
                put(page, COMPRESSED_AT, &parts.to_le_bytes());
                put(page, COMPRESSED_AT + 8, &compressed.checksum.get().to_le_bytes());
                COMPRESSED_PARTS_AT
            }
        };
        for (part, bytes) in self.space.parts.iter().enumerate() {
            put(page, parts_at + 8 * part, &bytes.to_le_bytes());
        }
        if let Some(Envelope { salt, check, checksum, tag }) = &self.envelope {
            put(page, ENVELOPE_AT, salt);
            put(page, ENVELOPE_AT + 16, check);
            put(page, ENVELOPE_AT + 24, &checksum.to_le_bytes());
            put(page, ENVELOPE_AT + 32, tag);
        }
        put(page, OWNER_AT, &self.owner.to_bytes());
        seal(page, store);
    }

    /// Decodes a page of this store; `None` if it is not a record header.
    #[must_use]
    pub fn decode(page: &Page, store: StoreId) -> Option<Self> {
        if !is_sealed(page, RECORD_MAGIC, store) {
            return None;
        }
        let contract = Checksum::from_u64(u64_at(page, 64));
        let bytes = u64_at(page, 72);
        let block = BlockHash::from_bytes(array(page, 32));
        let parts = u32_at(page, 28) as usize;
        // Zeros follow the only part of a block that is stored as it is.
        let compressed_parts = if parts == 1 { u32_at(page, COMPRESSED_AT) as usize } else { 0 };
        let (block, parts, compressed) = match compressed_parts {
            0 => (block, parts_at(page, PARTS_AT, parts)?, None),
            parts => {
                let checksum = Checksum::from_u64(u64_at(page, COMPRESSED_AT + 8));
                let compressed = Compressed { bytes: u32::try_from(bytes).ok()?, checksum };
                (alias(&block), parts_at(page, COMPRESSED_PARTS_AT, parts)?, Some(compressed))
            }
        };
        let whole = parts.iter().try_fold(0_u64, |sum, bytes| sum.checked_add(*bytes))?;
        let fits = match compressed {
            None => whole == bytes,
            Some(_) => whole > bytes && u64_at(page, PARTS_AT) == bytes,
        };
        if !fits {
            return None;
        }
        let space = Space { contract, parts };
        let envelope = Envelope {
            salt: array(page, ENVELOPE_AT),
            check: array(page, ENVELOPE_AT + 16),
            checksum: u64_at(page, ENVELOPE_AT + 24),
            tag: array(page, ENVELOPE_AT + 32),
        };
        Some(Self {
            segment: u32_at(page, 16),
            generation: u64_at(page, 8),
            sequence: u32_at(page, 20),
            page: u32_at(page, 24),
            block,
            checksum: Checksum::from_u64(u64_at(page, 80)),
            space,
            owner: Owner::from_bytes(array(page, OWNER_AT)),
            compressed,
            // Zeros mean no envelope: 16 random bytes are practically never all zero.
            envelope: (envelope.salt != [0; 16]).then_some(envelope),
        })
    }

    /// Bytes of the data as stored.
    #[must_use]
    pub fn stored_bytes(&self) -> u64 {
        self.compressed.map_or_else(|| self.space.block_bytes(), |compressed| compressed.bytes.into())
    }

    /// Number of pages of the record, this one included.
    #[must_use]
    pub fn pages(&self) -> u64 {
        1 + pages(self.stored_bytes())
    }
}

impl FooterEntry {
    /// Whether the entry marks a removed block.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.bytes == 0
    }

    /// Whether the block is compressed.
    #[must_use]
    pub fn is_compressed(&self) -> bool {
        self.bytes < self.block_bytes
    }

    fn encode(&self, into: &mut [u8]) {
        let block = if self.is_compressed() { alias(&self.block) } else { self.block };
        put(into, 0, block.as_bytes());
        put(into, 32, &self.page.to_le_bytes());
        put(into, 36, &self.bytes.to_le_bytes());
        put(into, 40, &self.contract.get().to_le_bytes());
        put(into, 48, &self.owner.to_bytes());
    }

    /// Decodes an entry as that of a block which is not compressed.
    fn decode(from: &[u8]) -> Self {
        let bytes = u32_at(from, 36);
        Self {
            block: BlockHash::from_bytes(array(from, 0)),
            page: u32_at(from, 32),
            bytes,
            block_bytes: bytes,
            contract: Checksum::from_u64(u64_at(from, 40)),
            owner: Owner::from_bytes(array(from, 48)),
        }
    }
}

impl Trailer {
    /// Encodes the table and the trailer into whole pages: [`footer_pages`] of them, zeroed.
    ///
    /// # Panics
    /// If `into` has another length.
    pub fn encode(store: StoreId, life: Life, entries: &[FooterEntry], into: &mut [u8]) {
        assert_eq!(into.len() as u64, footer_pages(entries.len() as u64) * PAGE_BYTES as u64, "the footer's own pages");
        let (table, page) = into.split_last_chunk_mut::<PAGE_BYTES>().expect("a footer has a trailer");
        let (compressed, others): (Vec<&FooterEntry>, Vec<_>) = entries.iter().partition(|entry| entry.is_compressed());
        for (entry, bytes) in
            others.into_iter().chain(compressed.iter().copied()).zip(table.as_chunks_mut::<ENTRY_BYTES>().0)
        {
            entry.encode(bytes);
        }
        let compressed_from: u64 = compressed.iter().map(|entry| u64::from(entry.block_bytes)).sum();
        let compressed = u32::try_from(compressed.len()).unwrap_or(u32::MAX);
        let entries = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        put(page, 0, TRAILER_MAGIC);
        put(page, 8, &life.generation.to_le_bytes());
        put(page, 16, &life.segment.to_le_bytes());
        put(page, 20, &entries.to_le_bytes());
        put(page, 24, &xxh3_64_with_seed(table, store.seed()).to_le_bytes());
        put(page, 32, &compressed.to_le_bytes());
        put(page, 40, &compressed_from.to_le_bytes());
        seal(page, store);
    }

    /// Decodes a segment's last page; `None` if it is not a trailer.
    #[must_use]
    pub fn decode(page: &Page, store: StoreId) -> Option<Self> {
        is_sealed(page, TRAILER_MAGIC, store).then(|| Self {
            segment: u32_at(page, 16),
            generation: u64_at(page, 8),
            entries: u32_at(page, 20),
            checksum: u64_at(page, 24),
            compressed: u32_at(page, 32),
            compressed_from: u64_at(page, 40),
        })
    }

    /// Byte range of the table in a segment of `segment_bytes`; `None` if it does not fit.
    #[must_use]
    pub fn table(&self, segment_bytes: u64) -> Option<Range<u64>> {
        let end = segment_bytes.checked_sub(PAGE_BYTES as u64)?;
        let len = (footer_pages(u64::from(self.entries)) - 1) * PAGE_BYTES as u64;
        let start = end.checked_sub(len).filter(|start| *start >= PAGE_BYTES as u64)?;
        Some(start..end)
    }

    /// Decodes the table, and sorts it by pages; `None` if it is not the one that this trailer belongs to.
    #[must_use]
    pub fn entries(&self, table: &[u8], store: StoreId) -> Option<Vec<FooterEntry>> {
        if xxh3_64_with_seed(table, store.seed()) != self.checksum {
            return None;
        }
        let entries = table
            .as_chunks::<ENTRY_BYTES>()
            .0
            .iter()
            .take(self.entries as usize)
            .map(|bytes| FooterEntry::decode(bytes));
        let mut entries: Vec<_> = entries.collect();
        let compressed = entries.len().checked_sub(self.compressed as usize)?;
        let compressed = &mut entries[compressed..];
        let stored: u64 = compressed.iter().map(|entry| u64::from(entry.bytes)).sum();
        let factor = self.compressed_from as f64 / stored.max(1) as f64;
        for entry in compressed {
            entry.block = alias(&entry.block);
            // Rounding must not make it look as if it were not compressed.
            entry.block_bytes = ((f64::from(entry.bytes) * factor).round() as u32).max(entry.bytes.saturating_add(1));
        }
        entries.sort_by_key(|entry| entry.page);
        Some(entries)
    }
}

/// Bytes of `parts` parts from `at` on; `None` if there is no room for so many.
fn parts_at(page: &Page, at: usize, parts: usize) -> Option<Vec<u64>> {
    let all = page[at..ENVELOPE_AT].as_chunks().0.get(..parts)?;
    Some(all.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect())
}

fn seal(page: &mut Page, store: StoreId) {
    let checksum = xxh3_64_with_seed(&page[..CHECKSUM_AT], store.seed());
    put(page, CHECKSUM_AT, &checksum.to_le_bytes());
}

fn is_sealed(page: &Page, magic: &[u8; 8], store: StoreId) -> bool {
    page.starts_with(magic) && u64_at(page, CHECKSUM_AT) == xxh3_64_with_seed(&page[..CHECKSUM_AT], store.seed())
}

fn put(into: &mut [u8], at: usize, bytes: &[u8]) {
    into[at..at + bytes.len()].copy_from_slice(bytes);
}

fn array<const N: usize>(from: &[u8], at: usize) -> [u8; N] {
    *from[at..].first_chunk().expect("a constant place in a page")
}

fn u32_at(from: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array(from, at))
}

fn u64_at(from: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(array(from, at))
}
