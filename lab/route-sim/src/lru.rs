//! Blocks from the least to the most recently used. This is an intrusive list indexed by block number, so that every
//! operation is O(1).

/// Marks a missing neighbour.
const END: u32 = u32::MAX;
/// Marks a block that is not in the list.
const OUT: u32 = u32::MAX - 1;

/// A list of blocks without duplicates.
#[derive(Debug)]
pub(crate) struct LruList {
    /// Older and newer neighbour of each block.
    links: Vec<(u32, u32)>,
    oldest: u32,
    newest: u32,
    len: usize,
}

impl LruList {
    /// A list for blocks with numbers below `blocks`.
    pub(crate) fn new(blocks: usize) -> Self {
        Self { links: vec![(OUT, OUT); blocks], oldest: END, newest: END, len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains(&self, block: u32) -> bool {
        self.links[block as usize].0 != OUT
    }

    /// Removes the least recently used block.
    pub(crate) fn pop_oldest(&mut self) -> Option<u32> {
        let oldest = self.oldest;
        (oldest != END && self.remove(oldest)).then_some(oldest)
    }

    /// Adds a block that is not in the list, as the most recently used.
    pub(crate) fn push(&mut self, block: u32) {
        let before = std::mem::replace(&mut self.newest, block);
        self.links[block as usize] = (before, END);
        match before {
            END => self.oldest = block,
            before => self.links[before as usize].1 = block,
        }
        self.len += 1;
    }

    /// Removes a block. Returns whether it was in the list.
    pub(crate) fn remove(&mut self, block: u32) -> bool {
        let (older, newer) = std::mem::replace(&mut self.links[block as usize], (OUT, OUT));
        if older == OUT {
            return false;
        }
        match older {
            END => self.oldest = newer,
            older => self.links[older as usize].1 = newer,
        }
        match newer {
            END => self.newest = older,
            newer => self.links[newer as usize].0 = older,
        }
        self.len -= 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_leave_in_the_order_they_were_last_used() {
        let mut list = LruList::new(5);
        for block in [3, 0, 4] {
            list.push(block);
        }
        assert!(list.remove(3) && !list.remove(3));
        list.push(3);
        let left: Vec<_> = std::iter::from_fn(|| list.pop_oldest()).collect();
        assert_eq!((left, list.len()), (vec![0, 4, 3], 0));
    }
}
