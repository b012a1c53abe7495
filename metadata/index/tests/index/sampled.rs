//! Lookups with holders that list only landmarks.

use weft_index::{Change, Level, Match, PrefixIndex, Sighting};
use weft_types::{HolderId, IndexKey};

/// Key of a block whose highest level is that of its number: 8, 16 and 24 are landmarks of level 3.
fn key(number: u32) -> IndexKey {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    bytes[14..].copy_from_slice(&number.to_le_bytes()[..2]);
    IndexKey::from_bytes(bytes)
}

/// The blocks with the numbers `first` to `last`.
fn chain(first: u32, last: u32) -> Vec<IndexKey> {
    (first..=last).map(key).collect()
}

fn list(index: &mut PrefixIndex, holder: u32, level: u8, blocks: &[IndexKey]) {
    let level = Level::from(level);
    let keys = level.markers().chain(blocks.iter().copied().filter(|key| level.lists(key)));
    index.apply_all(HolderId::new(holder), &keys.map(Change::Stored).collect::<Vec<_>>(), usize::MAX, |_, _| ());
}

fn matches(found: &[(u32, u32)]) -> Vec<Match> {
    found.iter().map(|(holder, blocks)| Match { holder: HolderId::new(*holder), blocks: *blocks }).collect()
}

#[test]
fn a_sampled_holder_counts_to_its_last_leading_landmark_and_others_stay_exact() {
    let mut index = PrefixIndex::new();
    list(&mut index, 0, 0, &chain(1, 21));
    list(&mut index, 1, 3, &chain(1, 30));
    list(&mut index, 2, 1, &chain(1, 5));
    list(&mut index, 3, 0, &[key(8), key(16)]);
    list(&mut index, 4, 3, &[chain(1, 10), chain(20, 40)].concat());
    assert_eq!(index.reader().estimate(&chain(1, 40)), matches(&[(1, 24), (0, 21), (4, 8), (2, 4)]));
    index.retire(HolderId::new(1));
    assert_eq!(index.reader().estimate(&chain(1, 40))[0].blocks, 21);
}

#[test]
fn a_holder_is_sighted_by_the_span_or_by_the_landmark_before_it() {
    let mut index = PrefixIndex::new();
    list(&mut index, 0, 0, &chain(1, 40));
    list(&mut index, 1, 3, &chain(1, 20));
    list(&mut index, 2, 3, &chain(1, 12));
    list(&mut index, 3, 3, &chain(1, 3));
    list(&mut index, 4, 6, &chain(1, 40));
    let seen = |holder, depth, at_most| Sighting { holder: HolderId::new(holder), depth, at_most };
    let sightings = index.reader().sightings(&chain(1, 10), &chain(11, 40));
    assert_eq!(sightings, [seen(1, 16, 13), seen(2, 8, 5), seen(4, 0, 30)]);
}

#[test]
fn a_holder_is_sighted_by_an_opening_unless_it_lacks_a_landmark_before_that() {
    let mut index = PrefixIndex::new();
    for (holder, blocks, opening) in [(0, 14, 12), (1, 14, 20), (2, 22, 20), (3, 0, 11)] {
        list(&mut index, holder, 3, &chain(1, blocks));
        index.apply(HolderId::new(holder), Change::Stored(key(opening)));
    }
    let sightings = index.reader().sightings(&chain(1, 10), &chain(11, 40));
    assert_eq!(sightings.iter().map(|seen| seen.depth).collect::<Vec<_>>(), [12, 8, 20, 11]);
}

#[test]
fn a_full_index_keeps_the_markers() {
    let mut index = PrefixIndex::with_budget(PrefixIndex::BUDGET_MIN);
    list(&mut index, 1, 3, &[]);
    for tick in 0..30 {
        index.set_tick(tick);
        list(&mut index, 0, 0, &chain(100 + tick * 10_000, 10_099 + tick * 10_000));
    }
    assert!(index.stats().evicted > 0);
    assert!(Level::from(3).markers().all(|marker| index.contains(&marker)));
}
