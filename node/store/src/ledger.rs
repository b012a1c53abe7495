//! Which slots of an arena one attachment has, reserved or pinned.
//!
//! An engine can commit, abort and release only what it took. When it is gone, everything can be given back at once.
//! The [`HostTier`] cannot tell: it counts the pins of a slot, but not whose they are. For the next
//! daemon, the region records what all ledgers have together ([`weft_attach::Region::given_out`]).

use std::time::Instant;

use hashbrown::HashMap;
use weft_attach::{CommitSlot, SlotRef};
use weft_types::{BlockHash, Owner, PartId};

use crate::{Arena, HostTier, PinnedBlock, Reservation, Written};

/// Reservations and pins of one attachment. Dropping it gives nothing back: [`Ledger::release_all`] does.
#[derive(Debug, Default)]
pub struct Ledger {
    /// The part of each block that it writes.
    part: PartId,
    /// Reserved slots, with the time of each reservation.
    reserved: HashMap<SlotRef, Instant>,
    pins: HashMap<SlotRef, u32>,
}

/// Outcome of a commit.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Committed {
    /// Number of slots to which the attachment has written its part.
    pub blocks: usize,
    /// Of these, the slots to which it was the last of several to write: to be sealed ([`crate::Arena::seal`]), in this
    /// order.
    pub whole: Vec<SlotRef>,
    /// When the first of the slots was reserved.
    pub since: Option<Instant>,
}

/// An attachment tried to give back a slot that it does not hold. It has lost track of its slots: nothing it says can
/// be relied on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LedgerError {
    /// A slot was committed or aborted without a reservation.
    #[error("{0:?} is not reserved by this attachment")]
    NotReserved(SlotRef),
    /// A slot was released without a pin.
    #[error("{0:?} is not pinned by this attachment")]
    NotPinned(SlotRef),
}

impl Ledger {
    /// An empty ledger of an attachment that writes this part of every block.
    #[must_use]
    pub fn new(part: PartId) -> Self {
        Self { part, ..Self::default() }
    }

    /// The part of every block that the attachment writes.
    #[must_use]
    pub fn part(&self) -> PartId {
        self.part
    }

    /// Reserves a slot for each block of an owner, as long as fewer than `max` are reserved. The blocks are a chain:
    /// those that are present are not evicted to make room for the others.
    pub fn reserve(
        &mut self,
        arena: &Arena,
        owner: Owner,
        blocks: &[BlockHash],
        max: usize,
        now: Instant,
    ) -> Vec<Reservation> {
        let mut tier = arena.tier();
        let reservations = self.reserve_in(&mut tier, arena, owner, blocks, max, now);
        tier.link(blocks);
        reservations
    }

    /// As [`Ledger::reserve`], for a [write-back](HostTier::begin_write_back). Blocks that are not wanted count as present.
    pub fn reserve_backed(
        &mut self,
        arena: &Arena,
        owner: Owner,
        blocks: &[BlockHash],
        max: usize,
        now: Instant,
    ) -> Vec<Reservation> {
        let mut tier = arena.tier();
        let (positions, wanted): (Vec<_>, Vec<_>) =
            blocks.iter().copied().enumerate().filter(|(_, block)| tier.begin_write_back(block)).unzip();
        let mut reservations = vec![Reservation::Present; blocks.len()];
        for (at, reservation) in positions.into_iter().zip(self.reserve_in(&mut tier, arena, owner, &wanted, max, now))
        {
            reservations[at] = reservation;
        }
        reservations
    }

    fn reserve_in(
        &mut self,
        tier: &mut HostTier,
        arena: &Arena,
        owner: Owner,
        blocks: &[BlockHash],
        max: usize,
        now: Instant,
    ) -> Vec<Reservation> {
        let mut here = Vec::new();
        let mut reservations = Vec::with_capacity(blocks.len());
        for block in blocks {
            if self.reserved.len() >= max {
                reservations.push(Reservation::Full);
                continue;
            }
            let reservation = tier.reserve_part(owner, block, self.part);
            match reservation {
                Reservation::Granted(at) => {
                    self.reserved.insert(at, now);
                    arena.region().give_out(at.slot);
                }
                Reservation::Present => here.extend(tier.pin(block).map(|pinned| pinned.slot)),
                Reservation::Pending | Reservation::Full => {}
            }
            reservations.push(reservation);
        }
        for slot in here {
            let done = tier.unpin(slot);
            debug_assert_eq!(done, Ok(()), "it was pinned above");
        }
        reservations
    }

    /// Commits slots, and aborts those without a checksum. Goes from the last to the first, so that the front of a
    /// chain becomes the most recently used.
    ///
    /// # Errors
    /// A slot was not reserved, or is listed twice. Then none is committed.
    pub fn commit(&mut self, arena: &Arena, slots: &[CommitSlot]) -> Result<Committed, LedgerError> {
        let since = slots.first().and_then(|first| self.reserved.get(&first.slot).copied());
        if let Some(wrong) = slots.iter().position(|commit| self.reserved.remove(&commit.slot).is_none()) {
            self.reserved.extend(slots[..wrong].iter().filter_map(|commit| Some((commit.slot, since?))));
            return Err(LedgerError::NotReserved(slots[wrong].slot));
        }
        let mut tier = arena.tier();
        let mut committed = Committed { since, ..Committed::default() };
        for CommitSlot { slot, checksum } in slots.iter().rev() {
            let done = match checksum {
                Some(checksum) => tier.commit_part(*slot, self.part, *checksum).map(|written| {
                    committed.blocks += 1;
                    committed.whole.extend((written == Written::Whole).then_some(*slot));
                }),
                None => tier.abort_part(*slot, self.part),
            };
            debug_assert_eq!(done, Ok(()), "the ledger says that it was reserved");
            arena.region().take_back(slot.slot, 1);
        }
        Ok(committed)
    }

    /// Takes over the pin of a block.
    pub fn adopt(&mut self, block: PinnedBlock) -> SlotRef {
        block.arena().region().give_out(block.slot().slot);
        let slot = block.into_raw();
        *self.pins.entry(slot).or_insert(0) += 1;
        slot
    }

    /// Releases pins.
    ///
    /// # Errors
    /// A slot was not pinned. Those before it are released.
    pub fn release(&mut self, arena: &Arena, slots: &[SlotRef]) -> Result<(), LedgerError> {
        let mut tier = arena.tier();
        for slot in slots {
            let pins = self.pins.get_mut(slot).ok_or(LedgerError::NotPinned(*slot))?;
            *pins -= 1;
            if *pins == 0 {
                self.pins.remove(slot);
            }
            let done = tier.unpin(*slot);
            debug_assert_eq!(done, Ok(()), "the ledger says that it was pinned");
            arena.region().take_back(slot.slot, 1);
        }
        Ok(())
    }

    /// Number of slots that it holds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.reserved.len() + self.pins.len()
    }

    /// Whether it holds nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Gives everything back: reservations are aborted, pins released.
    pub fn release_all(self, arena: &Arena) {
        let mut tier = arena.tier();
        for slot in self.reserved.into_keys() {
            let done = tier.abort_part(slot, self.part);
            debug_assert_eq!(done, Ok(()), "the ledger says that it was reserved");
            arena.region().take_back(slot.slot, 1);
        }
        for (slot, pins) in self.pins {
            arena.region().take_back(slot.slot, pins);
            for _ in 0..pins {
                let done = tier.unpin(slot);
                debug_assert_eq!(done, Ok(()), "the ledger says that it was pinned");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_attach::{Geometry, Region, SlotIndex};
    use weft_types::{ByteSize, Checksum, Contract, ModelKey, Part, Tier};

    use super::*;
    use crate::{Held, MemoryBudget, TenantShare, Tenants};

    const BLOCK_BYTES: u64 = 4096;

    /// An arena of 8 slots, for blocks that this many ranks write.
    fn arena(ranks: usize) -> Arc<Arena> {
        let geometry = Geometry { block_bytes: BLOCK_BYTES, slot_bytes: BLOCK_BYTES, slots: 8 };
        let share = MemoryBudget::new(ByteSize::from_mib(2)).take(ByteSize::from_mib(2)).unwrap();
        let part = Part { bytes: BLOCK_BYTES / ranks as u64, ranks: Vec::new() };
        let contract = Contract { parts: vec![part; ranks], ..Contract::of_one_rank(ModelKey::default(), BLOCK_BYTES) };
        let arena = Arena::new(contract, Region::create("weft-test", geometry).unwrap(), share, Box::new(|| {}));
        Arena::populate(&Arc::downgrade(&arena), || true).unwrap();
        arena
    }

    fn hash(byte: u8) -> BlockHash {
        BlockHash::from_bytes([byte; 32])
    }

    fn written(slot: SlotRef) -> CommitSlot {
        CommitSlot { slot, checksum: Some(Checksum::from_u64(7)) }
    }

    #[test]
    fn an_attachment_gives_back_only_what_it_has_and_all_of_it_at_its_end() {
        let arena = arena(1);
        let given_out = || arena.region().given_out().map(|(_, times)| times).collect::<Vec<_>>();
        let mut ledger = Ledger::default();
        let mut other = Ledger::default();
        let now = Instant::now();
        let granted = ledger.reserve(&arena, Owner::NOBODY, &[hash(1), hash(2), hash(3)], 1, now);
        let Reservation::Granted(slot) = granted[0] else { panic!("{granted:?}") };
        assert_eq!(granted[1..], [Reservation::Full; 2], "one reservation at a time was the bound");
        assert_eq!(given_out(), [1]);
        assert_eq!(other.commit(&arena, &[written(slot)]), Err(LedgerError::NotReserved(slot)));
        let committed = Committed { blocks: 1, whole: Vec::new(), since: Some(now) };
        assert_eq!(ledger.commit(&arena, &[written(slot)]), Ok(committed));
        assert_eq!(given_out(), []);

        let pinned = ledger.adopt(arena.pin(&hash(1)).unwrap());
        assert_eq!(other.release(&arena, &[pinned]), Err(LedgerError::NotPinned(pinned)));
        ledger.adopt(arena.pin(&hash(1)).unwrap());
        ledger.adopt(arena.pin(&hash(1)).unwrap());
        ledger.release(&arena, &[pinned]).unwrap();
        ledger.reserve(&arena, Owner::NOBODY, &[hash(2)], 1, now);
        assert_eq!(arena.tier().held(), Held { complete: 1, pinned: 1, reserved: 1, ..Held::default() });
        assert_eq!(given_out(), [2, 1], "the next daemon leaves these alone");
        ledger.release_all(&arena);
        assert_eq!(arena.tier().held(), Held { complete: 1, ..Held::default() });
        assert_eq!(given_out(), []);
    }

    #[test]
    fn a_commit_that_names_an_unreserved_slot_commits_none() {
        let arena = arena(2);
        let [mut first, mut last] = [PartId(0), PartId(1)].map(Ledger::new);
        let granted =
            [&mut first, &mut last].map(|rank| rank.reserve(&arena, Owner::NOBODY, &[hash(1)], 1, Instant::now())[0]);
        let [Reservation::Granted(slot), _] = granted else { panic!("{granted:?}") };
        first.commit(&arena, &[written(slot)]).unwrap();
        let unknown = SlotRef { slot: SlotIndex(3), generation: 1 };
        for slots in [[unknown, slot], [slot, slot]] {
            assert_eq!(last.commit(&arena, &slots.map(written)), Err(LedgerError::NotReserved(slots[0])));
        }
        last.release_all(&arena);
        assert!(matches!(arena.tier().reserve(&hash(1)), Reservation::Granted(_)), "others can write it");
    }

    #[test]
    fn a_prompt_that_is_longer_than_a_quota_keeps_its_front() {
        let arena = arena(1);
        let owner = Owner::from_bytes([1; 8]);
        let mut tenants = Tenants::default();
        let quota = [(Tier::Host, 5 * BLOCK_BYTES)].into();
        tenants.add(TenantShare { tenant: None, weight: 100, quota }, [owner]);
        arena.set_tenants(Arc::new(tenants));
        let prompt = [0, 1, 2, 3, 4, 5, 6, 7].map(hash);
        let mut ledger = Ledger::default();
        for _ in 0..2 {
            let reserved = ledger.reserve(&arena, owner, &prompt, prompt.len(), Instant::now());
            let mut slots = Vec::new();
            for reservation in reserved {
                if let Reservation::Granted(slot) = reservation {
                    slots.push(written(slot));
                }
            }
            ledger.commit(&arena, &slots).unwrap();
            let here = prompt.map(|block| arena.tier().contains(&block));
            assert_eq!(here, [true, true, true, true, true, false, false, false]);
        }
        assert_eq!(arena.tier().held().pinned, 0);
    }
}
