//! The blocks of an arena that was given up. The best move to the next arena of its contract, and the others to the tier
//! below.
//!
//! ```text
//!   next arena of the contract ◄── copied ── best │ … │ worst │ empty slots ── offered below, freed ──► any new arena
//! ```
//! There is no memory for the old and the new arenas together. So the old one is freed slot by slot, by the threads that
//! fault the new ones in, just before these need the pages.
//!
//! # Invariants
//! - no other process has the memory any more, and its blocks are neither found nor reported;
//! - all arenas together have at most two steps more than the budget;
//! - a tier below that does not take blocks holds a new arena up once, for [`TAKEN_WITHIN`];
//! - no block moves after it was cleared.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use weft_attach::SlotIndex;
use weft_store::Arena;
use weft_types::{BlockHash, Owner};

use super::Arenas;
use crate::selection::Selection;

/// Bytes that a new arena faults in at once while old ones are freed: 16 MiB.
const STEP_BYTES: u64 = 16 << 20;

/// A small arena takes at least so many steps.
const STEPS_MIN: u32 = 32;

/// Bytes that are offered to the tier below at once: 128 MiB, a batch for each of eight drives.
const OFFERED_BYTES: u64 = 128 << 20;

/// Longest wait for the tier below to take another block: 2 s. After that, it is no longer waited for.
const TAKEN_WITHIN: Duration = Duration::from_secs(2);

/// Interval for checking whether it has.
const TAKEN_PAUSE: Duration = Duration::from_millis(1);

/// How long blocks wait for the next arena of their contract, if nobody needs their memory: a minute. Engines attach
/// again within seconds.
const AWAITED_FOR: Duration = Duration::from_secs(60);

/// Longest time for which engines wait while reserved huge pages are saved to the tier below.
const SAVED_WITHIN: Duration = Duration::from_secs(30);

/// What is left of an arena.
pub(super) struct Remains {
    arena: Arc<Arena>,
    /// The best block first, slots without one last.
    slots: Mutex<VecDeque<Left>>,
    /// Bytes for which the next arena of the contract still has room, as far as that is known.
    heritable: AtomicU64,
    /// That arena exists, or nobody waits for it any more.
    is_claimed: AtomicBool,
    /// The tier below takes blocks.
    is_offering: AtomicBool,
    since: Instant,
}

/// A slot whose pages are not freed yet.
#[derive(Clone, Copy)]
struct Left {
    slot: SlotIndex,
    block: Option<(BlockHash, Owner)>,
    /// Pins that engines did not return.
    pins: u32,
}

/// The move of blocks into a new arena, while it is faulted in.
pub(super) struct Inheritance {
    remains: Arc<Remains>,
    /// The best first.
    moved: Vec<BlockHash>,
}

impl Remains {
    fn new(arena: Arc<Arena>, heritable: u64, is_offering: bool) -> Self {
        let tier = arena.tier();
        let mut slots = VecDeque::new();
        for candidate in tier.by_worth() {
            let Some((slot, pins)) = tier.pins_of(&candidate.block) else { continue };
            slots.push_back(Left { slot, block: Some((candidate.block, candidate.owner)), pins });
        }
        let taken: HashSet<_> = slots.iter().map(|left| left.slot).collect();
        let empty = (0..tier.ready()).map(SlotIndex).filter(|slot| !taken.contains(slot));
        slots.extend(empty.map(|slot| Left { slot, block: None, pins: 0 }));
        drop(tier);
        Self {
            arena,
            slots: Mutex::new(slots),
            heritable: heritable.into(),
            is_claimed: false.into(),
            is_offering: is_offering.into(),
            since: Instant::now(),
        }
    }

    pub(super) fn arena(&self) -> &Arc<Arena> {
        &self.arena
    }

    /// Drops these blocks. One that is being moved has its new slot already.
    pub(super) fn clear(&self, selection: &Selection) {
        selection.drop_from_arena(&self.arena);
    }

    fn slot_bytes(&self) -> u64 {
        self.arena.region().geometry().slot_bytes
    }

    /// How much it suits to be freed next: first empty slots, then blocks for which the next arena has no room. `None` if
    /// nothing is left.
    fn surplus(&self) -> Option<(bool, i128)> {
        let slots = self.slots.lock();
        let is_empty = slots.back()?.block.is_none();
        let bytes = slots.len() as u64 * self.slot_bytes();
        Some((is_empty, i128::from(bytes) - i128::from(self.heritable.load(Ordering::Relaxed))))
    }

    /// Frees the worst slots, about so many bytes of them, once the tier below has taken their blocks. `false` if there
    /// were none.
    fn free_worst(&self, bytes: u64, wake: &dyn Fn()) -> bool {
        let count = usize::try_from(bytes.min(OFFERED_BYTES).div_ceil(self.slot_bytes())).unwrap_or(usize::MAX);
        let worst: Vec<_> = {
            let mut slots = self.slots.lock();
            let stay = slots.len().saturating_sub(count);
            slots.drain(stay..).collect()
        };
        let blocks = || worst.iter().filter_map(|left| Some((left.block?.0, left.pins)));
        for (block, _) in blocks() {
            self.arena.tier().offer_leaving(&block);
        }
        wake();
        let mut progress = (usize::MAX, Instant::now());
        while self.is_offering.load(Ordering::Relaxed) {
            let tier = self.arena.tier();
            let written = blocks().filter(|(block, pins)| tier.pins_of(block).is_some_and(|(_, now)| now > *pins));
            let waiting = tier.queued_offers() + written.count();
            drop(tier);
            if waiting == 0 {
                break;
            } else if waiting < progress.0 {
                progress = (waiting, Instant::now());
            } else if progress.1.elapsed() >= TAKEN_WITHIN {
                tracing::warn!("the tier below host memory takes no blocks: those of a former arena are dropped");
                self.is_offering.store(false, Ordering::Relaxed);
            }
            std::thread::sleep(TAKEN_PAUSE);
        }
        for left in &worst {
            self.free(left);
        }
        !worst.is_empty()
    }

    fn free(&self, left: &Left) {
        if let Some((block, _)) = &left.block {
            self.arena.tier().remove(block);
        }
        self.arena.free_pages(left.slot);
    }

    /// Moves the best block to `heir`. Returns it; `None` if there is none.
    fn move_best(&self, heir: &Arc<Arena>) -> Option<BlockHash> {
        let mut slots = self.slots.lock();
        let (block, owner) = slots.front()?.block?;
        let left = slots.pop_front()?;
        // Before the pin: a clear that comes later finds the reservation.
        let reserved = heir.reserve_moved(owner, &block);
        drop(slots);
        if let Some((mut slot, pinned)) = reserved.zip(self.arena.pin(&block)) {
            let checksum = pinned.checksum();
            if pinned.into_bytes().is_ok_and(|bytes| slot.write_at(0, bytes.as_ref()).is_ok()) {
                drop(slot.commit(checksum));
            }
        }
        self.free(&left);
        Some(block)
    }
}

impl Inheritance {
    /// Fills the slots that are ready. Until all are, a step of them is left to engines: or their stores would evict the
    /// best blocks, which came first.
    pub(super) fn go_on(&mut self, heir: &Arc<Arena>) {
        let geometry = heir.region().geometry();
        let unready = geometry.slots - heir.tier().ready();
        let left_free = if unready > 0 { step_slots(heir) as usize } else { 0 };
        while heir.tier().room() > left_free
            && let Some(block) = self.remains.move_best(heir)
        {
            self.moved.push(block);
        }
        let room = u64::from(unready) + heir.tier().room() as u64;
        self.remains.heritable.store(room * geometry.slot_bytes, Ordering::Relaxed);
    }
}

impl Arenas {
    /// Takes an arena that was given up, and that nobody else has any more. The next one of its contract is expected to
    /// have `heritable` bytes.
    pub(super) fn bequeath(self: &Arc<Self>, arena: Arc<Arena>, heritable: u64) {
        let is_huge = arena.region().is_huge();
        let remains = Arc::new(Remains::new(arena, heritable, self.offering));
        self.remains.lock().push(Arc::clone(&remains));
        if !is_huge {
            return remains.arena.share().give_back();
        }
        // A new arena reserves all its huge pages when it is created, so these have to be freed first.
        remains.is_claimed.store(true, Ordering::Relaxed);
        self.dissolve_soon(remains, Some(Instant::now() + SAVED_WITHIN));
    }

    /// The blocks that a new arena gets from an earlier one of its contract.
    pub(super) fn inheritance(&self, heir: &Arena) -> Option<Inheritance> {
        let contract = heir.contract();
        let all = self.remains.lock();
        let mut same = all.iter().rev().filter(|remains| {
            let former = remains.arena.contract();
            former.model_key == contract.model_key && former.parts == contract.parts
        });
        let remains = same.find(|remains| !remains.is_claimed.swap(true, Ordering::Relaxed))?;
        remains.heritable.store(heir.region().geometry().region_bytes(), Ordering::Relaxed);
        Some(Inheritance { remains: Arc::clone(remains), moved: Vec::new() })
    }

    /// Ends a move: orders the blocks for eviction as they were, and frees what did not fit.
    pub(super) fn settle(&self, Inheritance { remains, moved }: Inheritance, heir: Option<Arc<Arena>>) {
        if let Some(heir) = heir {
            for some in moved.rchunks(4096) {
                heir.tier().touch(some);
            }
            tracing::info!(contract = %heir.contract().id(), blocks = moved.len(), "moved blocks to their new arena");
        }
        self.dissolve(&remains, None);
    }

    /// Frees former arenas, as far as an arena needs their memory for its next step of up to so many slots. Returns how
    /// many slots that step has.
    pub(super) fn make_room(&self, arena: &Arena, slots: u32) -> u32 {
        if self.remains.lock().is_empty() {
            return slots;
        }
        let slots = slots.min(step_slots(arena));
        let total = self.budget.total().bytes();
        // A block is copied before its old slot is freed.
        let most = total + 2 * STEP_BYTES.min(total / u64::from(STEPS_MIN));
        let needed = u64::from(slots) * arena.region().geometry().slot_bytes;
        while let excess @ 1.. = (self.budget.resident() + needed).saturating_sub(most) {
            let all = self.remains.lock().clone();
            let next = all.iter().filter_map(|remains| Some((remains.surplus()?, remains))).max_by_key(|(key, _)| *key);
            let Some((_, remains)) = next else { break };
            remains.free_worst(excess, &*self.changed);
        }
        slots
    }

    /// Frees former arenas whose engines have not come back.
    pub(super) fn dissolve_unclaimed(self: &Arc<Self>) {
        let all = self.remains.lock().clone();
        for remains in all {
            if remains.since.elapsed() >= AWAITED_FOR && !remains.is_claimed.swap(true, Ordering::Relaxed) {
                self.dissolve_soon(remains, None);
            }
        }
    }

    fn dissolve_soon(self: &Arc<Self>, remains: Arc<Remains>, until: Option<Instant>) {
        let arenas = Arc::clone(self);
        let dissolved = Arc::clone(&remains);
        let thread = std::thread::Builder::new().name("weft-free".into());
        if let Err(error) = thread.spawn(move || arenas.dissolve(&dissolved, until)) {
            tracing::warn!(%error, "cannot start a thread: the blocks of a former arena are dropped");
            self.remains.lock().retain(|other| !Arc::ptr_eq(other, &remains));
        }
    }

    /// Offers all that is left to the tier below, and frees the arena. If time ends `until`, the best blocks go first.
    fn dissolve(&self, remains: &Arc<Remains>, until: Option<Instant>) {
        if until.is_some() {
            remains.slots.lock().make_contiguous().reverse();
        }
        while remains.is_offering.load(Ordering::Relaxed) && until.is_none_or(|until| Instant::now() < until) {
            if !remains.free_worst(OFFERED_BYTES, &*self.changed) {
                break;
            }
        }
        self.remains.lock().retain(|other| !Arc::ptr_eq(other, remains));
    }
}

/// Slots that an arena faults in at once while old ones are freed.
fn step_slots(arena: &Arena) -> u32 {
    let geometry = arena.region().geometry();
    let slots = u32::try_from(STEP_BYTES / geometry.slot_bytes).unwrap_or(u32::MAX);
    slots.min(geometry.slots / STEPS_MIN).max(1)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use weft_types::{Checksum, Contract};

    use super::*;
    use crate::arenas::{ArenaError, ArenaLease};
    use crate::fixtures::{BLOCK_BYTES, arenas, bytes_of, contract, has_to_wait, prefix, store};

    /// Attaches as soon as there is memory, and waits until all of it is faulted in.
    fn populated(arenas: &Arc<Arenas>, contract: &Contract) -> ArenaLease {
        loop {
            match arenas.attach(contract, &[]) {
                Ok(lease) => {
                    while Arc::weak_count(&lease) > 0 {
                        std::thread::yield_now();
                    }
                    return lease;
                }
                Err(error) => assert!(matches!(error, ArenaError::NotYetFree), "{error}"),
            }
        }
    }

    /// Bytes of the arena's file that have pages.
    fn allocated(arena: &Arena) -> u64 {
        rustix::fs::fstat(arena.region().writable().unwrap().as_fd()).unwrap().st_blocks as u64 * 512
    }

    #[test]
    fn the_best_blocks_of_a_full_arena_move_to_its_half_within_the_budget() {
        let arenas = arenas(16);
        let whole = populated(&arenas, &contract(BLOCK_BYTES));
        let blocks = prefix(whole.region().geometry().slots);
        store(&whole, &blocks);
        drop(whole.pin_leading(&blocks[..10]));
        assert!(has_to_wait(&arenas, "b"));
        drop(whole);
        let _newcomer = populated(&arenas, &crate::fixtures::contract_of("b"));
        let former = allocated(&arenas.remains.lock()[0].arena);
        assert!(former <= 11 << 20, "half of it, two steps and its journal: {former}");

        let half = populated(&arenas, &contract(BLOCK_BYTES));
        let slots = half.region().geometry().slots as usize;
        for block in blocks[..10].iter().chain(&blocks[blocks.len() - (slots - 10)..]) {
            let pinned = half.pin(block).unwrap();
            assert_eq!(pinned.checksum(), Checksum::of(&bytes_of(block)));
            assert_eq!(pinned.into_bytes().unwrap().as_ref(), bytes_of(block));
        }
        store(&half, &prefix(5000)[4990..]);
        assert_eq!(half.pin_leading(&blocks).len(), 10, "those that were requested are still evicted last");
    }

    #[test]
    fn blocks_that_were_cleared_meanwhile_do_not_move() {
        for (is_released, moved) in [(None, 5), (Some(false), 3), (Some(true), 3)] {
            let arenas = arenas(8);
            let whole = populated(&arenas, &contract(BLOCK_BYTES));
            store(&whole, &prefix(5));
            assert!(has_to_wait(&arenas, "b"));
            drop(whole);
            if is_released == Some(true) {
                arenas.free_released(&mut arenas.making.lock());
            }
            if is_released.is_some() {
                let cleared: Vec<_> = prefix(2).iter().map(BlockHash::index_key).collect();
                arenas.begin_clear(&Selection::new(&[], Some(&cleared), Arc::default()));
            }
            assert_eq!(populated(&arenas, &contract(BLOCK_BYTES)).tier().held().complete, moved);
        }
    }
}
