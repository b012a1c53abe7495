//! Memory budget of a follower's index. Before the index would exceed it, the least recently matched blocks are
//! evicted.
//!
//! Recency is tracked by stretches of 64 slots, which mostly belong to one prompt: storing or matching a block updates
//! the stamp of its stretch. Allocated memory is never released, so the index must not grow: if a new segment,
//! sub-table or set would exceed the budget, it is not allocated. Instead, stretches are emptied, and their slots,
//! entries and sets are reused. If there is no room for a new set, a holder that stores a block which others already
//! have is not recorded.

use crate::atomic::Ordering;

use super::PrefixIndex;
use crate::Level;
use crate::key::Key;
use crate::sets::SetId;
use crate::slab::{SEGMENT_SLOTS, STRETCH_SLOTS, Slot};

/// How many stretches are chosen for eviction at a time: one in this many, and at least [`CHOSEN_MIN`]. Choosing
/// requires a look at every stamp.
const CHOSEN: usize = 64;
const CHOSEN_MIN: usize = 16;

pub(super) struct Budget {
    bytes: Option<usize>,
    evicted: u64,
    /// Stretches to empty, in reverse order, each with its stamp from when it was chosen.
    chosen: Vec<(u32, usize)>,
}

impl Budget {
    pub(super) fn none() -> Self {
        Self { bytes: None, evicted: 0, chosen: Vec::new() }
    }

    pub(super) fn of(bytes: usize) -> Self {
        Self { bytes: Some(bytes.max(PrefixIndex::BUDGET_MIN)), ..Self::none() }
    }

    pub(super) fn is_some(&self) -> bool {
        self.bytes.is_some()
    }

    pub(super) fn evicted(&self) -> u64 {
        self.evicted
    }
}

impl PrefixIndex {
    /// Minimum budget: several times the size of an empty index.
    pub const BUDGET_MIN: usize = 4 << 20;

    /// Sets the current time for tracking recency. The owner of the index calls this now and then with ascending
    /// values. Blocks that are matched or stored are stamped with the current tick.
    pub fn set_tick(&mut self, tick: u32) {
        self.shared.recency.tick.store(tick, Ordering::Relaxed);
    }

    /// Whether the budget has room for this many more bytes, in addition to room for the sets to double.
    pub(super) fn has_budget_for(&self, bytes: usize) -> bool {
        self.budget.bytes.is_none_or(|budget| self.bytes() + self.sets.growth_bytes() + bytes <= budget)
    }

    /// Empties the least recently matched stretches until at least one block is evicted. Returns `false` if there are
    /// no blocks to evict, or no budget.
    pub(super) fn evict_some(&mut self) -> bool {
        if self.budget.bytes.is_none() {
            return false;
        }
        let mut chose = false;
        loop {
            let Some((stamp, stretch)) = self.budget.chosen.pop() else {
                // Choosing again would give the same stretches.
                if chose || !self.choose() {
                    return false;
                }
                chose = true;
                continue;
            };
            let segment = stretch * STRETCH_SLOTS / SEGMENT_SLOTS;
            let at = stretch % (SEGMENT_SLOTS / STRETCH_SLOTS);
            let now = self.shared.slab.segment(segment).map(|segment| segment.stamp_of(at));
            if now == Some(stamp) && self.empty(stretch) {
                return true;
            }
        }
    }

    /// Removes a block with all its holders.
    pub(super) fn evict(&mut self, slot: Slot, set: SetId, key: Key) {
        let blocks = &mut self.blocks;
        self.shared.sets.content(set).for_each(|number| blocks[usize::from(number)] -= 1);
        self.remove_entry(key, slot);
        self.vacate(slot..slot + 1, set);
        self.budget.evicted += 1;
    }

    /// Chooses the stretches to empty next. Returns `false` if none has a block.
    fn choose(&mut self) -> bool {
        let tick = self.shared.recency.tick.load(Ordering::Relaxed);
        let mut stretches: Vec<(u32, usize)> = (0..self.room.slots() / STRETCH_SLOTS)
            .filter(|stretch| self.has_block(*stretch))
            .filter_map(|stretch| {
                let segment = self.shared.slab.segment(stretch * STRETCH_SLOTS / SEGMENT_SLOTS)?;
                Some((segment.stamp_of(stretch % (SEGMENT_SLOTS / STRETCH_SLOTS)), stretch))
            })
            .collect();
        let count = (stretches.len() / CHOSEN).max(CHOSEN_MIN).min(stretches.len());
        let age = |(stamp, stretch): &(u32, usize)| (std::cmp::Reverse(tick.wrapping_sub(*stamp)), *stretch);
        if count < stretches.len() {
            stretches.select_nth_unstable_by_key(count, age);
            stretches.truncate(count);
            stretches.shrink_to_fit();
        }
        // Oldest last.
        stretches.sort_unstable_by_key(|stretch| std::cmp::Reverse(age(stretch)));
        self.budget.chosen = stretches;
        count > 0
    }

    /// Whether a stretch has a block. In an empty stretch, the last slot may still be taken, because the next slot
    /// needs its sum.
    fn has_block(&self, stretch: usize) -> bool {
        const LAST: usize = STRETCH_SLOTS - 1;
        let taken = self.room.taken(stretch);
        if taken != 1 << LAST {
            return taken != 0;
        }
        let slot = Slot::try_from(stretch * STRETCH_SLOTS + LAST).expect("slots have 28 bits");
        let (segment, at) = self.shared.slab.locate(slot);
        segment.set(at) != SetId::FREE
    }

    /// Removes every block of a stretch except the one that was stored last, and markers: all landmarks of their holders
    /// depend on these. Returns `false` if there was none to remove.
    fn empty(&mut self, stretch: usize) -> bool {
        let before = self.len;
        for at in stretch * STRETCH_SLOTS..(stretch + 1) * STRETCH_SLOTS {
            let slot = Slot::try_from(at).expect("slots have 28 bits");
            let (segment, at) = self.shared.slab.locate(slot);
            let key = self.shared.slab.key(segment, at);
            let set = segment.set(at);
            if set != SetId::FREE && slot != self.last_slot && !Level::is_marker(&key.into()) {
                self.evict(slot, set, key);
            }
        }
        self.len < before
    }
}
