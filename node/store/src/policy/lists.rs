//! Linked lists of slots, oldest first, stored in one table.

use weft_attach::SlotIndex;

/// Several lists; a slot is in at most one of them. Every operation takes constant time.
#[derive(Debug)]
pub(crate) struct Lists {
    /// One link for each slot, then one for each list: its two ends.
    links: Vec<Link>,
    slots: u32,
}

/// Neighbours. A slot in no list points at itself, as do the ends of an empty list.
#[derive(Clone, Copy, Debug)]
struct Link {
    older: u32,
    newer: u32,
}

impl Lists {
    /// Creates `lists` empty lists over a tier of `slots` slots.
    pub(crate) fn new(slots: u32, lists: u32) -> Self {
        Self { links: (0..slots + lists).map(|at| Link { older: at, newer: at }).collect(), slots }
    }

    /// Adds a slot that is in no list as the newest of one.
    pub(crate) fn push(&mut self, list: usize, slot: SlotIndex) {
        debug_assert_eq!(self.links[slot.index()].older, slot.0, "{slot:?} is in no list");
        let ends = self.ends(list);
        let newest = self.links[ends as usize].older;
        self.links[slot.index()] = Link { older: newest, newer: ends };
        self.links[newest as usize].newer = slot.0;
        self.links[ends as usize].older = slot.0;
    }

    /// Adds a slot that is in no list as the oldest of one.
    pub(crate) fn push_oldest(&mut self, list: usize, slot: SlotIndex) {
        let ends = self.ends(list);
        let oldest = self.links[ends as usize].newer;
        self.links[slot.index()] = Link { older: ends, newer: oldest };
        self.links[oldest as usize].older = slot.0;
        self.links[ends as usize].newer = slot.0;
    }

    /// Takes a slot out of its list.
    pub(crate) fn unlink(&mut self, slot: SlotIndex) {
        let Link { older, newer } = self.links[slot.index()];
        self.links[older as usize].newer = newer;
        self.links[newer as usize].older = older;
        self.links[slot.index()] = Link { older: slot.0, newer: slot.0 };
    }

    /// Whether a slot is in a list.
    pub(crate) fn contains(&self, slot: SlotIndex) -> bool {
        self.links[slot.index()].older != slot.0
    }

    /// The oldest slot of a list.
    pub(crate) fn oldest(&self, list: usize) -> Option<SlotIndex> {
        self.slot(self.links[self.ends(list) as usize].newer)
    }

    /// The newest slot of a list.
    pub(crate) fn newest(&self, list: usize) -> Option<SlotIndex> {
        self.slot(self.links[self.ends(list) as usize].older)
    }

    /// The next newer slot in the same list.
    pub(crate) fn newer(&self, slot: SlotIndex) -> Option<SlotIndex> {
        self.slot(self.links[slot.index()].newer)
    }

    /// Number of slots of the tier.
    pub(crate) fn slots(&self) -> u32 {
        self.slots
    }

    fn slot(&self, at: u32) -> Option<SlotIndex> {
        (at < self.slots).then_some(SlotIndex(at))
    }

    fn ends(&self, list: usize) -> u32 {
        self.slots + u32::try_from(list).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_in_one_list_at_most() {
        let mut lists = Lists::new(4, 2);
        let all = |lists: &Lists, list| {
            std::iter::successors(lists.oldest(list), |slot| lists.newer(*slot)).map(|slot| slot.0).collect::<Vec<_>>()
        };
        for slot in 0..3 {
            lists.push(0, SlotIndex(slot));
        }
        lists.push(1, SlotIndex(3));
        lists.unlink(SlotIndex(1));
        assert!(!lists.contains(SlotIndex(1)) && lists.contains(SlotIndex(3)), "alone in its list");
        lists.push(1, SlotIndex(1));
        assert_eq!((all(&lists, 0), all(&lists, 1)), (vec![0, 2], vec![3, 1]));
        for slot in [0, 2] {
            lists.unlink(SlotIndex(slot));
        }
        assert_eq!(lists.oldest(0), None);
    }
}
