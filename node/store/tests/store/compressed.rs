//! Compressed blocks on a disk tier: they come back bit for bit, whether or not the store is encrypted, and whatever is
//! read of a damaged one is no wrong byte.

#![expect(clippy::unwrap_used, reason = "a helper of tests that cannot go on fails the test")]

use std::fs;
use std::path::Path;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_store::AtRestKeys;
use weft_store::disk::format::{PAGE_BYTES, Space, StoreId};
use weft_store::disk::{Compression, DiskBlock, DiskOptions, DiskTier, DiskWriter, FileDevice, PageBuffer};
use weft_types::{BlockHash, ByteSize, Checksum, Owner};

/// Every third does not shrink.
const BLOCKS: u8 = 12;

/// Not a whole number of pages, nor of values.
const BLOCK_BYTES: usize = 40_001;

fn open(folder: &Path, keys: Option<&Arc<AtRestKeys>>, compression: Compression) -> (Arc<DiskTier>, DiskWriter) {
    let options = DiskOptions {
        owner: "n1".parse().unwrap(),
        fresh_id: StoreId([3; 16]),
        size: ByteSize::from_mib(4),
        blocks_max: u64::MAX,
        segment_bytes: Some(ByteSize::from_mib(1)),
        keys: keys.cloned(),
        rewrite_percent: 0,
        compression,
    };
    DiskTier::open(Arc::new(FileDevice::open(folder).unwrap()), options, Box::new(|| {})).unwrap()
}

fn hash(number: u8) -> BlockHash {
    BlockHash::from_bytes([number; 32])
}

fn shrinks(number: u8) -> bool {
    !number.is_multiple_of(3)
}

/// Numbers of bf16 with random signs and mantissas, and one of eight exponents; or random bytes.
fn data(number: u8) -> Vec<u8> {
    let mut bytes = vec![0; BLOCK_BYTES];
    ChaCha8Rng::seed_from_u64(number.into()).fill(&mut bytes[..]);
    if shrinks(number) {
        for high in bytes.iter_mut().skip(1).step_by(2) {
            *high = *high & 0x83 | 0x3c;
        }
    }
    bytes
}

fn space() -> Space {
    Space { contract: Checksum::from_u64(1), parts: vec![40_000, 1] }
}

fn append(writer: &mut DiskWriter) {
    let space = space();
    let all: Vec<_> = (0..BLOCKS).map(|number| (hash(number), data(number))).collect();
    let mut blocks = Vec::new();
    for (block, bytes) in &all {
        blocks.push(DiskBlock {
            block: *block,
            owner: Owner::NOBODY,
            checksum: Checksum::of(bytes),
            space: &space,
            bytes,
        });
    }
    assert_eq!(writer.append(&blocks).unwrap().stored, usize::from(BLOCKS));
}

/// Blocks that can be read in each of three ways. Fails the test on a wrong byte.
fn readable(tier: &DiskTier) -> Vec<u8> {
    let is_read = |number: &u8| {
        let data = data(*number);
        let mut slot = PageBuffer::new(BLOCK_BYTES);
        let mut unaligned = vec![0; BLOCK_BYTES + 1];
        let mut for_peer = PageBuffer::new(0);
        let reads = [
            tier.read(&hash(*number), &space(), slot.bytes_mut()),
            tier.read(&hash(*number), &space(), &mut unaligned[1..]),
            tier.read_any(&hash(*number), BLOCK_BYTES as u64, &mut for_peer),
        ];
        for (read, bytes) in reads.iter().zip([slot.bytes(), &unaligned[1..], for_peer.bytes()]) {
            assert!(read.is_none_or(|sum| bytes[..BLOCK_BYTES] == data && sum == Checksum::of(&data)), "a wrong byte");
        }
        reads.iter().all(Option::is_some)
    };
    (0..BLOCKS).filter(is_read).collect()
}

fn keys() -> [Option<Arc<AtRestKeys>>; 2] {
    [None, Some(Arc::new(AtRestKeys::with_master_only([9; 32])))]
}

#[test]
fn blocks_come_back_after_a_kill_and_after_a_clean_end() {
    let all: Vec<_> = (0..BLOCKS).collect();
    for keys in keys() {
        let folder = tempfile::tempdir().unwrap();
        let (tier, mut writer) = open(folder.path(), keys.as_ref(), Compression::Always);
        append(&mut writer);
        assert_eq!(readable(&tier), all);
        let held = tier.held();
        assert_eq!(tier.stats().stored_bytes, held.bytes);
        assert_eq!((held.bytes + held.saved_bytes).div_ceil(BLOCK_BYTES as u64), u64::from(BLOCKS));
        let factor = BLOCK_BYTES as f64 * 8.0 / (held.bytes as f64 - BLOCK_BYTES as f64 * 4.0);
        assert!(factor > 1.3, "those that shrink do by {factor}");

        drop((tier, writer));
        let (tier, writer) = open(folder.path(), keys.as_ref(), Compression::Always);
        assert_eq!((readable(&tier), tier.held().bytes), (all.clone(), held.bytes), "not sealed: read whole");
        drop((tier, writer));
        // The start before has sealed the segment.
        let (tier, _writer) = open(folder.path(), keys.as_ref(), Compression::Always);
        assert_eq!((readable(&tier), tier.held().bytes), (all.clone(), held.bytes));
        assert!(tier.held().saved_bytes.abs_diff(held.saved_bytes) < 4096, "{:?}, not {held:?}", tier.held());
        assert_eq!(tier.stats().corrupt_blocks, 0);
    }
}

#[test]
fn a_store_without_compressed_blocks_gets_some_and_keeps_its_own() {
    for keys in keys() {
        let folder = tempfile::tempdir().unwrap();
        append(&mut open(folder.path(), keys.as_ref(), Compression::Never).1);
        let (tier, mut writer) = open(folder.path(), keys.as_ref(), Compression::Always);
        assert_eq!((tier.held().saved_bytes, readable(&tier).len()), (0, usize::from(BLOCKS)));
        tier.remove(&hash(1));
        let space = space();
        let bytes = data(1);
        let checksum = Checksum::of(&bytes);
        let block = DiskBlock { block: hash(1), owner: Owner::NOBODY, checksum, space: &space, bytes: &bytes };
        writer.append(&[block]).unwrap();
        drop((tier, writer));
        let (tier, _writer) = open(folder.path(), keys.as_ref(), Compression::Never);
        assert_eq!(readable(&tier).len(), usize::from(BLOCKS));
        assert!(tier.held().saved_bytes > 0);
    }
}

#[test]
fn a_compressed_block_of_another_layout_is_a_miss() {
    let folder = tempfile::tempdir().unwrap();
    let (tier, mut writer) = open(folder.path(), None, Compression::Always);
    append(&mut writer);
    let mut into = vec![0; BLOCK_BYTES];
    let of = |parts| Space { parts, ..space() };
    for bytes in [BLOCK_BYTES as u64 - 1, 28_000] {
        assert_eq!(tier.read(&hash(1), &of(vec![bytes]), &mut into), None);
        assert_eq!(tier.read_any(&hash(1), bytes, &mut PageBuffer::new(0)), None);
    }
    assert_eq!(tier.read(&hash(1), &space(), &mut into[1..]), None, "no room for it");
    assert_eq!(tier.read(&hash(1), &space(), &mut into), Some(Checksum::of(&data(1))));
    assert_eq!(tier.read(&hash(1), &of(vec![1, 40_000]), &mut into), None);
    assert_eq!((tier.contains(&hash(1)), tier.stats().corrupt_blocks), (false, 1), "a hash names one layout only");
}

#[test]
fn a_damaged_compressed_block_is_a_miss() {
    for keys in keys() {
        let folder = tempfile::tempdir().unwrap();
        let segment = folder.path().join("segment-00000000");
        let (tier, mut writer) = open(folder.path(), keys.as_ref(), Compression::Always);
        append(&mut writer);
        drop((tier, writer));
        // Seals the segment: from now on, a start does not verify the data.
        drop(open(folder.path(), keys.as_ref(), Compression::Always));
        let whole = fs::read(&segment).unwrap();
        // Block 0 does not shrink. Block 1 comes after it: its record, and then its data.
        let header = (1 + 1 + BLOCK_BYTES.div_ceil(PAGE_BYTES)) * PAGE_BYTES;
        let mut dice = ChaCha8Rng::seed_from_u64(7);
        let places = [0, 100, 4090, PAGE_BYTES, PAGE_BYTES + 1].map(|at| header + at);
        let others = std::iter::repeat_with(|| header + PAGE_BYTES + dice.random_range(0..27_000)).take(60);
        for at in places.into_iter().chain(others) {
            let mut damaged = whole.clone();
            damaged[at] ^= 0x10;
            fs::write(&segment, damaged).unwrap();
            let (tier, _writer) = open(folder.path(), keys.as_ref(), Compression::Always);
            assert!(!readable(&tier).contains(&1), "byte {at} was changed");
            assert_eq!((tier.held().blocks, tier.stats().corrupt_blocks), (usize::from(BLOCKS) - 1, 1));
        }
    }
}
