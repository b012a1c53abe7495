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
        let entries = self.entries_of(partition.get().into()).into_iter();
        let held = entries.filter(|entry| self.shared.sets.content(entry.set).contains(number));
        held.map(|entry| IndexKey::from(entry.key)).collect()
    }

    /// All blocks, ascending by key, each with its holders, ascending. Includes retired holders until they are swept.
    pub fn entries(&self) -> impl Iterator<Item = (IndexKey, Vec<HolderId>)> + '_ {
        (0..PartitionId::COUNT).flat_map(|partition| self.entries_of(partition)).map(|entry| {
            let mut holders = Vec::new();
            self.shared.sets.content(entry.set).for_each(|number| holders.push(HolderId::new(u32::from(number))));
            (IndexKey::from(entry.key), holders)
        })
    }

    /// Entries of a partition, ascending by key.
    fn entries_of(&self, partition: usize) -> Vec<Entry> {
        let slots = self.table.partition(partition).map(|slot| {
            let (segment, at) = self.shared.slab.locate(slot);
            Entry { key: self.shared.slab.key(segment, at), slot, set: segment.set(at) }
        });
        let belongs = |entry: &Entry| usize::from(PartitionId::of(&entry.key.into()).get()) == partition;
        let mut entries: Vec<Entry> = slots.filter(belongs).collect();
        entries.sort_unstable_by_key(|entry| IndexKey::from(entry.key));
        entries
    }

    /// Sweeps one partition. Returns how many blocks it had.
    fn sweep_partition(&mut self, partition: usize) -> usize {
        let entries = self.entries_of(partition);
        // Many blocks have the same set, so the result for each set is cached. The cached IDs stay valid: a set's old
        // ID is still in use by the blocks that are yet to be processed, and its new ID by those that were.
        let mut becomes: HashMap<SetId, SetId> = HashMap::new();
        for Entry { key, slot, set } in entries.iter().copied() {
            let shared = &self.shared;
            let to = match becomes.get(&set) {
                Some(to) => *to,
                None => {
                    self.sets.without(&shared.sets, set, |word| shared.retired.word(word), true).expect("sets may grow")
                }
            };
            if to == set {
                continue;
            }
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
        entries.len()
    }
}
