//! The descriptions of one scope, with the tiers that have their blocks.
//!
//! Each row has the version of its last change, and a reader asks for the rows after the version that it has seen. So
//! nothing is queued for readers, and none can fall too far behind.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::time::Instant;
use weft_attach::{Described, DescribedRow, Description, InTiers};
use weft_types::BlockHash;

/// Longest time from a description to the arrival of its block: it is copied after the engine's step, or is on a disk
/// that a restarted node has not opened yet.
const ARRIVAL_WAIT: Duration = Duration::from_secs(60);

/// A table of descriptions.
#[derive(Debug, Default)]
pub(super) struct Table {
    rows: Vec<Row>,
    vacant: Vec<usize>,
    by_block: HashMap<BlockHash, usize>,
    /// Rows by the version of their last change.
    by_version: BTreeMap<u64, usize>,
    /// Number of described blocks that continue each block.
    children: HashMap<BlockHash, u32>,
    version: u64,
    bytes: usize,
    /// The row to check next.
    checking: usize,
    /// The row at which the search for a branch to drop goes on.
    dropping: usize,
}

#[derive(Debug, Default)]
struct Row {
    /// 0 until the row has had a block that readers see.
    version: u64,
    block: Option<Block>,
}

#[derive(Debug)]
struct Block {
    description: Description,
    /// None until the block has arrived.
    tiers: InTiers,
    described: Instant,
}

impl Table {
    /// Number of descriptions.
    pub(super) fn len(&self) -> usize {
        self.by_block.len()
    }

    /// Memory of the descriptions.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a description, unless the block has one. Readers see it once a check has found the block.
    pub(super) fn insert(&mut self, description: Description, now: Instant) {
        let Entry::Vacant(entry) = self.by_block.entry(description.block) else { return };
        let row = self.vacant.pop().unwrap_or(self.rows.len());
        if row == self.rows.len() {
            self.rows.push(Row::default());
        }
        entry.insert(row);
        if let Some(parent) = description.parent {
            *self.children.entry(parent).or_default() += 1;
        }
        self.bytes += description.size();
        self.rows[row].block = Some(Block { description, tiers: InTiers::default(), described: now });
    }

    /// Checks where the blocks of the next rows are, and drops the descriptions of those that are gone.
    pub(super) fn check(&mut self, rows: usize, now: Instant, mut locate: impl FnMut(&BlockHash) -> InTiers) {
        let mut left = rows.min(self.len());
        while left > 0 {
            let row = self.checking;
            self.checking = (row + 1) % self.rows.len();
            let Some(block) = &mut self.rows[row].block else { continue };
            left -= 1;
            let tiers = locate(&block.description.block);
            if !tiers.any() && (block.tiers.any() || now.duration_since(block.described) > ARRIVAL_WAIT) {
                self.remove(row);
            } else if tiers != block.tiers {
                block.tiers = tiers;
                self.mark_changed(row);
            }
        }
    }

    /// Drops the end of some prefix, back to where another leaves it: a gap would hide all blocks after it from routers.
    pub(super) fn drop_branch(&mut self) {
        let mut rows = (self.dropping..self.rows.len()).chain(0..self.dropping);
        // Only descriptions that are each other's parents have no end.
        let mut next = rows.find(|row| self.is_end(*row)).or_else(|| self.by_block.values().next().copied());
        self.dropping = next.map_or(0, |row| row + 1);
        while let Some(row) = next {
            let parent = self.remove(row).and_then(|removed| removed.parent);
            next = parent.and_then(|parent| self.by_block.get(&parent).copied()).filter(|row| self.is_end(*row));
        }
    }

    /// The rows that have changed after a version, as many as fit into a message.
    pub(super) fn changes(&self, after: u64) -> Described {
        let mut answer = Described { rows: Vec::new(), version: after, is_complete: true };
        let mut bytes = 0;
        for (&version, &row) in self.by_version.range(after.saturating_add(1)..) {
            if bytes >= Description::MESSAGE_SIZE {
                answer.is_complete = false;
                break;
            }
            let block = self.rows[row].block.as_ref().filter(|block| block.tiers.any());
            bytes += block.map_or(Description::OVERHEAD, |block| block.description.size());
            let block = block.map(|block| (block.description.clone(), block.tiers));
            answer.rows.push(DescribedRow { row: row as u32, block });
            answer.version = version;
        }
        answer
    }

    fn is_end(&self, row: usize) -> bool {
        self.rows[row].block.as_ref().is_some_and(|block| !self.children.contains_key(&block.description.block))
    }

    fn remove(&mut self, row: usize) -> Option<Description> {
        let Block { description, tiers, .. } = self.rows[row].block.take()?;
        self.by_block.remove(&description.block);
        self.vacant.push(row);
        self.bytes -= description.size();
        if let Some(Entry::Occupied(mut siblings)) = description.parent.map(|parent| self.children.entry(parent)) {
            *siblings.get_mut() -= 1;
            if *siblings.get() == 0 {
                siblings.remove();
            }
        }
        if tiers.any() {
            self.mark_changed(row);
        }
        Some(description)
    }

    fn mark_changed(&mut self, row: usize) {
        self.version += 1;
        self.by_version.remove(&std::mem::replace(&mut self.rows[row].version, self.version));
        self.by_version.insert(self.version, row);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::hash;

    const IN_MEMORY: InTiers = InTiers { host: true, disk: false };

    fn description(block: u32, parent: Option<u32>) -> Description {
        Description { block: hash(block), parent: parent.map(hash), position: 0, content: vec![0; 1000].into() }
    }

    #[test]
    fn a_description_waits_a_minute_for_its_block_and_goes_with_it() {
        let mut table = Table::default();
        let now = Instant::now();
        table.insert(description(1, None), now);
        table.insert(description(2, Some(1)), now);
        table.check(9, now, |_| InTiers::default());
        assert_eq!((table.len(), table.changes(0).rows), (2, vec![]));

        table.check(9, now + 2 * ARRIVAL_WAIT, |block| InTiers { host: *block == hash(1), disk: false });
        let arrived = table.changes(0);
        assert_eq!(arrived.rows, [DescribedRow { row: 0, block: Some((description(1, None), IN_MEMORY)) }]);

        table.check(9, now, |_| InTiers::default());
        assert_eq!(table.changes(arrived.version).rows, [DescribedRow { row: 0, block: None }]);
        assert_eq!((table.len(), table.bytes(), table.children.len()), (0, 0, 0));
    }

    #[test]
    fn a_shared_prefix_is_dropped_with_its_last_branch() {
        let mut table = Table::default();
        for (block, parent) in [(1, None), (2, Some(1)), (3, Some(2)), (4, Some(1)), (8, Some(9)), (9, Some(8))] {
            table.insert(description(block, parent), Instant::now());
        }
        for expected in [&[1, 4, 8, 9][..], &[8, 9], &[]] {
            table.drop_branch();
            let left: Vec<u32> = (1..10).filter(|block| table.by_block.contains_key(&hash(*block))).collect();
            assert_eq!(left, expected);
        }
    }

    #[test]
    fn many_changes_take_several_messages_and_no_more_memory() {
        let mut table = Table::default();
        for round in 0..3 {
            table.check(usize::MAX, Instant::now(), |_| InTiers::default());
            for block in 0..1000 {
                table.insert(description(round * 1000 + block, None), Instant::now());
            }
            table.check(usize::MAX, Instant::now(), |_| IN_MEMORY);
        }
        assert_eq!((table.rows.len(), table.by_version.len()), (1000, 1000));
        let first = table.changes(0);
        let second = table.changes(first.version);
        let third = table.changes(second.version);
        let answers = [first, second, third].map(|answer| (answer.rows.len(), answer.is_complete));
        assert_eq!(answers, [(379, false), (379, false), (242, true)]);
    }
}
