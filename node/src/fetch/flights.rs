//! Blocks in flight, and the loads that wait for them. Each block has at most one flight.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use weft_attach::Source;
use weft_store::PinnedBlock;
use weft_types::BlockHash;

use super::prefetched::Prefetched;
use crate::inspect::FlightInspected;

/// All blocks in flight. Bounded by the number of flights and the blocks in each.
#[derive(Debug, Default)]
pub(crate) struct Flights {
    under_way: Mutex<HashMap<BlockHash, Arc<Shared>>>,
    pub(super) prefetched: Prefetched,
}

/// The fetching side of a flight. Dropping it releases the blocks that did not land, so that others can claim them.
#[derive(Debug)]
pub(crate) struct Flight {
    flights: Arc<Flights>,
    shared: Arc<Shared>,
    blocks: Vec<BlockHash>,
}

/// The waiting side of a flight, shared by all loads that wait for its blocks.
#[derive(Debug)]
pub(crate) struct Shared {
    source: Source,
    began: Instant,
    /// Set once the load that began it has ended.
    ends: OnceLock<Instant>,
    progress: watch::Sender<()>,
    /// Landed blocks. They stay pinned until every waiting load has dropped its reference.
    landed: Mutex<Vec<PinnedBlock>>,
}

/// The flights that a load has begun. When this is dropped, they begin nothing further.
#[derive(Debug)]
pub(super) struct OwnFlights {
    flights: Vec<Weak<Shared>>,
    until: Instant,
}

impl OwnFlights {
    /// They go on until then in any case, to measure their source.
    pub(super) fn lasting_until(until: Instant) -> Self {
        Self { flights: Vec::new(), until }
    }

    pub(super) fn add(&mut self, flight: Option<Weak<Shared>>) {
        self.flights.extend(flight);
    }
}

impl Drop for OwnFlights {
    fn drop(&mut self) {
        for flight in self.flights.iter().filter_map(Weak::upgrade) {
            flight.ends.get_or_init(|| self.until);
        }
    }
}

impl Flights {
    /// Claims up to `max` of the `wanted` positions of `span` that are not in flight, to fetch them from `source`;
    /// `None` if there are none.
    pub(crate) fn claim(
        self: &Arc<Self>,
        source: Source,
        span: &[BlockHash],
        wanted: &[usize],
        max: usize,
    ) -> Option<(Flight, Vec<usize>)> {
        let mut under_way = self.under_way.lock();
        let free = wanted.iter().copied().filter(|at| !under_way.contains_key(&span[*at]));
        let claimed: Vec<_> = free.take(max).collect();
        if claimed.is_empty() {
            return None;
        }
        let shared = Arc::new(Shared {
            source,
            began: Instant::now(),
            ends: OnceLock::new(),
            progress: watch::Sender::new(()),
            landed: Mutex::default(),
        });
        // A value of the Redis port may have the same part many times.
        let mut seen = HashSet::new();
        let blocks: Vec<_> = claimed.iter().map(|at| span[*at]).filter(|block| seen.insert(*block)).collect();
        under_way.extend(blocks.iter().map(|block| (*block, Arc::clone(&shared))));
        Some((Flight { flights: Arc::clone(self), shared, blocks }, claimed))
    }

    /// All flights, with the number of blocks that are still to come.
    pub(crate) fn list(&self) -> Vec<FlightInspected> {
        let mut flights = HashMap::<*const Shared, FlightInspected>::new();
        for flight in self.under_way.lock().values() {
            let listed = flights.entry(Arc::as_ptr(flight)).or_insert_with(|| FlightInspected {
                source: flight.name().to_owned(),
                blocks: 0,
                age: flight.began.elapsed(),
            });
            listed.blocks += 1;
        }
        flights.into_values().collect()
    }

    /// The flight that fetches a block.
    pub(crate) fn of(&self, block: &BlockHash) -> Option<Arc<Shared>> {
        self.under_way.lock().get(block).cloned()
    }

    /// Resolves when the block has landed, or will not.
    pub(crate) async fn landed(&self, flight: &Arc<Shared>, block: &BlockHash) {
        let mut progress = flight.progress.subscribe();
        while self.of(block).is_some_and(|current| Arc::ptr_eq(&current, flight)) {
            // Cannot fail: `flight` holds the sender.
            drop(progress.changed().await);
        }
    }
}

impl Shared {
    /// Name of the source, as shown to operators.
    fn name(&self) -> &'static str {
        match self.source {
            Source::Host => "host",
            Source::Disk => "disk",
            Source::Object => "object",
            Source::Peer => "peer",
        }
    }

    /// Source of the blocks.
    pub(crate) fn source(&self) -> Source {
        self.source
    }
}

impl Flight {
    pub(super) fn downgrade(&self) -> Weak<Shared> {
        Arc::downgrade(&self.shared)
    }

    /// Whether it may still begin to fetch a block.
    pub(super) fn goes_on(&self, deadline: Instant) -> bool {
        Instant::now() < self.shared.ends.get().map_or(deadline, |ends| deadline.min(*ends))
    }

    /// The claimed blocks, without duplicates.
    pub(crate) fn blocks(&self) -> &[BlockHash] {
        &self.blocks
    }

    /// Records that a block has landed, and notifies the waiting loads. They may wait for another flight, which has
    /// claimed the block since this one gave it up: a probe delivers blocks for which no load waits.
    pub(crate) fn land(&self, block: &BlockHash, pinned: PinnedBlock) {
        self.flights.prefetched.land(block, self.shared.source);
        let Some(awaited) = self.flights.under_way.lock().remove(block) else { return };
        awaited.landed.lock().push(pinned);
        awaited.progress.send_replace(());
    }

    /// Records that a block will not land. The flight continues with the others.
    pub(crate) fn miss(&self, block: &BlockHash) {
        self.release(std::slice::from_ref(block));
    }

    fn release(&self, blocks: &[BlockHash]) {
        let mut under_way = self.flights.under_way.lock();
        for block in blocks {
            if under_way.get(block).is_some_and(|current| Arc::ptr_eq(current, &self.shared)) {
                under_way.remove(block);
            }
        }
        drop(under_way);
        self.shared.progress.send_replace(());
    }
}

impl Drop for Flight {
    fn drop(&mut self) {
        self.release(&self.blocks);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::fixtures::{BLOCK_BYTES, arenas, contract, hash, store};

    #[tokio::test]
    async fn a_block_that_a_probe_delivers_ends_the_wait_for_the_flight_that_claimed_it_since() {
        let arenas = arenas(8);
        let block = hash(0);
        let lease = arenas.attach(&contract(BLOCK_BYTES), &[]).unwrap();
        arenas.ready(&lease).await;
        store(&lease, &[block]);

        let flights = Arc::<Flights>::default();
        let (probe, _) = flights.claim(Source::Disk, &[block], &[0], 1).unwrap();
        probe.miss(&block);
        let _claimed = flights.claim(Source::Peer, &[block], &[0], 1).unwrap();
        let awaited = flights.of(&block).unwrap();
        let mut landed = std::pin::pin!(flights.landed(&awaited, &block));
        assert!(landed.as_mut().now_or_never().is_none());

        probe.land(&block, lease.pin(&block).unwrap());
        assert!(landed.now_or_never().is_some());
        drop(probe);
        assert_eq!(lease.tier().held().pinned, 1, "it stays until the load has pinned it");
    }
}
