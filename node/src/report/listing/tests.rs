//! Tests of listings against a set that stands for the directory.

use std::collections::{BTreeMap, HashSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::report::extras::Extra;

/// Blocks, each with whether it is an extra.
type ByKey = BTreeMap<IndexKey, Option<Extra>>;

/// Blocks and their changes.
#[derive(Default)]
struct Blocks(Mutex<(ByKey, Vec<Changed>)>);

impl Contents for Blocks {
    fn take_changes(&self, with_extras: bool) -> Option<Vec<Changed>> {
        let changes = std::mem::take(&mut self.0.lock().1);
        Some(changes.into_iter().map(|(change, extra)| (change, extra.filter(|_| with_extras))).collect())
    }

    fn cut(&self, with_extras: bool, each: &mut dyn FnMut(IndexKey)) -> Option<Vec<Changed>> {
        self.0.lock().0.keys().copied().for_each(each);
        self.take_changes(with_extras)
    }

    fn extras(&self, each: &mut dyn FnMut(IndexKey, Extra)) {
        for (key, extra) in &self.0.lock().0 {
            extra.iter().for_each(|extra| each(*key, *extra));
        }
    }
}

struct World {
    blocks: Arc<Blocks>,
    listing: Listing,
    listed: HashSet<IndexKey>,
    random: StdRng,
}

impl World {
    fn new(seed: u64, blocks: usize) -> Self {
        let held = Arc::<Blocks>::default();
        let listing = Listing::new(held.clone());
        let mut world = Self { blocks: held, listing, listed: HashSet::new(), random: StdRng::seed_from_u64(seed) };
        for _ in 0..blocks {
            world.store(None);
        }
        world.listing.restart();
        world
    }

    fn store(&mut self, extra: Option<Extra>) -> IndexKey {
        let key = IndexKey::from_bytes(self.random.random());
        let mut blocks = self.blocks.0.lock();
        blocks.0.insert(key, extra);
        blocks.1.push((Change::Stored(key), extra));
        key
    }

    fn remove_any(&mut self) {
        let from = IndexKey::from_bytes(self.random.random());
        let mut blocks = self.blocks.0.lock();
        if let Some(key) = blocks.0.range(from..).next().map(|(key, _)| *key) {
            blocks.0.remove(&key);
            blocks.1.push((Change::Removed(key), None));
        }
    }

    /// Reports all that is due. Returns the number of changes in each page.
    fn report(&mut self) -> Vec<usize> {
        let mut batches = vec![self.listing.take_changes().unwrap()];
        while self.listing.is_relisting() {
            batches.push(self.listing.page().unwrap());
        }
        for change in batches.iter().flatten() {
            match change {
                Change::Stored(key) => self.listed.insert(*key),
                Change::Removed(key) => self.listed.remove(key),
            };
        }
        batches[1..].iter().map(Vec::len).collect()
    }

    fn assert_agrees(&self) {
        let mut expected = HashSet::new();
        assert_eq!(self.listing.cut(&mut |key| assert!(expected.insert(key))), Some(Vec::new()));
        assert!(expected == self.listed, "{} keys differ", expected.symmetric_difference(&self.listed).count());
    }
}

#[test]
fn the_directory_follows_blocks_extras_and_levels_without_a_repair() {
    for seed in 0..40 {
        let mut world = World::new(seed, 50);
        for _ in 0..30 {
            for _ in 0..20 {
                let extra = [Extra::Value, Extra::Opening].get(world.random.random_range(0..6)).copied();
                world.store(extra);
                world.remove_any();
            }
            if world.random.random_bool(0.3) {
                let level = Level::from(world.random.random_range(0..4));
                world.listing.allow(level, world.random.random_range(0..30), world.random.random_range(0..30));
            }
            world.report();
            world.assert_agrees();
            assert_eq!(world.listing.census().landmarks(Level::ALL), world.blocks.0.lock().0.len() as u64);
        }
    }
}

#[test]
fn a_large_holder_is_listed_in_pages_and_a_new_level_costs_only_the_difference() {
    let mut world = World::new(1, PAGE_CHANGES + 1000);
    assert_eq!(world.report(), [PAGE_CHANGES, 1000]);
    world.listing.allow(Level::from(5), 0, 0);
    world.report();
    let before = world.listed.len();
    world.listing.allow(Level::from(4), 0, 0);
    let pages = world.report();
    // Besides the blocks: both markers, and the removal of the one before.
    assert_eq!(pages, [world.listed.len() - before + 3]);
    world.assert_agrees();
}

#[test]
fn a_holder_that_begins_as_a_sample_reports_only_its_landmarks() {
    let mut world = World::new(1, 3200);
    world.listing.allow(Level::from(5), 0, 0);
    assert_eq!(world.report(), [world.listed.len()]);
    assert!((70..130).contains(&world.listed.len()), "{}", world.listed.len());
}

#[test]
fn old_values_make_room_for_new_ones() {
    let mut world = World::new(1, 0);
    world.listing.allow(Level::MAX, 10, 0);
    world.report();
    let values: Vec<_> = (0..25).map(|_| world.store(Some(Extra::Value))).collect();
    world.store(Some(Extra::Opening));
    world.report();
    let listed: Vec<_> = values.iter().filter(|key| world.listed.contains(key)).copied().collect();
    assert_eq!(listed, values[15..]);
    assert_eq!(world.listing.take_dropped_values(), 15);
}
