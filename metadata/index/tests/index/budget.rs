//! Tests of an index with a memory budget: the least recently matched blocks are evicted first, and the remaining
//! answers are correct.

use std::collections::{BTreeMap, BTreeSet};

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_index::{Change, PrefixIndex};
use weft_types::{HolderId, IndexKey};

const BUDGET: usize = PrefixIndex::BUDGET_MIN;
const BLOCKS: u32 = 64;

fn chain(number: u32) -> Vec<IndexKey> {
    let mut dice = ChaCha8Rng::seed_from_u64(u64::from(number));
    (0..BLOCKS).map(|_| IndexKey::from_bytes(dice.random())).collect()
}

fn store(index: &mut PrefixIndex, holder: u32, keys: &[IndexKey]) {
    let changes: Vec<Change> = keys.iter().copied().map(Change::Stored).collect();
    index.apply_all(HolderId::new(holder), &changes, usize::MAX, |_, _| ());
}

#[test]
fn what_was_matched_lately_stays() {
    let mut index = PrefixIndex::with_budget(BUDGET);
    let favourites: Vec<_> = (0..10).map(chain).collect();
    favourites.iter().for_each(|keys| store(&mut index, 1, keys));
    for number in 10..10_000 {
        index.set_tick(number);
        if number % 100 == 0 {
            favourites.iter().for_each(|keys| assert_eq!(index.leading(keys)[0].blocks, BLOCKS));
        }
        store(&mut index, number % 7, &chain(number));
        assert!(index.stats().bytes <= BUDGET, "{} bytes after chain {number}", index.stats().bytes);
    }
    let stats = index.stats();
    assert_eq!(stats.blocks as u64 + stats.evicted, 10_000 * u64::from(BLOCKS), "every block is here or was counted");
    assert!(stats.evicted > 0 && stats.blocks > 50_000, "{stats:?}");
    assert!(index.leading(&chain(10)).is_empty(), "the oldest that nobody asked for went");
    assert_eq!(index.leading(&chain(9_999))[0].blocks, BLOCKS);
}

#[test]
fn within_any_budget_answers_are_part_of_the_truth() {
    let mut dice = ChaCha8Rng::seed_from_u64(3);
    let mut index = PrefixIndex::with_budget(BUDGET);
    let mut held: BTreeMap<IndexKey, BTreeSet<u32>> = BTreeMap::new();
    // A few thousand chains are stored by many holders, so that sets take memory too.
    for step in 0..12_000 {
        index.set_tick(step);
        let keys = chain(dice.random_range(0..4_000));
        let holder = dice.random_range(0..2_000);
        let until = dice.random_range(0..keys.len()) + 1;
        if dice.random_bool(0.8) {
            store(&mut index, holder, &keys[..until]);
            keys[..until].iter().for_each(|key| _ = held.entry(*key).or_default().insert(holder));
        } else {
            let changes: Vec<Change> = keys[until - 1..].iter().rev().copied().map(Change::Removed).collect();
            index.apply_all(HolderId::new(holder), &changes, usize::MAX, |_, _| ());
            keys[until - 1..].iter().for_each(|key| _ = held.entry(*key).or_default().remove(&holder));
        }
        assert!(index.stats().bytes <= BUDGET);
    }
    assert!(index.stats().evicted > 0 && !index.is_empty());
    let mut by_holder: BTreeMap<HolderId, u64> = BTreeMap::new();
    for (key, holders) in index.entries() {
        for holder in holders {
            assert!(held[&key].contains(&holder.get()), "{holder} does not hold {key:?}");
            *by_holder.entry(holder).or_default() += 1;
        }
    }
    for holder in (0..2_000).map(HolderId::new) {
        assert_eq!(index.blocks_of(holder), by_holder.get(&holder).copied().unwrap_or(0), "blocks of {holder}");
    }
}

#[test]
fn sets_too_many_hide_no_block_and_make_room_for_others_when_they_go() {
    const PAIRS: usize = 10_000;
    let mut index = PrefixIndex::with_budget(BUDGET);
    for number in 0..4_000 {
        index.set_tick(number);
        store(&mut index, 1, &chain(number));
    }
    index.set_tick(4_000);
    // Each of these blocks has a pair of holders that no other block has.
    let keys: Vec<IndexKey> = (4_000..).flat_map(chain).take(PAIRS).collect();
    for (key, at) in keys.iter().zip(0..) {
        [at % 100, 100 + at / 100].into_iter().for_each(|holder| store(&mut index, holder, &[*key]));
    }
    assert!(index.stats().sets < PAIRS, "all sets had room, so this test has no effect");
    assert!(keys.iter().all(|key| !index.leading(&[*key]).is_empty()), "storing a second holder has hidden the first");
    for (key, at) in keys.iter().zip(0..) {
        index.apply(HolderId::new(at % 100), Change::Removed(*key));
    }
    let shared = chain(u32::MAX);
    (1..=3).for_each(|holder| store(&mut index, holder, &shared));
    assert_eq!(index.leading(&shared).len(), 3, "sets that went have left room for those of these holders");
    assert!(index.stats().bytes <= BUDGET);
}

#[test]
fn blocks_are_taken_where_the_table_is_full_before_the_slots_are() {
    // Keys with the same first byte share a sub-table.
    let crowded = |number| -> Vec<IndexKey> {
        let with_first = |key: IndexKey| {
            let mut bytes = *key.as_bytes();
            bytes[0] = 0;
            IndexKey::from_bytes(bytes)
        };
        chain(number).into_iter().map(with_first).collect()
    };
    let mut dice = ChaCha8Rng::seed_from_u64(4);
    let mut index = PrefixIndex::with_budget(BUDGET);
    for number in 0..4_000 {
        index.set_tick(number);
        store(&mut index, 1, &crowded(number));
        // Matched blocks are not evicted. So evictions are scattered, and leave slots that are still needed.
        _ = index.leading(&crowded(dice.random_range(0..=number)));
        assert_eq!(index.leading(&crowded(number))[0].blocks, BLOCKS, "chain {number} was stored just now");
    }
    let stats = index.stats();
    assert!(stats.bytes <= BUDGET && stats.evicted > 0, "{stats:?}");
    assert_eq!(stats.blocks as u64 + stats.evicted, 4_000 * u64::from(BLOCKS), "every block is here or was counted");
}

#[test]
fn a_report_that_does_not_fit_makes_room_for_itself() {
    let mut index = PrefixIndex::with_budget(BUDGET);
    let keys: Vec<IndexKey> = (0..4_000).flat_map(chain).collect();
    store(&mut index, 1, &keys);
    let stats = index.stats();
    assert!(stats.bytes <= BUDGET && stats.evicted > 0, "{stats:?}");
    assert_eq!(stats.blocks as u64 + stats.evicted, keys.len() as u64, "every block is here or was counted");
    assert_eq!(index.blocks_of(HolderId::new(1)), stats.blocks as u64);
}
