//! Reads blocks from the object store that neither disk nor peers could deliver.

use std::sync::{Arc, Weak};

use futures_util::{StreamExt, stream};
use tokio::time::Instant;
use weft_attach::Source;
use weft_store::disk::format::Space;
use weft_store::{Arena, ReservedSlot};
use weft_types::{BlockHash, Owner};

use super::flights::Shared;
use super::promote::ReadTimer;
use super::{Asked, FLIGHT_BLOCKS_MAX, Fetcher, Limits, absent};

/// Blocks that one load reads concurrently: 32. The store takes as long for 32 as for one.
const READS_PER_LOAD: usize = 32;

impl Fetcher {
    /// Whether the object store has a block.
    pub(super) fn is_in_objects(&self, block: &BlockHash) -> bool {
        self.objects.as_ref().is_some_and(|objects| objects.contains(block))
    }

    /// Starts to read the blocks that are in the object store, and neither here nor in flight. Leaves out those that
    /// this load has asked the store for before.
    pub(super) fn read_from_objects(
        &self,
        arena: &Arc<Arena>,
        owner: Owner,
        rest: &[BlockHash],
        asked: &mut [Asked],
        mut limits: Limits,
    ) -> Option<Weak<Shared>> {
        let objects = self.objects.as_ref()?;
        let mut wanted = absent(arena, rest, |at| !asked[at].objects);
        wanted.retain(|at| objects.contains(&rest[*at]));
        let computed = self.leave_to_compute(arena, rest, &mut wanted, &self.objects_pace, &mut limits);
        for at in &computed {
            asked[*at].objects = true;
        }
        let (flight, claimed) = self.flights.claim(Source::Object, rest, &wanted, FLIGHT_BLOCKS_MAX)?;
        let begun = flight.downgrade();
        // A drive or a peer may have delivered some just before they were claimed, which must not count as the bucket's.
        for at in absent(arena, rest, |at| claimed.binary_search(&at).is_ok()) {
            asked[at].objects = true;
        }
        let blocks = flight.blocks().to_vec();
        let slots = arena.reserve(owner, &blocks);
        // No load waits for the blocks of a probe.
        for at in &computed {
            flight.miss(&rest[*at]);
        }
        let timer = ReadTimer::start(&self.objects_pace, &self.metrics.operations.object_read);
        let shared = Arc::new((Arc::clone(objects), flight, Space::of(arena.contract()), timer));
        let read = move |(block, slot): (BlockHash, Option<ReservedSlot>)| {
            let shared = Arc::clone(&shared);
            async move {
                let (objects, flight, space, timer) = &*shared;
                // Without a slot, the block has arrived in the meantime, or is in flight from another source.
                let Some(mut slot) = slot.filter(|_| flight.goes_on(limits.deadline)) else {
                    return flight.miss(&block);
                };
                match objects.read(&block, space, &mut slot, limits.deadline.min(Instant::now() + limits.stall)).await {
                    Some(checksum) => {
                        timer.add(slot.bytes_mut().len());
                        flight.land(&block, slot.commit(checksum));
                    }
                    None => {
                        // The slot is released first: a load that is notified of the miss may reserve one for the block
                        // again.
                        drop(slot);
                        flight.miss(&block);
                    }
                }
            }
        };
        // Blocks for which there were no slots are released when the flight is dropped.
        let reads = stream::iter(blocks.into_iter().zip(slots)).map(read).buffer_unordered(READS_PER_LOAD);
        self.tasks.spawn(reads.collect::<()>());
        Some(begun)
    }
}
