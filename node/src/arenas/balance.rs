//! Moves memory to the contracts that use it.
//!
//! In one cache for all, each contract would have a part in proportion to the bytes that it stores and loads. Arenas do
//! not change their size in place, so the node measures that for a while, and then replaces those that are far from their
//! part, as in `division.rs`: their engines attach again, and their blocks follow (`remains.rs`).
//!
//! # Invariants
//! - only an arena that evicts blocks gets more, and only if that is much more;
//! - a contract whose engines are attached keeps an eighth of an equal part, however little it is used;
//! - nothing changes until no contract came or went for as long as use is measured.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use weft_types::{ByteSize, ContractId};

use super::division::Allotment;
use super::memory::log_holders;
use super::{Arenas, Entry, beside_the_worker};

/// How long use is measured: 10 minutes, longer than it takes to move a TiB.
const MEASURED_FOR: Duration = Duration::from_secs(10 * 60);

/// The same if an arena is on reserved huge pages, whose blocks do not follow: three hours.
const HUGE_MEASURED_FOR: Duration = Duration::from_secs(3 * 60 * 60);

/// Interval for checking whether it is time, and whether processes keep memory that others wait for.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// A contract in use keeps one in so many bytes of an equal part.
const FLOOR_SHARE: u64 = 8;

/// An arena is replaced only to gain one in so many bytes of all memory, and half of what it has.
const GAIN_SHARE: u64 = 8;

/// The counters of all arenas when a measurement began: blocks stored or requested, and blocks evicted.
struct Measurement {
    begun: Instant,
    counters: HashMap<ContractId, (u64, u64)>,
}

/// An arena, and how it was used.
#[derive(Clone, Copy, Debug)]
struct Demand {
    bytes: u64,
    /// Least bytes that its engines can work with; 0 if there are none.
    least: u64,
    /// Bytes stored or requested.
    traffic: u64,
    evicts: bool,
}

/// Balances the arenas until the node drains. After that, engines could not attach again.
pub(crate) async fn balance(arenas: Arc<Arenas>, draining: CancellationToken) {
    let mut measurement = Measurement::of(&[]);
    while draining.run_until_cancelled(sleep(LOOK_EVERY)).await.is_some() {
        beside_the_worker(|| arenas.balance(&mut measurement));
    }
}

impl Measurement {
    fn of(entries: &[Entry]) -> Self {
        let counters = entries.iter().map(|entry| (entry.contract.id(), entry.counters()));
        Self { begun: Instant::now(), counters: counters.collect() }
    }

    fn demand(&self, entry: &Entry) -> Demand {
        let (traffic, evicted) = entry.counters();
        let (traffic_before, evicted_before) = self.counters.get(&entry.contract.id()).copied().unwrap_or_default();
        Demand {
            bytes: entry.bytes,
            least: if entry.leases > 0 { Allotment::least(&entry.contract) } else { 0 },
            traffic: traffic.saturating_sub(traffic_before) * entry.arena.region().geometry().slot_bytes,
            evicts: evicted > evicted_before,
        }
    }
}

impl Entry {
    fn counters(&self) -> (u64, u64) {
        let tier = self.arena.tier();
        (tier.traffic(), tier.held().evicted)
    }
}

impl Arenas {
    /// Gives up the arenas that should have another size, if it is time for that.
    fn balance(self: &Arc<Self>, measurement: &mut Measurement) {
        let mut division = self.making.lock();
        self.free_released(&mut division);
        self.dissolve_unclaimed();
        let mut inner = self.inner.lock();
        if division.is_going_on() {
            let with_leftovers = inner.arenas.iter().filter(|entry| entry.has_leftovers()).map(|entry| &entry.arena);
            division.kept().chain(with_leftovers).for_each(log_holders);
        }
        let is_unsettled = |entry: &Entry| entry.since > measurement.begun || entry.has_leftovers();
        if division.is_going_on() || inner.arenas.iter().any(is_unsettled) {
            *measurement = Measurement::of(&inner.arenas);
            return;
        }
        let is_huge = inner.arenas.iter().any(|entry| entry.is_divisible && entry.arena.region().is_huge());
        if measurement.begun.elapsed() < if is_huge { HUGE_MEASURED_FOR } else { MEASURED_FOR } {
            return;
        }
        let fixed: u64 = inner.arenas.iter().filter(|entry| !entry.is_divisible).map(|entry| entry.bytes).sum();
        let divisible = inner.arenas.iter().enumerate().filter(|(_, entry)| entry.is_divisible);
        let (positions, demands): (Vec<_>, Vec<_>) =
            divisible.map(|(at, entry)| (at, measurement.demand(entry))).unzip();
        let sizes = sizes(&demands, self.budget.total().bytes().saturating_sub(fixed), self.contract_memory.bytes());
        for (position, bytes) in positions.into_iter().zip(sizes).rev() {
            if bytes == inner.arenas[position].bytes {
                continue;
            }
            let arena = inner.give_up(position);
            tracing::info!(
                contract = %arena.contract().id(),
                model = %arena.contract().model_key.model,
                next = %ByteSize::from_mib(bytes >> 20),
                "removed an arena, to divide the memory by use: its engines attach again"
            );
            self.divided.fetch_add(u64::from(bytes > 0), Ordering::Relaxed);
            division.add_resized(arena, bytes);
        }
        if !division.is_going_on() {
            self.share_with_guests(&mut division, &mut inner, |entry| measurement.demand(entry).traffic > 0);
        }
        *measurement = Measurement::of(&inner.arenas);
        drop(inner);
        (self.changed)();
    }
}

/// The next sizes of arenas that share `memory`, of which each may have `most`. The one that lacks the most gets its part,
/// from as few others as possible.
fn sizes(demands: &[Demand], memory: u64, most: u64) -> Vec<u64> {
    let mut sizes: Vec<_> = demands.iter().map(|demand| demand.bytes).collect();
    let parts = parts(demands, memory);
    let lacking = |at: &usize| parts[*at].min(most).saturating_sub(demands[*at].bytes);
    let Some(needy) = (0..demands.len()).filter(|at| demands[*at].evicts).max_by_key(lacking) else { return sizes };
    let wanted = lacking(&needy);
    let mut free = memory.saturating_sub(sizes.iter().sum());
    let mut donors: Vec<_> = (0..demands.len()).filter(|at| demands[*at].bytes > parts[*at]).collect();
    donors.sort_by_key(|at| (demands[*at].least > 0, std::cmp::Reverse(demands[*at].bytes - parts[*at])));
    let mut next = sizes.clone();
    for donor in donors {
        if free >= wanted {
            break;
        }
        let surplus = next[donor] - parts[donor];
        // An arena without engines is not created again.
        let given = if demands[donor].least > 0 { surplus.min(wanted - free) } else { surplus };
        next[donor] -= given;
        free += given;
    }
    let gain = wanted.min(free);
    if gain > 0 && gain >= (memory / GAIN_SHARE).max(demands[needy].bytes / 2) {
        next[needy] += gain;
        sizes = next;
    }
    sizes
}

/// The part of `memory` that each arena should have by its use.
fn parts(demands: &[Demand], memory: u64) -> Vec<u64> {
    let in_use = || demands.iter().filter(|demand| demand.least > 0);
    let floor = |demand: &Demand| demand.least.max(memory / FLOOR_SHARE / in_use().count() as u64);
    let rest = memory.saturating_sub(in_use().map(floor).sum());
    let traffic: u128 = in_use().map(|demand| u128::from(demand.traffic)).sum();
    let by_use = |demand: &Demand| u64::try_from(u128::from(rest) * u128::from(demand.traffic) / traffic.max(1));
    let part = |demand: &Demand| if demand.least > 0 { floor(demand) + by_use(demand).unwrap_or(0) } else { 0 };
    demands.iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use weft_attach::AttachmentId;
    use weft_types::{Checksum, Owner};

    use super::*;
    use crate::arenas::ArenaLease;
    use crate::fixtures::{arenas, attach, has_to_wait, hash, mib};

    #[test]
    fn memory_goes_to_the_arena_that_evicts_if_it_is_used_much_more() {
        let used = |bytes, traffic, evicts| Demand { bytes, least: 1, traffic, evicts };
        let idle = |bytes| Demand { least: 0, ..used(bytes, 0, false) };
        for (demands, most, expected, why) in [
            (vec![used(800, 9, true), used(800, 0, false)], 1600, vec![1500, 100], "one has all the traffic"),
            (vec![used(800, 6, true), used(800, 4, true)], 1600, vec![800, 800], "not worth attaching again"),
            (vec![used(800, 9, false), used(800, 0, false)], 1600, vec![800, 800], "it has enough"),
            (vec![used(800, 9, true), used(800, 0, false)], 800, vec![800, 800], "fixed parts"),
            (vec![used(100, 1, true), used(1500, 1, true)], 1600, vec![800, 800], "the traffic came back"),
            (vec![idle(800), used(800, 1, true)], 1600, vec![0, 1600], "after a rollout"),
            (vec![used(400, 9, true), idle(600), used(600, 0, false)], 900, vec![900, 0, 600], "idle ones give first"),
        ] {
            assert_eq!(sizes(&demands, 1600, most), expected, "{why}");
        }
    }

    /// Two contracts with half of the memory each, all of it faulted in.
    fn halves(arenas: &Arc<Arenas>) -> [ArenaLease; 2] {
        let whole = attach(arenas, "a");
        assert!(has_to_wait(arenas, "b"));
        drop(whole);
        ["a", "b"].map(|model| populated(attach(arenas, model)))
    }

    fn populated(lease: ArenaLease) -> ArenaLease {
        while Arc::weak_count(&lease) > 0 {
            std::thread::yield_now();
        }
        lease
    }

    /// Lets the time of a measurement pass, in which an arena gets more blocks than it has room for.
    async fn overfill(arenas: &Arc<Arenas>, lease: &ArenaLease) {
        advance(LOOK_EVERY).await;
        let mut measurement = Measurement::of(&arenas.inner.lock().arenas);
        for number in 0..2 * lease.region().geometry().slots {
            for slot in lease.reserve(Owner::NOBODY, &[hash(number)]).into_iter().flatten() {
                drop(slot.commit(Checksum::from_u64(1)));
            }
        }
        arenas.balance(&mut measurement);
        assert!(!lease.is_given_up(), "it is too early");
        advance(MEASURED_FOR).await;
        arenas.balance(&mut measurement);
    }

    #[tokio::test(start_paused = true)]
    async fn the_model_with_all_the_traffic_gets_most_of_the_memory_and_keeps_its_blocks() {
        let arenas = arenas(16);
        let [busy, quiet] = halves(&arenas);
        overfill(&arenas, &busy).await;
        assert!(busy.is_given_up() && quiet.is_given_up());
        let blocks = busy.tier().held().complete;
        drop((busy, quiet));
        let [quiet, busy] = ["b", "a"].map(|model| populated(attach(&arenas, model)));
        assert_eq!((mib(&busy), mib(&quiet), busy.tier().held().complete), (14, 2, blocks));
    }

    #[tokio::test(start_paused = true)]
    async fn an_engine_that_stores_nothing_leaves_most_of_the_memory_to_guests_until_it_does() {
        let arenas = arenas(16);
        let consumer = populated(attach(&arenas, "decode"));
        let mut prefill = consumer.contract().clone();
        prefill.model_key.model = "prefill".into();
        advance(LOOK_EVERY).await;
        let mut measurement = Measurement::of(&arenas.inner.lock().arenas);
        advance(MEASURED_FOR).await;
        assert!(arenas.make_for_guests(&prefill).is_none());
        arenas.balance(&mut measurement);
        assert!(consumer.is_given_up());
        drop(consumer);
        let consumer = populated(attach(&arenas, "decode"));
        let lent = loop {
            // Until the first arena is freed.
            if let Some(lent) = arenas.make_for_guests(&prefill) {
                break lent.region().geometry().region_bytes() >> 20;
            }
        };
        assert_eq!((mib(&consumer), lent), (4, 12));
        overfill(&arenas, &consumer).await;
        assert!(consumer.is_given_up() && arenas.all().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_version_gets_all_of_the_memory_once_no_process_has_that_of_the_old_one() {
        let arenas = arenas(8);
        let [old, new] = halves(&arenas);
        let kept = old.region().writable_for(AttachmentId(1)).unwrap();
        drop(old);
        overfill(&arenas, &new).await;
        assert!(!new.is_given_up());
        drop(kept);
        // A child process that another test is just starting has a copy, too.
        while !new.is_given_up() {
            overfill(&arenas, &new).await;
        }
        drop(new);
        assert_eq!(mib(&attach(&arenas, "b")), 8);
    }
}
