//! The byte format of a pack: blocks of one contract, stored as disk-tier records, followed by a table of them.
//!
//! ```text
//!   page 0   1               1+n      …                            the end
//!   ┌────────┬───────────────┬────────┬───────────────┬─────┬───────┬─────────┐
//!   │ record │ data, padded  │ record │ data, padded  │ …   │ table │ trailer │
//!   └────────┴───────────────┴────────┴───────────────┴─────┴───────┴─────────┘
//! ```
//! Data is compressed if that makes it shorter ([`weft_store::disk::compress`]).
//!
//! Pages are sealed like those of the disk tier, with an id derived from the pack's name, so that an object copied to
//! another name does not decode.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use weft_store::AtRestKeys;
use weft_store::disk::format::{
    FooterEntry, Life, PAGE_BYTES, Page, RecordHeader, Space, StoreId, Trailer, footer_pages, pages,
};
use weft_types::{BlockHash, Checksum, IndexKey, Owner};

/// Age at which a pack is written although it is not full: 10 s. A node that is killed loses no more than that.
pub(super) const LINGER: Duration = Duration::from_secs(10);

/// Size at which a pack is full: 32 MiB. A request costs the same whatever its size, and each pack takes one more to
/// read its table.
pub(super) const PACK_BYTES: u64 = 32 << 20;

/// Blocks at which a pack is full: 256. One request reads a table of this size.
const BLOCKS_MAX: usize = 256;

/// Bytes at the end of a pack that are sure to contain its whole table.
pub(super) const TAIL_BYTES: u64 = footer_pages(BLOCKS_MAX as u64) * PAGE_BYTES as u64;

/// Its header, its data and its padding.
const CHUNKS_OF_RECORD: usize = 3;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// A pack being filled.
#[derive(Debug)]
pub(super) struct Pack {
    name: Arc<str>,
    space: Space,
    chunks: Vec<Bytes>,
    entries: Vec<FooterEntry>,
    page: u32,
}

/// Prefix of the names of packs that were created `age` ago. Names sort by creation time.
pub(super) fn names_of(age: Duration) -> String {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    format!("{:012x}", since.saturating_sub(age).as_millis())
}

/// Whether this is a well-formed pack name.
pub(super) fn is_name(name: &str) -> bool {
    let hex = |part: &str, len| part.len() == len && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    name.split_once('-').is_some_and(|(time, random)| hex(time, 12) && hex(random, 16))
}

/// Store id under which the pages of this pack are sealed.
pub(super) fn id_of(name: &str) -> StoreId {
    let digest = blake3::hash(name.as_bytes());
    StoreId(*digest.as_bytes().first_chunk().expect("32 bytes begin with 16"))
}

impl Pack {
    /// An empty pack with a unique name.
    pub(super) fn new(space: Space) -> Self {
        let name = format!("{}-{:016x}", names_of(Duration::ZERO), rand::random::<u64>()).into();
        Self { name, space, chunks: Vec::new(), entries: Vec::new(), page: 0 }
    }

    /// Appends a block, encrypted if there are keys. `data` is the block, or what it was compressed to if that is
    /// shorter. `checksum` is that of the block.
    pub(super) fn push(
        &mut self,
        block: BlockHash,
        owner: Owner,
        checksum: Checksum,
        mut data: Vec<u8>,
        keys: Option<&AtRestKeys>,
    ) {
        let mut record = RecordHeader {
            segment: 0,
            generation: 0,
            sequence: u32::try_from(self.entries.len()).unwrap_or(u32::MAX),
            page: self.page,
            block,
            checksum,
            space: self.space.clone(),
            owner,
            compressed: None,
            envelope: None,
        };
        let block_bytes = self.space.block_bytes();
        if (data.len() as u64) < block_bytes {
            record.set_compressed(&data);
        }
        if let Some(keys) = keys {
            record.encrypt(keys, id_of(&self.name), &mut data);
        }
        let mut header = [0; PAGE_BYTES];
        record.encode(id_of(&self.name), &mut header);
        self.entries.push(FooterEntry {
            block,
            page: self.page,
            bytes: u32::try_from(data.len()).unwrap_or(u32::MAX),
            block_bytes: u32::try_from(block_bytes).unwrap_or(u32::MAX),
            contract: self.space.contract,
            owner,
        });
        self.page = self.page.saturating_add(u32::try_from(record.pages()).unwrap_or(u32::MAX));
        let padding = data.len().next_multiple_of(PAGE_BYTES) - data.len();
        self.chunks.extend([Bytes::copy_from_slice(&header), data.into(), Bytes::from_static(&ZEROS[..padding])]);
    }

    /// Its name.
    pub(super) fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// Contract and parts, the same for all its blocks.
    pub(super) fn space(&self) -> &Space {
        &self.space
    }

    /// Whether the pack should be written now.
    pub(super) fn is_full(&self) -> bool {
        self.bytes() >= PACK_BYTES || self.entries.len() >= BLOCKS_MAX
    }

    /// Size of the records so far.
    pub(super) fn bytes(&self) -> u64 {
        u64::from(self.page) * PAGE_BYTES as u64
    }

    /// Table entries so far.
    pub(super) fn entries(&self) -> &[FooterEntry] {
        &self.entries
    }

    /// Puts zeros in place of the records of these blocks. No block may be added afterwards.
    pub(super) fn erase(&mut self, blocks: &HashSet<IndexKey>) {
        let is_erased = |entry: &FooterEntry| blocks.contains(&entry.block.index_key());
        for (entry, record) in self.entries.iter().zip(self.chunks.chunks_mut(CHUNKS_OF_RECORD)) {
            for chunk in record.iter_mut().filter(|_| is_erased(entry)) {
                *chunk = vec![0; chunk.len()].into();
            }
        }
        self.entries.retain(|entry| !is_erased(entry));
    }

    /// Seals the pack: returns its name, its bytes, and its table entries.
    pub(super) fn finish(mut self) -> (Arc<str>, Vec<Bytes>, Vec<FooterEntry>) {
        self.chunks.push(footer(&self.name, &self.entries).into());
        (self.name, self.chunks, self.entries)
    }
}

fn footer(name: &str, entries: &[FooterEntry]) -> Vec<u8> {
    let length = footer_pages(entries.len() as u64) * PAGE_BYTES as u64;
    let mut footer = vec![0; usize::try_from(length).expect("a table is in memory")];
    // Packs are not reused as segments are.
    let life = Life { segment: 0, generation: 0 };
    Trailer::encode(id_of(name), life, entries, &mut footer);
    footer
}

/// A pack of the same length without these blocks; `None` if it is not intact, or has no others.
pub(super) fn erased(name: &str, mut pack: Vec<u8>, blocks: &HashSet<IndexKey>) -> Option<Vec<u8>> {
    let entries = table(name, pack.len() as u64, &pack)?;
    let table_start = pack.len() - footer(name, &entries).len();
    let (erased, kept): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|entry| blocks.contains(&entry.block.index_key()));
    for entry in erased {
        let Range { start, end } = span(entry.page, entry.bytes);
        pack.get_mut(usize::try_from(start).ok()?..usize::try_from(end).ok()?)?.fill(0);
    }
    let footer = footer(name, &kept);
    let footer_start = pack.len() - footer.len();
    pack[table_start..footer_start].fill(0);
    pack[footer_start..].copy_from_slice(&footer);
    (!kept.is_empty()).then_some(pack)
}

/// Table of a pack of `length` bytes whose last bytes are `tail`; `None` if this is not an intact pack.
pub(super) fn table(name: &str, length: u64, tail: &[u8]) -> Option<Vec<FooterEntry>> {
    let store = id_of(name);
    let trailer = Trailer::decode(tail.last_chunk::<PAGE_BYTES>()?, store)?;
    let table = trailer.table(length)?;
    let at = |offset: u64| usize::try_from(offset.checked_sub(length.checked_sub(tail.len() as u64)?)?).ok();
    let entries = trailer.entries(tail.get(at(table.start)?..at(table.end)?)?, store)?;
    let fits = |entry: &FooterEntry| {
        let end = (u64::from(entry.page) + 1 + pages(u64::from(entry.bytes))) * PAGE_BYTES as u64;
        entry.bytes > 0 && end <= table.start && entry.contract == entries[0].contract
    };
    entries.iter().all(fits).then_some(entries)
}

/// Decodes the record, and returns it if it is of this block, contract and page.
pub(super) fn record(name: &str, page: u32, header: &Page, block: &BlockHash, space: &Space) -> Option<RecordHeader> {
    let record = RecordHeader::decode(header, id_of(name))?;
    (record.block == *block && record.page == page && record.space == *space).then_some(record)
}

/// Byte range of a record with so many bytes of data in a pack.
pub(super) fn span(page: u32, bytes: u32) -> Range<u64> {
    let start = u64::from(page) * PAGE_BYTES as u64;
    start..start + PAGE_BYTES as u64 + u64::from(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(byte: u8) -> BlockHash {
        BlockHash::from_bytes([byte; 32])
    }

    #[test]
    fn a_pack_decodes_only_under_its_own_name() {
        let space = Space { contract: Checksum::from_u64(7), parts: vec![5000] };
        let mut pack = Pack::new(space.clone());
        let data = |byte: u8| vec![byte; 5000];
        for byte in [1, 2] {
            pack.push(hash(byte), Owner::NOBODY, Checksum::of(&data(byte)), data(byte), None);
        }
        assert_eq!(pack.bytes(), 6 * PAGE_BYTES as u64);
        let (name, chunks, entries) = pack.finish();
        assert!(is_name(&name) && !is_name("photo-1") && !is_name("000000000000"));
        let whole = chunks.concat();
        let length = whole.len() as u64;
        assert_eq!(table(&name, length, &whole[whole.len() - 8192..]), Some(entries.clone()));
        assert_eq!(table(&name, length, &whole), Some(entries.clone()));
        assert_eq!(table(&name, length, &whole[whole.len() - 4096..]), None, "the tail is too short for the table");
        assert_eq!(table(&name, length - 4096, &whole), None, "the length is wrong");
        assert_eq!(table("another", length, &whole), None);

        let span = span(entries[1].page, entries[1].bytes);
        let read = &whole[span.start as usize..span.end as usize];
        let (header, read) = read.split_first_chunk().unwrap();
        let check = |name: &str, page, block, space| {
            record(name, page, header, &hash(block), space).map(|record| record.checksum)
        };
        let page = entries[1].page;
        assert_eq!((check(&name, page, 2, &space), read), (Some(Checksum::of(&data(2))), &data(2)[..]));
        assert_eq!(check(&name, page, 1, &space), None, "another block");
        assert_eq!(check(&name, 0, 2, &space), None, "another page");
        assert_eq!(check("another", page, 2, &space), None, "another pack");
        assert_eq!(
            check(&name, page, 2, &Space { contract: Checksum::from_u64(8), ..space.clone() }),
            None,
            "another contract"
        );
    }
}
