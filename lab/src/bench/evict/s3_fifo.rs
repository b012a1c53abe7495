//! S3-FIFO (Yang et al., SOSP 2023), as others use it: a small queue for new blocks, a main queue for blocks that were
//! used again, and a ghost queue with the hashes of blocks that were evicted from the small one.

use std::collections::{BTreeMap, HashMap, VecDeque};

use weft_attach::SlotIndex;
use weft_store::EvictionPolicy;
use weft_types::BlockHash;

/// The small queue gets a tenth of all slots.
const SMALL_SHARE: usize = 10;
/// Highest number of uses that is counted.
const USES_MAX: u8 = 3;

/// The policy. The ghost queue has as many entries as there are slots.
#[derive(Debug)]
pub(super) struct S3Fifo {
    slots: Vec<Slot>,
    small: VecDeque<SlotIndex>,
    main: VecDeque<SlotIndex>,
    /// Blocks in the ghost queue, with the numbers of their evictions.
    ghosts: HashMap<BlockHash, u64>,
    ghost_order: BTreeMap<u64, BlockHash>,
    evictions: u64,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    block: BlockHash,
    uses: u8,
    main: bool,
}

impl S3Fifo {
    /// Over a tier of `slots` slots.
    pub(super) fn new(slots: u32) -> Self {
        let none = Slot { block: BlockHash::ROOT, uses: 0, main: false };
        Self {
            slots: vec![none; slots as usize],
            small: VecDeque::new(),
            main: VecDeque::new(),
            ghosts: HashMap::new(),
            ghost_order: BTreeMap::new(),
            evictions: 0,
        }
    }
}

impl EvictionPolicy for S3Fifo {
    fn insert(&mut self, slot: SlotIndex, block: &BlockHash) {
        let main = self.ghosts.remove(block).is_some_and(|eviction| self.ghost_order.remove(&eviction).is_some());
        self.slots[slot.index()] = Slot { block: *block, uses: 0, main };
        let queue = if main { &mut self.main } else { &mut self.small };
        queue.push_back(slot);
    }

    fn touch(&mut self, slot: SlotIndex) {
        let uses = &mut self.slots[slot.index()].uses;
        *uses = (*uses + 1).min(USES_MAX);
    }

    fn evict(&mut self, slot: SlotIndex) {
        let Slot { block, main, .. } = self.slots[slot.index()];
        self.remove(slot);
        if main {
            return;
        }
        self.evictions += 1;
        self.ghosts.insert(block, self.evictions);
        self.ghost_order.insert(self.evictions, block);
        if self.ghosts.len() > self.slots.len()
            && let Some((_, oldest)) = self.ghost_order.pop_first()
        {
            self.ghosts.remove(&oldest);
        }
    }

    fn remove(&mut self, slot: SlotIndex) {
        let queue = if self.slots[slot.index()].main { &mut self.main } else { &mut self.small };
        if queue.front() == Some(&slot) {
            queue.pop_front();
        } else {
            queue.retain(|other| *other != slot);
        }
    }

    fn victim(&mut self, evictable: &dyn Fn(SlotIndex) -> bool) -> Option<SlotIndex> {
        // Each slot comes up at most once for each counted use, and once for each queue.
        for _ in 0..self.slots.len() * (usize::from(USES_MAX) + 2) {
            if self.small.len() > self.slots.len() / SMALL_SHARE || self.main.is_empty() {
                let slot = *self.small.front()?;
                let known = &mut self.slots[slot.index()];
                // Storing a block touches it once, which does not count as a use.
                if known.uses <= 1 && evictable(slot) {
                    return Some(slot);
                }
                (known.uses, known.main) = (0, true);
                self.small.pop_front();
                self.main.push_back(slot);
            } else {
                let slot = self.main.pop_front()?;
                let known = &mut self.slots[slot.index()];
                if known.uses == 0 && evictable(slot) {
                    self.main.push_front(slot);
                    return Some(slot);
                }
                known.uses = known.uses.saturating_sub(1);
                self.main.push_back(slot);
            }
        }
        None
    }

    fn coldest(&self, max: usize, each: &mut dyn FnMut(SlotIndex)) {
        for slot in self.small.iter().chain(&self.main).take(max) {
            each(*slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::engine;

    #[test]
    fn a_block_that_is_stored_again_takes_no_room_in_the_ghost_queue() {
        let mut policy = S3Fifo::new(2);
        // Stores and evicts a block. Returns whether it was in the ghost queue.
        let pass = |number| {
            policy.insert(SlotIndex(0), &engine::block(number));
            let was_ghost = policy.slots[0].main;
            policy.evict(SlotIndex(0));
            was_ghost
        };
        let ghosts = [1, 1, 1, 2, 1, 3, 4, 2].map(pass);
        assert_eq!(ghosts, [false, true, false, false, true, false, false, false], "there is room for two");
    }
}
