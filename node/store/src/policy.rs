//! Eviction policies: which block makes room when a tier is full.
//!
//! A policy sees slots and what happens to their blocks, and nothing else: no clock, no lock, no memory. So `weft bench
//! evict` measures the same policy that a node runs.

mod departed;
mod hit_yield;
mod lists;
mod lru;
mod odds;

use std::fmt;

use weft_attach::SlotIndex;
use weft_types::BlockHash;

pub use hit_yield::HitYield;
pub(crate) use lists::Lists;
pub use lru::Lru;

/// What a block has earned.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Standing {
    /// Uses after the first.
    pub uses: u8,
    /// Its session is expected to go on.
    pub expected: bool,
}

/// An order of eviction over the slots that hold complete blocks. Whether a slot may be evicted at all is not up to the
/// policy: pins and leases decide that.
///
/// Of a chain of blocks, the deepest is always passed first and the front last, to every method: so a chain is evicted
/// from its end, and what is left of it is still a prefix.
pub trait EvictionPolicy: fmt::Debug + Send {
    /// A slot became complete.
    fn insert(&mut self, slot: SlotIndex, block: &BlockHash);

    /// The block in a slot was used.
    fn touch(&mut self, slot: SlotIndex);

    /// The block's session is expected to go on.
    fn expect(&mut self, _: SlotIndex) {}

    /// What a block has earned so far.
    fn standing(&self, _: SlotIndex) -> Standing {
        Standing::default()
    }

    /// A block is back from a device, where it has earned this. It is recent, but was not used.
    fn restore(&mut self, slot: SlotIndex, _: Standing) {
        self.touch(slot);
    }

    /// The slot is no longer complete: its block was evicted.
    fn evict(&mut self, slot: SlotIndex);

    /// The slot is no longer complete: its block was removed.
    fn remove(&mut self, slot: SlotIndex);

    /// The next slot to evict, among those for which `evictable` holds. It stays in the order until
    /// [`EvictionPolicy::evict`].
    fn victim(&mut self, evictable: &dyn Fn(SlotIndex) -> bool) -> Option<SlotIndex>;

    /// The `max` slots that would be evicted next, if all of them were evictable, in that order.
    fn coldest(&self, max: usize, each: &mut dyn FnMut(SlotIndex));
}
