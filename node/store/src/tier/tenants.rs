//! Which blocks are evicted where tenants share a tier. A tenant at its quota makes room among its own blocks; among
//! the others, those above their share by weight give way to those below.
//!
//! ```text
//!   a block of T wants a slot ─► is T at its quota? ─ yes ─► the coldest of T's own goes
//!                                      │ no
//!                        free slot? ───┴─ no ─► the policy's choice, V's ─► does V have more than its share? ─ yes ─► it goes
//!                                                                                 │ no
//!                                                     the coldest of the tenant most above its own share goes ◄──┘
//! ```
//! Shares are by weight, among active tenants. A tenant that has neither stored nor loaded anything for a turnover of
//! the tier has no share, so that blocks which nobody needs any more do not keep their room.

use std::collections::HashMap;
use std::sync::Arc;

use weft_attach::SlotIndex;
use weft_types::{BlockHash, Owner, Tier};

use super::{HostTier, State};
use crate::policy::Lists;
use crate::tenants::{Account, TenantShare, Tenants};

/// Longest that blocks above a quota wait for a tier below that takes none.
const OFFER_SECONDS_MAX: u32 = 2;

/// Slots by tenant, least recently used first. Slots that leases keep are in no list, so that the search for a victim
/// never meets them.
#[derive(Debug)]
pub(super) struct Owned {
    pub(super) tenants: Arc<Tenants>,
    lists: Lists,
    accounts: Vec<Usage>,
}

/// Slots and activity of one tenant.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// Number of slots, including those being written.
    slots: usize,
    /// Number of evictions in the tier when the tenant was last active.
    active: u64,
}

/// Number of slots that a tenant uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Use {
    /// The tenant.
    pub account: Account,
    /// Number of slots, including those being written.
    pub slots: usize,
}

impl Owned {
    pub(super) fn new(slots: u32, tenants: Arc<Tenants>) -> Self {
        let count = tenants.limits().count();
        let lists = Lists::new(slots, u32::try_from(count).unwrap_or(u32::MAX));
        Self { tenants, lists, accounts: vec![Usage::default(); count] }
    }

    /// Counts a slot that is taken for a tenant's block.
    pub(super) fn take(&mut self, account: Account, evicted: u64) {
        let has = &mut self.accounts[account.index()];
        has.slots += 1;
        has.active = evicted;
    }

    /// Counts a slot that a tenant's block no longer takes.
    pub(super) fn give(&mut self, account: Account) {
        self.accounts[account.index()].slots -= 1;
    }

    /// Adds a slot: its block is complete, and no lease keeps it.
    pub(super) fn insert(&mut self, account: Account, slot: SlotIndex) {
        self.lists.push(account.index(), slot);
    }

    /// Marks a slot as used.
    pub(super) fn touch(&mut self, account: Account, slot: SlotIndex, evicted: u64) {
        if self.lists.contains(slot) {
            self.lists.unlink(slot);
            self.lists.push(account.index(), slot);
        }
        self.accounts[account.index()].active = evicted;
    }

    /// Makes a slot the first that its tenant's quota evicts.
    pub(super) fn make_coldest(&mut self, account: Account, slot: SlotIndex) {
        if self.lists.contains(slot) {
            self.lists.unlink(slot);
            self.lists.push_oldest(account.index(), slot);
        }
    }

    /// A tenant's slots, the coldest first.
    pub(super) fn by_age(&self, account: Account) -> impl Iterator<Item = SlotIndex> {
        std::iter::successors(self.lists.oldest(account.index()), |slot| self.lists.newer(*slot))
    }

    /// Removes a slot: its block is gone, or a lease keeps it.
    pub(super) fn remove(&mut self, slot: SlotIndex) {
        self.lists.unlink(slot);
    }

    /// The coldest slot of a tenant that can be evicted. Pinned slots that are met on the way become recent.
    fn coldest(&mut self, account: Account, evictable: impl Fn(SlotIndex) -> bool) -> Option<SlotIndex> {
        let first = self.lists.oldest(account.index())?;
        let mut oldest = first;
        while !evictable(oldest) {
            self.lists.unlink(oldest);
            self.lists.push(account.index(), oldest);
            oldest = self.lists.oldest(account.index()).filter(|oldest| *oldest != first)?;
        }
        Some(oldest)
    }

    /// The tenant that gives way to `asking` in place of `chosen`, whose block the policy chose: the one that is most
    /// above its share. `None` if `chosen` is above its own share, or nobody is.
    fn in_place_of(&self, chosen: Account, asking: Account, evicted: u64) -> Option<Account> {
        // This runs for every eviction: where nobody shares the tier, there is nothing to compute.
        if self.accounts.len() == 1 {
            return None;
        }
        let turnover = u64::from(self.lists.slots());
        let competing = || {
            let all = self.tenants.limits().zip(&self.accounts);
            all.filter(|((account, _), has)| *account == asking || has.slots > 0 && evicted - has.active < turnover)
        };
        let weights: u64 = competing().map(|((_, limits), _)| u64::from(limits.weight)).sum();
        let above = |((account, limits), has): ((Account, &TenantShare), &Usage)| {
            let share = turnover * u64::from(limits.weight) / weights.max(1);
            (account, (has.slots as u64 + u64::from(account == asking)).saturating_sub(share))
        };
        let (_, excess) = competing().map(above).find(|(account, _)| *account == chosen)?;
        if excess > 0 {
            return None;
        }
        let (most, excess) = competing().map(above).max_by_key(|(_, excess)| *excess)?;
        (excess > 0).then_some(most)
    }
}

impl HostTier {
    /// The tenant whose blocks have this tag.
    #[must_use]
    pub fn tenant_of(&self, owner: Owner) -> Option<&weft_types::TenantId> {
        let tenants = &self.owned.tenants;
        tenants.limits().nth(tenants.account(owner).index())?.1.tenant.as_ref()
    }

    /// Replaces the tenants and their quotas. Blocks are `block_bytes` long.
    pub fn set_tenants(&mut self, tenants: Arc<Tenants>, block_bytes: u64) {
        let slots = u32::try_from(self.slots.len()).unwrap_or(u32::MAX);
        let before = std::mem::replace(&mut self.owned, Owned::new(slots, tenants));
        self.block_bytes = block_bytes;
        for slot in self.slots.iter_mut().filter(|slot| slot.is_counted()) {
            slot.account = self.owned.tenants.account(slot.owner);
            self.owned.take(slot.account, self.held.evicted);
        }
        // Slots keep their order.
        for list in 0..before.accounts.len() {
            let oldest_first = std::iter::successors(before.lists.oldest(list), |slot| before.lists.newer(*slot));
            for slot in oldest_first {
                self.owned.insert(self.slots[slot.index()].account, slot);
            }
        }
    }

    /// Owners of these blocks, except for blocks that have none or are not here.
    #[must_use]
    pub fn owners(&self, blocks: &[BlockHash]) -> HashMap<BlockHash, Owner> {
        let owner = |block: &BlockHash| Some((*block, self.owner(block)?));
        blocks.iter().filter_map(owner).filter(|(_, owner)| *owner != Owner::NOBODY).collect()
    }

    /// Slots of each tenant that has some.
    pub fn uses(&self) -> impl Iterator<Item = Use> {
        let all = self.owned.tenants.limits().zip(&self.owned.accounts);
        all.map(|((account, _), has)| Use { account, slots: has.slots }).filter(|found| found.slots > 0)
    }

    /// Evicts up to `slots` of a tenant's coldest blocks; returns how many go. Those that the tier below has yet to take
    /// are left to a later call, unless it has taken nothing for seconds.
    pub fn trim(&mut self, account: Account, slots: usize) -> usize {
        let evictable = self.owned.by_age(account).filter(|slot| self.slots[slot.index()].is_evictable());
        let coldest: Vec<_> = evictable.take(slots).collect();
        if self.offer_coldest(&coldest) {
            self.note_new_offers();
        }
        let is_stuck = self.now - self.settled_at > OFFER_SECONDS_MAX;
        for slot in &coldest {
            if is_stuck || self.slots[slot.index()].kept().is_some_and(|kept| kept.open_offers == 0) {
                self.evict_for_quota(*slot);
            }
        }
        coldest.len()
    }

    /// The tenants whose quota or share is about to evict blocks, each with the `window` of its number of blocks.
    pub(super) fn pressed_tenants(&self, is_full: bool, window: fn(usize) -> usize) -> Vec<(Account, usize)> {
        let competes = is_full && self.uses().count() > 1;
        let is_at_quota = |one: &Use| self.quota(one.account).is_some_and(|quota| one.slots + window(quota) > quota);
        self.uses().filter(|one| competes || is_at_quota(one)).map(|one| (one.account, window(one.slots))).collect()
    }

    /// Number of blocks that a tenant may have; `None` if it is not limited.
    fn quota(&self, account: Account) -> Option<usize> {
        let bytes = self.owned.tenants.quota(account, Tier::Host)?;
        Some(usize::try_from(bytes / self.block_bytes.max(1)).unwrap_or(usize::MAX))
    }

    /// Whether a tenant is at its quota, and has blocks that could make room for another.
    pub(super) fn must_make_room(&self, account: Account) -> bool {
        let has = self.owned.accounts[account.index()].slots;
        has > 0 && self.quota(account).is_some_and(|quota| has >= quota)
    }

    /// Evicts the coldest block of a tenant; `false` if none can be evicted.
    pub(super) fn evict_own(&mut self, account: Account) -> bool {
        let slots = &self.slots;
        let Some(victim) = self.owned.coldest(account, |slot| slots[slot.index()].is_evictable()) else { return false };
        self.evict_for_quota(victim);
        true
    }

    fn evict_for_quota(&mut self, victim: SlotIndex) {
        self.held.over_quota += u64::from(!self.spares.contains(victim));
        self.evict(victim);
    }

    /// The slot to evict for a tenant's block. `victim` is the policy's choice.
    pub(super) fn fair_victim(&mut self, victim: SlotIndex, asking: Account) -> SlotIndex {
        let slots = &self.slots;
        let other = self.owned.in_place_of(slots[victim.index()].account, asking, self.held.evicted);
        let instead = other.and_then(|other| self.owned.coldest(other, |slot| slots[slot.index()].is_evictable()));
        self.held.over_share += u64::from(instead.is_some());
        instead.unwrap_or(victim)
    }
}

impl super::Slot {
    /// Whether the slot counts for its owner: its block is complete, or being written.
    fn is_counted(&self) -> bool {
        matches!(self.state, State::Reserved { .. } | State::Complete(_))
    }
}

#[cfg(test)]
mod tests;
