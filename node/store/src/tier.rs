//! The host tier as a state machine: which block is in which slot, and what may happen to it next.
//!
//! This is bookkeeping only: [`crate::Arena`] adds the memory behind the slots. Callers may give back only what they
//! took. The tier cannot check that, since it only counts pins; for engines, a [`crate::Ledger`] does. A call that does
//! not fit a slot's state is an error.

mod backed;
mod checkpoints;
mod claims;
mod guests;
mod handover;
mod horizon;
mod leased;
mod moves;
mod notes;
mod offers;
mod parts;
mod requested;
mod resume;
mod shortage;
mod spare;
mod tenants;
mod turnover;
mod turns;
mod vacancy;

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashTable;
use weft_attach::{SlotIndex, SlotJournal, SlotRecord, SlotRef};
use weft_types::{BlockHash, Checksum, IndexKey, Owner};

use self::backed::Devices;
pub use self::backed::{DeviceId, Recaller};
use self::checkpoints::Checkpoints;
pub use self::checkpoints::PromptEnds;
use self::claims::Claim;
use self::horizon::Horizon;
pub use self::leased::LeasedKeys;
use self::notes::Notes;
pub use self::offers::Offer;
use self::parts::Gathering;
pub use self::parts::Written;
use self::requested::Requested;
use self::spare::Spares;
use self::tenants::Owned;
pub use self::tenants::Use;
pub use self::turnover::{Durations, Turnover};
pub use self::vacancy::Vacancy;
use crate::recent::Recent;
use crate::{Account, ChangeLog, EvictionPolicy, Tenants, TierChange};

/// Least capacity of the change log, in changes: 2 MiB, which lasts for about a second while small blocks come and go.
const CHANGES_MIN: usize = 1 << 16;

/// Slots of one contract's host memory.
#[derive(Debug)]
pub struct HostTier {
    slots: Vec<Slot>,
    /// Slots of complete and reserved blocks, by [name](BlockHash::name). The slot has the whole hash.
    blocks: HashTable<SlotIndex>,
    /// Slots that were used before.
    free: Vec<SlotIndex>,
    /// First slot that was never used.
    fresh: u32,
    /// First slot whose pages are not faulted in yet.
    ready: u32,
    policy: Box<dyn EvictionPolicy>,
    changes: ChangeLog,
    held: Held,
    /// Blocks that leases pin, in any tier.
    leased: Arc<LeasedKeys>,
    /// Blocks that clients asked to have kept.
    requested: Requested,
    /// Blocks that were asked for before they were stored.
    awaited: Recent<()>,
    /// For blocks that are expected, the name of the one before.
    parents: Recent<u64>,
    devices: Devices,
    spares: Spares,
    horizon: Horizon,
    checkpoints: Checkpoints,
    /// Number of loads, which wraps around.
    loads: u32,
    /// Complete blocks that wait for the tier below.
    waiting: usize,
    /// When that tier last settled an offer, or had none open.
    settled_at: u32,
    /// Slots whose blocks are kept from eviction by something else than a pin.
    claims: BTreeSet<(Claim, SlotIndex)>,
    /// Complete blocks that may not be evicted now: there is a pin or a claim on them, or both.
    unevictable: usize,
    /// Blocks that peers handed over, or are handing over, and that nobody has requested yet.
    handed: usize,
    /// Blocks to offer to the tier below; `None` without one. Some may have left this tier meanwhile.
    to_offer: Option<VecDeque<SlotRef>>,
    /// Blocks that were stored or used since [`HostTier::offers`] last searched for those that are about to be evicted.
    new_since_look: usize,
    /// The same for [`HostTier::to_lodge`], with those that the tier below has settled, or a lender has not taken.
    new_since_lodging: usize,
    /// Blocks of which several ranks write a part each.
    gathering: Gathering,
    /// Slots of each tenant.
    owned: Owned,
    /// Bytes of a block; 0 before [`HostTier::set_tenants`].
    block_bytes: u64,
    /// Records complete blocks for the next daemon.
    journal: Option<SlotJournal>,
    /// No slot is given out, so that engines have time to release those that they hold from an earlier daemon.
    is_paused: bool,
    /// Seconds that have passed, as counted by [`HostTier::pass`].
    now: u32,
    turnover: Turnover,
    /// See [`HostTier::traffic`].
    traffic: u64,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    generation: u32,
    /// The block in the slot, or the last one that was.
    block: BlockHash,
    owner: Owner,
    /// Account of the owner, which may be shared with others.
    account: Account,
    notes: Notes,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Free,
    /// The block is being written.
    Reserved {
        /// A peer hands it over.
        handed: bool,
        /// It was removed meanwhile.
        removed: bool,
    },
    /// The block can be found.
    Complete(Kept),
    /// The block was removed while pinned: it is no longer found, and the slot is freed with the last pin.
    Evicting {
        /// At least one.
        pins: u32,
    },
}

/// A complete block.
#[derive(Clone, Copy, Debug)]
struct Kept {
    checksum: Checksum,
    pins: u32,
    /// What keeps it from eviction, besides pins.
    claim: Option<Claim>,
    /// A peer handed it over.
    handed: bool,
    /// It was requested since it was stored, or an engine tried to store it again.
    used: bool,
    /// It was queued for the tier below because it is about to be evicted.
    offered: bool,
    /// The tier below has taken or declined it.
    shown: bool,
    /// Offers of it that the tier below has not settled.
    open_offers: u8,
    /// When it became complete, or was restored after a restart.
    stored_at: u32,
    /// When it was last requested, or else when it was stored.
    asked_at: u32,
}

/// Outcome of a request for a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reservation {
    /// The slot belongs to the caller until it is committed or aborted.
    Granted(SlotRef),
    /// The block is complete already.
    Present,
    /// Another caller is writing the block.
    Pending,
    /// No slot is available: all are reserved, pinned, or not ready yet.
    Full,
}

/// A pinned block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pinned {
    /// The slot that holds it.
    pub slot: SlotRef,
    /// Checksum of its bytes, made by its writer.
    pub checksum: Checksum,
}

/// Totals of a tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Held {
    /// Blocks that can be found.
    pub complete: usize,
    /// Of those, how many are pinned.
    pub pinned: usize,
    /// Of those, how many a lease keeps from eviction.
    pub leased: usize,
    /// Of those, how many are kept because clients asked for it.
    pub promised: usize,
    /// Of those, how many are guests that can make room now.
    pub guests: usize,
    /// Slots being written.
    pub reserved: usize,
    /// Slots whose block was removed, but is still pinned.
    pub evicting: usize,
    /// Blocks without a slot that an engine backs.
    pub on_device: usize,
    /// Of such blocks since the start, those that left their device unwritten, although no other node had fetched them.
    pub lost_on_device: u64,
    /// Copies that made room since the start, because a device or another node had the block.
    pub dropped_spares: u64,
    /// Slots of outdated checkpoints that made room since the start.
    pub dropped_outdated: u64,
    /// Guests that made room since the start, and that no node had fetched.
    pub dropped_guests: u64,
    /// Other blocks that were evicted since the start.
    pub evicted: u64,
    /// Of those, blocks whose tenant was over its quota.
    pub over_quota: u64,
    /// Of those, blocks that were evicted in place of others because their tenant had more than its share.
    pub over_share: u64,
    /// Of all evicted blocks, those that nobody had requested.
    pub unused: u64,
    /// Of all evicted blocks, those that the tier below had not been offered before.
    pub missed: u64,
}

/// Outcome of clearing a tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Cleared {
    /// Blocks that are no longer found. Those in use keep their slots until their last reader is done.
    pub removed: u64,
    /// Blocks that were kept.
    pub kept: u64,
}

/// A slot was not in the state that the call needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SlotError {
    /// There is no such slot, or it was reused for another block.
    #[error("{0:?} is not current")]
    Stale(SlotRef),
    /// It is not being written.
    #[error("{0:?} is not reserved")]
    NotReserved(SlotRef),
    /// It is not pinned.
    #[error("{0:?} is not pinned")]
    NotPinned(SlotRef),
}

impl HostTier {
    /// An empty tier of `slots` slots, none of them ready. Its change log keeps up to one change for each slot: a
    /// reader that missed more than that is better off listing all blocks.
    #[must_use]
    pub fn new(slots: u32, policy: Box<dyn EvictionPolicy>) -> Self {
        let vacant = Slot {
            generation: 0,
            block: BlockHash::ROOT,
            owner: Owner::NOBODY,
            account: Account::OTHERS,
            notes: Notes::default(),
            state: State::Free,
        };
        Self {
            slots: vec![vacant; slots as usize],
            blocks: HashTable::with_capacity(slots as usize),
            free: Vec::new(),
            fresh: 0,
            ready: 0,
            policy,
            changes: ChangeLog::new(CHANGES_MIN.max(slots as usize)),
            held: Held::default(),
            leased: Arc::default(),
            requested: Requested::default(),
            awaited: Recent::default(),
            parents: Recent::default(),
            devices: Devices::default(),
            spares: Spares::new(slots),
            horizon: Horizon::new(slots),
            checkpoints: Checkpoints::default(),
            loads: 0,
            waiting: 0,
            settled_at: 0,
            claims: BTreeSet::new(),
            unevictable: 0,
            handed: 0,
            to_offer: None,
            new_since_look: 0,
            new_since_lodging: 0,
            gathering: Gathering::default(),
            owned: Owned::new(slots, Arc::new(Tenants::default())),
            block_bytes: 0,
            journal: None,
            is_paused: false,
            now: 0,
            turnover: Turnover::default(),
            traffic: 0,
        }
    }

    /// Marks the first `slots` slots as ready: their pages are faulted in.
    pub fn set_ready(&mut self, slots: u32) {
        self.ready = slots.min(u32::try_from(self.slots.len()).unwrap_or(u32::MAX)).max(self.ready);
    }

    /// Number of slots that are ready.
    #[must_use]
    pub fn ready(&self) -> u32 {
        self.ready
    }

    /// As [`HostTier::reserve_for`], for a block without an owner.
    pub fn reserve(&mut self, block: &BlockHash) -> Reservation {
        self.reserve_for(Owner::NOBODY, block)
    }

    /// Reserves a slot to write a block of this owner into. If none is free, the coldest block that can be evicted
    /// makes room, or the owner's own coldest if it has used up its quota.
    pub fn reserve_for(&mut self, owner: Owner, block: &BlockHash) -> Reservation {
        match self.find(block) {
            Some(slot) if self.slots[slot.index()].is_complete() => {
                self.note_use(slot);
                return Reservation::Present;
            }
            Some(slot) if self.is_abandoned(slot) => self.drop_abandoned(slot),
            Some(_) => return Reservation::Pending,
            None => {}
        }
        self.traffic += 1;
        self.reserve_new(owner, block, false)
    }

    /// Reserves a slot for a block that has none. `handed`: a peer hands it over.
    fn reserve_new(&mut self, owner: Owner, block: &BlockHash, handed: bool) -> Reservation {
        let account = self.owned.tenants.account(owner);
        let Some(index) = self.take_slot(account) else { return Reservation::Full };
        self.occupy(index, owner, account, block);
        self.change(index, |state| *state = State::Reserved { handed, removed: false });
        Reservation::Granted(SlotRef { slot: index, generation: self.slots[index.index()].generation })
    }

    /// Lists a block in a vacant slot. The caller then sets the slot's state.
    fn occupy(&mut self, index: SlotIndex, owner: Owner, account: Account, block: &BlockHash) {
        self.owned.take(account, self.held.evicted);
        let notes = self.first_notes(block);
        let slot = &mut self.slots[index.index()];
        slot.notes = notes;
        slot.generation = slot.generation.wrapping_add(1);
        slot.block = *block;
        slot.owner = owner;
        slot.account = account;
        let slots = &self.slots;
        self.blocks.insert_unique(block.name(), index, |slot| slots[slot.index()].block.name());
    }

    /// Makes a reserved block complete: it can be found from now on.
    ///
    /// # Errors
    /// The slot is not reserved, or was reused since.
    pub fn commit(&mut self, at: SlotRef, checksum: Checksum) -> Result<(), SlotError> {
        let State::Reserved { handed, .. } = self.current(at)?.state else { return Err(SlotError::NotReserved(at)) };
        self.complete(at.slot, checksum, handed);
        Ok(())
    }

    /// Completes a block that [occupies](HostTier::occupy) a slot.
    fn complete(&mut self, at: SlotIndex, checksum: Checksum, handed: bool) {
        let Slot { block, owner, account, .. } = self.slots[at.index()];
        let backed = self.devices.get(&block).copied();
        let kept = Kept {
            checksum,
            pins: 0,
            claim: None,
            handed,
            used: backed.is_some_and(|backed| backed.used),
            open_offers: 0,
            offered: false,
            shown: false,
            stored_at: self.now,
            asked_at: self.now,
        };
        // First, so that a guest becomes the first block that its tenant's quota evicts.
        self.owned.insert(account, at);
        self.change(at, |state| *state = State::Complete(kept));
        self.review(at);
        self.policy.insert(at, &block);
        self.horizon.touch(at);
        if self.awaited.take(block.name()).is_some() {
            self.note_use(at);
        }
        self.new_since_look += 1;
        self.new_since_lodging += 1;
        if backed.is_some() {
            self.held.on_device -= 1;
            self.note_new_offers();
        } else {
            self.changes.push(TierChange::Stored(block));
        }
        if let Some(journal) = &mut self.journal {
            journal.write(at, &SlotRecord { block, checksum, owner });
        }
    }

    /// Gives up a reservation: the block will not be written.
    ///
    /// # Errors
    /// The slot is not reserved, or was reused since.
    pub fn abort(&mut self, at: SlotRef) -> Result<(), SlotError> {
        let Slot { block, account, state, .. } = *self.current(at)?;
        if !matches!(state, State::Reserved { .. }) {
            return Err(SlotError::NotReserved(at));
        }
        self.owned.give(account);
        self.unlist(&block, at.slot);
        self.release_slot(at.slot);
        Ok(())
    }

    /// Pins a block if it is complete. It stays until [`HostTier::unpin`].
    pub fn pin(&mut self, block: &BlockHash) -> Option<Pinned> {
        let slot = self.find(block)?;
        self.pin_slot(slot)
    }

    /// Pins the complete block in a slot, if there is one.
    pub fn pin_slot(&mut self, slot: SlotIndex) -> Option<Pinned> {
        let held = self.slots.get(slot.index())?;
        let Kept { checksum, pins, .. } = *held.kept()?;
        let at = SlotRef { slot, generation: held.generation };
        // If the count of pins is exhausted, it is a miss.
        let pins = pins.checked_add(1)?;
        self.change_kept(slot, |kept| kept.pins = pins);
        Some(Pinned { slot: at, checksum })
    }

    /// Commits and pins a block that this process wrote. If the block was removed while it was being written, it is not
    /// found, and is freed with the pin.
    ///
    /// # Errors
    /// The slot is not reserved, or was reused since.
    pub fn commit_pinned(&mut self, at: SlotRef, checksum: Checksum) -> Result<(), SlotError> {
        let Slot { block, state, .. } = *self.current(at)?;
        self.commit(at, checksum)?;
        self.pin_slot(at.slot).ok_or(SlotError::NotPinned(at))?;
        if matches!(state, State::Reserved { removed: true, .. }) {
            self.remove(&block);
        }
        Ok(())
    }

    /// Pins the longest leading run of a prefix that is in the tier, and counts it as used.
    pub fn pin_leading(&mut self, prefix: &[BlockHash]) -> Vec<Pinned> {
        let run: Vec<_> = prefix.iter().map_while(|block| self.pin(block)).collect();
        for pinned in run.iter().rev() {
            self.use_slot(pinned.slot.slot);
        }
        run
    }

    fn use_slot(&mut self, slot: SlotIndex) {
        self.traffic += 1;
        self.note_use(slot);
        self.touch_slot(slot);
        self.count_reuse(slot);
    }

    /// Releases a pin.
    ///
    /// # Errors
    /// The slot is not pinned, or was reused since.
    pub fn unpin(&mut self, at: SlotRef) -> Result<(), SlotError> {
        match self.current(at)?.state {
            State::Complete(kept) if kept.pins > 0 => {
                self.change_kept(at.slot, |kept| kept.pins -= 1);
            }
            State::Evicting { pins: 1 } => self.release_slot(at.slot),
            State::Evicting { pins } => self.change(at.slot, |state| *state = State::Evicting { pins: pins - 1 }),
            State::Free | State::Reserved { .. } | State::Complete(_) => return Err(SlotError::NotPinned(at)),
        }
        Ok(())
    }

    /// Marks a prefix as used. Its blocks are touched from the last to the first, so that the first stay longest.
    pub fn touch(&mut self, prefix: &[BlockHash]) {
        for block in prefix.iter().rev() {
            if let Some(slot) = self.find_complete(block) {
                self.touch_slot(slot);
            }
        }
    }

    fn touch_slot(&mut self, slot: SlotIndex) {
        self.policy.touch(slot);
        self.horizon.touch(slot);
        self.new_since_look += 1;
        self.new_since_lodging += 1;
        let account = self.slots[slot.index()].account;
        self.owned.touch(account, slot, self.held.evicted);
        if self.spares.contains(slot) {
            self.owned.make_coldest(account, slot);
        }
    }

    /// [Removes](HostTier::remove) the block in a slot. Does nothing if it was removed since, even if it was stored
    /// again.
    pub fn remove_slot(&mut self, at: SlotRef) {
        if self.is_complete(at) {
            let block = self.slots[at.slot.index()].block;
            self.remove(&block);
        }
    }

    /// Removes a block, so that it is no longer found. Its slot is freed at once, or with its last pin. `false` if it
    /// is not complete: if it is being written, it is removed when it is committed ([`HostTier::commit_pinned`]).
    pub fn remove(&mut self, block: &BlockHash) -> bool {
        let was_on_device = self.end_backing(block, u64::MAX);
        let Some(index) = self.find(block) else { return was_on_device };
        match &mut self.slots[index.index()].state {
            State::Reserved { removed, .. } => {
                *removed = true;
                false
            }
            State::Complete(kept) => {
                let kept = *kept;
                self.policy.remove(index);
                self.drop_complete(index, &kept);
                true
            }
            State::Free | State::Evicting { .. } => false,
        }
    }

    /// Ends a complete block. The caller has updated the policy already.
    fn drop_complete(&mut self, index: SlotIndex, kept: &Kept) {
        let Slot { block, account, notes, .. } = self.slots[index.index()];
        self.unlist(&block, index);
        if let Some(journal) = &mut self.journal {
            journal.erase(index);
        }
        match self.devices.get_mut(&block.index_key()) {
            Some(backed) => {
                backed.notes = notes;
                self.held.on_device += 1;
            }
            None => self.changes.push(TierChange::Removed(block)),
        }
        self.owned.remove(index);
        self.owned.give(account);
        if let Some(claim) = kept.claim {
            self.claims.remove(&(claim, index));
        }
        match kept.pins {
            0 => self.release_slot(index),
            pins => self.change(index, |state| *state = State::Evicting { pins }),
        }
    }

    /// [Removes](HostTier::remove) the blocks in these slots for which `keep` is `false`. `None` if there are no such
    /// slots.
    pub fn clear(&mut self, slots: Range<usize>, mut keep: impl FnMut(&BlockHash) -> bool) -> Option<Cleared> {
        let end = slots.end.min(self.slots.len());
        let mut cleared = Cleared::default();
        for slot in slots.start..end {
            let Slot { block, state, .. } = self.slots[slot];
            match state {
                State::Free | State::Evicting { .. } => {}
                _ if keep(&block) => cleared.kept += 1,
                State::Reserved { .. } | State::Complete(_) => cleared.removed += u64::from(self.clear_block(&block)),
            }
        }
        (slots.start < end).then_some(cleared)
    }

    /// Whether the block can be found.
    #[must_use]
    pub fn contains(&self, block: &BlockHash) -> bool {
        self.find_complete(block).is_some()
    }

    /// Whether a slot still holds the same block, and it can be found.
    #[must_use]
    pub fn is_complete(&self, at: SlotRef) -> bool {
        let slot = self.slots.get(at.slot.index()).filter(|slot| slot.generation == at.generation);
        slot.is_some_and(|slot| slot.is_complete())
    }

    /// Whether the block can be found, or is being written.
    #[must_use]
    pub fn is_here_or_coming(&self, block: &BlockHash) -> bool {
        self.find(block).is_some_and(|slot| !self.is_abandoned(slot))
    }

    /// Every block that can be found.
    pub fn blocks(&self) -> impl Iterator<Item = BlockHash> {
        self.slots.iter().filter(|slot| slot.is_complete()).map(|slot| slot.block)
    }

    /// Totals of the tier.
    #[must_use]
    pub fn held(&self) -> Held {
        self.held
    }

    /// The log of changes.
    pub fn changes(&mut self) -> &mut ChangeLog {
        &mut self.changes
    }

    /// The slot of a block that is complete or reserved.
    fn find(&self, block: &BlockHash) -> Option<SlotIndex> {
        self.blocks.find(block.name(), |slot| self.slots[slot.index()].block == *block).copied()
    }

    /// The same, by the block's key in the index.
    fn find_key(&self, block: &IndexKey) -> Option<SlotIndex> {
        self.blocks.find(block.name(), |slot| self.slots[slot.index()].block.index_key() == *block).copied()
    }

    fn find_complete(&self, block: &BlockHash) -> Option<SlotIndex> {
        self.find(block).filter(|slot| self.slots[slot.index()].is_complete())
    }

    /// Removes a block from the table that [`HostTier::find`] searches.
    fn unlist(&mut self, block: &BlockHash, index: SlotIndex) {
        if let Ok(found) = self.blocks.find_entry(block.name(), |slot| *slot == index) {
            found.remove();
        }
    }

    /// The slot, if it was not reused since.
    fn current(&mut self, at: SlotRef) -> Result<&mut Slot, SlotError> {
        let slot = self.slots.get_mut(at.slot.index());
        slot.filter(|slot| slot.generation == at.generation).ok_or(SlotError::Stale(at))
    }

    /// Takes a free slot for a tenant's block, if need be by evicting another.
    fn take_slot(&mut self, account: Account) -> Option<SlotIndex> {
        if self.is_paused {
            return None;
        }
        if self.must_make_room(account) && !self.evict_own(account) {
            return None;
        }
        if let Some(slot) = self.free.pop() {
            return Some(slot);
        }
        if self.fresh < self.ready {
            self.fresh += 1;
            return Some(SlotIndex(self.fresh - 1));
        }
        if let Some(spare) = self.spares.next() {
            self.evict(spare);
            return self.free.pop();
        }
        // Nothing can be evicted. The policy would search all slots to find that out.
        if self.unevictable == self.held.complete {
            return None;
        }
        let slots = &self.slots;
        let victim = self.policy.victim(&|slot| slots[slot.index()].is_evictable())?;
        let victim = self.mirror_in_place_of(victim).unwrap_or_else(|| self.fair_victim(victim, account));
        self.evict(victim);
        self.free.pop()
    }

    fn evict(&mut self, victim: SlotIndex) {
        let Some(kept) = self.slots[victim.index()].kept().copied() else { return };
        if self.spares.contains(victim) {
            self.count_dropped(victim);
            self.policy.remove(victim);
            self.drop_complete(victim, &kept);
            return;
        }
        self.policy.evict(victim);
        self.note_eviction(victim);
        self.count_lifetime(&kept);
        self.drop_complete(victim, &kept);
        self.held.evicted += 1;
        self.held.unused += u64::from(!kept.used);
        self.held.missed += u64::from(self.to_offer.is_some() && !kept.shown);
    }

    fn release_slot(&mut self, slot: SlotIndex) {
        self.change(slot, |state| *state = State::Free);
        self.free.push(slot);
    }

    /// Changes the state of a slot, and updates the totals of the tier.
    fn change(&mut self, slot: SlotIndex, change: impl FnOnce(&mut State)) {
        let state = &mut self.slots[slot.index()].state;
        let before = state.counts();
        change(state);
        let Held { complete, pinned, leased, promised, reserved, evicting, .. } = &mut self.held;
        let numbers = [
            complete,
            pinned,
            leased,
            reserved,
            evicting,
            &mut self.unevictable,
            &mut self.handed,
            promised,
            &mut self.waiting,
        ];
        for (number, (before, after)) in numbers.into_iter().zip(before.into_iter().zip(state.counts())) {
            *number = *number + usize::from(after) - usize::from(before);
        }
        self.review_spare(slot);
    }

    /// Changes the complete block in a slot, and updates the totals of the tier.
    fn change_kept(&mut self, slot: SlotIndex, change: impl FnOnce(&mut Kept)) {
        self.change(slot, |state| {
            if let State::Complete(kept) = state {
                change(kept);
            }
        });
    }
}

impl Slot {
    /// The complete block in the slot, if there is one.
    fn kept(&self) -> Option<&Kept> {
        match &self.state {
            State::Complete(kept) => Some(kept),
            State::Free | State::Reserved { .. } | State::Evicting { .. } => None,
        }
    }

    fn is_complete(&self) -> bool {
        self.kept().is_some()
    }

    fn is_evictable(&self) -> bool {
        self.kept().is_some_and(|kept| kept.pins == 0 && kept.claim.is_none())
    }
}

impl State {
    /// Whether a slot in this state counts as complete, pinned, leased, reserved, evicting, unevictable, handed,
    /// promised, and waiting.
    fn counts(&self) -> [bool; 9] {
        match self {
            Self::Free => [false; 9],
            Self::Reserved { handed, .. } => [false, false, false, true, false, false, *handed, false, false],
            Self::Complete(Kept { pins, claim, handed, used, open_offers, .. }) => {
                let pinned = *pins > 0;
                let leased = matches!(claim, Some(Claim::Lease(_)));
                let promised = *claim == Some(Claim::Promise);
                [
                    true,
                    pinned,
                    leased,
                    false,
                    false,
                    pinned || claim.is_some(),
                    *handed && !used,
                    promised,
                    *open_offers > 0,
                ]
            }
            Self::Evicting { .. } => [false, false, false, false, true, false, false, false, false],
        }
    }
}

#[cfg(test)]
mod tests;
