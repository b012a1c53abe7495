//! Tests of readers in separate threads while the writer continues: their answers must have been true for each block at
//! some moment.
//!
//! These tests only find gross errors, since most races require that a reader is interrupted between two loads that are
//! nanoseconds apart. They pass even without the check of a slot's version; `src/slab/interleaved_test.rs` interrupts
//! readers there on purpose. `sets.rs` explains the check of a set's version. The tests rely on two facts: all holders
//! of a chain's blocks are equal to the chain's number modulo [`CLASSES`], whatever the writer does, and chains that
//! the writer leaves alone have exactly one correct answer.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_index::{Change, IndexReader, Match, PrefixIndex};
use weft_types::{HolderId, IndexKey};

/// The holders of a chain's blocks are equal to the chain's number modulo this.
const CLASSES: u32 = 16;
/// Number of holders in a class: enough for sets that are stored as bitmaps, but few enough that sets repeat.
const HOLDERS: u32 = 24;
const CHAINS: u32 = 64;
/// The writer does not change the chains before this one.
const STILL: u32 = 8;
const BLOCKS: u32 = 48;
const CHANGES: u32 = 150_000;

fn key(chain: u32, at: u32) -> IndexKey {
    let mut dice = ChaCha8Rng::seed_from_u64(u64::from(chain) << 32 | u64::from(at));
    IndexKey::from_bytes(dice.random())
}

fn chain(number: u32) -> Vec<IndexKey> {
    (0..BLOCKS).map(|at| key(number, at)).collect()
}

fn holder(chain: u32, place: u32) -> HolderId {
    HolderId::new(chain % CLASSES + CLASSES * place)
}

/// The answer for an unchanged chain: holder `n` of its class has `BLOCKS - n` leading blocks.
fn still(chain: u32) -> Vec<Match> {
    (0..HOLDERS).map(|place| Match { holder: holder(chain, place), blocks: BLOCKS - place }).collect()
}

struct Writer {
    index: PrefixIndex,
    chains: Vec<Vec<IndexKey>>,
    dice: ChaCha8Rng,
}

impl Writer {
    fn new(chains: Vec<Vec<IndexKey>>) -> Self {
        let mut index = PrefixIndex::new();
        for number in 0..STILL {
            for place in 0..HOLDERS {
                let keys = &chains[number as usize][..(BLOCKS - place) as usize];
                apply(&mut index, holder(number, place), keys.iter().copied().map(Change::Stored));
            }
        }
        Self { index, chains, dice: ChaCha8Rng::seed_from_u64(7) }
    }

    /// A holder stores or removes a stretch of a chain.
    fn change(&mut self) {
        let number = self.dice.random_range(STILL..CHAINS);
        let holder = holder(number, self.dice.random_range(0..HOLDERS));
        let from = self.dice.random_range(0..BLOCKS) as usize;
        let until = self.dice.random_range(from..BLOCKS as usize) + 1;
        let keys = self.chains[number as usize][from..until].iter().copied();
        match self.dice.random_range(0..5) {
            0..=2 => apply(&mut self.index, holder, keys.map(Change::Stored)),
            _ => apply(&mut self.index, holder, keys.rev().map(Change::Removed)),
        }
    }

    /// Retires a holder that no unchanged chain has. Its number is then reused.
    fn retire(&mut self) {
        let gone = holder(STILL, self.dice.random_range(0..HOLDERS));
        self.index.retire(gone);
        while self.index.retired().next().is_some() {
            self.index.sweep(512);
        }
    }
}

/// Stops the readers when the writer ends, even by a panic, since the scope waits for them.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn apply(index: &mut PrefixIndex, holder: HolderId, changes: impl Iterator<Item = Change>) {
    let changes: Vec<Change> = changes.collect();
    index.apply_all(holder, &changes, usize::MAX, |_, _| ());
}

/// Looks up chains until the writer is done. Returns the number of lookups.
fn ask(reader: &IndexReader, chains: &[Vec<IndexKey>], seed: u64, done: &AtomicBool) -> u64 {
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    let mut answers = 0;
    while !done.load(Ordering::Relaxed) {
        let number = dice.random_range(0..CHAINS);
        let found = reader.leading(&chains[number as usize]);
        if number < STILL {
            assert_eq!(found, still(number), "chain {number} was never touched");
        }
        for Match { holder, blocks } in found {
            assert_eq!(holder.get() % CLASSES, number % CLASSES, "{holder} never held a block of chain {number}");
            assert!(blocks <= BLOCKS);
        }
        answers += 1;
    }
    answers
}

#[test]
fn a_holder_that_stays_has_all_its_blocks_whatever_others_do() {
    // More blocks than the boundaries in one cache line cover.
    const LONG: u32 = 700;
    let prompt: Vec<IndexKey> = (0..LONG).map(|at| key(CHAINS, at)).collect();
    let stays = HolderId::new(0);
    let mut index = PrefixIndex::new();
    apply(&mut index, stays, prompt.iter().copied().map(Change::Stored));
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _ends = Ends(&done);
        for _ in 0..3 {
            let reader = index.reader();
            let prompt = &prompt;
            let done = &done;
            scope.spawn(move || {
                while !done.load(Ordering::Relaxed) {
                    let found = reader.leading(prompt);
                    assert_eq!(found.first(), Some(&Match { holder: stays, blocks: LONG }));
                }
            });
        }
        let mut dice = ChaCha8Rng::seed_from_u64(8);
        for _ in 0..CHANGES / 3 {
            let holder = HolderId::new(dice.random_range(1..6));
            let from = dice.random_range(0..prompt.len());
            let until = prompt.len().min(from + dice.random_range(1..100));
            let keys = prompt[from..until].iter().copied();
            match dice.random_bool(0.5) {
                true => apply(&mut index, holder, keys.map(Change::Stored)),
                false => apply(&mut index, holder, keys.map(Change::Removed)),
            }
        }
    });
}

#[test]
fn readers_beside_the_writer_are_never_misled() {
    let chains: Vec<Vec<IndexKey>> = (0..CHAINS).map(chain).collect();
    let mut writer = Writer::new(chains.clone());
    let done = AtomicBool::new(false);
    let answers = AtomicU64::new(0);
    thread::scope(|scope| {
        let _ends = Ends(&done);
        for seed in 0..3 {
            let reader = writer.index.reader();
            let chains = &chains;
            let done = &done;
            let answers = &answers;
            scope.spawn(move || answers.fetch_add(ask(&reader, chains, seed, done), Ordering::Relaxed));
        }
        // If a reader finds an error, it panics; the writer continues and must still end.
        for round in 0..CHANGES {
            writer.change();
            if round % 1_000 == 0 {
                writer.retire();
                // For a while, a frozen view prevents unreferenced sets from being reused.
                let frozen = writer.index.freeze();
                writer.change();
                assert!(frozen.map(|run| run.keys.len()).sum::<usize>() > 0);
            }
        }
    });
    assert!(answers.into_inner() > 0, "no reader got an answer");
    for number in 0..STILL {
        assert_eq!(writer.index.leading(&chains[number as usize]), still(number));
    }
}
