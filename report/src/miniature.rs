//! All caches of a model as those of one small host, for a sample of its blocks. Memory has the nodes' own eviction policy,
//! for which no formula gives the hits (Waldspurger et al., *Cache Modeling and Optimization using Miniature Simulations*,
//! ATC 2017).
//!
//! A block is in one place: devices evict to memory, and memory to drives.

use hashbrown::HashMap;
use lru::LruCache;
use weft_attach::SlotIndex;
use weft_store::{EvictionPolicy, HitYield, Standing};
use weft_types::{BlockHash, Tier};

/// The caches. Blocks are known by their names.
pub(crate) struct Miniature {
    device: LruCache<u64, Standing>,
    device_slots: usize,
    memory: HashMap<u64, SlotIndex>,
    /// The block in each slot of memory.
    names: Vec<u64>,
    free: Vec<SlotIndex>,
    policy: HitYield,
    drive: LruCache<u64, ()>,
    drive_slots: usize,
}

impl Miniature {
    /// Empty caches with room for so many blocks.
    pub(crate) fn new([device, memory, drive]: [u32; 3]) -> Self {
        Self {
            device: LruCache::unbounded(),
            device_slots: device as usize,
            memory: HashMap::new(),
            names: vec![0; memory as usize],
            free: (0..memory).map(SlotIndex).collect(),
            policy: HitYield::new(memory.max(1)),
            drive: LruCache::unbounded(),
            drive_slots: drive as usize,
        }
    }

    pub(crate) fn tier_of(&self, name: u64) -> Option<Tier> {
        match name {
            _ if self.device.contains(&name) => Some(Tier::Device),
            _ if self.memory.contains_key(&name) => Some(Tier::Host),
            _ => self.drive.contains(&name).then_some(Tier::Disk),
        }
    }

    /// An engine loads or computes these blocks of a prompt.
    pub(crate) fn compute(&mut self, names: &[u64]) {
        for &name in names.iter().rev() {
            let mut standing = Standing::default();
            if let Some(before) = self.device.pop(&name) {
                standing.uses = before.uses.saturating_add(1);
            } else if let Some(slot) = self.memory.remove(&name) {
                self.policy.touch(slot);
                standing = self.policy.standing(slot);
                self.policy.remove(slot);
                self.free.push(slot);
            }
            self.drive.pop(&name);
            self.device.put(name, standing);
        }
        while self.device.len() > self.device_slots
            && let Some((name, standing)) = self.device.pop_lru()
        {
            self.write_back(name, standing);
        }
    }

    fn write_back(&mut self, name: u64, standing: Standing) {
        let Some(slot) = self.free.pop().or_else(|| self.evict()) else { return self.demote(name) };
        let mut hash = [0; BlockHash::LEN];
        hash.as_chunks_mut().0.fill(name.to_le_bytes());
        self.policy.insert(slot, &BlockHash::from_bytes(hash));
        if standing.uses > self.policy.standing(slot).uses {
            self.policy.restore(slot, standing);
        }
        self.names[slot.index()] = name;
        self.memory.insert(name, slot);
    }

    fn evict(&mut self) -> Option<SlotIndex> {
        let slot = self.policy.victim(&|_| true)?;
        self.policy.evict(slot);
        let name = self.names[slot.index()];
        self.memory.remove(&name);
        self.demote(name);
        Some(slot)
    }

    fn demote(&mut self, name: u64) {
        self.drive.put(name, ());
        if self.drive.len() > self.drive_slots {
            self.drive.pop_lru();
        }
    }
}
