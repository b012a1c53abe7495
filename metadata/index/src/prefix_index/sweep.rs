//! Retired holders, and operations that work partition by partition: the sweep, and iteration in key order.
//!
//! The partition of a block depends only on its key. So a sweep has the same steps on a replica that has applied every
//! change and on one that was restored from a snapshot, although their slots and tables differ.

use crate::atomic::Ordering;

use hashbrown::HashMap;
use weft_types::{HolderId, IndexKey};

use super::{PrefixIndex, number};
use crate::PartitionId;
use crate::key::Key;
use crate::sets::SetId;
use crate::slab::Slot;

/// A block of a partition.
#[derive(Clone, Copy)]
struct Entry {
    key: Key,
    slot: Slot,
    set: SetId,
}

impl PrefixIndex {
    /// Masks all blocks of a holder at once. [`PrefixIndex::sweep`] removes its entries; until the last of them is
    /// removed, the holder's number accepts no new ones.
    ///
    /// # Panics
    /// If the holder's number is not below [`PrefixIndex::HOLDERS_MAX`].
    pub fn retire(&mut self, holder: HolderId) {
        self.shared.retired.insert(number(holder));
    }

    /// Removes entries of retired holders, partition by partition, until `budget` keys have been checked; the last
    /// partition is always completed. Returns the holders whose last entry was removed, ascending. Their numbers can be
    /// reused.
    pub fn sweep(&mut self, budget: usize) -> Vec<HolderId> {
        let mut left = budget;
        while left > 0 && self.shared.retired.iter().any(|number| self.held_by(number) > 0) {
            // An empty partition counts as one key, so that the loop always ends.
            left = left.saturating_sub(1 + self.sweep_partition(self.sweep_at));
            self.sweep_at = (self.sweep_at + 1) % PartitionId::COUNT;
        }
        self.free_swept_numbers()
    }

    /// Frees the numbers of retired holders that have no entries left, and returns them, ascending.
    pub(super) fn free_swept_numbers(&mut self) -> Vec<HolderId> {
        let swept: Vec<u16> = self.shared.retired.iter().filter(|number| self.held_by(*number) == 0).collect();
        if !swept.is_empty() {
            self.shared.reuse_epoch.fetch_add(1, Ordering::AcqRel);
        }
        for number in &swept {
            self.shared.retired.remove(*number);
        }
        swept.into_iter().map(|number| HolderId::new(u32::from(number))).collect()
    }

    /// Retired holders that are not swept yet, ascending. Call [`PrefixIndex::sweep`] while there are any.
    pub fn retired(&self) -> impl Iterator<Item = HolderId> + '_ {
        self.shared.retired.iter().map(|number| HolderId::new(u32::from(number)))
    }

    /// Number of entries that retired holders still have.
    #[must_use]
    pub fn unswept(&self) -> u64 {
        self.shared.retired.iter().map(|number| self.held_by(number)).sum()
    }

    /// Partition at which the next sweep begins. Part of a snapshot.
    #[must_use]
    pub fn sweep_position(&self) -> u16 {
        u16::try_from(self.sweep_at).expect("4,096 partitions")
    }

    /// Sets the partition at which the next sweep begins, after a restore. Returns `false` if there is no such
    /// partition.
    #[must_use]
    pub fn resume_sweep(&mut self, position: u16) -> bool {
        let known = usize::from(position) < PartitionId::COUNT;
        if known {
            self.sweep_at = usize::from(position);
        }
        known
    }

    /// Blocks that a holder has in one partition, ascending. None if it is retired.
    #[must_use]
    pub fn held_in(&self, partition: PartitionId, holder: HolderId) -> Vec<IndexKey> {
        let Some(number) = u16::try_from(holder.get()).ok().filter(|number| !self.shared.retired.contains(*number))
        else {
            return Vec::new();
        };
        let slots = self.slots_of(partition.get().into());
        let entries = self.entries_of(&slots, |set| self.shared.sets.content(set).contains(number));
        entries.into_iter().map(|entry| IndexKey::from(entry.key)).collect()
    }

    /// All blocks, ascending by key, each with its holders, ascending. Includes retired holders until they are swept.
    pub fn entries(&self) -> impl Iterator<Item = (IndexKey, Vec<HolderId>)> + '_ {
        (0..PartitionId::COUNT).flat_map(|partition| self.entries_of(&self.slots_of(partition), |_| true)).map(
            |entry| {
                let mut holders = Vec::new();
                self.shared.sets.content(entry.set).for_each(|number| holders.push(HolderId::new(u32::from(number))));
                (IndexKey::from(entry.key), holders)
            },
        )
    }

    /// Slots of a partition's blocks.
    fn slots_of(&self, partition: usize) -> Vec<Slot> {
        let slots: Vec<Slot> = self.table.partition(partition).collect();
        // In a separate loop, so that the loads from memory overlap.
        let highs: Vec<u64> = slots.iter().map(|slot| self.shared.slab.high_of(*slot)).collect();
        let belongs = |high| usize::from(PartitionId::of(&Key { high, low: 0 }.into()).get()) == partition;
        slots.into_iter().zip(highs).filter(|(_, high)| belongs(*high)).map(|(slot, _)| slot).collect()
    }

    /// Entries of those slots whose sets are wanted, ascending by key.
    fn entries_of(&self, slots: &[Slot], is_wanted: impl Fn(SetId) -> bool) -> Vec<Entry> {
        let slab = &self.shared.slab;
        let set_of = |slot: &Slot| {
            let (segment, at) = slab.locate(*slot);
            segment.set(at)
        };
        // In a separate loop, too.
        let sets: Vec<SetId> = slots.iter().map(set_of).collect();
        let wanted = slots.iter().copied().zip(sets).filter(|(_, set)| is_wanted(*set));
        let mut entries: Vec<Entry> = wanted.map(|(slot, set)| Entry { key: slab.key_of(slot), slot, set }).collect();
        entries.sort_unstable_by_key(|entry| IndexKey::from(entry.key));
        entries
    }

    /// Whether a set has a retired holder.
    #[inline]
    pub(super) fn has_retired(&self, set: SetId) -> bool {
        let mut found = false;
        self.shared.sets.content(set).for_each(|number| found |= self.shared.retired.contains(number));
        found
    }

    /// Sweeps one partition. Returns how many blocks it had.
    fn sweep_partition(&mut self, partition: usize) -> usize {
        let slots = self.slots_of(partition);
        let entries = self.entries_of(&slots, |set| self.has_retired(set));
        // Many blocks have the same set, so the result for each set is cached. The cached IDs stay valid: a set's old
        // ID is still in use by the blocks that are yet to be processed, and its new ID by those that were.
        let mut becomes: HashMap<SetId, SetId> = HashMap::new();
        for Entry { key, slot, set } in entries {
            let shared = &self.shared;
            let to = match becomes.get(&set) {
                Some(to) => *to,
                None => {
                    self.sets.without(&shared.sets, set, |word| shared.retired.word(word), true).expect("sets may grow")
                }
            };
            shared.sets.content(set).for_each(|number| {
                if shared.retired.contains(number) {
                    self.blocks[usize::from(number)] -= 1;
                }
            });
            becomes.insert(set, to);
            if to == SetId::FREE {
                self.remove_entry(key, slot);
                self.vacate(slot..slot + 1, set);
            } else {
                self.change_set(slot..slot + 1, set, to);
            }
        }
        slots.len()
    }
}
