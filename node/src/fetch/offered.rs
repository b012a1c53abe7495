//! Fetches blocks that a peer offers from that peer, using only slots that no better block needs.

use std::sync::Arc;

use tokio::time::Instant;
use weft_attach::Source;
use weft_store::{Arena, ReservedSlot};
use weft_types::{BlockHash, Owner};

use super::streams::Landing;
use super::{FLIGHT_BLOCKS_MAX, FLIGHTS_MAX, Fetcher, absent};
use crate::directory::PeerHolder;

impl Fetcher {
    /// Fetches the offered blocks that are neither here nor in flight. Returns how many landed, and whether there was
    /// no room for more.
    pub(crate) async fn take_offered(
        &self,
        arena: &Arc<Arena>,
        from: &PeerHolder,
        owners: &[Owner],
        blocks: &[BlockHash],
        deadline: Instant,
    ) -> (usize, bool) {
        let Some(remote) = &self.remote else { return (0, true) };
        let Ok(_permit) = self.permits.try_acquire() else {
            self.metrics.fetch_failures.busy.inc();
            return (0, true);
        };
        let wanted = absent(arena, blocks, |_| true);
        let Some((flight, claimed)) = self.flights.claim(Source::Peer, blocks, &wanted, FLIGHT_BLOCKS_MAX) else {
            return (0, false);
        };
        let owners: Vec<_> = claimed.iter().map(|at| owners.get(*at).copied().unwrap_or_default()).collect();
        let claimed: Vec<_> = claimed.into_iter().map(|at| blocks[at]).collect();
        self.prepare(
            remote,
            arena,
            std::slice::from_ref(from),
            (Vec::new(), super::recalled::keys(&claimed)),
            deadline,
        )
        .await;
        let reserved = arena.reserve_handed(&owners, &claimed);
        let full = reserved.len() < claimed.len();
        let landing = Landing { arena, flight: &Arc::new(flight), owner: Owner::NOBODY, deadline };
        (self.stream(remote, landing, from, &claimed, reserved, false).await.len(), full)
    }

    /// Fetches those of a peer's blocks for which slots are `reserved`. Returns how many landed.
    pub(crate) async fn take_guests(
        &self,
        arena: &Arc<Arena>,
        from: &PeerHolder,
        blocks: &[BlockHash],
        mut reserved: Vec<Option<ReservedSlot>>,
        deadline: Instant,
    ) -> usize {
        let wanted: Vec<_> = (0..reserved.len()).filter(|at| reserved[*at].is_some()).collect();
        let Some((remote, (flight, claimed))) =
            self.remote.as_ref().zip(self.flights.claim(Source::Peer, blocks, &wanted, FLIGHT_BLOCKS_MAX))
        else {
            return 0;
        };
        let (claimed, slots): (Vec<_>, Vec<_>) =
            claimed.into_iter().map(|at| (blocks[at], reserved[at].take())).unzip();
        drop(reserved);
        let landing = Landing { arena, flight: &Arc::new(flight), owner: Owner::NOBODY, deadline };
        self.stream(remote, landing, from, &claimed, slots, false).await.len()
    }

    /// Whether flights from peers are under way, other than for guests.
    pub(crate) fn is_fetching_for_loads(&self) -> bool {
        self.permits.available_permits() < FLIGHTS_MAX
    }
}
