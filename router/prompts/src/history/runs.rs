//! Hash table of the runs of one generation, by the fingerprints of their first chunks.
//!
//! The table is larger than a processor's cache, so that most lookups wait for memory, a hundred nanoseconds or more.
//! Unlike the standard library's table, this one can prefetch the entries of later lookups, so that these waits
//! overlap. It uses open addressing with linear probing. Single runs are never removed, but all of them at once,
//! without touching their slots: each slot says in which round of the table's use it was written.

use prefetch_index::prefetch_index;

use super::History;
use super::run::{Holders, Reaches, Run, Tags};

#[derive(Debug)]
pub(super) struct Runs {
    /// Slots with the [label](Self::label) of a run and its parts. A slot with the label of another round is free.
    slots: Vec<(u64, Tags, Holders, Reaches)>,
    len: usize,
    /// Never zero, which is the round of unused slots.
    round: u8,
    /// Random odd factor that fingerprints are multiplied by. Without it, callers who can compute fingerprints could
    /// have all of theirs collide.
    factor: u64,
}

impl Runs {
    /// Twice as many slots as runs, so that a free one is always near.
    const SLOTS: usize = 2 * History::GENERATION_RUNS;
    const SLOT_BITS: u32 = Self::SLOTS.ilog2();

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, key: u64) -> bool {
        self.slot(key).is_ok()
    }

    pub(super) fn get(&self, key: u64) -> Option<Run> {
        let (_, tags, holders, reaches) = self.slots[self.slot(key).ok()?];
        Some(Run { tags, holders, reaches })
    }

    pub(super) fn insert(&mut self, key: u64, run: Run) {
        let slot = self.slot(key).unwrap_or_else(|free| {
            self.len += 1;
            free
        });
        self.slots[slot] = (self.label(key), run.tags, run.holders, run.reaches);
    }

    /// Removes all runs.
    pub(super) fn clear(&mut self) {
        self.len = 0;
        self.round = self.round.checked_add(1).unwrap_or_else(|| {
            // Takes some milliseconds, once in millions of requests.
            self.slots.fill(Default::default());
            1
        });
    }

    /// Prefetches the slot of a run that will be looked up soon.
    pub(super) fn prefetch(&self, key: u64) {
        prefetch_index(&self.slots, self.first_slot(key));
    }

    /// The slot that a run is in, or `Err` with the one that it would be inserted into.
    fn slot(&self, key: u64) -> Result<usize, usize> {
        let mut slot = self.first_slot(key);
        loop {
            match self.slots[slot].0 {
                label if label == self.label(key) => return Ok(slot),
                label if label as u8 != self.round => return Err(slot),
                _ => slot = (slot + 1) % Self::SLOTS,
            }
        }
    }

    /// 56 bits of a run's key, and the round.
    fn label(&self, key: u64) -> u64 {
        key << u8::BITS | u64::from(self.round)
    }

    fn first_slot(&self, key: u64) -> usize {
        (key.wrapping_mul(self.factor) >> (u64::BITS - Self::SLOT_BITS)) as usize
    }
}

impl Default for Runs {
    /// An empty table of its full size, since growing it would block all requests for milliseconds.
    ///
    /// Its slots are not all zeros, which the system would provide only when they are written. Each new run would then take a
    /// page of its own, and a quiet router would grow for hours as if it leaked.
    fn default() -> Self {
        let unused = (u64::MAX << u8::BITS, Tags::default(), Holders::default(), Reaches::default());
        Self { slots: vec![unused; Self::SLOTS], len: 0, round: 1, factor: rand::random::<u64>() | 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_collide_are_in_the_next_free_slots() {
        let mut runs = Runs { factor: 1, ..Runs::default() };
        let of = |number| Run { holders: [number; Run::HOLDERS], ..Run::default() };
        let keys = [u64::MAX, u64::MAX - 1, 7, u64::MAX - 2];
        for (key, number) in keys.into_iter().zip(1..) {
            assert!(!runs.contains(key));
            runs.insert(key, of(number));
        }
        runs.insert(7, of(9));
        assert_eq!(keys.map(|key| runs.get(key).unwrap().holders[0]), [1, 2, 9, 4]);
        assert_eq!((runs.len(), size_of_val(&runs.slots[0])), (4, 64));
    }

    #[test]
    fn a_run_that_was_removed_does_not_come_back_in_a_later_round() {
        let mut runs = Runs::default();
        runs.insert(7, Run::default());
        for round in 0..600 {
            runs.clear();
            assert_eq!((runs.contains(7), runs.contains(0), runs.len()), (false, false, 0), "{round}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn filling_a_table_takes_no_more_memory() {
        // The tenth field in proc_pid_stat(5), which is the eighth after the name.
        let page_faults = || -> usize {
            let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
            stat.rsplit_once(')').unwrap().1.split_whitespace().nth(7).unwrap().parse().unwrap()
        };
        let mut tables: Vec<_> = (0..64).map(|_| Runs::default()).collect();
        let before = page_faults();
        for runs in &mut tables {
            (0..History::GENERATION_RUNS as u64).for_each(|key| runs.insert(key, Run::default()));
        }
        let faults = page_faults() - before;
        assert!(faults < tables.len(), "{faults} page faults");
    }
}
