//! What an encrypted disk tier leaves on its device: no plaintext of any block, and nothing that opens a tenant's
//! blocks once the tenant is gone.

#![expect(clippy::unwrap_used, reason = "a helper of tests that cannot go on fails the test")]

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_store::disk::format::{Space, StoreId};
use weft_store::disk::{Appended, Compression, DiskBlock, DiskOptions, DiskTier, DiskWriter, FileDevice};
use weft_store::{AtRestKeys, AtRestSecrets};
use weft_types::{AtRestSecret, BlockHash, ByteSize, Checksum, Owner, Salt};

const BLOCKS: u8 = 20;
const BLOCK_BYTES: usize = 10_000;
const MASTER: [u8; 32] = [9; 32];
const ACME: Owner = Owner::from_bytes([1; 8]);

fn open(folder: &Path, keys: Option<&Arc<AtRestKeys>>) -> (Arc<DiskTier>, DiskWriter) {
    let options = DiskOptions {
        owner: "n1".parse().unwrap(),
        fresh_id: StoreId([3; 16]),
        size: ByteSize::from_mib(2),
        blocks_max: u64::MAX,
        segment_bytes: Some(ByteSize::from_bytes(256 << 10)),
        keys: keys.cloned(),
        rewrite_percent: 0,
        compression: Compression::Always,
    };
    DiskTier::open(Arc::new(FileDevice::open(folder).unwrap()), options, Box::new(|| {})).unwrap()
}

/// Keys of a node that knows one tenant, with this salt.
fn keys(master: [u8; 32], salt: u8) -> Arc<AtRestKeys> {
    let keys = AtRestKeys::awaiting_secrets(master);
    keys.set_secrets([(ACME, Some(AtRestSecret::of(&Salt::from_bytes([salt; 32]))))].into());
    Arc::new(keys)
}

fn hash(number: u8) -> BlockHash {
    BlockHash::from_bytes([number; 32])
}

fn data(number: u8) -> Vec<u8> {
    let mut bytes = vec![0; BLOCK_BYTES];
    ChaCha8Rng::seed_from_u64(number.into()).fill(&mut bytes[..]);
    bytes
}

fn space() -> Space {
    Space { contract: Checksum::from_u64(1), parts: vec![BLOCK_BYTES as u64] }
}

fn append(writer: &mut DiskWriter, numbers: std::ops::Range<u8>) -> Appended {
    let (space, all): (_, Vec<_>) = (space(), numbers.map(|number| (hash(number), data(number))).collect());
    let blocks: Vec<_> = all
        .iter()
        .map(|(block, bytes)| DiskBlock {
            block: *block,
            owner: ACME,
            checksum: Checksum::of(bytes),
            space: &space,
            bytes,
        })
        .collect();
    writer.append(&blocks).unwrap()
}

/// Number of blocks that can be read. Fails the test on a wrong byte.
fn readable(tier: &DiskTier) -> usize {
    let is_read = |number: &u8| {
        let mut into = vec![0; BLOCK_BYTES];
        let checksum = tier.read(&hash(*number), &space(), &mut into);
        let right = |checksum| into == data(*number) && checksum == Checksum::of(&into);
        assert!(checksum.is_none_or(right), "a wrong byte");
        checksum.is_some()
    };
    (0..BLOCKS).filter(is_read).count()
}

/// Opens the tier with these keys: how many blocks it reads, how many it keeps after that, and how many reads found no
/// key.
fn found(folder: &Path, keys: Option<&Arc<AtRestKeys>>) -> (usize, usize, u64) {
    let (tier, _writer) = open(folder, keys);
    let read = readable(&tier);
    assert_eq!(tier.stats().corrupt_blocks, 0, "nobody damaged anything");
    (read, tier.held().blocks, tier.stats().locked_blocks)
}

fn files(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// How many of the blocks' words of 8 bytes, and of their checksums, are found on the device.
fn words_found(folder: &Path) -> usize {
    let all: Vec<_> = files(folder).iter().flat_map(|path| fs::read(path).unwrap()).collect();
    let words: HashSet<_> = all.as_chunks::<8>().0.iter().collect();
    let of = |block: Vec<u8>| {
        let own = block.as_chunks::<8>().0.iter().filter(|word| words.contains(word)).count();
        own + usize::from(words.contains(&Checksum::of(&block).get().to_le_bytes()))
    };
    (0..BLOCKS).map(data).map(of).sum()
}

#[test]
fn no_plaintext_is_on_the_device_and_equal_blocks_differ_there() {
    let encrypted = tempfile::tempdir().unwrap();
    let again = tempfile::tempdir().unwrap();
    let plain = tempfile::tempdir().unwrap();
    let keys = keys(MASTER, 5);
    let (tier, mut writer) = open(encrypted.path(), Some(&keys));
    assert_eq!(append(&mut writer, 0..BLOCKS).stored, usize::from(BLOCKS));
    assert_eq!(readable(&tier), usize::from(BLOCKS));
    assert_eq!(words_found(encrypted.path()), 0);
    // Without encryption, all of them are found.
    append(&mut open(plain.path(), None).1, 0..BLOCKS);
    assert_eq!(words_found(plain.path()), usize::from(BLOCKS) * (BLOCK_BYTES / 8 + 1));

    append(&mut open(again.path(), Some(&keys)).1, 0..BLOCKS);
    let first_data = |folder: &Path| fs::read(folder.join("segment-00000000")).unwrap()[8192..][..BLOCK_BYTES].to_vec();
    let one = first_data(encrypted.path());
    let other = first_data(again.path());
    let same = one.iter().zip(&other).filter(|(one, other)| one == other).count();
    assert!(same < BLOCK_BYTES / 64, "{same} bytes are the same: one in 256 is by chance");
}

#[test]
fn the_master_key_and_the_disk_open_nothing_of_a_tenant_that_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let all = usize::from(BLOCKS);
    let here = keys(MASTER, 5);
    append(&mut open(folder, Some(&here)).1, 0..BLOCKS);

    // Before the tenants are known, none of their blocks are dropped, and none are written.
    let early = Arc::new(AtRestKeys::awaiting_secrets(MASTER));
    assert_eq!(found(folder, Some(&early)), (0, all, BLOCKS.into()));
    assert_eq!(append(&mut open(folder, Some(&early)).1, BLOCKS..BLOCKS + 1).refused, 1);
    assert_eq!(found(folder, Some(&here)), (all, all, 0));

    here.set_secrets(AtRestSecrets::new());
    assert_eq!(found(folder, Some(&here)), (0, 0, BLOCKS.into()), "at once");
    // The next tenant of that name has another salt.
    assert_eq!(found(folder, Some(&keys(MASTER, 6))), (0, 0, BLOCKS.into()));
}

#[test]
fn blocks_of_an_unknown_owner_can_be_read_until_the_process_ends() {
    let folder = tempfile::tempdir().unwrap();
    let process = || {
        let keys = AtRestKeys::awaiting_secrets(MASTER);
        keys.set_secrets(AtRestSecrets::new());
        Arc::new(keys)
    };
    let here = process();
    append(&mut open(folder.path(), Some(&here)).1, 0..BLOCKS);
    assert_eq!(found(folder.path(), Some(&here)).0, usize::from(BLOCKS));
    assert_eq!(found(folder.path(), Some(&process())).0, 0);
}

#[test]
fn blocks_under_another_master_key_or_none_are_not_even_listed() {
    let encrypted = tempfile::tempdir().unwrap();
    let plain = tempfile::tempdir().unwrap();
    let right = keys(MASTER, 5);
    append(&mut open(encrypted.path(), Some(&right)).1, 0..BLOCKS);
    append(&mut open(plain.path(), None).1, 0..BLOCKS);
    assert_eq!(found(encrypted.path(), Some(&keys([8; 32], 5))), (0, 0, 0));
    assert_eq!(found(encrypted.path(), None), (0, 0, 0));
    assert_eq!(found(plain.path(), Some(&right)), (0, 0, 0), "anyone could have written them");
    assert_eq!(found(encrypted.path(), Some(&right)).0, usize::from(BLOCKS), "nothing was written in their place");
}

#[test]
fn a_changed_byte_loses_only_its_block() {
    let folder = tempfile::tempdir().unwrap();
    let keys = keys(MASTER, 5);
    let (tier, mut writer) = open(folder.path(), Some(&keys));
    append(&mut writer, 0..BLOCKS);
    let first = folder.path().join("segment-00000000");
    let mut bytes = fs::read(&first).unwrap();
    // After the headers of the segment and of its first record.
    bytes[8192 + 77] ^= 1;
    fs::write(&first, bytes).unwrap();
    assert_eq!((readable(&tier), tier.stats().corrupt_blocks), (usize::from(BLOCKS) - 1, 1));
}
