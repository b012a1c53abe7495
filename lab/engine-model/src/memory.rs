//! KV memory of an engine, in blocks of a fixed number of tokens.
//!
//! Requests with the same prefix share its blocks. Blocks that no request uses stay cached until their room is needed:
//! the least recently used go first, and of a prefix its end.

use std::hash::Hash;

use hashbrown::HashMap;

/// Marks the end of the list of idle blocks.
const NONE: u32 = u32::MAX;

/// Blocks in a memory of limited size.
#[derive(Debug)]
pub(crate) struct Memory<B> {
    capacity: usize,
    numbers: HashMap<B, u32>,
    slots: Vec<Slot<B>>,
    /// Numbers of slots without a block.
    vacant: Vec<u32>,
    /// Named blocks that no request uses.
    idle: usize,
    oldest: u32,
    newest: u32,
    /// Blocks in use that have no name: the last one of a request, which is not full, and those of answers whose tokens
    /// are unknown.
    unnamed: usize,
    changes: Changes<B>,
}

/// A named block.
#[derive(Debug)]
struct Slot<B> {
    block: B,
    users: u32,
    /// It was reported as leaving since it was last used.
    is_leaving: bool,
    /// Neighbours in the list of idle blocks.
    older: u32,
    newer: u32,
}

/// Blocks that entered and left the memory, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Changes<B> {
    /// Blocks that were computed or loaded.
    pub stored: Vec<B>,
    /// Blocks that were evicted.
    pub removed: Vec<B>,
    /// Blocks that a connector writes back: those that are about to be evicted, or were before it came to that.
    pub leaving: Vec<B>,
}

impl<B> Default for Changes<B> {
    fn default() -> Self {
        Self { stored: Vec::new(), removed: Vec::new(), leaving: Vec::new() }
    }
}

impl<B: Copy + Eq + Hash> Memory<B> {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            numbers: HashMap::new(),
            slots: Vec::new(),
            vacant: Vec::new(),
            idle: 0,
            oldest: NONE,
            newest: NONE,
            unnamed: 0,
            changes: Changes::default(),
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    /// Blocks that requests use.
    pub(crate) fn used(&self) -> usize {
        self.numbers.len() - self.idle + self.unnamed
    }

    /// Blocks that requests can still take.
    pub(crate) fn room(&self) -> usize {
        self.capacity - self.used()
    }

    pub(crate) fn contains(&self, block: &B) -> bool {
        self.numbers.contains_key(block)
    }

    /// Whether a request uses the block.
    pub(crate) fn is_used(&self, block: &B) -> bool {
        self.numbers.get(block).is_some_and(|number| self.slots[*number as usize].users > 0)
    }

    /// Notes as leaving what would be evicted if so many blocks were taken.
    pub(crate) fn look_ahead(&mut self, blocks: usize) {
        if self.changes.stored.is_empty() && self.changes.removed.is_empty() {
            return;
        }
        let mut next = self.oldest;
        for _ in self.capacity - self.numbers.len() - self.unnamed..blocks {
            if next == NONE {
                return;
            }
            self.note_leaving(next);
            next = self.slots[next as usize].newer;
        }
    }

    fn note_leaving(&mut self, number: u32) {
        let slot = &mut self.slots[number as usize];
        if !std::mem::replace(&mut slot.is_leaving, true) {
            self.changes.leaving.push(slot.block);
        }
    }

    /// Whether a block is in memory, and not leaving.
    pub(crate) fn keeps(&self, block: &B) -> bool {
        self.numbers.get(block).is_some_and(|number| !self.slots[*number as usize].is_leaving)
    }

    /// What entered and left since the last call.
    pub(crate) fn take_changes(&mut self) -> Changes<B> {
        std::mem::take(&mut self.changes)
    }

    /// Uses a block that is in memory. Returns the number of its slot.
    pub(crate) fn pin(&mut self, block: &B) -> Option<u32> {
        let number = *self.numbers.get(block)?;
        if self.slots[number as usize].users == 0 {
            self.unlink(number);
        }
        self.slots[number as usize].users += 1;
        self.slots[number as usize].is_leaving = false;
        Some(number)
    }

    /// Takes so many blocks without names, if there is room, and evicts what was in their place.
    pub(crate) fn take(&mut self, blocks: usize) -> bool {
        if blocks > self.room() {
            return false;
        }
        self.unnamed += blocks;
        while self.numbers.len() + self.unnamed > self.capacity {
            self.evict();
        }
        true
    }

    /// Names a block that a request has taken. If another request has the same block, both use that one from now on, as
    /// if the engine had noticed: vLLM keeps two until one of them ends.
    pub(crate) fn name(&mut self, block: B) -> u32 {
        self.unnamed -= 1;
        if let Some(number) = self.pin(&block) {
            return number;
        }
        let slot = Slot { block, users: 1, is_leaving: false, older: NONE, newer: NONE };
        let number = match self.vacant.pop() {
            Some(number) => {
                self.slots[number as usize] = slot;
                number
            }
            None => {
                self.slots.push(slot);
                u32::try_from(self.slots.len() - 1).expect("a memory has fewer than 4 billion blocks")
            }
        };
        self.numbers.insert(block, number);
        self.changes.stored.push(block);
        number
    }

    /// Releases the blocks of a request: named ones in the order of the prefix, and others.
    pub(crate) fn release(&mut self, named: &[u32], unnamed: usize) {
        self.unnamed -= unnamed;
        for number in named.iter().rev() {
            let slot = &mut self.slots[*number as usize];
            slot.users -= 1;
            if slot.users == 0 {
                self.link(*number);
            }
        }
    }

    fn evict(&mut self) {
        let number = self.oldest;
        self.note_leaving(number);
        self.unlink(number);
        let block = self.slots[number as usize].block;
        self.numbers.remove(&block);
        self.vacant.push(number);
        self.changes.removed.push(block);
    }

    /// Adds a slot to the list of idle ones, as the last to be evicted.
    fn link(&mut self, number: u32) {
        let before = std::mem::replace(&mut self.newest, number);
        let slot = &mut self.slots[number as usize];
        (slot.older, slot.newer) = (before, NONE);
        match before {
            NONE => self.oldest = number,
            before => self.slots[before as usize].newer = number,
        }
        self.idle += 1;
    }

    fn unlink(&mut self, number: u32) {
        let Slot { older, newer, .. } = self.slots[number as usize];
        match older {
            NONE => self.oldest = newer,
            older => self.slots[older as usize].newer = newer,
        }
        match newer {
            NONE => self.newest = older,
            newer => self.slots[newer as usize].older = older,
        }
        self.idle -= 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a request with these blocks and `answer` further ones. Returns the blocks that it found.
    fn run(memory: &mut Memory<u32>, prompt: &[u32], answer: usize) -> usize {
        let mut slots: Vec<_> = prompt.iter().map_while(|block| memory.pin(block)).collect();
        let found = slots.len();
        assert!(memory.take(prompt.len() - found + answer));
        slots.extend(prompt[found..].iter().map(|block| memory.name(*block)));
        memory.release(&slots, answer);
        found
    }

    #[test]
    fn the_end_of_the_oldest_prompt_is_evicted_first() {
        let mut memory = Memory::new(6);
        assert_eq!(run(&mut memory, &[0, 1, 2], 1), 0);
        assert_eq!(run(&mut memory, &[0, 3, 4], 0), 1);
        assert_eq!(memory.take_changes().removed, [], "the answer's block was released");
        assert_eq!(run(&mut memory, &[5, 6], 1), 0);
        assert_eq!(memory.take_changes(), Changes { stored: vec![5, 6], removed: vec![2, 1], leaving: vec![2, 1] });
        assert_eq!(run(&mut memory, &[0, 3, 4], 0), 3);
        assert_eq!(memory.used(), 0);
    }

    #[test]
    fn what_is_in_use_is_not_evicted() {
        let mut memory = Memory::new(4);
        assert!(memory.take(3));
        let used: Vec<_> = [0, 1, 2].map(|block| memory.name(block)).into();
        assert!(!memory.take(2), "only one block is free");
        memory.release(&used, 0);
        assert!(memory.take(2));
        assert_eq!(memory.take_changes().removed, [2]);
    }
}
