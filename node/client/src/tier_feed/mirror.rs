//! An engine's copy of its node's table of descriptions, and the events by which routers follow that copy.

use std::collections::{HashMap, HashSet};

use weft_attach::{DescribedRow, Description, InTiers};
use weft_types::{BlockHash, Tier};

type Block = (Description, InTiers);

/// A tier of the node has got a block, or has lost it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TierEvent {
    /// Whether it has got the block.
    pub is_stored: bool,
    /// Host memory, or the disk.
    pub tier: Tier,
    /// The block.
    pub description: Description,
}

/// The table as events have shown it, and the changes since.
#[derive(Debug, Default)]
pub(super) struct Mirror {
    rows: HashMap<u32, Block>,
    blocks: HashSet<BlockHash>,
    changed: HashMap<u32, Option<Block>>,
}

impl Mirror {
    /// Whether events have shown a block in some tier.
    pub(super) fn contains(&self, block: &BlockHash) -> bool {
        self.blocks.contains(block)
    }

    /// Notes changes of the table.
    pub(super) fn note(&mut self, rows: Vec<DescribedRow>) {
        self.changed.extend(rows.into_iter().map(|row| (row.row, row.block)));
    }

    /// Applies the changes, which have to be complete, and returns their events.
    pub(super) fn apply(&mut self) -> Vec<TierEvent> {
        let mut events = Vec::new();
        let mut present = Vec::new();
        for (row, after) in std::mem::take(&mut self.changed) {
            let before = self.rows.remove(&row);
            if let Some(before) = &before {
                self.blocks.remove(&before.0.block);
                events.extend(difference(before, after.as_ref(), false));
            }
            if let Some(after) = after {
                events.extend(difference(&after, before.as_ref(), true));
                present.push(after.0.block);
                self.rows.insert(row, after);
            }
        }
        self.blocks.extend(present);
        sorted(events)
    }

    /// Events that remove all blocks, and store them again.
    pub(super) fn repeat(&self) -> Vec<TierEvent> {
        let both = |block| difference(block, None, false).chain(difference(block, None, true));
        sorted(self.rows.values().flat_map(both).collect())
    }

    /// Forgets everything. Returns the events for that, and the descriptions with parents first.
    pub(super) fn clear(&mut self) -> (Vec<TierEvent>, Vec<Description>) {
        let rows = std::mem::take(self).rows;
        let events = rows.values().flat_map(|block| difference(block, None, false)).collect();
        let mut descriptions: Vec<_> = rows.into_values().map(|(description, _)| description).collect();
        descriptions.sort_unstable_by_key(|description| description.position);
        (sorted(events), descriptions)
    }
}

/// An event for each tier that has a block in `one` state of a row, and not in the `other`.
fn difference<'a>(one: &'a Block, other: Option<&Block>, is_stored: bool) -> impl Iterator<Item = TierEvent> + use<'a> {
    let (description, tiers) = one;
    let same = other.filter(|other| other.0 == *description).map_or(InTiers::default(), |other| other.1);
    let differing = [(Tier::Host, tiers.host && !same.host), (Tier::Disk, tiers.disk && !same.disk)];
    let event = move |(tier, _)| TierEvent { is_stored, tier, description: description.clone() };
    differing.into_iter().filter(|(_, differs)| *differs).map(event)
}

/// Removals come first, since a block may have moved to another row. Parents come before their children: llm-d drops a
/// block whose parent it does not know.
fn sorted(mut events: Vec<TierEvent>) -> Vec<TierEvent> {
    events.sort_unstable_by_key(|event| (event.is_stored, event.description.position, event.tier));
    events
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A row with the block at this position.
    fn row(row: u32, position: u8, host: bool, disk: bool) -> DescribedRow {
        let block = BlockHash::from_bytes([position; 32]);
        let description = Description { block, parent: None, position: position.into(), content: [].as_slice().into() };
        DescribedRow { row, block: Some((description, InTiers { host, disk })) }
    }

    fn shown(events: &[TierEvent]) -> Vec<String> {
        let sign = |event: &TierEvent| if event.is_stored { '+' } else { '-' };
        events.iter().map(|event| format!("{}{} {}", sign(event), event.tier, event.description.position)).collect()
    }

    #[test]
    fn each_block_is_stored_once_in_a_tier_until_it_is_removed() {
        let mut mirror = Mirror::default();
        mirror.note(vec![row(0, 2, true, false), row(1, 1, true, true)]);
        assert_eq!(shown(&mirror.apply()), ["+host 1", "+disk 1", "+host 2"]);

        mirror.note(vec![row(2, 2, true, false), row(1, 1, false, true)]);
        mirror.note(vec![row(0, 3, true, false)]);
        assert_eq!(shown(&mirror.apply()), ["-host 1", "-host 2", "+host 2", "+host 3"]);
        assert!(mirror.contains(&BlockHash::from_bytes([2; 32])), "it has moved to another row");

        mirror.note(vec![DescribedRow { row: 0, block: None }, row(1, 1, false, true)]);
        assert_eq!(shown(&mirror.apply()), ["-host 3"]);
        assert_eq!(shown(&mirror.repeat()), ["-disk 1", "-host 2", "+disk 1", "+host 2"]);
        let (events, descriptions) = mirror.clear();
        assert_eq!((shown(&events), descriptions.len()), (vec!["-disk 1".to_owned(), "-host 2".to_owned()], 2));
    }
}
