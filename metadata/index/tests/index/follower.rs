//! What only a follower's copy does: it is built within a budget, and purged in memory order.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_index::{Builder, Change, PrefixIndex};
use weft_types::{HolderId, IndexKey};

fn keys(seed: u64, count: usize) -> Vec<IndexKey> {
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    (0..count).map(|_| IndexKey::from_bytes(dice.random())).collect()
}

/// Purges while that is due. Returns the number of steps.
fn purge(index: &mut PrefixIndex) -> usize {
    std::iter::from_fn(|| index.purge_due().then(|| index.purge())).count()
}

#[test]
fn a_builder_fills_most_of_its_budget_and_the_index_goes_on_within_it() {
    for (budget, run) in [(PrefixIndex::BUDGET_MIN, 1), (PrefixIndex::BUDGET_MIN, 1_000), (24 << 20, 65_535)] {
        let all = keys(1, budget / 16);
        let mut runs = all.chunks(run).zip((0..300).cycle()).peekable();
        let holders = |number| [number, 300 + number % 7].map(HolderId::new);
        let mut builder = Builder::with_budget(budget);
        while let Some((keys, number)) = runs.next_if(|(keys, _)| builder.has_room_for(keys.len())) {
            builder.run(&holders(number), keys);
        }
        let built = builder.blocks();
        let mut index = builder.finish().unwrap();
        assert!(built + 2 * run > budget / 50, "{built} blocks in {budget} bytes");
        assert!(all[..built].iter().all(|key| index.contains(key)));
        for (keys, number) in runs {
            assert!(index.stats().bytes <= budget, "{:?}", index.stats());
            index.load(&holders(number), keys);
        }
        assert!(index.stats().evicted > 0 && index.contains(all.last().unwrap()));
    }
}

#[test]
fn a_purge_leaves_what_a_sweep_leaves() {
    for seed in 0..10 {
        let mut dice = ChaCha8Rng::seed_from_u64(seed);
        let all = keys(seed, 6_000);
        let [mut swept, mut purged] = [(); 2].map(|()| PrefixIndex::new());
        for step in 1..=400 {
            let holder = HolderId::new(dice.random_range(0..8));
            let change = if dice.random_bool(0.8) { Change::Stored } else { Change::Removed };
            let some = all.iter().skip(dice.random_range(0..all.len())).take(dice.random_range(1..200));
            let changes: Vec<_> = some.copied().map(change).collect();
            for index in [&mut swept, &mut purged] {
                index.apply_all(holder, &changes, usize::MAX, |_, _| ());
                if step % 40 == 0 {
                    index.retire(holder);
                }
            }
            if step % 13 == 0 && purged.unswept() > 0 && purged.retired().count() == 1 {
                // A pass that has begun is overtaken by changes, and by further holders that retire.
                purged.purge();
                if purged.unswept() == 0 {
                    swept.sweep(usize::MAX);
                }
            }
            if step % 80 == 0 {
                swept.sweep(usize::MAX);
                purge(&mut purged);
                assert!(swept.entries().eq(purged.entries()), "seed {seed}, step {step}");
                assert_eq!(purged.retired().count(), 0);
            }
        }
    }
}

#[test]
fn a_large_index_is_purged_only_in_proportion_to_what_was_lost() {
    let all = keys(1, 1_500_000);
    let mut index = PrefixIndex::new();
    for (holder, range) in [(0, 0..1_000), (1, 1_000..1_480_000), (2, 1_480_000..1_500_000)] {
        index.load(&[HolderId::new(holder)], &all[range]);
    }
    index.retire(HolderId::new(0));
    assert_eq!((purge(&mut index), index.leading(&all[..9])), (0, Vec::new()));
    index.retire(HolderId::new(2));
    assert!(purge(&mut index) < 1_000, "one pass");
    assert_eq!((index.len(), index.retired().count()), (1_479_000, 0));
}
