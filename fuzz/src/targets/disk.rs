//! Pages of the disk tier, with a valid checksum, since others are refused at once: each is refused, or decoded so that
//! encoding it again gives the same value.

use weft_store::disk::format::{PAGE_BYTES, Page, RecordHeader, SegmentHeader, StoreId, Trailer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Offset of the store's ID in a segment's header.
const STORE_AT: usize = 32;
/// Offset of the checksum in a page.
const CHECKSUM_AT: usize = PAGE_BYTES - 8;

fn sealed(bytes: &[u8], store: StoreId) -> Page {
    let mut page = [0; PAGE_BYTES];
    let len = bytes.len().min(CHECKSUM_AT);
    page[..len].copy_from_slice(&bytes[..len]);
    let seed = u64::from_le_bytes(store.0[..8].try_into().expect("8 of 16 bytes"));
    let checksum = xxh3_64_with_seed(&page[..CHECKSUM_AT], seed);
    page[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
    page
}

pub(super) fn check(bytes: &[u8]) {
    let mut store = StoreId([7; 16]);
    let page = sealed(bytes, store);
    if let Some(header) = RecordHeader::decode(&page, store) {
        let mut again = [0; PAGE_BYTES];
        header.encode(store, &mut again);
        assert_eq!(RecordHeader::decode(&again, store), Some(header));
    }
    let _ = Trailer::decode(&page, store);
    store.0.copy_from_slice(&page[STORE_AT..STORE_AT + 16]);
    if let Some(header) = SegmentHeader::decode(&sealed(bytes, store)) {
        assert_eq!(SegmentHeader::decode(&header.encode()), Some(header));
    }
}
