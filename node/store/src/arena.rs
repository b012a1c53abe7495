//! Host memory of one contract: a shared memory region, and the [`HostTier`] that tracks what is in its slots.
//!
//! The tier is locked for table look-ups only, never while bytes are copied and never across an await: meanwhile, a
//! reservation or a pin keeps the bytes in place.

use std::collections::HashSet;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use weft_attach::{
    BorrowError, Region, RegionError, SlotIndex, SlotJournal, SlotReader, SlotRecord, SlotRef, SlotWriter, parallel,
};
use weft_types::{BlockHash, Checksum, Contract, IndexKey, Owner};

use crate::disk::Candidate;
use crate::numa::NumaNodes;
use crate::{Cleared, HitYield, HostTier, LeasedKeys, MemoryShare, Pinned, Reservation, Tenants};

/// Bytes that are faulted in per step: 64 MiB, which takes some 20 ms. The slots of a step can be used as soon as it is
/// done, so that a node takes its first blocks at once while the rest of a large arena is still being faulted in.
const POPULATE_STEP_BYTES: u64 = 64 << 20;

/// Slots that are cleared, or checked against the leases, per lock of the tier: some 0.2 ms at 50 ns each.
const STEP_SLOTS: usize = 4_096;

/// Threads that sum the blocks of one commit: 16 read about as fast as the links of eight GPUs write.
const SEALING_THREADS_MAX: usize = 16;

/// A shared memory region and the tier that tracks its slots.
pub struct Arena {
    contract: Contract,
    region: Arc<Region>,
    tier: Mutex<HostTier>,
    changed: Box<dyn Fn() + Send + Sync>,
    /// Slots that engines still hold from an earlier daemon, with how many times each is held. All are pinned.
    earlier: Mutex<Vec<(SlotRef, u32)>>,
    share: MemoryShare,
}

/// The locked tier. Dropping it calls the arena's `changed` callback if the change log has grown.
#[derive(Debug)]
pub struct TierGuard<'a> {
    tier: MutexGuard<'a, HostTier>,
    arena: &'a Arena,
}

/// A pinned block: it is not evicted until this is dropped.
#[derive(Debug)]
pub struct PinnedBlock {
    arena: Arc<Arena>,
    slot: SlotRef,
    checksum: Checksum,
    /// Whether dropping this unpins the block: not after [`PinnedBlock::into_raw`].
    held: bool,
}

/// Bytes of a pinned block.
#[derive(Debug)]
struct PinnedBytes {
    // Fields are dropped in this order: the borrow has to end before the pin.
    reader: SlotReader,
    _pin: PinnedBlock,
}

/// A slot that is reserved for this process to write. Dropping it without [`ReservedSlot::commit`] frees the slot.
#[derive(Debug)]
pub struct ReservedSlot {
    arena: Arc<Arena>,
    slot: SlotRef,
    /// `None` once committed.
    writer: Option<SlotWriter>,
}

impl Arena {
    /// Creates an arena over a region of this process. `changed` is called, with the tier locked, when there is
    /// something to report.
    #[must_use]
    pub fn new(
        contract: Contract,
        region: Arc<Region>,
        share: MemoryShare,
        changed: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        let slots = region.geometry().slots;
        let mut tier = HostTier::new(slots, Box::new(HitYield::new(slots)));
        tier.gather_parts(contract.parts.len());
        Arc::new(Self { contract, region, tier: Mutex::new(tier), changed, earlier: Mutex::default(), share })
    }

    /// As [`Arena::new`], over memory that an earlier daemon used: restores the blocks that its journal lists. Slots
    /// that engines still hold from that daemon are left alone until [`Arena::end_earlier_lives`].
    #[must_use]
    pub fn resume(
        contract: Contract,
        region: Arc<Region>,
        mut journal: SlotJournal,
        share: MemoryShare,
        changed: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        let mut given_out = Vec::new();
        for (slot, times) in region.given_out() {
            let record = journal.read(slot).unwrap_or_else(|| placeholder(slot));
            journal.write(slot, &record);
            given_out.push((record, times));
        }
        let arena = Self::new(contract, region, share, changed);
        let mut tier = arena.tier();
        tier.resume(journal);
        for (record, times) in given_out {
            let Some(pinned) = tier.pin(&record.block) else { continue };
            arena.earlier.lock().push((pinned.slot, times));
            if record == placeholder(pinned.slot.slot) {
                tier.remove(&record.block);
            }
        }
        drop(tier);
        arena
    }

    /// Number of slots that engines still hold from an earlier daemon.
    #[must_use]
    pub fn of_earlier_lives(&self) -> usize {
        self.earlier.lock().len()
    }

    /// Unpins these slots, once the engines have let go of them.
    pub fn end_earlier_lives(&self) {
        let mut tier = self.tier();
        for (at, times) in self.earlier.lock().drain(..) {
            let done = tier.unpin(at);
            debug_assert_eq!(done, Ok(()), "pinned since the arena was resumed");
            self.region.take_back(at.slot, times);
        }
    }

    /// Faults all pages in, step by step. When a step is done, its slots can be used, and `on_step` is called, which
    /// returns whether to continue. Blocks the thread; ends early when the arena is dropped.
    ///
    /// # Errors
    /// Memory cannot be faulted in: the arena goes on with the slots that are ready.
    pub fn populate(arena: &Weak<Self>, on_step: impl Fn() -> bool) -> Result<(), RegionError> {
        Self::populate_by(arena, |_, step| step, on_step)
    }

    /// As [`Arena::populate`]. Before each step, `make_room` gets its number of slots, and returns how many of them to
    /// fault in: at least one.
    ///
    /// # Errors
    /// As [`Arena::populate`].
    pub fn populate_by(
        arena: &Weak<Self>,
        make_room: impl Fn(&Arc<Self>, u32) -> u32,
        on_step: impl Fn() -> bool,
    ) -> Result<(), RegionError> {
        let places = NumaNodes::of_host();
        let mut turn = 0;
        let mut ready = 0;
        while let Some(arena) = arena.upgrade() {
            let geometry = arena.region.geometry();
            let step = u32::try_from(POPULATE_STEP_BYTES / geometry.slot_bytes).unwrap_or(u32::MAX).max(1);
            let step = step.min(geometry.slots - ready);
            if step == 0 {
                return Ok(());
            }
            let step = make_room(&arena, step).clamp(1, step);
            arena.share.note_faulted(u64::from(step) * geometry.slot_bytes);
            places.move_to(turn);
            turn += 1;
            arena.region.populate(SlotIndex(ready), step)?;
            ready += step;
            let mut tier = arena.tier.lock();
            tier.set_ready(ready);
            tier.allow_writes();
            drop(tier);
            if !on_step() {
                break;
            }
        }
        Ok(())
    }

    /// Frees the pages of a slot that is never used again, since no other process has the memory any more. `false` if
    /// this process still reads or writes it, or the kernel refuses: then they are freed with the arena.
    pub fn free_pages(&self, slot: SlotIndex) -> bool {
        let is_freed = self.region.write(slot).is_ok_and(|writer| writer.free_pages().is_ok());
        if is_freed {
            self.share.note_freed(self.region.geometry().slot_bytes);
        }
        is_freed
    }

    /// Its part of the node's memory.
    #[must_use]
    pub fn share(&self) -> &MemoryShare {
        &self.share
    }

    /// The contract of its blocks.
    #[must_use]
    pub fn contract(&self) -> &Contract {
        &self.contract
    }

    /// The shared memory region.
    #[must_use]
    pub fn region(&self) -> &Arc<Region> {
        &self.region
    }

    /// Locks the tier. Never hold it across an await, or while copying a block.
    pub fn tier(&self) -> TierGuard<'_> {
        TierGuard { tier: self.tier.lock(), arena: self }
    }

    /// Replaces the set of blocks that leases keep from eviction. Locks the tier in steps, as [`Arena::clear`] does.
    pub fn set_leased(&self, leased: Arc<LeasedKeys>) {
        self.tier().set_leased(leased);
        // Two passes: leases that have ended count towards the bound until the first one has reviewed their slots.
        for _ in 0..2 {
            let mut from = 0;
            while self.tier().review_leases(from..from + STEP_SLOTS) {
                from += STEP_SLOTS;
            }
        }
    }

    /// As [`HostTier::promise`], but locks the tier in steps.
    pub fn promise(&self, blocks: &[IndexKey], owner: Owner, seconds: u32, max: u32) -> usize {
        let mut kept = 0;
        for step in blocks.chunks(STEP_SLOTS) {
            let here = self.tier().promise(step, owner, seconds, max);
            kept += here;
            if here < step.len() {
                break;
            }
        }
        kept
    }

    /// As [`HostTier::expect`], but locks the tier in steps, the last blocks first.
    pub fn expect(&self, blocks: &[IndexKey]) {
        for step in blocks.rchunks(STEP_SLOTS) {
            self.tier().expect(step);
        }
    }

    /// Replaces the tenants and their quotas. Takes some 50 ns a block, with the tier locked: a few milliseconds,
    /// whenever an operator changes something.
    pub fn set_tenants(&self, tenants: Arc<Tenants>) {
        self.tier().set_tenants(tenants, self.region.geometry().block_bytes);
    }

    /// Removes every block for which `keep` is `false`, including those that are still being written. Locks the tier in
    /// steps, so that other callers wait for one step at most; blocks that engines store meanwhile may stay.
    pub fn clear(&self, mut keep: impl FnMut(&BlockHash) -> bool) -> Cleared {
        let mut on_devices: HashSet<_> = self.tier().on_devices().iter().map(|candidate| candidate.block).collect();
        let mut cleared = Cleared::default();
        let mut from = 0;
        while let Some(step) = self.tier().clear(from..from + STEP_SLOTS, &mut keep) {
            cleared.removed += step.removed;
            cleared.kept += step.kept;
            from += STEP_SLOTS;
        }
        // Last, since a block may lose its slot meanwhile. Those that were written back meanwhile have got one.
        on_devices.extend(self.tier().on_devices().iter().map(|candidate| candidate.block));
        for block in on_devices {
            match keep(&block) {
                true => cleared.kept += 1,
                false => cleared.removed += u64::from(self.tier().clear_block(&block)),
            }
        }
        self.tier().dismiss_cleared();
        cleared
    }

    /// Pins the longest leading run of a prefix that is in the tier.
    #[must_use]
    pub fn pin_leading(self: &Arc<Self>, prefix: &[BlockHash]) -> Vec<PinnedBlock> {
        let run = self.tier().pin_leading(prefix);
        run.into_iter().map(|pinned| self.guard(pinned)).collect()
    }

    /// Pins one block.
    #[must_use]
    pub fn pin(self: &Arc<Self>, block: &BlockHash) -> Option<PinnedBlock> {
        let pinned = self.tier().pin(block)?;
        Some(self.guard(pinned))
    }

    /// Reserves a slot for each block of an owner, to be written by this process; `None` for a block that is present or
    /// being written. If the tier runs out of slots, the result is shorter than `blocks`.
    #[must_use]
    pub fn reserve(self: &Arc<Self>, owner: Owner, blocks: &[BlockHash]) -> Vec<Option<ReservedSlot>> {
        self.reserve_each(blocks, |tier, _, block| tier.reserve_for(owner, block))
    }

    /// As [`Arena::reserve`], for blocks that a peer hands over: see [`HostTier::reserve_handed`].
    #[must_use]
    pub fn reserve_handed(self: &Arc<Self>, owners: &[Owner], blocks: &[BlockHash]) -> Vec<Option<ReservedSlot>> {
        let owner = |at: usize| owners.get(at).copied().unwrap_or_default();
        self.reserve_each(blocks, |tier, at, block| tier.reserve_handed(owner(at), block))
    }

    /// As [`Arena::reserve`], for guests: see [`HostTier::reserve_guest`]. Each that gets no slot is `None`, since its
    /// tenant may be the only one without room.
    #[must_use]
    pub fn reserve_guests(self: &Arc<Self>, owners: &[Owner], blocks: &[BlockHash]) -> Vec<Option<ReservedSlot>> {
        let mut tier = self.tier();
        let reservations: Vec<_> =
            owners.iter().zip(blocks).map(|(owner, block)| tier.reserve_guest(*owner, block)).collect();
        drop(tier);
        reservations.into_iter().map(|reservation| self.writer(reservation)).collect()
    }

    /// As [`Arena::reserve`], for a block of the arena that this one replaces: see [`HostTier::reserve_moved`].
    #[must_use]
    pub fn reserve_moved(self: &Arc<Self>, owner: Owner, block: &BlockHash) -> Option<ReservedSlot> {
        let reservation = self.tier().reserve_moved(owner, block);
        self.writer(reservation)
    }

    fn reserve_each(
        self: &Arc<Self>,
        blocks: &[BlockHash],
        reserve: impl Fn(&mut HostTier, usize, &BlockHash) -> Reservation,
    ) -> Vec<Option<ReservedSlot>> {
        let reservations: Vec<_> = {
            let mut tier = self.tier();
            let each = |(at, block)| Some(reserve(&mut tier, at, block)).filter(|made| *made != Reservation::Full);
            blocks.iter().enumerate().map_while(each).collect()
        };
        reservations.into_iter().map(|reservation| self.writer(reservation)).collect()
    }

    /// Pins up to `max` blocks that the tier below should store: see [`HostTier::offers`].
    #[must_use]
    pub fn offers(self: &Arc<Self>, max: usize) -> Vec<(Candidate, PinnedBlock)> {
        let offers = self.tier().offers(max);
        offers.into_iter().map(|offer| (offer.candidate, self.guard(offer.pinned))).collect()
    }

    /// Verifies the checksum of the block in a slot, and removes the block if it is damaged: engines can write anywhere
    /// in the arena, by mistake too. Returns whether it was intact; `None` if the slot has no complete block. Blocks
    /// the thread.
    pub fn verify(self: &Arc<Self>, slot: SlotIndex) -> Option<bool> {
        let pinned = self.tier().pin_slot(slot)?;
        // `bytes` keeps the block pinned until it is removed.
        let bytes = self.guard(pinned).into_bytes().ok()?;
        let is_sound = Checksum::of(bytes.as_ref()) == pinned.checksum;
        if !is_sound {
            self.tier().remove_slot(pinned.slot);
        }
        Some(is_sound)
    }

    /// Commits blocks of which engines have written all parts, in this order. Blocks the thread while several make their
    /// checksums.
    pub fn seal(self: &Arc<Self>, whole: &[SlotRef]) {
        let mut slots: Vec<_> = whole.iter().filter_map(|slot| self.writer(Reservation::Granted(*slot))).collect();
        let block_bytes = self.region.geometry().block_bytes as usize;
        let mut threads = vec![(); parallel::threads_for(slots.len(), block_bytes, SEALING_THREADS_MAX)];
        let checksums = parallel::map(&mut threads, slots.iter_mut(), |(), slot| Checksum::of(slot.bytes_mut()));
        for (slot, checksum) in slots.into_iter().zip(checksums) {
            drop(slot.commit(checksum));
        }
    }

    fn writer(self: &Arc<Self>, reservation: Reservation) -> Option<ReservedSlot> {
        let Reservation::Granted(slot) = reservation else { return None };
        match self.region.write(slot.slot) {
            Ok(writer) => Some(ReservedSlot { arena: Arc::clone(self), slot, writer: Some(writer) }),
            Err(error) => {
                // Leaked on purpose: whatever else borrows the slot may still use it.
                tracing::error!(%error, "a reserved slot is borrowed: its bytes are left alone");
                None
            }
        }
    }

    fn guard(self: &Arc<Self>, Pinned { slot, checksum }: Pinned) -> PinnedBlock {
        PinnedBlock { arena: Arc::clone(self), slot, checksum, held: true }
    }
}

/// Placeholder record for a slot that an engine is still writing, or whose block was removed while an engine reads it.
/// Its hash is made up, so that no lookup finds it.
fn placeholder(slot: SlotIndex) -> SlotRecord {
    let mut block = [0xff; BlockHash::LEN];
    block[..size_of::<u32>()].copy_from_slice(&slot.0.to_le_bytes());
    SlotRecord { block: BlockHash::from_bytes(block), checksum: Checksum::from_u64(0), owner: Owner::NOBODY }
}

impl fmt::Debug for Arena {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Arena")
            .field("contract", &self.contract.id())
            .field("region", &self.region)
            .finish_non_exhaustive()
    }
}

impl Deref for TierGuard<'_> {
    type Target = HostTier;

    fn deref(&self) -> &HostTier {
        &self.tier
    }
}

impl DerefMut for TierGuard<'_> {
    fn deref_mut(&mut self) -> &mut HostTier {
        &mut self.tier
    }
}

impl Drop for TierGuard<'_> {
    fn drop(&mut self) {
        if self.tier.changes().has_grown() {
            (self.arena.changed)();
        }
    }
}

impl PinnedBlock {
    /// The slot that holds it.
    #[must_use]
    pub fn slot(&self) -> SlotRef {
        self.slot
    }

    /// Checksum of its bytes, made by its writer.
    #[must_use]
    pub fn checksum(&self) -> Checksum {
        self.checksum
    }

    /// The arena that has it.
    pub(crate) fn arena(&self) -> &Arena {
        &self.arena
    }

    /// Its bytes. The block stays pinned until they are dropped.
    ///
    /// # Errors
    /// This process is writing the slot, which a pin rules out.
    pub fn into_bytes(self) -> Result<impl AsRef<[u8]> + Send + 'static, BorrowError> {
        let reader = self.arena.region.read(self.slot.slot)?;
        Ok(PinnedBytes { reader, _pin: self })
    }

    /// Gives up the pin without releasing it: the caller has to `unpin` the slot.
    pub(crate) fn into_raw(mut self) -> SlotRef {
        self.held = false;
        self.slot
    }
}

impl Drop for PinnedBlock {
    fn drop(&mut self) {
        if self.held {
            let done = self.arena.tier().unpin(self.slot);
            debug_assert_eq!(done, Ok(()), "this guard is the pin");
        }
    }
}

impl AsRef<[u8]> for PinnedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.reader
    }
}

impl ReservedSlot {
    /// Copies `bytes` to `offset` of the block.
    ///
    /// # Errors
    /// The bytes do not fit. The error is the number of bytes that would.
    pub fn write_at(&mut self, offset: u64, bytes: &[u8]) -> Result<(), usize> {
        self.writer.as_mut().map_or(Err(0), |writer| writer.write_at(offset, bytes))
    }

    /// Its bytes, to write. Their initial content is arbitrary.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        self.writer.as_deref_mut().unwrap_or_default()
    }

    /// Commits the block: from now on it can be found, unless it was removed while it was being written. It is returned
    /// pinned, so that it is still there when callers that waited for it look it up.
    #[must_use]
    pub fn commit(mut self, checksum: Checksum) -> PinnedBlock {
        self.writer = None;
        let mut tier = self.arena.tier();
        let done = tier.commit_pinned(self.slot, checksum);
        debug_assert_eq!(done, Ok(()), "this guard is the reservation");
        drop(tier);
        self.arena.guard(Pinned { slot: self.slot, checksum })
    }
}

impl Drop for ReservedSlot {
    fn drop(&mut self) {
        if self.writer.take().is_some() {
            let done = self.arena.tier().abort(self.slot);
            debug_assert_eq!(done, Ok(()), "this guard is the reservation");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use weft_attach::Geometry;
    use weft_types::{ByteSize, ModelKey};

    use super::*;
    use crate::{Held, MemoryBudget, TierChange};

    const BLOCK_BYTES: u64 = 3 << 20;

    fn contract() -> Contract {
        Contract::of_one_rank(ModelKey::default(), BLOCK_BYTES)
    }

    fn arena() -> (Arc<Arena>, Arc<AtomicUsize>) {
        let geometry = Geometry::fit(BLOCK_BYTES, 6 << 20).unwrap();
        let share = MemoryBudget::new(ByteSize::from_mib(6)).take(ByteSize::from_mib(6)).unwrap();
        let signals = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&signals);
        let changed = Box::new(move || {
            count.fetch_add(1, Ordering::Relaxed);
        });
        let arena = Arena::new(contract(), Region::create("weft-test", geometry).unwrap(), share, changed);
        Arena::populate(&Arc::downgrade(&arena), || true).unwrap();
        (arena, signals)
    }

    fn hash(byte: u8) -> BlockHash {
        BlockHash::from_bytes([byte; 32])
    }

    #[test]
    fn a_written_block_is_not_evicted_while_it_is_read() {
        let (arena, signals) = arena();
        let mut slots = arena.reserve(Owner::NOBODY, &[hash(1), hash(1), hash(2)]);
        assert!(slots[1].is_none(), "it is being written already");
        let mut slot = slots[0].take().unwrap();
        slot.write_at(BLOCK_BYTES - 3, b"end").unwrap();
        assert_eq!(signals.load(Ordering::Relaxed), 0);
        let pinned = slot.commit(Checksum::from_u64(7));
        assert_eq!(signals.load(Ordering::Relaxed), 1, "the reporter is notified");
        drop(slots);
        assert_eq!(arena.tier().held(), Held { complete: 1, pinned: 1, ..Held::default() });

        let bytes = bytes::Bytes::from_owner(pinned.into_bytes().unwrap());
        let tail = bytes.slice(bytes.len() - 3..);
        drop(bytes);
        let others = arena.reserve(Owner::NOBODY, &[hash(3), hash(4)]);
        assert!(others[0].is_some() && others.len() == 1, "the pinned block is not evicted");
        assert_eq!(&tail[..], b"end");
        drop(tail);
        assert!(arena.reserve(Owner::NOBODY, &[hash(4)])[0].is_some());
        assert!(arena.pin(&hash(1)).is_none(), "evicted once the last reader was gone");
    }

    #[test]
    fn each_block_that_is_sealed_with_others_gets_its_own_checksum() {
        let size = ByteSize::from_mib(24);
        let region = Region::create("weft-test", Geometry::fit(BLOCK_BYTES, 24 << 20).unwrap()).unwrap();
        let arena = Arena::new(contract(), region, MemoryBudget::new(size).take(size).unwrap(), Box::new(|| ()));
        Arena::populate(&Arc::downgrade(&arena), || true).unwrap();
        let mut whole = Vec::new();
        for byte in 0..8 {
            let Reservation::Granted(at) = arena.tier().reserve(&hash(byte)) else { panic!("no slot") };
            arena.region().write(at.slot).unwrap().write_at(0, &[byte]).unwrap();
            whole.push(at);
        }
        arena.seal(&whole);
        for byte in 0..8 {
            let pinned = arena.pin(&hash(byte)).unwrap();
            assert_eq!(pinned.checksum(), Checksum::of(pinned.into_bytes().unwrap().as_ref()));
        }
    }

    #[test]
    fn the_reporter_is_notified_once_per_change() {
        let (arena, signals) = arena();
        arena.tier().make_offers();
        drop(arena.reserve(Owner::NOBODY, &[hash(1)]).pop().flatten().unwrap().commit(Checksum::from_u64(7)));
        for _ in 0..3 {
            drop(arena.offers(1));
        }
        assert_eq!(signals.load(Ordering::Relaxed), 1);
        assert!(arena.tier().remove(&hash(1)));
        assert_eq!(signals.load(Ordering::Relaxed), 2, "and again of the next change");
    }

    #[test]
    fn a_block_removed_while_it_is_written_is_never_found() {
        let (arena, _) = arena();
        let mut slots = arena.reserve(Owner::NOBODY, &[hash(1), hash(2)]).into_iter().flatten();
        assert_eq!(arena.clear(|block| *block == hash(2)), Cleared { removed: 0, kept: 1 });
        let pinned = slots.next().unwrap().commit(Checksum::from_u64(7));
        assert!(arena.pin(&hash(1)).is_none());
        assert_eq!(arena.tier().held(), Held { evicting: 1, reserved: 1, ..Held::default() });
        drop(pinned);
        drop(slots.next().unwrap().commit(Checksum::from_u64(7)));
        assert_eq!(arena.tier().held(), Held { complete: 1, ..Held::default() }, "the kept block was committed");

        let slot = arena.reserve(Owner::NOBODY, &[hash(3)]).pop().flatten().unwrap();
        assert!(!arena.tier().remove(&hash(3)), "it is not complete yet");
        drop(slot.commit(Checksum::from_u64(7)));
        assert!(arena.pin(&hash(3)).is_none());
    }

    #[test]
    fn verify_drops_overwritten_blocks_and_skips_those_being_written() {
        let (arena, _) = arena();
        let mut slots = arena.reserve(Owner::NOBODY, &[hash(1), hash(2)]).into_iter().flatten();
        let commit = |mut slot: ReservedSlot| {
            let checksum = Checksum::of(slot.bytes_mut());
            drop(slot.commit(checksum));
        };
        commit(slots.next().unwrap());
        let verify = || [0, 1, 2].map(|slot| arena.verify(SlotIndex(slot)));
        assert_eq!(verify(), [Some(true), None, None]);
        commit(slots.next().unwrap());

        // An engine that maps the memory can also write to slots that it has not reserved.
        let region = arena.region();
        let writable = region.writable().unwrap().try_clone_to_owned().unwrap();
        let engine = Region::open(region.geometry(), &writable, &region.readable().unwrap()).unwrap();
        engine.write(SlotIndex(0)).unwrap().write_at(BLOCK_BYTES / 2, b"stray").unwrap();
        arena.tier().changes().take();
        assert_eq!(verify(), [Some(false), Some(true), None]);
        assert!(arena.pin(&hash(1)).is_none() && arena.pin(&hash(2)).is_some());
        assert_eq!(arena.tier().changes().take(), Some(vec![TierChange::Removed(hash(1))]));
        assert_eq!((verify(), arena.tier().held().evicting), ([None, Some(true), None], 0), "its slot is free");
    }

    #[test]
    fn slots_held_from_an_earlier_daemon_are_left_alone_and_all_others_are_used() {
        let geometry = Geometry { block_bytes: 1, slot_bytes: 4096, slots: 4 };
        let same = Checksum::from_u64(1);
        let share = || MemoryBudget::new(ByteSize::from_mib(2)).take(ByteSize::from_mib(2)).unwrap();
        let region = Region::create("weft-test", geometry).unwrap();
        let journal = region.journal(same).unwrap();
        let before = Arena::new(contract(), region, share(), Box::new(|| {}));
        before.tier().set_journal(journal);
        Arena::populate(&Arc::downgrade(&before), || true).unwrap();
        let mut slots = before.reserve(Owner::NOBODY, &[hash(1), hash(2), hash(3)]).into_iter().flatten();
        for slot in slots.by_ref().take(2) {
            drop(slot.commit(Checksum::from_u64(7)));
        }
        // One engine reads the first block, and one is writing the third.
        for slot in [0, 2] {
            before.region().give_out(SlotIndex(slot));
        }
        let kept = before.region().writable().unwrap().try_clone_to_owned().unwrap();
        drop((slots, before));

        let (region, journal) = Region::adopt(&kept, geometry, same).unwrap();
        let after = Arena::resume(contract(), region, journal, share(), Box::new(|| {}));
        assert!(after.reserve(Owner::NOBODY, &[hash(4)]).is_empty(), "no slots are given out yet");
        Arena::populate(&Arc::downgrade(&after), || true).unwrap();
        let taken =
            |blocks: &[BlockHash]| after.reserve(Owner::NOBODY, blocks).into_iter().flatten().collect::<Vec<_>>();
        let rest = taken(&[hash(4), hash(5), hash(6)]);
        assert_eq!(rest.iter().map(|taken| taken.slot.slot.0).collect::<Vec<_>>(), [3, 1]);
        assert!(after.pin(&hash(1)).is_some() && after.pin(&hash(3)).is_none());
        assert_eq!(after.of_earlier_lives(), 2);

        after.end_earlier_lives();
        assert_eq!((taken(&[hash(7), hash(8)]).len(), after.region().given_out().count()), (2, 0));
    }
}
