//! [`PrefixIndex`], the writer's handle of the index.

mod apply;
mod budget;
pub(crate) mod build;
mod place;
mod purge;
mod sweep;
mod write;

use crate::atomic::{AtomicU32, AtomicU64};
use std::fmt;
use std::sync::Arc;

use arc_swap::ArcSwap;
use weft_types::{HolderId, IndexKey};

use crate::frozen::{self, Freezes, Frozen, Run};
use crate::key::Key;
use crate::reader::IndexReader;
use crate::room::Room;
use crate::sets::Sets;
use crate::sets::interner::Interner;
use crate::shared::{Recency, Retired, Shared};
use crate::slab::{SEGMENT_SLOTS, Slab, Slot};
use crate::table::Table;
use crate::{Change, Match};
use apply::Batch;
use budget::Budget;
use write::Transition;

/// Block key → holders.
///
/// Its owner is the only writer; [`PrefixIndex::reader`] creates readers.
pub struct PrefixIndex {
    shared: Arc<Shared>,
    /// The table that readers use.
    table: Arc<Table>,
    table_bytes: usize,
    /// Number of entries in each sub-table.
    entries: Vec<u32>,
    room: Room,
    sets: Interner,
    freezes: Freezes,
    /// Number of blocks by holder number. For a retired holder, those that are not swept yet.
    blocks: Vec<u64>,
    /// Number of distinct blocks.
    len: usize,
    /// Partition that the next sweep begins with.
    sweep_at: usize,
    /// Number of segments that the current pass of a purge has yet to visit, downwards.
    purge_left: usize,
    /// Slot of the block that was stored or removed last. The next one is mostly its neighbour.
    last_slot: Slot,
    last_transition: Transition,
    budget: Budget,
}

/// Effect of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Nothing changed: it was so already, or the holder is retired and not swept yet.
    None,
    /// The holders of a block changed.
    Holder,
    /// The block was added, or removed with its last holder.
    Block,
    /// Refused, since the maximum number of blocks is reached.
    Full,
}

/// Size of an index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Number of distinct blocks.
    pub blocks: usize,
    /// Allocated bytes, including free space.
    pub bytes: usize,
    /// Sets of more than one holder.
    pub sets: usize,
    /// Total number of blocks that were evicted to stay within the budget.
    pub evicted: u64,
}

impl Default for PrefixIndex {
    fn default() -> Self {
        Self::new()
    }
}

impl PrefixIndex {
    /// Holder numbers must be below this, since sets store 16 bits of them.
    pub const HOLDERS_MAX: u32 = 1 << 16;

    /// Number of blocks that an index always has room for, regardless of its history. It is half the number of slots,
    /// since each block may prevent the slot before it from being reused.
    pub const BLOCKS_MAX: usize = place::SLOTS_MAX / 2;

    /// Creates an empty index.
    #[must_use]
    pub fn new() -> Self {
        Self::make(Budget::none())
    }

    /// Creates an empty index that never uses more than `bytes` (at least [`PrefixIndex::BUDGET_MIN`]). The least
    /// recently matched blocks are evicted first; see [`PrefixIndex::set_tick`].
    #[must_use]
    pub fn with_budget(bytes: usize) -> Self {
        Self::make(Budget::of(bytes))
    }

    fn make(budget: Budget) -> Self {
        let table = Arc::new(Table::with_room(0));
        let shared = Shared {
            slab: Slab::new(),
            table: ArcSwap::new(Arc::clone(&table)),
            sets: Sets::new(),
            retired: Retired::new(),
            reuse_epoch: AtomicU64::new(0),
            recency: Recency { tracked: budget.is_some(), tick: AtomicU32::new(0) },
        };
        Self {
            shared: Arc::new(shared),
            table_bytes: table.bytes(),
            table,
            entries: vec![0; Table::subs()],
            room: Room::default(),
            sets: Interner::default(),
            freezes: Freezes::default(),
            // With a budget, lists that grow without a check of the budget have their full capacity from the start.
            blocks: Vec::with_capacity(if budget.is_some() { Self::HOLDERS_MAX as usize } else { 0 }),
            len: 0,
            sweep_at: 0,
            purge_left: 0,
            last_slot: Slot::MAX,
            last_transition: Transition::NONE,
            budget,
        }
    }

    /// Creates a reader of this index.
    #[must_use]
    pub fn reader(&self) -> IndexReader {
        IndexReader(Arc::clone(&self.shared))
    }

    /// Adds a run of a snapshot: blocks that all have these holders, which must be ascending. Returns how many of the
    /// blocks were new.
    ///
    /// # Panics
    /// If a holder's number is not below [`PrefixIndex::HOLDERS_MAX`].
    pub fn load(&mut self, holders: &[HolderId], keys: &[IndexKey]) -> usize {
        let numbers: Vec<u16> = holders.iter().map(|holder| number(*holder)).collect();
        let Some(last) = numbers.last().copied() else { return 0 };
        self.grow_counts_to(last);
        let grows = self.has_budget_for(0);
        let Some(set) = self.sets.of(&self.shared.sets, &numbers, grows) else { return 0 };
        // Keep the set while this function uses it, even if no block has it yet.
        self.sets.add_references(set, 1);
        let stored: Vec<Change> = keys.iter().map(|key| Change::Stored(*key)).collect();
        let mut batch = Batch::of(&stored);
        let mut fresh = 0;
        while let Some(first) = batch.first() {
            let count = self.insert(&mut batch, set, usize::MAX);
            numbers.iter().for_each(|number| self.blocks[usize::from(*number)] += count as u64);
            batch.take(count);
            fresh += count;
            if count == 0 {
                // The first block is already in the index, or there is no room for it.
                numbers.iter().for_each(|number| _ = self.store(*number, &mut Batch::of(&[first]), usize::MAX));
                batch.take(1);
            }
        }
        self.drop_references(set, 1);
        fresh
    }

    /// Returns a view of the current state, which can be iterated while this index continues to change.
    pub fn freeze(&mut self) -> Frozen {
        self.freezes.freeze(&self.shared, self.len)
    }

    /// All blocks, in memory order. Includes blocks that only retired holders have.
    pub fn runs(&self) -> impl Iterator<Item = Run> + '_ {
        frozen::runs(&self.shared, self.room.slots() / SEGMENT_SLOTS)
    }

    /// See [`IndexReader::leading`].
    #[must_use]
    pub fn leading(&self, prefix: &[IndexKey]) -> Vec<Match> {
        crate::walk::leading(&self.shared, prefix)
    }

    /// Whether the block has a holder, including retired ones that are not swept yet.
    #[must_use]
    pub fn contains(&self, key: &IndexKey) -> bool {
        self.search(Key::from(*key)).is_some()
    }

    /// Number of blocks of one holder; 0 if it is retired.
    #[must_use]
    pub fn blocks_of(&self, holder: HolderId) -> u64 {
        match u16::try_from(holder.get()) {
            Ok(number) if !self.shared.retired.contains(number) => self.held_by(number),
            _ => 0,
        }
    }

    /// Number of distinct blocks, including those that only retired holders have and that are not swept yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the index has no blocks.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Size of the index.
    #[must_use]
    pub fn stats(&self) -> Stats {
        Stats { blocks: self.len, bytes: self.bytes(), sets: self.sets.count(), evicted: self.budget.evicted() }
    }

    fn bytes(&self) -> usize {
        Slab::bytes(self.room.slots() / SEGMENT_SLOTS)
            + self.table_bytes
            + self.sets.bytes()
            + self.room.bytes()
            + self.freezes.bytes()
            + Retired::bytes()
            + size_of::<u64>() * self.blocks.capacity()
            + size_of::<u32>() * Table::subs()
            + size_of::<Shared>()
            + size_of::<Self>()
    }

    /// Makes room for the block counts of holders up to this number.
    #[inline]
    fn grow_counts_to(&mut self, number: u16) {
        if self.blocks.len() <= usize::from(number) {
            self.blocks.resize(usize::from(number) + 1, 0);
        }
    }

    fn held_by(&self, number: u16) -> u64 {
        self.blocks.get(usize::from(number)).copied().unwrap_or(0)
    }
}

fn number(holder: HolderId) -> u16 {
    u16::try_from(holder.get()).expect("the directory hands out numbers below HOLDERS_MAX, and followers check")
}

impl fmt::Debug for PrefixIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrefixIndex")
            .field("blocks", &self.len)
            .field("sets", &self.sets.count())
            .finish_non_exhaustive()
    }
}
