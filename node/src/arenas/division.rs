//! Divides the memory between contracts.
//!
//! The first contract may take all of it. If another one finds none, the largest arena is given up although engines are
//! attached to it. They attach again by themselves, and all contracts that wait get an equal share of what is then
//! free.
//!
//! ```text
//!   B asks ──► the arena of A is given up ──► A's engines let go of it ──► A and B get half of it each
//! ```
//!
//! Arenas do not shrink in place, since engines register all of their memory with their GPUs, which keeps the pages.
//! Their blocks move to the next ones (`remains.rs`), and `balance.rs` corrects the sizes by use.
//!
//! # Invariants
//! - what an arena had counts as taken until no process has it open any more;
//! - an arena in use is given up here only for a contract that has none, and only if both get a useful share;
//! - no arena is given up for another contract while processes that are left over from earlier engines have it: nobody
//!   would get its memory;
//! - memory that is on its way counts for those who wait, so that no further arena is given up for them.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use weft_attach::{Geometry, GeometryError, Region, RegionError};
use weft_store::{Arena, BudgetError, MemoryShare};
use weft_types::{ByteSize, Contract, ContractId};

use super::{ArenaError, Arenas, Entry};
use crate::selection::Selection;

/// Fewest blocks that are worth an arena: 16, a prompt of 1,024 tokens.
const SLOTS_MIN: u32 = 16;

/// How many times as large as a new arena the largest may be. Beyond that, it is given up.
const LARGER_MAX: u64 = 4;

/// How long a contract counts as waiting after its engines have asked for memory. They ask every two seconds.
const WAITS_FOR: Duration = Duration::from_secs(10);

/// How long memory is kept for a contract whose arena was given up to get another size, once it is free.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Who waits for memory, and what was taken from others for them.
#[derive(Default)]
pub(super) struct Division {
    /// Contracts without an arena, and when their engines last asked for one.
    waiting: HashMap<ContractId, Instant>,
    /// Contracts without an arena whose next size is decided: its bytes, and since when they can have it.
    resized: HashMap<ContractId, (u64, Instant)>,
    /// Arenas that were given up, but that readers here or processes may still have.
    leaving: Vec<Arc<Arena>>,
    /// Contracts whose blocks peers could not lodge here for want of an arena, and when they last tried.
    pub(super) asked: HashMap<ContractId, Instant>,
}

/// Memory for an arena.
#[derive(Clone, Copy)]
pub(super) struct Allotment {
    /// Part of the budget, for the slots and their journal.
    pub(super) bytes: u64,
    pub(super) geometry: Geometry,
}

impl Division {
    /// Adds a contract to those that wait.
    pub(super) fn add(&mut self, contract: ContractId) {
        self.waiting.retain(|_, asked| asked.elapsed() < WAITS_FOR);
        self.waiting.insert(contract, Instant::now());
    }

    /// Removes a contract that has its arena, or cannot get one.
    pub(super) fn remove(&mut self, contract: ContractId) {
        self.waiting.remove(&contract);
        self.resized.remove(&contract);
        self.asked.remove(&contract);
    }

    /// Adds an arena that was given up, and whose contract waits for another one.
    pub(super) fn add_leaving(&mut self, arena: Arc<Arena>) {
        self.add(arena.contract().id());
        self.leaving.push(arena);
    }

    /// Adds an arena that was given up, and whose contract gets so many bytes next, if any.
    pub(super) fn add_resized(&mut self, arena: Arc<Arena>, bytes: u64) {
        if bytes > 0 {
            self.reserve(arena.contract().id(), bytes);
        }
        self.leaving.push(arena);
    }

    /// Keeps so many bytes for the next arena of a contract.
    pub(super) fn reserve(&mut self, contract: ContractId, bytes: u64) {
        self.resized.insert(contract, (bytes, Instant::now()));
    }

    /// Drops the blocks of the arenas that were given up, so that they do not move to the next ones.
    pub(super) fn clear(&self, selection: &Selection) {
        for arena in &self.leaving {
            selection.drop_from_arena(arena);
        }
    }

    /// Whether a contract waits for memory, or somebody still has memory that was given up.
    pub(super) fn is_going_on(&self) -> bool {
        let waits = self.waiting.values().any(|asked| asked.elapsed() < WAITS_FOR);
        waits || !self.leaving.is_empty() || !self.resized.is_empty()
    }

    /// Arenas that were given up, but that processes still have.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Arc<Arena>> {
        self.leaving.iter().filter(|arena| arena.region().is_kept())
    }
}

impl Entry {
    /// Whether processes that are left over from earlier engines have the arena. Forks of engines that are attached are
    /// not found.
    pub(super) fn has_leftovers(&self) -> bool {
        self.arena.region().attachments() > self.leases
    }
}

impl Allotment {
    pub(super) fn new(contract: &Contract, bytes: u64) -> Result<Self, GeometryError> {
        Ok(Self { bytes, geometry: Geometry::within(contract.block_bytes(), bytes)? })
    }

    /// Bytes of the smallest arena that is of use to a contract.
    pub(super) fn least(contract: &Contract) -> u64 {
        // Regions have whole huge pages.
        let slots = contract.block_bytes().next_multiple_of(4096).saturating_mul(SLOTS_MIN.into());
        slots.div_ceil(2 << 20) * (2 << 20)
    }

    fn is_useful(&self) -> bool {
        self.geometry.slots >= SLOTS_MIN
    }
}

impl Arenas {
    /// Arenas that were given up to divide their memory, since the start.
    pub(crate) fn divided(&self) -> u64 {
        self.divided.load(Ordering::Relaxed)
    }

    /// Whether somebody still has memory that was given up. Its engines cannot attach before it is free.
    pub(crate) fn are_leaving(&self) -> bool {
        // While it is locked, an arena is being created, perhaps for one of them.
        self.making.try_lock().is_none_or(|division| !division.leaving.is_empty())
    }

    /// Begins to free the arenas that nobody has any more.
    pub(super) fn free_released(self: &Arc<Self>, division: &mut Division) {
        let is_leaving = !division.leaving.is_empty();
        division.resized.retain(|_, (_, since)| {
            if is_leaving {
                *since = Instant::now();
            }
            since.elapsed() < KEPT_FOR
        });
        // Only sessions hand the memory to processes. They have the arena themselves, so it is looked at first.
        for arena in division.leaving.extract_if(.., |arena| Arc::strong_count(arena) == 1 && !arena.region().is_kept())
        {
            let next = division.resized.get(&arena.contract().id()).map_or(0, |(bytes, _)| *bytes);
            // Also one without blocks: if it were freed in the background, blocks of others would make room meanwhile.
            self.bequeath(arena, next);
        }
    }

    /// Takes memory for a contract that waits: what was decided for it, or `most`, or an equal share if there is less.
    /// Gives up idle arenas first.
    pub(super) fn allot(
        self: &Arc<Self>,
        division: &mut Division,
        contract: &Contract,
        most: Allotment,
    ) -> Result<(Allotment, MemoryShare), ArenaError> {
        self.free_released(division);
        let decided = division.resized.get(&contract.id()).and_then(|(bytes, _)| Allotment::new(contract, *bytes).ok());
        let allotment = match decided {
            Some(decided) => decided,
            None => self.share_out(division, contract, most)?,
        };
        let share = self.budget.take(ByteSize::from_bytes(allotment.geometry.region_bytes()));
        Ok((allotment, share.map_err(|_| ArenaError::NotYetFree)?))
    }

    fn share_out(
        &self,
        division: &mut Division,
        contract: &Contract,
        most: Allotment,
    ) -> Result<Allotment, ArenaError> {
        let mut each = self.left_for_each(division);
        while each < most.bytes {
            let idle = self.inner.lock().give_up_idle();
            let Some(idle) = idle else { break };
            (self.changed)();
            division.leaving.push(idle);
            each = self.left_for_each(division);
        }
        if each < most.bytes { self.divide(division, contract, each) } else { Ok(most) }
    }

    /// Takes as much memory as an engine kept from an earlier daemon.
    pub(super) fn allot_kept(
        &self,
        contract: &Contract,
        kept: &OwnedFd,
    ) -> Result<(Allotment, MemoryShare), ArenaError> {
        let not_adopted = |reason| ArenaError::Kept(RegionError::NotAdopted(reason));
        let geometry = Region::geometry_of(kept, contract.block_bytes()).map_err(ArenaError::Kept)?;
        let share = self.budget.take(ByteSize::from_bytes(geometry.region_bytes()));
        let share = share.map_err(|_| not_adopted("the node has less memory for its contract now"))?;
        // The journal of a very small region came on top of what it was allotted.
        let bytes = (geometry.region_bytes() + geometry.journal_bytes()).min(self.contract_memory.bytes());
        Ok((Allotment { bytes, geometry }, share))
    }

    /// Bytes for an arena without an engine: what was decided for it, or what nobody has or waits for.
    pub(super) fn left_for_guests(&self, division: &Division, contract: &Contract) -> Option<u64> {
        let is_awaited = division.waiting.values().any(|asked| asked.elapsed() < WAITS_FOR);
        let decided = division.resized.get(&contract.id()).map(|(bytes, _)| *bytes);
        let bytes = decided.unwrap_or_else(|| self.unallotted(division).min(self.contract_memory.bytes()));
        let is_useful = Allotment::new(contract, bytes).is_ok_and(|allotment| allotment.is_useful());
        (is_useful && !is_awaited).then_some(bytes)
    }

    /// Bytes that belong to no arena, and are not kept for one.
    fn unallotted(&self, division: &Division) -> u64 {
        let used: u64 = self.inner.lock().arenas.iter().map(|entry| entry.bytes).sum();
        let decided: u64 = division.resized.values().map(|(bytes, _)| bytes).sum();
        self.budget.total().bytes().saturating_sub(used + decided)
    }

    /// Bytes for each contract that waits, once all memory is free that belongs to no arena.
    fn left_for_each(&self, division: &Division) -> u64 {
        let waiting = division.waiting.keys().filter(|contract| !division.resized.contains_key(contract)).count();
        self.unallotted(division) / waiting.max(1) as u64
    }

    /// Memory for a contract that gets `each` bytes, less than it may have. If that is too little, this gives up the
    /// largest arena that can be divided, and the engine has to ask again.
    fn divide(&self, division: &mut Division, contract: &Contract, each: u64) -> Result<Allotment, ArenaError> {
        let useful = |bytes| Allotment::new(contract, bytes).ok().filter(Allotment::is_useful);
        let small = useful(each);
        let waiting = division.waiting.len() as u64;
        let can_be_divided = |entry: &Entry| {
            let after = (each * waiting + entry.bytes) / (waiting + 1);
            entry.is_divisible
                && (small.is_none() || entry.bytes / LARGER_MAX > each)
                && useful(after).is_some()
                && after / entry.arena.region().geometry().slot_bytes >= u64::from(SLOTS_MIN)
        };
        let mut inner = self.inner.lock();
        let divisible = inner.arenas.iter().enumerate().filter(|(_, entry)| can_be_divided(entry));
        let largest = divisible.max_by_key(|(_, entry)| (!entry.has_leftovers(), entry.bytes));
        let Some((position, entry)) = largest else {
            return small.ok_or_else(|| {
                // Nothing is kept free for it.
                division.remove(contract.id());
                self.too_little(contract)
            });
        };
        if entry.has_leftovers() {
            return small.ok_or(ArenaError::NotYetFree);
        }
        let arena = inner.give_up(position);
        drop(inner);
        (self.changed)();
        self.divided.fetch_add(1, Ordering::Relaxed);
        tracing::info!(
            contract = %arena.contract().id(),
            model = %arena.contract().model_key.model,
            needed_by = %contract.id(),
            needed_by_model = %contract.model_key.model,
            "removed an arena in use, to divide its memory: its engines attach again"
        );
        division.add_leaving(arena);
        Err(ArenaError::NotYetFree)
    }

    fn too_little(&self, contract: &Contract) -> ArenaError {
        let asked = ByteSize::from_bytes(Allotment::least(contract));
        let left = self.budget.left();
        let total = self.budget.total();
        BudgetError { asked, left, total }.into()
    }
}

#[cfg(test)]
mod tests {
    use weft_attach::AttachmentId;
    use weft_store::MemoryBudget;

    use super::*;
    use crate::arenas::ArenaLease;
    use crate::fixtures::{arenas, attach, contract_of, has_to_wait, mib};

    #[test]
    fn memory_is_divided_once_no_engine_has_it_any_more() {
        let arenas = arenas(8);
        let whole = attach(&arenas, "a");
        let kept = whole.region().writable_for(AttachmentId(1)).unwrap();
        assert!(has_to_wait(&arenas, "b") && whole.is_given_up());
        drop(whole);
        assert!(has_to_wait(&arenas, "b"));
        assert_eq!(arenas.budget().left().bytes(), 0);
        // This also closes it.
        assert!(matches!(arenas.attach(&contract_of("a"), &[kept]), Err(ArenaError::Kept(_))));
        let halves = [attach(&arenas, "b"), attach(&arenas, "a")];
        assert_eq!((halves.each_ref().map(mib), arenas.divided()), ([4, 4], 1));
    }

    #[test]
    fn memory_that_an_engine_kept_counts_as_much_as_before() {
        let arenas = arenas(128);
        let contract = contract_of("a");
        let before = Allotment::new(&contract, 64 << 20).unwrap();
        let region = Region::create("weft-test", before.geometry).unwrap();
        let kept = region.writable().unwrap().try_clone_to_owned().unwrap();
        let (after, _share) = arenas.allot_kept(&contract, &kept).unwrap();
        assert_eq!((after.bytes, after.geometry), (before.bytes, before.geometry));
    }

    #[test]
    fn contracts_that_wait_together_get_the_same() {
        let arenas = arenas(12);
        let whole = attach(&arenas, "a");
        assert!(has_to_wait(&arenas, "b") && has_to_wait(&arenas, "c"));
        drop(whole);
        let thirds = ["a", "b", "c"].map(|model| attach(&arenas, model));
        assert_eq!((thirds.each_ref().map(mib), arenas.divided()), ([4, 4, 4], 1));
    }

    #[test]
    fn a_contract_makes_do_with_a_quarter_of_what_another_has() {
        let memory = ByteSize::from_mib(10);
        let most = ByteSize::from_mib(8);
        let arenas = Arenas::new(MemoryBudget::new(memory), most, Arc::new(|| {}), false);
        let leases = ["a", "b"].map(|model| attach(&arenas, model));
        assert_eq!((leases.each_ref().map(mib), arenas.divided()), ([8, 2], 0));
    }

    #[test]
    fn an_arena_is_not_given_up_while_a_process_of_an_earlier_engine_has_it() {
        let arenas = arenas(8);
        let engine = attach(&arenas, "a");
        let [own, left_over] = [1, 2].map(|number| engine.region().writable_for(AttachmentId(number)).unwrap());
        assert!(has_to_wait(&arenas, "b") && !engine.is_given_up());
        // As when its engine restarts.
        drop((engine, own));
        assert!(has_to_wait(&arenas, "b"));
        assert_eq!(arenas.all().len(), 1);
        let engine = attach(&arenas, "a");
        drop(left_over);
        // A child process that another test is just starting has a copy, too.
        while !engine.is_given_up() {
            assert!(has_to_wait(&arenas, "b"));
        }
    }

    #[test]
    fn no_memory_is_kept_free_for_a_contract_that_does_not_fit() {
        let arenas = arenas(8);
        let _own = arenas.attach_within(&contract_of("values"), ByteSize::from_mib(4)).unwrap();
        let mut large = contract_of("large");
        large.parts[0].bytes = 1 << 20;
        assert!(matches!(arenas.attach(&large, &[]), Err(ArenaError::Budget(_))));
        assert_eq!(mib(&attach(&arenas, "a")), 4);
    }

    #[test]
    fn memory_is_not_divided_into_useless_parts_and_this_daemon_keeps_its_own() {
        let arenas = arenas(6);
        let own = arenas.attach_within(&contract_of("values"), ByteSize::from_mib(4)).unwrap();
        let engines = attach(&arenas, "a");
        let refused = arenas.attach(&contract_of("b"), &[]);
        assert!(matches!(refused, Err(ArenaError::Budget(_))), "{refused:?}");
        assert_eq!(([&own, &engines].map(ArenaLease::is_given_up), mib(&engines)), ([false; 2], 2));
    }
}
