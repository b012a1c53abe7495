//! All caches of a model as those of one small host, for a sample of its blocks. Memory has the nodes' own eviction policy,
//! for which no formula gives the hits (Waldspurger et al., *Cache Modeling and Optimization using Miniature Simulations*,
//! ATC 2017).
//!
//! Devices evict to memory, and memory to drives. Like real ones, these keep a block that is read, and drop the oldest.

use hashbrown::HashMap;
use lru::LruCache;
use weft_attach::SlotIndex;
use weft_store::disk::{Admission, AdmissionRule, Candidate, WriteBudget};
use weft_store::{EvictionPolicy, HitYield, Standing};
use weft_types::{BlockHash, Owner, Tier};

/// Parts of a block in which a budget is counted: that of a sample may be a few blocks a day.
const PARTS: u64 = 1000;

/// What the drives may write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    /// At first, in days' budgets.
    pub(crate) balance_days: f64,
    pub(crate) blocks_per_day: f64,
}

/// A budget, and the nodes' own rule for what it is spent on.
struct Wear {
    budget: WriteBudget,
    parts_per_day: u64,
    admission: Admission,
}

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
    wear: Option<Wear>,
    written: u64,
}

impl Miniature {
    /// Empty caches with room for so many blocks.
    pub(crate) fn new([device, memory, drive]: [u32; 3], allowance: Option<Allowance>) -> Self {
        let wear = allowance.map(|Allowance { balance_days, blocks_per_day }| Wear {
            budget: WriteBudget::new(balance_days),
            parts_per_day: (blocks_per_day * PARTS as f64) as u64,
            admission: Admission::new(AdmissionRule::default(), memory as usize + drive as usize),
        });
        Self {
            device: LruCache::unbounded(),
            device_slots: device as usize,
            memory: HashMap::new(),
            names: vec![0; memory as usize],
            free: (0..memory).map(SlotIndex).collect(),
            policy: HitYield::new(memory.max(1)),
            drive: LruCache::unbounded(),
            drive_slots: drive as usize,
            wear,
            written: 0,
        }
    }

    /// Number of blocks that drives have taken.
    pub(crate) fn written(&self) -> u64 {
        self.written
    }

    pub(crate) fn pass(&mut self, seconds: f64) {
        if let Some(wear) = &mut self.wear {
            wear.budget.pass(seconds);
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
            self.device.put(name, standing);
        }
        while self.device.len() > self.device_slots
            && let Some((name, standing)) = self.device.pop_lru()
        {
            self.write_back(name, standing);
        }
    }

    fn write_back(&mut self, name: u64, standing: Standing) {
        let Some(slot) = self.free.pop().or_else(|| self.evict()) else { return self.demote(name, standing) };
        self.policy.insert(slot, &hash_of(name));
        if standing.uses > self.policy.standing(slot).uses {
            self.policy.restore(slot, standing);
        }
        self.names[slot.index()] = name;
        self.memory.insert(name, slot);
    }

    fn evict(&mut self) -> Option<SlotIndex> {
        let slot = self.policy.victim(&|_| true)?;
        let standing = self.policy.standing(slot);
        self.policy.evict(slot);
        let name = self.names[slot.index()];
        self.memory.remove(&name);
        self.demote(name, standing);
        Some(slot)
    }

    fn demote(&mut self, name: u64, standing: Standing) {
        let is_full = self.drive.len() == self.drive_slots;
        let is_admitted = self.wear.as_mut().is_none_or(|wear| wear.admits(name, standing, is_full));
        if !is_admitted || self.drive_slots == 0 || self.drive.contains(&name) {
            return;
        }
        if is_full {
            self.drive.pop_lru();
        }
        self.drive.put(name, ());
        self.written += 1;
        if let Some(wear) = &mut self.wear {
            wear.budget.spend(PARTS, wear.parts_per_day);
        }
    }
}

impl Wear {
    /// Whether drives would take a block that leaves memory.
    fn admits(&mut self, name: u64, standing: Standing, are_full: bool) -> bool {
        let prospect = self.admission.judge(&Candidate {
            block: hash_of(name),
            owner: Owner::NOBODY,
            parent: None,
            used: standing.uses > 0,
            leased: false,
            is_leaving: true,
            is_shared: false,
        });
        let supply = self.budget.supply();
        if are_full { prospect.suits_full_drives(supply, 0) } else { prospect.suits_unused_room(supply) }
    }
}

fn hash_of(name: u64) -> BlockHash {
    let mut hash = [0; BlockHash::LEN];
    hash.as_chunks_mut().0.fill(name.to_le_bytes());
    BlockHash::from_bytes(hash)
}
