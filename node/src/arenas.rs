//! The arenas of a node, one per contract, within one memory budget.
//!
//! The first engine of a contract creates its arena. The arena stays when the last engine leaves, so that an engine
//! which comes back finds its blocks. It is given up when its memory is needed for another contract (idle arenas first,
//! see `division.rs`), when it is far from its part by use (see `balance.rs`), or when an engine of the same model comes
//! with blocks of another size. It is then given up as a whole: engines register a whole arena with their GPUs, so the
//! next one has to be complete, too. Engines keep the memory of their arena when this daemon ends, and hand it to the
//! next one.

mod balance;
mod division;
mod lending;
mod memory;
mod recent_clears;
mod remains;
mod scrub;
mod turnover;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use weft_attach::{Geometry, GeometryError, Region, RegionError};
use weft_store::{
    Account, Arena, BudgetError, ChangeLog, Held, HostTier, LeasedKeys, MemoryBudget, MemoryShare, PinnedBlock,
    Tenants, TierChange, Turnover,
};
use weft_types::{BlockHash, ByteSize, Checksum, Contract, ContractConflict, Tier, codec};

pub(crate) use self::balance::balance;
use self::division::{Allotment, Division};
use self::memory::populate;
use self::recent_clears::RecentClears;
use self::remains::Remains;
pub(crate) use self::scrub::scrub;
pub(crate) use self::turnover::tick;
use crate::selection::Selection;

/// Changes of arenas that were given up, kept for the reporter: as many as the disk tier keeps.
const ORPHANED_MAX: usize = 1 << 18;

/// Why an engine gets no arena.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArenaError {
    /// Engines attached here agreed on another contract for this model key.
    #[error(transparent)]
    Conflict(#[from] ContractConflict),
    /// The memory is taken by contracts whose engines are attached, and too little to be divided further.
    #[error(transparent)]
    Budget(#[from] BudgetError),
    /// There can be memory for another arena, but somebody has to release it first.
    #[error("the memory is not free yet: attach again when other engines have released it")]
    NotYetFree,
    /// The contract's blocks do not fit into a region.
    #[error(transparent)]
    Geometry(#[from] GeometryError),
    /// The kernel provides no memory.
    #[error(transparent)]
    Region(#[from] RegionError),
    /// An engine kept memory that cannot be used. Until it releases that, there may be too little for an arena: of huge
    /// pages, say.
    #[error("{0}: the engine releases this memory, and attaches again")]
    Kept(#[source] RegionError),
}

/// All arenas.
pub(crate) struct Arenas {
    budget: MemoryBudget,
    contract_memory: ByteSize,
    changed: Arc<dyn Fn() + Send + Sync>,
    /// Notified whenever `changed` is called.
    pub(crate) stirred: Arc<Notify>,
    /// There is a tier below that blocks are offered to.
    offering: bool,
    /// Notified when slots of any arena become ready.
    populated: watch::Sender<()>,
    /// Read while blocks are moved from here to a drive, from choosing them until they are written, or rewritten there.
    /// While a task holds it for writing, no blocks are on their way. If a device hangs, it stays locked.
    pub(crate) descent: RwLock<()>,
    /// Blocks that were found to be damaged since the start.
    damaged: AtomicU64,
    /// Arenas that were given up to divide their memory.
    divided: AtomicU64,
    /// Held while an arena is created, so that no contract gets two. That takes a while, in which engines can still
    /// attach to existing arenas.
    making: Mutex<Division>,
    inner: Mutex<Inner>,
    /// Arenas that were given up, and whose blocks are on their way out.
    remains: Mutex<Vec<Arc<Remains>>>,
    /// Locked after `making`, and before an arena's tier.
    pub(crate) recent_clears: Mutex<RecentClears>,
}

struct Inner {
    /// Idle arenas are ordered by when their last engine left, the latest last.
    arenas: Vec<Entry>,
    /// Changes of arenas that were given up.
    orphaned: ChangeLog,
    /// Blocks evicted by arenas that were given up.
    evicted: Evicted,
    /// Turnover of arenas that were given up.
    turnover: Turnover,
    /// Blocks that leases pin.
    leased: Arc<LeasedKeys>,
    /// Tenants and their quotas.
    tenants: Arc<Tenants>,
}

struct Entry {
    arena: Arc<Arena>,
    /// The contract that new engines have to match: that of the first engine among those attached.
    contract: Contract,
    leases: usize,
    /// When its first engine attached, or its last one left.
    since: Instant,
    /// None of its memory could be faulted in.
    barren: Arc<AtomicBool>,
    /// Part of the budget that was allotted to it.
    bytes: u64,
    /// Whether it may be given up while it is in use, to divide its memory.
    is_divisible: bool,
    /// Cancelled when it is given up.
    given_up: CancellationToken,
}

/// Blocks that were evicted since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Evicted {
    pub(crate) blocks: u64,
    /// Of those, blocks whose tenant was over its quota.
    pub(crate) over_quota: u64,
    /// Of those, blocks whose tenant had more than its share.
    pub(crate) over_share: u64,
    /// Of all of them, blocks that nobody had requested.
    pub(crate) unused: u64,
    /// Of all of them, blocks that the tier below had not been offered before.
    pub(crate) missed: u64,
    /// Besides them, copies of what a device or another node had.
    pub(crate) spares: u64,
    /// Of those, blocks that the device did not write back.
    pub(crate) lost: u64,
    /// Besides them, slots of outdated checkpoints, and guests.
    pub(crate) outdated: u64,
    pub(crate) guests: u64,
}

impl Evicted {
    fn and(self, held: Held) -> Self {
        Self {
            blocks: self.blocks + held.evicted,
            over_quota: self.over_quota + held.over_quota,
            over_share: self.over_share + held.over_share,
            unused: self.unused + held.unused,
            missed: self.missed + held.missed,
            spares: self.spares + held.dropped_spares,
            lost: self.lost + held.lost_on_device,
            outdated: self.outdated + held.dropped_outdated,
            guests: self.guests + held.dropped_guests,
        }
    }
}

/// An arena in use by an attachment.
pub(crate) struct ArenaLease {
    arenas: Arc<Arenas>,
    arena: Arc<Arena>,
    given_up: CancellationToken,
}

impl Arenas {
    /// No arenas yet. `changed` is called when there is something to report. `offering`: there is a tier below that
    /// blocks are offered to.
    pub(crate) fn new(
        budget: MemoryBudget,
        contract_memory: ByteSize,
        changed: Arc<dyn Fn() + Send + Sync>,
        offering: bool,
    ) -> Arc<Self> {
        let inner = Inner {
            arenas: Vec::new(),
            orphaned: ChangeLog::new(ORPHANED_MAX),
            evicted: Evicted::default(),
            turnover: Turnover::default(),
            leased: Arc::default(),
            tenants: Arc::default(),
        };
        let stirred = Arc::new(Notify::new());
        let stir = Arc::clone(&stirred);
        Arc::new(Self {
            budget,
            contract_memory,
            changed: Arc::new(move || {
                changed();
                stir.notify_one();
            }),
            stirred,
            offering,
            populated: watch::Sender::new(()),
            descent: RwLock::default(),
            damaged: AtomicU64::new(0),
            divided: AtomicU64::new(0),
            making: Mutex::default(),
            inner: Mutex::new(inner),
            remains: Mutex::default(),
            recent_clears: Mutex::default(),
        })
    }

    /// The memory budget that they share.
    pub(crate) fn budget(&self) -> &MemoryBudget {
        &self.budget
    }

    /// Attaches an engine to the arena of its contract. If the arena has to be created, it takes over the memory that
    /// the engine kept from an earlier daemon; an engine whose memory cannot be used is refused.
    pub(crate) fn attach(self: &Arc<Self>, contract: &Contract, kept: &[OwnedFd]) -> Result<ArenaLease, ArenaError> {
        beside_the_worker(|| self.attach_now(contract, self.contract_memory, kept, true))
    }

    /// Attaches a part of this daemon to an arena with this memory, which it keeps.
    pub(crate) fn attach_within(
        self: &Arc<Self>,
        contract: &Contract,
        memory: ByteSize,
    ) -> Result<ArenaLease, ArenaError> {
        beside_the_worker(|| self.attach_now(contract, memory, &[], false))
    }

    fn attach_now(
        self: &Arc<Self>,
        contract: &Contract,
        memory: ByteSize,
        kept: &[OwnedFd],
        is_divisible: bool,
    ) -> Result<ArenaLease, ArenaError> {
        let most = Allotment::new(contract, memory.bytes())?;
        if let Some(lease) = self.find(contract, None)? {
            return Ok(lease);
        }
        let mut division = self.making.lock();
        // Another caller may have created the arena while we waited for the lock.
        if let Some(lease) = self.find(contract, Some(&mut division))? {
            return Ok(lease);
        }
        division.add(contract.id());
        let (Allotment { bytes, geometry }, share) = match kept.first() {
            Some(kept) => self.allot_kept(contract, kept)?,
            None => self.allot(&mut division, contract, most)?,
        };
        let arena = self.make(contract, geometry, share, kept)?;
        division.remove(contract.id());
        Ok(self.enlist(arena, bytes, is_divisible))
    }

    /// Attaches to the arena of a contract, if there is one that can be used. One that cannot is given up, if the caller
    /// has the lock on the division.
    fn find(
        self: &Arc<Self>,
        contract: &Contract,
        division: Option<&mut Division>,
    ) -> Result<Option<ArenaLease>, ArenaError> {
        let mut inner = self.inner.lock();
        let position = inner.arenas.iter().position(|entry| entry.arena.contract().model_key == contract.model_key);
        let Some(position) = position else { return Ok(None) };
        let entry = &mut inner.arenas[position];
        let is_idle = entry.leases == 0;
        if entry.barren.load(Ordering::Relaxed) || (is_idle && entry.arena.contract().parts != contract.parts) {
            let Some(division) = division else { return Ok(None) };
            let useless = inner.give_up(position);
            drop(inner);
            tracing::info!(contract = %contract.id(), "removed an arena that the attaching engine cannot use");
            (self.changed)();
            useless.clear(|_| false);
            division.add_leaving(useless);
            return Ok(None);
        }
        if is_idle {
            entry.contract = contract.clone();
            entry.since = Instant::now();
        }
        entry.contract.check(contract)?;
        entry.leases += 1;
        let arena = Arc::clone(&entry.arena);
        let given_up = entry.given_up.clone();
        Ok(Some(ArenaLease { arenas: Arc::clone(self), arena, given_up }))
    }

    fn make(
        &self,
        contract: &Contract,
        geometry: Geometry,
        share: MemoryShare,
        kept: &[OwnedFd],
    ) -> Result<Arc<Arena>, ArenaError> {
        let changed = Arc::clone(&self.changed);
        let changed = Box::new(move || changed());
        let same = sameness(contract, self.contract_memory);
        let arena = match kept.first() {
            Some(kept) => {
                let forgotten = RegionError::NotAdopted("it may contain blocks that were cleared");
                let clears = self.recent_clears.lock().all().ok_or(ArenaError::Kept(forgotten))?;
                let (region, journal) = Region::adopt(kept, geometry, same).map_err(ArenaError::Kept)?;
                let arena = Arena::resume(contract.clone(), region, journal, share, changed);
                for selection in clears {
                    selection.drop_from_arena(&arena);
                }
                arena
            }
            None => {
                let region = Region::create(&format!("weft-{}", contract.id()), geometry)?;
                let journal = region.journal(same)?;
                let arena = Arena::new(contract.clone(), region, share, changed);
                arena.tier().set_journal(journal);
                arena
            }
        };
        tracing::info!(
            contract = %contract.id(),
            model = %contract.model_key.model,
            memory = %ByteSize::from_bytes(geometry.region_bytes()),
            slots = geometry.slots,
            huge_pages = arena.region().is_huge(),
            blocks_from_before = arena.tier().held().complete,
            "created an arena",
        );
        if self.offering {
            arena.tier().make_offers();
        }
        Ok(arena)
    }

    /// Adds an arena to the list, with one lease.
    fn enlist(self: &Arc<Self>, arena: Arc<Arena>, bytes: u64, is_divisible: bool) -> ArenaLease {
        let given_up = CancellationToken::new();
        let barren = Arc::<AtomicBool>::default();
        let mut inner = self.inner.lock();
        loop {
            let leased = Arc::clone(&inner.leased);
            let tenants = Arc::clone(&inner.tenants);
            drop(inner);
            // Outside the lock: each walks over its slots.
            arena.set_leased(Arc::clone(&leased));
            arena.set_tenants(Arc::clone(&tenants));
            inner = self.inner.lock();
            // If neither was replaced meanwhile, the arena is added under this lock, so that later changes reach it.
            if Arc::ptr_eq(&leased, &inner.leased) && Arc::ptr_eq(&tenants, &inner.tenants) {
                break;
            }
        }
        inner.arenas.push(Entry {
            arena: Arc::clone(&arena),
            contract: arena.contract().clone(),
            leases: 1,
            since: Instant::now(),
            barren: Arc::clone(&barren),
            bytes,
            is_divisible,
            given_up: given_up.clone(),
        });
        drop(inner);
        // Only now, since blocks that move in have to be found by a clear, and to count for their tenants.
        populate(self, &arena, given_up.clone(), barren);
        // Blocks that were in it before could not be reported until now.
        (self.changed)();
        ArenaLease { arenas: Arc::clone(self), arena, given_up }
    }

    /// Replaces the set of blocks that leases pin.
    pub(crate) fn set_leased(&self, leased: Arc<LeasedKeys>) {
        let arenas: Vec<_> = {
            let mut inner = self.inner.lock();
            inner.leased = Arc::clone(&leased);
            inner.arenas.iter().map(|entry| Arc::clone(&entry.arena)).collect()
        };
        // Outside the lock: each walks over its slots.
        for arena in &arenas {
            arena.set_leased(Arc::clone(&leased));
        }
    }

    /// The tenants and their quotas.
    pub(crate) fn tenants(&self) -> Arc<Tenants> {
        Arc::clone(&self.inner.lock().tenants)
    }

    /// Replaces the tenants and their quotas.
    pub(crate) fn set_tenants(&self, tenants: Arc<Tenants>) {
        self.inner.lock().tenants = Arc::clone(&tenants);
        for arena in &self.all() {
            arena.set_tenants(Arc::clone(&tenants));
        }
    }

    /// Bytes taken by each tenant's blocks, for tenants that have some.
    pub(crate) fn uses(&self) -> BTreeMap<Account, u64> {
        let mut uses = BTreeMap::new();
        for arena in self.all() {
            let block_bytes = arena.region().geometry().block_bytes;
            for one in arena.tier().uses() {
                *uses.entry(one.account).or_insert(0) += one.slots as u64 * block_bytes;
            }
        }
        uses
    }

    /// Evicts the least recently used blocks of tenants that are over their quota, counted over all arenas.
    pub(crate) fn trim(&self) {
        let tenants = self.tenants();
        for (account, bytes) in self.uses() {
            let Some(quota) = tenants.quota(account, Tier::Host) else { continue };
            let mut excess = bytes.saturating_sub(quota);
            for arena in self.all() {
                let block_bytes = arena.region().geometry().block_bytes;
                let blocks = usize::try_from(excess.div_ceil(block_bytes)).unwrap_or(usize::MAX);
                excess = excess.saturating_sub(arena.tier().trim(account, blocks) as u64 * block_bytes);
            }
        }
    }

    /// Resolves when the arena has ready slots: a few milliseconds after it was created.
    pub(crate) async fn ready(&self, arena: &Arena) {
        let mut populated = self.populated.subscribe();
        while arena.tier().ready() == 0 && populated.changed().await.is_ok() {}
    }

    /// Every arena.
    pub(crate) fn all(&self) -> Vec<Arc<Arena>> {
        self.inner.lock().arenas.iter().map(|entry| Arc::clone(&entry.arena)).collect()
    }

    /// Every arena that may offer blocks to the tier below: also those that were given up.
    pub(crate) fn offering(&self) -> Vec<Arc<Arena>> {
        [self.all(), self.former()].concat()
    }

    fn former(&self) -> Vec<Arc<Arena>> {
        self.remains.lock().iter().map(|remains| Arc::clone(remains.arena())).collect()
    }

    /// Arenas whose memory goes when this process ends, since no engine keeps it. Those that are in use come first.
    pub(crate) fn ending(&self) -> Vec<Arc<Arena>> {
        let inner = self.inner.lock();
        let mut ending: Vec<_> = inner.arenas.iter().filter(|entry| entry.leases == 0 || !entry.is_divisible).collect();
        ending.sort_by_key(|entry| entry.leases == 0);
        ending.into_iter().map(|entry| Arc::clone(&entry.arena)).chain(self.former()).collect()
    }

    /// Blocks evicted since the start, including those of arenas that were given up.
    pub(crate) fn evicted(&self) -> Evicted {
        let inner = self.inner.lock();
        inner.arenas.iter().fold(inner.evicted, |evicted, entry| evicted.and(entry.arena.tier().held()))
    }

    /// Blocks that were found to be damaged since the start.
    pub(crate) fn damaged(&self) -> u64 {
        self.damaged.load(Ordering::Relaxed)
    }

    /// Every arena, to drop these blocks from. Arenas that were given up lose them now, and memory that an engine has kept
    /// from an earlier daemon when it is taken over.
    pub(crate) fn begin_clear(&self, selection: &Selection) -> Vec<Arc<Arena>> {
        // Waits for a caller that is taking over such memory.
        let division = self.making.lock();
        self.recent_clears.lock().add(selection.clone(), Instant::now().into_std());
        division.clear(selection);
        let former = self.remains.lock().clone();
        for remains in former {
            remains.clear(selection);
        }
        self.all()
    }

    /// Pins a block in whichever arena has it.
    pub(crate) fn pin(&self, block: &BlockHash) -> Option<(Arc<Arena>, PinnedBlock)> {
        self.all().into_iter().find_map(|arena| arena.pin(block).map(|pinned| (arena, pinned)))
    }

    /// Changes since this was last called, in order for each block; `None` if there were too many to keep. For each
    /// arena, `look` sees the state that its changes lead to.
    pub(crate) fn changes(&self, mut look: impl FnMut(&HostTier)) -> Option<Vec<TierChange>> {
        let mut inner = self.inner.lock();
        let mut changes = vec![inner.orphaned.take()];
        for entry in &inner.arenas {
            let mut tier = entry.arena.tier();
            look(&tier);
            changes.push(tier.changes().take());
        }
        let changes: Option<Vec<_>> = changes.into_iter().collect();
        changes.map(|changes| changes.concat())
    }
}

impl Inner {
    /// Gives up an idle arena: one without blocks of this host, or the one whose last engine left first.
    fn give_up_idle(&mut self) -> Option<Arc<Arena>> {
        let all = self.arenas.iter().enumerate();
        let idle = all.filter(|(_, entry)| entry.leases == 0 && !entry.has_leftovers());
        let has_own = |held: Held| held.complete > held.guests;
        let (position, _) = idle.min_by_key(|(_, entry)| has_own(entry.arena.tier().held()))?;
        let arena = self.give_up(position);
        tracing::info!(contract = %arena.contract().id(), "removed an idle arena, since its memory is needed");
        Some(arena)
    }

    /// Removes an arena from the list, and logs that its blocks are gone. Engines that are attached to it have to
    /// attach again.
    fn give_up(&mut self, position: usize) -> Arc<Arena> {
        let Entry { arena, given_up, .. } = self.arenas.remove(position);
        given_up.cancel();
        let mut tier = arena.tier();
        match tier.changes().take() {
            Some(changes) => changes.into_iter().for_each(|change| self.orphaned.push(change)),
            None => self.orphaned.overflow(),
        }
        for block in tier.listed() {
            self.orphaned.push(TierChange::Removed(block));
        }
        self.evicted = self.evicted.and(tier.held());
        self.turnover = self.turnover.and(tier.turnover());
        drop(tier);
        arena
    }
}

/// Runs work that takes a while. On a multi-threaded runtime, another thread takes over the worker's other tasks
/// meanwhile.
pub(crate) fn beside_the_worker<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Err(_) | Ok(RuntimeFlavor::CurrentThread) => work(),
        Ok(_) => tokio::task::block_in_place(work),
    }
}

/// Identifies what has to stay the same for the next daemon to take an arena over: all that determines the bytes of its
/// blocks, and the most memory that a contract may have. Aliases and digests may change.
fn sameness(contract: &Contract, memory: ByteSize) -> Checksum {
    Checksum::of(&codec::encode(&(contract.id(), &contract.parts, memory.bytes())))
}

impl ArenaLease {
    /// Resolves when the arena is given up: its engines have to attach again.
    pub(crate) async fn given_up(&self) {
        self.given_up.cancelled().await;
    }

    /// Whether the arena was given up. Its slots are never used again.
    pub(crate) fn is_given_up(&self) -> bool {
        self.given_up.is_cancelled()
    }
}

impl Deref for ArenaLease {
    type Target = Arc<Arena>;

    fn deref(&self) -> &Arc<Arena> {
        &self.arena
    }
}

impl Drop for ArenaLease {
    fn drop(&mut self) {
        let mut inner = self.arenas.inner.lock();
        let arenas = &mut inner.arenas;
        if let Some(position) = arenas.iter().position(|entry| Arc::ptr_eq(&entry.arena, &self.arena)) {
            let entry = &mut arenas[position];
            entry.leases -= 1;
            if entry.leases == 0 {
                entry.since = Instant::now();
            }
            arenas[position..].rotate_left(1);
        }
    }
}

impl fmt::Debug for Arenas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Arenas").field("budget", &self.budget).finish_non_exhaustive()
    }
}

impl fmt::Debug for ArenaLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ArenaLease").field(&self.arena).finish()
    }
}

#[cfg(test)]
mod tests;
