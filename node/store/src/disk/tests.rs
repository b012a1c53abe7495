//! The tier over a device in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_types::{BlockHash, ByteSize, Checksum, NodeId, Owner};

use super::device::{Faults, FaultyDevice};
use super::format::{PAGE_BYTES, Space, StoreId};
use super::*;
use crate::{AtRestKeys, Cleared, LeasedKeys, TierChange};

pub(super) const SEGMENT_BYTES: u64 = 16 * PAGE_BYTES as u64;

pub(super) fn options(segments: u64) -> DiskOptions {
    DiskOptions {
        owner: "n1".parse().unwrap(),
        fresh_id: StoreId([7; 16]),
        size: ByteSize::from_bytes(segments * SEGMENT_BYTES),
        blocks_max: u64::MAX,
        segment_bytes: Some(ByteSize::from_bytes(SEGMENT_BYTES)),
        keys: None,
        rewrite_percent: 50,
        compression: Compression::Never,
    }
}

pub(super) fn open(device: &Arc<FaultyDevice>, segments: u64) -> (Arc<DiskTier>, DiskWriter) {
    DiskTier::open(Arc::clone(device) as Arc<dyn Device>, options(segments), Box::new(|| {})).unwrap()
}

/// Blocks of one and a half pages, in two parts.
pub(super) fn space() -> Space {
    Space { contract: Checksum::of(b"model"), parts: vec![5000, 1144] }
}

/// First of the blocks that are longer, and shrink from four pages to three.
pub(super) const SHRINKING: u8 = 200;

fn space_of(number: u8) -> Space {
    if number < SHRINKING { space() } else { Space { contract: Checksum::of(b"bf16"), parts: vec![10_000, 6000] } }
}

pub(super) fn hash(number: u8) -> BlockHash {
    let mut bytes = [number; 32];
    // All share the first half: a table that compared only 16 bytes would confuse them.
    bytes[..16].fill(9);
    BlockHash::from_bytes(bytes)
}

/// Content derived from the number.
pub(super) fn data(number: u8) -> Vec<u8> {
    if number < SHRINKING {
        return (0..6144).map(|at: usize| (at as u8).wrapping_mul(31) ^ number).collect();
    }
    // Numbers of bf16 with random signs and mantissas, and one of four exponents.
    let mut dice = ChaCha8Rng::seed_from_u64(number.into());
    let mut value = || (dice.random::<u16>() & 0x81ff | 0x3e00).to_le_bytes();
    (0..8000).flat_map(|_| value()).collect()
}

pub(super) fn append(writer: &mut DiskWriter, numbers: &[u8]) -> Result<Appended, WriteError> {
    let all: Vec<_> = numbers.iter().map(|number| (hash(*number), space_of(*number), data(*number))).collect();
    let mut blocks = Vec::new();
    for (block, space, bytes) in &all {
        let checksum = Checksum::of(bytes);
        blocks.push(DiskBlock { block: *block, owner: Owner::NOBODY, checksum, space, bytes });
    }
    writer.append(&blocks)
}

/// Reads a block; `None` for a miss. Fails the test on a wrong byte.
pub(super) fn read(tier: &DiskTier, number: u8) -> Option<()> {
    let data = data(number);
    let mut into = PageBuffer::new(data.len());
    let checksum = tier.read(&hash(number), &space_of(number), into.bytes_mut())?;
    assert_eq!((&into.bytes()[..data.len()], checksum), (&data[..], Checksum::of(&data)), "a wrong byte");
    Some(())
}

fn readable(tier: &DiskTier, numbers: impl IntoIterator<Item = u8>) -> Vec<u8> {
    numbers.into_iter().filter(|number| read(tier, *number).is_some()).collect()
}

fn device() -> Arc<FaultyDevice> {
    Arc::new(FaultyDevice::new(1, Faults::default()))
}

#[test]
fn as_long_as_there_is_room_new_blocks_evict_only_old_ones() {
    let (tier, mut writer) = open(&device(), 8);
    let old: Vec<_> = (0..100).collect();
    for number in &old {
        _ = append(&mut writer, &[*number]).unwrap();
    }
    let since = writer.next_segment();
    let new: Vec<_> = (100..200)
        .take_while(|number| writer.has_room(since, 6144) && append(&mut writer, &[*number]).is_ok())
        .collect();
    assert!((16..100).contains(&new.len()), "{} blocks", new.len());
    assert_eq!(readable(&tier, new.clone()), new);
}

#[test]
fn blocks_are_read_back_after_a_kill_and_after_a_clean_end() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    assert_eq!(append(&mut writer, &[1, 2, 3, 4, 5]).unwrap(), Appended { stored: 5, present: 0, refused: 0 });
    assert_eq!(append(&mut writer, &[5, 6, 6]).unwrap(), Appended { stored: 1, present: 2, refused: 0 });
    assert_eq!(readable(&tier, 0..8), [1, 2, 3, 4, 5, 6]);
    drop((tier, writer));
    let (tier, mut writer) = open(&device, 4);
    assert_eq!(readable(&tier, 0..8), [1, 2, 3, 4, 5, 6], "not sealed: read whole");
    append(&mut writer, &[7]).unwrap();
    writer.seal().unwrap();
    device.crash();
    let (tier, _) = open(&device, 4);
    assert_eq!(readable(&tier, 0..8), [1, 2, 3, 4, 5, 6, 7]);
    assert_eq!(tier.stats().corrupt_blocks, 0);
}

#[test]
fn a_block_of_another_layout_is_a_miss() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    append(&mut writer, &[1]).unwrap();
    let mut into = vec![0; 6144];
    let other_parts = Space { parts: vec![1144, 5000], ..space() };
    let other_size = Space { parts: vec![5000], ..space() };
    assert_eq!(tier.read(&hash(1), &other_size, &mut into), None);
    assert_eq!(tier.read(&hash(1), &space(), &mut into[..6143]), None, "no room for it");
    assert_eq!(tier.read(&hash(1), &space(), &mut into), Some(Checksum::of(&data(1))), "copied: unaligned");
    assert_eq!(into, data(1));
    assert_eq!(tier.read(&hash(1), &other_parts, &mut into), None);
    assert_eq!((tier.contains(&hash(1)), tier.stats().corrupt_blocks), (false, 1), "a hash names one layout only");
}

#[test]
fn a_flipped_bit_loses_only_its_block() {
    for at in [5, 40, 70, 90, PAGE_BYTES - 3, PAGE_BYTES, PAGE_BYTES + 6143] {
        let device = device();
        let (tier, mut writer) = open(&device, 4);
        append(&mut writer, &[1, 2, 3]).unwrap();
        device.flip(0, (1 + 3) * PAGE_BYTES + at);
        assert_eq!(readable(&tier, 1..4), [1, 3]);
        assert_eq!((tier.contains(&hash(2)), tier.stats().corrupt_blocks), (false, 1));
        drop((tier, writer));
        let (tier, _) = open(&device, 4);
        assert_eq!(readable(&tier, 1..4), [1, 3], "recovery skips it too");
    }
}

#[test]
fn the_oldest_segment_is_reclaimed_and_used_blocks_stay() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    // Four blocks of three pages go into a segment of sixteen pages, with its header and footer.
    append(&mut writer, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]).unwrap();
    assert_eq!(readable(&tier, [2]), [2]);
    append(&mut writer, &[13]).unwrap();
    let stats = tier.stats();
    assert_eq!((stats.rewritten_blocks, stats.evicted_blocks), (1, 3), "2 was read: it stays");
    assert_eq!(readable(&tier, 1..14), [2, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    assert!(stats.write_amplification() > 1.5, "{stats:?}: small blocks are padded to pages");
    assert_eq!(stats.wear_bytes, stats.written_bytes);
    append(&mut writer, &[14, 15, 16]).unwrap();
    drop((tier, writer));
    let (tier, _) = open(&device, 4);
    assert!(tier.stats().wear_bytes > stats.stored_bytes, "wear is counted over the store's life");
    assert!(readable(&tier, 1..17).contains(&2));
}

#[test]
fn wear_includes_segments_that_a_restart_ended_early() {
    let device = device();
    let worn_pages = |tier: &DiskTier| tier.stats().wear_bytes / PAGE_BYTES as u64;
    let (tier, mut writer) = open(&device, 4);
    append(&mut writer, &[1]).unwrap();
    assert_eq!(worn_pages(&tier), 4, "the segment's header, and a record of three pages");
    drop((tier, writer));
    let (tier, mut writer) = open(&device, 4);
    assert_eq!(worn_pages(&tier), 6, "and the footer of two pages that this start wrote");
    append(&mut writer, &[2]).unwrap();
    writer.seal().unwrap();
    assert_eq!(worn_pages(&tier), 12);
    drop((tier, writer));
    assert_eq!(worn_pages(&open(&device, 4).0), 12);
}

#[test]
fn wear_outlasts_a_change_of_the_master_key_and_of_the_segments_length() {
    let device = device();
    let (_, mut writer) = open(&device, 4);
    append(&mut writer, &(1..=12).collect::<Vec<_>>()).unwrap();
    drop(writer);
    let other_key = DiskOptions { keys: Some(Arc::new(AtRestKeys::awaiting_secrets([1; 32]))), ..options(4) };
    let longer = Some(ByteSize::from_bytes(2 * SEGMENT_BYTES));
    let created_anew = DiskOptions { segment_bytes: longer, ..options(5000) };
    for changed in [other_key, created_anew] {
        let (tier, _) = DiskTier::open(Arc::clone(&device) as Arc<dyn Device>, changed, Box::new(|| {})).unwrap();
        let worn_pages = tier.stats().wear_bytes / PAGE_BYTES as u64;
        assert_eq!((tier.held().blocks, worn_pages), (0, 30), "the last header counts the two full segments before it");
    }
}

#[test]
fn the_oldest_segment_is_reclaimed_when_the_index_is_full() {
    for (blocks_max, evicted) in [(2, 12), (8, 8), (15, 4), (16, 0)] {
        let (tier, mut writer) = open(&device(), 8);
        writer.blocks_max = blocks_max;
        let all: Vec<u8> = (1..17).collect();
        append(&mut writer, &all).unwrap();
        assert_eq!(readable(&tier, 0..20), all[evicted..]);
        assert_eq!(tier.stats().evicted_blocks, evicted as u64);
        assert_eq!(tier.shortage(), (evicted > 0).then_some(Shortage::Index));
        assert_eq!(writer.has_unused_room(6144), evicted == 0);
    }
}

#[test]
fn an_index_that_one_segment_would_overfill_stays_within_its_limit() {
    let (tier, mut writer) = open(&device(), 8);
    writer.blocks_max = 2;
    for number in 0..20 {
        append(&mut writer, &[number]).unwrap();
        assert!(tier.contains(&hash(number)) && tier.index().entries() <= 2);
    }
}

#[test]
fn a_start_with_a_smaller_index_keeps_the_newest_blocks_and_the_others_stay_away() {
    let device = device();
    let (_, mut writer) = open(&device, 8);
    append(&mut writer, &(1..=16).collect::<Vec<_>>()).unwrap();
    writer.seal().unwrap();
    let smaller = DiskOptions { blocks_max: 9, ..options(8) };
    let (tier, mut writer) = DiskTier::open(Arc::clone(&device) as Arc<dyn Device>, smaller, Box::new(|| {})).unwrap();
    assert_eq!((readable(&tier, 0..20), tier.shortage()), ((9..=16).collect(), Some(Shortage::Index)));
    // They can no longer be removed, so a start with a larger index must not find them.
    writer.write_tombstones().unwrap();
    assert_eq!(readable(&open(&device, 8).0, 0..20), (9..=16).collect::<Vec<_>>());
}

#[test]
fn tiers_that_share_a_quota_each_remove_their_part_of_the_excess() {
    let mut tenants = crate::Tenants::default();
    let quota = [(weft_types::Tier::Disk, 7 * 6144)].into();
    tenants.add(crate::TenantShare { tenant: None, weight: 1, quota }, [Owner::NOBODY]);
    let (tier, mut writer) = open(&device(), 8);
    append(&mut writer, &[1, 2, 3, 4, 5, 6]).unwrap();
    assert_eq!(tier.trim(&tenants, &tier.uses(&tenants)), 0, "alone");
    let with_another = [(tenants.account(Owner::NOBODY), 12 * 6144)].into();
    assert_eq!((tier.trim(&tenants, &with_another), readable(&tier, 0..9)), (3, vec![4, 5, 6]));
}

#[test]
fn rewritten_blocks_do_not_exceed_their_share() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    for number in 0..200 {
        append(&mut writer, &[number]).unwrap();
        readable(&tier, 0..=number);
    }
    let stats = tier.stats();
    assert!(stats.rewritten_blocks > 0 && stats.rewritten_bytes * 2 <= stats.stored_bytes, "{stats:?}");
    assert_eq!(stats.stored_blocks, 200);
    let held = tier.held();
    assert_eq!(held.blocks as u64, stats.stored_blocks - stats.evicted_blocks);
    assert_eq!(held.bytes, 6144 * held.blocks as u64);
}

#[test]
fn the_change_log_matches_what_is_held_and_its_reader_is_notified() {
    let device = device();
    let notified = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&notified);
    let changed = Box::new(move || {
        count.fetch_add(1, Ordering::Relaxed);
    });
    let (tier, mut writer) = DiskTier::open(Arc::clone(&device) as Arc<dyn Device>, options(4), changed).unwrap();
    let mut held = std::collections::BTreeSet::new();
    for number in 0..60 {
        append(&mut writer, &[number]).unwrap();
        readable(&tier, [number / 2]);
        tier.remove(&hash(number.saturating_sub(3)));
        for change in tier.take_changes().unwrap() {
            match change {
                TierChange::Stored(block) => assert!(held.insert(block), "stored twice"),
                TierChange::Removed(block) => assert!(held.remove(&block), "removed without being stored"),
            }
        }
    }
    let mut now = std::collections::BTreeSet::new();
    assert_eq!(tier.cut(|block| assert!(now.insert(block))), Some(vec![]));
    assert_eq!(held, now);
    assert!(notified.load(Ordering::Relaxed) >= 60);
}

#[test]
fn cut_lists_every_block_of_one_moment_whatever_changes_meanwhile() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    append(&mut writer, &(1..=12).collect::<Vec<_>>()).unwrap();
    readable(&tier, [3, 7]);
    assert_eq!(tier.take_changes().unwrap().len(), 12);
    let mut seen = Vec::new();
    let changes = tier.cut(|block| {
        if seen.is_empty() {
            assert!(tier.remove(&hash(6)));
            // All three segments are reclaimed, and blocks that were read are rewritten.
            append(&mut writer, &(13..=20).collect::<Vec<_>>()).unwrap();
            assert!(!tier.contains(&hash(5)) && tier.contains(&hash(7)));
        }
        seen.push(block);
    });
    assert_eq!(changes, Some(vec![]));
    seen.sort_unstable();
    assert_eq!(seen, (1..=12).map(hash).collect::<Vec<_>>());
}

#[test]
fn a_full_file_system_makes_the_tier_smaller_until_there_is_space_again() {
    let device = device();
    let (tier, mut writer) = open(&device, 100);
    append(&mut writer, &[1, 2, 3, 4, 5, 6, 7, 8, 9]).unwrap();
    device.set_faults(Faults { full: 1000, ..Faults::default() });
    for number in 10..60 {
        append(&mut writer, &[number]).unwrap();
    }
    assert_eq!(tier.held().segments, 2, "three files: two with blocks, and the one that is next");
    assert!(readable(&tier, 50..60).len() > 4);
    assert_eq!((tier.shortage(), tier.stats().io_errors, tier.stats().faults()), (Some(Shortage::Space), 1, 0));
    device.set_faults(Faults::default());
    append(&mut writer, &(60..100).collect::<Vec<_>>()).unwrap();
    assert_eq!((readable(&tier, 60..100).len(), tier.shortage()), (40, None));
}

#[test]
fn a_tier_that_starts_on_a_full_file_system_writes_once_there_is_space() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    device.set_faults(Faults { full: 1000, ..Faults::default() });
    append(&mut writer, &[1]).unwrap_err();
    device.set_faults(Faults::default());
    append(&mut writer, &[1]).unwrap();
    assert_eq!(readable(&tier, 1..2), [1]);
}

#[test]
fn a_device_that_fails_loses_blocks_and_nothing_else() {
    let device = device();
    let (tier, mut writer) = open(&device, 6);
    append(&mut writer, &[1, 2]).unwrap();
    device.set_faults(Faults { torn: 1000, ..Faults::default() });
    append(&mut writer, &[3]).unwrap_err();
    append(&mut writer, &[3]).unwrap_err();
    device.set_faults(Faults::default());
    append(&mut writer, &[4]).unwrap();
    assert_eq!(readable(&tier, 1..5), [1, 2, 4]);
    device.set_faults(Faults { failed: 1000, ..Faults::default() });
    assert_eq!(readable(&tier, [1]), [], "an unreadable block is dropped");
    device.set_faults(Faults::default());
    assert_eq!(readable(&tier, 1..5), [2, 4]);
    assert!(tier.stats().io_errors >= 3);
}

#[test]
fn compressed_blocks_that_an_older_version_removed_stay_away() {
    let device = device();
    let open = || {
        let options = DiskOptions { compression: Compression::Always, ..options(8) };
        DiskTier::open(Arc::clone(&device) as Arc<dyn Device>, options, Box::new(|| {})).unwrap()
    };
    let (tier, mut writer) = open();
    append(&mut writer, &[SHRINKING, SHRINKING + 1]).unwrap();
    assert!(tier.held().saved_bytes > 0);
    // An older version writes tombstones for the hashes that it sees.
    tier.removed.push(format::alias(&hash(SHRINKING)));
    writer.write_tombstones().unwrap();
    drop((tier, writer));
    let (tier, mut writer) = open();
    assert_eq!(readable(&tier, SHRINKING..SHRINKING + 2), [SHRINKING + 1]);
    append(&mut writer, &[SHRINKING]).unwrap();
    drop((tier, writer));
    assert_eq!(readable(&open().0, SHRINKING..SHRINKING + 2), [SHRINKING, SHRINKING + 1], "it was stored again");
}

#[test]
fn a_block_that_shrinks_by_a_byte_is_still_listed_as_compressed() {
    let mut index = index::Index::new(4, 0);
    let entry = |number, bytes, block_bytes| format::FooterEntry {
        block: hash(number),
        page: number.into(),
        bytes,
        block_bytes,
        contract: Checksum::from_u64(1),
        owner: Owner::NOBODY,
    };
    for (number, bytes) in [(1, 8192), (2, 1 << 31)] {
        index.insert(0, entry(number, bytes, bytes + 1));
    }
    let life = format::Life { segment: 0, generation: 1 };
    let store = StoreId([7; 16]);
    // As many starts, each of which reads the footer of the one before.
    for _ in 0..3 {
        let mut footer = vec![0; 2 * PAGE_BYTES];
        format::Trailer::encode(store, life, &index.footer(0), &mut footer);
        let trailer = format::Trailer::decode(footer.last_chunk().unwrap(), store).unwrap();
        let entries = trailer.entries(&footer[..PAGE_BYTES], store).unwrap();
        assert_eq!(entries.iter().map(|entry| entry.block).collect::<Vec<_>>(), [hash(1), hash(2)]);
        assert!(entries.iter().all(format::FooterEntry::is_compressed), "{entries:?}");
        index = index::Index::new(4, 0);
        for entry in entries {
            index.insert(0, entry);
        }
    }
}

#[test]
fn blocks_are_compressed_where_the_speed_of_the_device_makes_it_pay() {
    let of_seconds = |seconds: u64| {
        let options = DiskOptions { compression: Compression::Measured, ..options(8) };
        let device: Arc<dyn Device> = device();
        let (tier, mut writer) = DiskTier::open(device, options, Box::new(|| {})).unwrap();
        tier.speeds.device.add(1 << 40, std::time::Duration::from_secs(seconds));
        append(&mut writer, &[SHRINKING]).unwrap();
        assert_eq!(readable(&tier, [SHRINKING]), [SHRINKING]);
        tier.held().saved_bytes > 0
    };
    assert_eq!([0, 1 << 30].map(of_seconds), [false, true], "a terabyte at once, or in decades");
}

#[test]
fn a_store_of_another_node_is_left_alone() {
    let device = device();
    let (_, mut writer) = open(&device, 4);
    append(&mut writer, &[1]).unwrap();
    writer.seal().unwrap();
    let theirs: NodeId = "n2".parse().unwrap();
    let foreign = DiskOptions { owner: theirs, segment_bytes: None, ..options(8) };
    let error = DiskTier::open(Arc::clone(&device) as Arc<dyn Device>, foreign, Box::new(|| {})).unwrap_err();
    assert!(matches!(error, DiskError::Foreign { .. }), "{error}");
    assert_eq!(readable(&open(&device, 4).0, [1]), [1]);
}

#[test]
fn a_resized_store_keeps_its_blocks_and_drops_the_oldest_if_it_shrinks() {
    let device = device();
    let of_size = |segments: u64| {
        // Longer segments, which only a new store would use.
        let longer = Some(ByteSize::from_bytes(2 * SEGMENT_BYTES));
        let options = DiskOptions { segment_bytes: longer, ..options(segments) };
        DiskTier::open(Arc::clone(&device) as Arc<dyn Device>, options, Box::new(|| {}))
    };
    let (_, mut writer) = open(&device, 4);
    append(&mut writer, &(1..=12).collect::<Vec<_>>()).unwrap();
    drop(writer);
    // Four blocks a segment, and one segment is kept empty.
    let (tier, mut writer) = of_size(8).unwrap();
    append(&mut writer, &(13..=28).collect::<Vec<_>>()).unwrap();
    assert_eq!(readable(&tier, 1..=28), (1..=28).collect::<Vec<_>>());
    drop((tier, writer));
    let (tier, mut writer) = of_size(5).unwrap();
    assert_eq!(readable(&tier, 1..=28), (9..=28).collect::<Vec<_>>());
    append(&mut writer, &[29]).unwrap();
    assert_eq!(device.segments().unwrap().len(), 5);
    drop((tier, writer));
    assert!(matches!(of_size(3).unwrap_err(), DiskError::Size { .. }));
    let (tier, mut writer) = of_size(5000).unwrap();
    assert_eq!(tier.held().blocks, 0, "it would take too many files, and was created anew");
    append(&mut writer, &[1]).unwrap();
    assert_eq!(readable(&tier, [1]), [1]);
}

#[test]
fn the_index_takes_few_bytes_a_block() {
    let mut index = index::Index::new(64, 0);
    for number in 0..100_000_u32 {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
        let block = BlockHash::from_bytes(bytes);
        index.insert(
            number % 64,
            format::FooterEntry {
                block,
                page: number,
                bytes: 4096,
                block_bytes: 4096,
                contract: Checksum::from_u64(1),
                owner: Owner::NOBODY,
            },
        );
    }
    for segment in 1..64 {
        index.set_state(segment, index::SegmentState::Sealed);
    }
    let each = index.memory_bytes() as f64 / index.len() as f64;
    assert!(each < INDEXED_BYTES as f64, "{each} bytes a block");
}

/// As [`hash`], with a different index key for each number: leases name blocks by these.
pub(super) fn listed(number: u8) -> BlockHash {
    let mut bytes = *hash(number).as_bytes();
    bytes[0] = number;
    BlockHash::from_bytes(bytes)
}

pub(super) fn append_listed(writer: &mut DiskWriter, number: u8) {
    let space = space();
    let bytes = data(number);
    let checksum = Checksum::of(&bytes);
    let block = DiskBlock { block: listed(number), owner: Owner::NOBODY, checksum, space: &space, bytes: &bytes };
    assert_eq!(writer.append(&[block]).unwrap().stored, 1);
}

#[test]
fn leased_blocks_outlive_their_segments_up_to_half_of_the_tier() {
    let device = device();
    let (tier, mut writer) = open(&device, 4);
    let leased =
        |numbers: std::ops::Range<u8>| numbers.map(|number| listed(number).index_key()).collect::<LeasedKeys>();
    for number in 0..3 {
        append_listed(&mut writer, number);
    }
    tier.set_leased(Arc::new(leased(0..2)));
    for number in 3..100 {
        append_listed(&mut writer, number);
        assert!(tier.contains(&listed(0)) && tier.contains(&listed(1)), "gone by block {number}");
    }
    assert!(!tier.contains(&listed(2)));
    let mut into = PageBuffer::new(6144);
    assert_eq!(tier.read(&listed(1), &space(), into.bytes_mut()), Some(Checksum::of(&data(1))));
    tier.set_leased(Arc::new(leased(0..255)));
    for number in 100..200 {
        append_listed(&mut writer, number);
        assert!(tier.contains(&listed(number)), "there is still room while everything is leased");
    }
}

#[test]
fn clear_removes_matching_blocks_except_those_to_keep() {
    let device = device();
    let (tier, mut writer) = open(&device, 8);
    append(&mut writer, &[0, 1, 2, 3, 4, 5, 6, 7]).unwrap();
    let contract = space().contract;
    let theirs = |_: &BlockHash, of: Checksum| of == contract;
    assert_eq!(tier.clear(|_, of| of != contract, |_| false), Cleared::default(), "of another contract");
    let of_two = tier.clear(|block, _| [hash(3), hash(4)].contains(block), |block| *block == hash(3));
    assert_eq!(of_two, Cleared { removed: 1, kept: 1 });
    assert_eq!(tier.clear(theirs, |block| *block == hash(3)), Cleared { removed: 6, kept: 1 });
    let mut looked_at = Vec::new();
    tier.clear(theirs, |block| {
        looked_at.push(*block);
        true
    });
    assert_eq!(looked_at, [hash(3)], "`keep` is asked only about blocks that can be found");
    drop(writer);
    let (tier, _writer) = open(&device, 8);
    assert!(tier.contains(&hash(1)), "no tombstones were written");
    assert_eq!(tier.clear(theirs, |_| false), Cleared { removed: 8, kept: 0 }, "contracts are known after a start");
    assert_eq!(tier.held().blocks, 0);
}
