//! Blocks that an engine *backs*: its device has them, and it writes them back before it evicts them, or when they are
//! recalled. Their slots are [spare](super::spare), so that memory adds to the devices.
//!
//! ```text
//!   complete ── back ─► mirrored ── slot is needed ─► only on the device ── write-back, withdraw ─► complete
//! ```
//!
//! # Invariants
//! - a backed block stays [listed](HostTier::lists) without a slot, so routers and peers look for it here;
//! - only a backed block is written back: none that was removed returns;
//! - a block that a lease or a promise keeps is recalled.

use std::collections::BTreeMap;
use std::fmt;

use hashbrown::HashTable;
use weft_types::{BlockHash, IndexKey, Owner};

use super::shortage::Shortage;
use super::{HostTier, Notes};
use crate::TierChange;
use crate::disk::Candidate;
use crate::policy::Standing;

/// Backed blocks of all devices: 2 Mi, which take 150 MiB. Eight GPUs of 192 GB hold a third of that in blocks of 2 MiB.
/// Further blocks are evicted like any other.
const BACKED_MAX: usize = 1 << 21;

/// Memory of so many times the devices keeps all its mirrors, unless it has a [`Shortage`]: dropping them costs the
/// hottest blocks whenever an engine is killed. From half of that on, it keeps some.
const AMPLE_MEMORY: usize = 8;

/// An engine's device: one of 64 bits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct DeviceId(u64);

/// Asks an engine to write blocks back. It is called with the tier locked.
pub type Recaller = Box<dyn Fn(Vec<BlockHash>) + Send>;

/// The devices of a tier's engines.
#[derive(Debug, Default)]
pub(super) struct Devices {
    each: BTreeMap<DeviceId, Device>,
    blocks: HashTable<Backed>,
    /// Those that have not answered a recall, and are not asked until they send something.
    silent: u64,
    /// Blocks that a running clear has removed, with the devices that backed them.
    cleared: Vec<(BlockHash, u64)>,
}

struct Device {
    capacity_blocks: usize,
    recall: Recaller,
}

/// What a backed block would be in the tier, if it had never lost its slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backed {
    block: BlockHash,
    owner: Owner,
    devices: u64,
    /// It was recalled, or is being written back: its slot is not spare.
    pub(super) is_returning: bool,
    pub(super) used: bool,
    pub(super) standing: Standing,
    /// While it has a slot, those of the slot count.
    pub(super) notes: Notes,
}

impl Devices {
    pub(super) fn get(&self, block: &BlockHash) -> Option<&Backed> {
        self.blocks.find(block.name(), |backed| backed.block == *block)
    }

    pub(super) fn get_mut(&mut self, key: &IndexKey) -> Option<&mut Backed> {
        self.blocks.find_mut(key.name(), |backed| backed.block.index_key() == *key)
    }
}

impl HostTier {
    /// Adds a device with room for so many blocks; `None` if there are 64 already.
    pub fn add_device(&mut self, capacity_blocks: usize, recall: Recaller) -> Option<DeviceId> {
        let id = (0..u64::BITS).map(|bit| DeviceId(1 << bit)).find(|id| !self.devices.each.contains_key(id))?;
        self.devices.each.insert(id, Device { capacity_blocks, recall });
        Some(id)
    }

    /// Removes a device. Blocks that only it had are lost.
    pub fn remove_device(&mut self, device: DeviceId) {
        let own = self.devices.blocks.iter().filter(|backed| backed.devices & device.0 != 0);
        for block in own.map(|backed| backed.block).collect::<Vec<_>>() {
            self.leave_device(&block, device);
        }
        self.devices.each.remove(&device);
    }

    /// Blocks for which all devices together have room.
    #[must_use]
    pub fn device_capacity(&self) -> usize {
        self.devices.each.values().map(|device| device.capacity_blocks).sum()
    }

    /// Whether it is worth the engines' while to back blocks.
    #[must_use]
    pub fn wants_backing(&self) -> bool {
        self.horizon.shortage > Shortage::None || self.slots.len() < self.device_capacity() * AMPLE_MEMORY
    }

    /// Whether that is so even if their requests have to wait for write-backs.
    #[must_use]
    pub fn needs_backing(&self) -> bool {
        self.horizon.shortage == Shortage::Severe
    }

    /// Mirrors that are kept although slots are needed.
    pub(super) fn mirrors_kept(&self) -> usize {
        if self.horizon.shortage > Shortage::None {
            return 0;
        }
        (2 * self.slots.len() / AMPLE_MEMORY).saturating_sub(self.device_capacity())
    }

    /// A device backs these blocks of a prefix.
    pub fn back(&mut self, device: DeviceId, owner: Owner, blocks: &[BlockHash]) {
        self.devices.silent &= !device.0;
        for block in blocks.iter().rev() {
            if self.devices.get(block).is_none() && self.devices.blocks.len() < BACKED_MAX {
                self.begin_backing(owner, block);
            }
            if let Some(backed) = self.devices.get_mut(&block.index_key()) {
                backed.devices |= device.0;
                backed.is_returning = false;
            }
            self.review_spare_of(block);
        }
        let kept: Vec<_> =
            blocks.iter().filter(|block| self.claim_on(block).is_some()).map(BlockHash::index_key).collect();
        self.recall(&kept);
    }

    fn begin_backing(&mut self, owner: Owner, block: &BlockHash) {
        let mut backed = Backed {
            block: *block,
            owner,
            devices: 0,
            is_returning: false,
            used: false,
            standing: Standing::default(),
            notes: Notes::default(),
        };
        match self.find(block).and_then(|slot| Some((slot, *self.slots[slot.index()].kept()?))) {
            Some((slot, kept)) => {
                self.slots[slot.index()].notes.is_guest = false;
                backed.used = kept.used;
                backed.standing = self.policy.standing(slot);
                // The tier below may keep it in case the engine is killed.
                if !kept.shown && kept.open_offers == 0 {
                    self.offer_ahead(slot);
                    self.note_new_offers();
                }
            }
            None => {
                self.held.on_device += 1;
                self.changes.push(TierChange::Stored(*block));
            }
        }
        self.devices.blocks.insert_unique(block.name(), backed, |backed| backed.block.name());
    }

    /// A device no longer backs these blocks of a prefix. Their time in memory begins now.
    pub fn withdraw(&mut self, device: DeviceId, blocks: &[BlockHash]) {
        self.devices.silent &= !device.0;
        for block in blocks.iter().rev() {
            self.make_recent(block);
            self.leave_device(block, device);
        }
    }

    fn make_recent(&mut self, block: &BlockHash) {
        if let Some((backed, slot)) = self.devices.get(block).zip(self.find_complete(block)) {
            self.policy.restore(slot, backed.standing);
            self.horizon.touch(slot);
            self.owned.touch(self.slots[slot.index()].account, slot, self.held.evicted);
        }
    }

    fn leave_device(&mut self, block: &BlockHash, device: DeviceId) {
        let is_dispensable = self.devices.get(block).is_some_and(|backed| backed.notes.is_dispensable());
        let is_unlisted = self.end_backing(block, device.0);
        self.held.lost_on_device += u64::from(is_unlisted && !is_dispensable);
    }

    /// Returns whether the block is no longer listed because of that.
    pub(super) fn end_backing(&mut self, block: &BlockHash, devices: u64) -> bool {
        let Ok(mut entry) = self.devices.blocks.find_entry(block.name(), |backed| backed.block == *block) else {
            return false;
        };
        entry.get_mut().devices &= !devices;
        entry.get_mut().is_returning = false;
        if entry.get().devices == 0 {
            entry.remove();
        }
        self.review_spare_of(block);
        let is_lost = !self.lists(block);
        if is_lost {
            self.held.on_device -= 1;
            self.changes.push(TierChange::Removed(*block));
        }
        is_lost
    }

    /// An engine is about to write a block back. Returns whether it should: not if the block is here, was removed, is
    /// [ceded](HostTier::cede), or is [outdated](HostTier::note_turn).
    pub fn begin_write_back(&mut self, block: &BlockHash) -> bool {
        let is_here = self.contains(block);
        let Some(backed) = self.devices.get_mut(&block.index_key()) else { return false };
        backed.is_returning |= is_here || !backed.notes.is_dispensable();
        let is_wanted = backed.is_returning && !is_here;
        self.review_spare_of(block);
        // The others of this write-back must not take its slot.
        self.make_recent(block);
        is_wanted
    }

    /// Asks devices for those of these blocks that only they have. Returns how many are expected. If that is any, the
    /// others are recalled too: else they would lose their slots to them.
    pub fn recall(&mut self, blocks: &[IndexKey]) -> usize {
        let expected = blocks.iter().filter(|key| self.is_recallable(key)).count();
        if expected == 0 {
            return 0;
        }
        let answering = !self.devices.silent;
        let mut asked = BTreeMap::<DeviceId, Vec<BlockHash>>::new();
        for key in blocks {
            let Some(backed) = self.devices.get_mut(key).filter(|backed| backed.devices & answering != 0) else {
                continue;
            };
            let block = backed.block;
            if !std::mem::replace(&mut backed.is_returning, true) {
                asked.entry(DeviceId(1 << (backed.devices & answering).trailing_zeros())).or_default().push(block);
            }
            self.review_spare_of(&block);
        }
        for (device, blocks) in asked {
            (self.devices.each[&device].recall)(blocks);
        }
        expected
    }

    /// [Removes](HostTier::remove) a block for a clear, which has to end with [`HostTier::dismiss_cleared`].
    pub(crate) fn clear_block(&mut self, block: &BlockHash) -> bool {
        if let Some(backed) = self.devices.get(block) {
            self.devices.cleared.push((*block, backed.devices));
        }
        self.remove(block)
    }

    /// [Dismisses](HostTier::dismiss) the blocks that a clear has removed.
    pub(crate) fn dismiss_cleared(&mut self) {
        let cleared = std::mem::take(&mut self.devices.cleared);
        for device in self.devices.each.keys() {
            let own = cleared.iter().filter(|(_, devices)| devices & device.0 != 0);
            self.dismiss(*device, own.map(|(block, _)| *block).collect());
        }
    }

    /// Has a device give up blocks that the tier does not list for it, or it would back them again at the next daemon. They
    /// are recalled, and their write-back is declined.
    pub fn dismiss(&self, device: DeviceId, blocks: Vec<BlockHash>) {
        if let Some(device) = self.devices.each.get(&device).filter(|_| !blocks.is_empty()) {
            (device.recall)(blocks);
        }
    }

    /// Whether a block is only on a device, whose engine answers.
    #[must_use]
    pub fn is_recallable(&self, key: &IndexKey) -> bool {
        let backed = self.devices.blocks.find(key.name(), |backed| backed.block.index_key() == *key);
        backed.is_some_and(|backed| backed.devices & !self.devices.silent != 0 && !self.contains(&backed.block))
    }

    /// These recalled blocks are overdue: their devices are not waited for until they send something.
    pub fn give_up_recall(&mut self, blocks: &[IndexKey]) {
        let overdue: Vec<_> = blocks.iter().filter(|key| self.is_recallable(key)).collect();
        for key in overdue {
            let Some(backed) = self.devices.get_mut(key) else { continue };
            backed.is_returning = false;
            self.devices.silent |= backed.devices;
        }
    }

    /// Whether a block is complete, or backed.
    #[must_use]
    pub fn lists(&self, block: &BlockHash) -> bool {
        self.contains(block) || self.devices.get(block).is_some()
    }

    /// All such blocks.
    pub fn listed(&self) -> impl Iterator<Item = BlockHash> {
        self.blocks().chain(self.without_slots().map(|backed| backed.block))
    }

    /// The blocks that only devices have, those that were used last first.
    #[must_use]
    pub fn on_devices(&self) -> Vec<Candidate> {
        let mut all: Vec<_> = self.without_slots().collect();
        all.sort_by_key(|backed| self.loads.wrapping_sub(backed.notes.last_load));
        all.into_iter().map(|backed| self.candidate(backed.block, backed.owner, backed.used, backed.notes)).collect()
    }

    fn without_slots(&self) -> impl Iterator<Item = &Backed> {
        self.devices.blocks.iter().filter(|backed| !self.contains(&backed.block))
    }

    /// The owner of a listed block.
    pub(super) fn owner(&self, block: &BlockHash) -> Option<Owner> {
        let in_slot = self.find(block).map(|slot| self.slots[slot.index()].owner);
        in_slot.or_else(|| Some(self.devices.get(block)?.owner))
    }
}

impl fmt::Debug for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Device").field("capacity_blocks", &self.capacity_blocks).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
