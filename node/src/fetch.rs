//! Loading: fetches the blocks of a prefix that host memory lacks from the host's devices, from the disk tier, from
//! peers, or from the object store.
//!
//! ```text
//!   pin the leading run ─► begin flights for the rest ─► wait for the next block ─► pin what landed ─► whole?
//!                           ▲  1. from devices, and from disk                                           │ no
//!                           │  2. from peers, what is not on disk                                       │
//!                           │  3. from the object store, if no flight has the next block                │
//!                           └───────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! # Invariants
//! - each block is fetched by one flight at a time, and other loads that need it wait for that flight. A block that
//!   landed stays pinned until all of them have had time to pin it themselves;
//! - a fetch never evicts pinned blocks, and so never the run that it continues;
//! - nothing is fetched that is expected to take longer than computing it, if the engine says how fast it computes.
//!   Probes are the exception: a few blocks a second, which no load waits for, show whether a source is still too slow;
//! - once it [gives up](patience), a load gets what has arrived, and the rest is a miss. Loading and computing together
//!   therefore take at most a quarter longer than computing everything. Its flights end with it, but no sooner than a stalled
//!   load would.

mod arbiter;
mod flights;
mod leads;
mod offered;
mod pace;
mod patience;
mod peer_drives;
mod peers;
mod prefetched;
mod promote;
mod recalled;
mod retrieve;
mod shares;
mod sink;
mod streams;
mod usable;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;
use weft_attach::Source;
use weft_store::{Arena, PinnedBlock};
use weft_transport::Carrier;
use weft_types::{BlockHash, NodeId, Owner};

use self::flights::{Flights, OwnFlights, Shared};
use self::pace::Pace;
use self::patience::Patience;
pub(crate) use self::patience::{FetchTimeouts, Limits};
use self::peers::Peers;
use self::shares::SHARE_BYTES;
use self::streams::{Clues, Landing, SILENCE_MAX};
use crate::directory::Directory;
use crate::disk::Disk;
use crate::gather::Gather;
use crate::inspect::FlightInspected;
use crate::metrics::Metrics;
use crate::object::Objects;
use crate::recall::PrepareRequest;

/// Most blocks in one flight: 512, a prefix of 32,768 tokens in blocks of 64. Further flights fetch the rest of a
/// longer one.
const FLIGHT_BLOCKS_MAX: usize = 512;

/// Most concurrent flights from peers: 64. Links and memory bandwidth are saturated long before. A load beyond that
/// fetches nothing from peers.
const FLIGHTS_MAX: usize = 64;

/// Places in which a load has already looked for a block. It looks in each only once.
#[derive(Clone, Copy, Debug, Default)]
struct Asked {
    devices: bool,
    disk: bool,
    peers: bool,
    objects: bool,
}

/// Fetches blocks into host memory. Shared by all sessions.
#[derive(Debug)]
pub(crate) struct Fetcher {
    disk: Option<Arc<Disk>>,
    /// By the drive at which a read begins.
    disk_paces: Vec<Arc<Mutex<Pace>>>,
    objects: Option<Arc<Objects>>,
    objects_pace: Arc<Mutex<Pace>>,
    /// `None` if the node works alone, without metadata.
    remote: Option<Remote>,
    flights: Arc<Flights>,
    /// One permit for each flight from peers.
    permits: Arc<Semaphore>,
    /// Minimum and maximum bytes of a share, which one stream fetches at a time.
    share_bytes: [u64; 2],
    /// Time without data after which a stream leaves a peer: [`SILENCE_MAX`], and more in tests.
    silence_max: Duration,
    timeouts: FetchTimeouts,
    metrics: Metrics,
    tasks: TaskTracker,
}

/// What it takes to fetch from peers.
#[derive(Debug)]
pub(crate) struct PeerAccess {
    pub(crate) bulk: Arc<dyn Carrier>,
    /// Knows what they hold.
    pub(crate) directory: Arc<dyn Directory>,
    /// Decides when what has arrived is reported.
    pub(crate) gather: Arc<Gather>,
}

/// That, and the state of the peers.
#[derive(Debug)]
struct Remote {
    bulk: Arc<dyn Carrier>,
    directory: Arc<dyn Directory>,
    gather: Arc<Gather>,
    peers: Peers,
    /// Speed of whole flights, over all their streams and peers.
    pace: Mutex<Pace>,
}

impl Fetcher {
    /// Creates a fetcher for the sources that this node has.
    pub(crate) fn new(
        disk: Option<Arc<Disk>>,
        objects: Option<Arc<Objects>>,
        remote: Option<PeerAccess>,
        timeouts: FetchTimeouts,
        metrics: Metrics,
        tasks: TaskTracker,
    ) -> Arc<Self> {
        let remote = remote.map(|PeerAccess { bulk, directory, gather }| Remote {
            bulk,
            directory,
            gather,
            peers: Peers::new(timeouts.pause),
            pace: Mutex::default(),
        });
        Arc::new(Self {
            disk_paces: disk.iter().flat_map(|disk| disk.drives()).map(|_| Arc::default()).collect(),
            disk,
            objects,
            objects_pace: Arc::default(),
            remote,
            flights: Arc::default(),
            permits: Arc::new(Semaphore::new(FLIGHTS_MAX)),
            share_bytes: SHARE_BYTES,
            silence_max: SILENCE_MAX,
            timeouts,
            metrics,
            tasks,
        })
    }

    /// The sources of blocks that have come for no engine's load.
    pub(crate) fn prefetched(&self) -> &prefetched::Prefetched {
        &self.flights.prefetched
    }

    /// Whether it has a disk, a bucket or peers.
    pub(crate) fn has_sources(&self) -> bool {
        self.disk.is_some() || self.objects.is_some() || self.remote.is_some()
    }

    /// Extends a pinned `run` until the prefix is complete, the next block is not available, or the deadline has
    /// passed. Fetched blocks are accounted to `owner`.
    pub(crate) async fn extend(
        self: &Arc<Self>,
        arena: &Arc<Arena>,
        owner: Owner,
        prefix: &[BlockHash],
        run: &mut Vec<(PinnedBlock, Source)>,
        limits: Limits,
    ) {
        self.extend_by(arena, owner, prefix, run, limits, Clues::default()).await;
    }

    /// Like [`Fetcher::extend`], for the `rest` of a prompt. The blocks `before` it lead to peers that list a sample.
    pub(crate) async fn extend_after(
        self: &Arc<Self>,
        arena: &Arc<Arena>,
        owner: Owner,
        before: &[BlockHash],
        rest: &[BlockHash],
        run: &mut Vec<(PinnedBlock, Source)>,
        limits: Limits,
    ) {
        self.extend_hinted(arena, owner, (before, rest), run, limits, Vec::new()).await;
    }

    /// Like [`Fetcher::extend_after`], with peers that are expected to have the whole prefix (`hinted`): the first flight
    /// begins with them, and the directory is asked only for the blocks that they do not deliver at once.
    pub(crate) async fn extend_hinted(
        self: &Arc<Self>,
        arena: &Arc<Arena>,
        owner: Owner,
        (before, rest): (&[BlockHash], &[BlockHash]),
        run: &mut Vec<(PinnedBlock, Source)>,
        limits: Limits,
        hinted: Vec<(NodeId, SocketAddr)>,
    ) {
        let clues = Clues { hinted, trail: leads::trail(&[], before), front: recalled::keys(before) };
        self.extend_by(arena, owner, rest, run, limits, clues).await;
    }

    async fn extend_by(
        self: &Arc<Self>,
        arena: &Arc<Arena>,
        owner: Owner,
        prefix: &[BlockHash],
        run: &mut Vec<(PinnedBlock, Source)>,
        limits: Limits,
        Clues { mut hinted, trail, mut front }: Clues,
    ) {
        let missing = u32::try_from(prefix.len() - run.len()).unwrap_or(u32::MAX);
        let begun = Instant::now();
        let limits = limits.for_blocks(missing, &self.timeouts, begun);
        let mut patience = Patience::new(&limits, run.len(), missing, begun);
        let mut own = OwnFlights::lasting_until(begun + limits.stall);
        front.extend(recalled::keys(&prefix[..run.len()]));
        front.drain(..front.len().saturating_sub(PrepareRequest::BLOCKS_MAX));
        // The blocks that arrive must not evict those that follow them.
        arena.tier().touch(prefix);
        let mut asked = vec![Asked::default(); prefix.len()];
        while run.len() < prefix.len() && Instant::now() < limits.deadline {
            let next = run.len();
            let ahead = next..horizon(next).min(prefix.len());
            let rest = &prefix[ahead.clone()];
            let asked_ahead = &mut asked[ahead];
            self.recall_from_devices(arena, rest, asked_ahead);
            own.add(self.read_from_disk(arena, owner, rest, asked_ahead, limits));
            // The flight that fetches the next block may give it up while peers are asked for others. Waiting for
            // `before` then returns at once, and the loop looks for the block again.
            let before = self.flights.of(&prefix[next]);
            let clues =
                Clues { hinted: std::mem::take(&mut hinted), trail: trail.clone(), front: std::mem::take(&mut front) };
            own.add(self.fetch_from_peers(arena, owner, rest, asked_ahead, limits, (&prefix[..next], clues)));
            let flight = self.flights.of(&prefix[next]).or(before).or_else(|| {
                // A drive may have delivered it already, and still be reading the blocks after it.
                if arena.tier().contains(&prefix[next]) {
                    return None;
                }
                own.add(self.read_from_objects(arena, owner, rest, asked_ahead, limits));
                self.flights.of(&prefix[next])
            });
            // Held until the landed blocks are pinned here: they are unpinned when the last reference to the flight is
            // dropped.
            let flight = flight.filter(|flight| self.may_land(flight, &prefix[next]));
            let mut give_up_at = |here| patience.ends(here, Instant::now());
            let until = give_up_at(next);
            // Blocks after the next one may arrive before it, and count as progress: they are counted when time is up.
            let recheck = || give_up_at(next + count_here(arena, rest));
            let late = match &flight {
                Some(flight) => self.times_out(flight, &prefix[next], until, recheck).await,
                None => false,
            };
            // If nothing landed, it is worth another try: there may be another place to look in, or the flight belonged
            // to another load and had an earlier deadline.
            let Asked { peers, objects, .. } = asked[next];
            let was_last_place = objects || peers && !self.is_in_objects(&prefix[next]) || flight.is_none();
            if self.pin_landed(arena, &prefix[next..], &asked[next..], run) == 0 && (late || was_last_place) {
                return;
            }
        }
    }

    /// Waits until a block has landed, or will not. Returns `true` if `until` passes first. At that time, `recheck` may
    /// return a later one, and the wait continues.
    async fn times_out(
        &self,
        flight: &Arc<Shared>,
        block: &BlockHash,
        mut until: Instant,
        mut recheck: impl FnMut() -> Instant,
    ) -> bool {
        while timeout_at(until, self.flights.landed(flight, block)).await.is_err() {
            until = recheck();
            if until <= Instant::now() {
                return true;
            }
        }
        false
    }

    /// Bytes a second at which flights from peers have lately brought blocks; `None` if there were too few.
    pub(crate) fn peer_bytes_per_s(&self) -> Option<f64> {
        Some(self.remote.as_ref()?.pace.lock().bytes_per_s(Instant::now())).filter(|speed| speed.is_finite())
    }

    /// All flights, for operators.
    pub(crate) fn flights(&self) -> Vec<FlightInspected> {
        self.flights.list()
    }

    /// Starts a flight from peers for blocks that are neither here nor in flight, and that this load has not asked
    /// peers for. It begins with the `hinted` peers; without any, the directory names the holders, also by the blocks
    /// `before` these.
    fn fetch_from_peers(
        self: &Arc<Self>,
        arena: &Arc<Arena>,
        owner: Owner,
        rest: &[BlockHash],
        asked: &mut [Asked],
        limits: Limits,
        (before, Clues { hinted, trail, front }): (&[BlockHash], Clues),
    ) -> Option<Weak<Shared>> {
        self.remote.as_ref()?;
        let wanted = absent(arena, rest, |at| !asked[at].peers);
        let (flight, claimed) = self.flights.claim(Source::Peer, rest, &wanted, FLIGHT_BLOCKS_MAX)?;
        let begun = flight.downgrade();
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            self.metrics.fetch_failures.busy.inc();
            return None;
        };
        // After hinted peers, the directory may still name others that have the missing blocks.
        if hinted.is_empty() {
            // A drive may have delivered some just before they were claimed, which must not count as a peer's.
            for at in absent(arena, rest, |at| claimed.binary_search(&at).is_ok()) {
                asked[at].peers = true;
            }
        }
        // There may be gaps between the claimed blocks. The directory is asked for the whole span.
        let first = claimed[0];
        let last = claimed[claimed.len() - 1];
        let fetcher = Arc::clone(self);
        let arena = Arc::clone(arena);
        let span = rest[first..=last].to_vec();
        let clues = Clues { hinted, front, trail: leads::trail(&leads::trail(&trail, before), &rest[..first]) };
        let wanted = claimed.into_iter().map(|at| at - first).collect();
        self.tasks.spawn(async move {
            let _permit = permit;
            if let Some(remote) = &fetcher.remote {
                let landing = Landing { arena: &arena, flight: &Arc::new(flight), owner, deadline: limits.deadline };
                fetcher.run_flight(remote, landing, &span, wanted, limits.computing, clues).await;
            }
        });
        Some(begun)
    }
}

/// End of the range in which a load looks for blocks when it needs block `next`: the end of the flight after the one
/// with that block. No further, because the load looks again whenever blocks have landed, and locks the tier each time.
const fn horizon(next: usize) -> usize {
    (next / FLIGHT_BLOCKS_MAX + 2) * FLIGHT_BLOCKS_MAX
}

/// Positions selected by `counts` whose blocks are neither here nor in flight.
fn absent(arena: &Arena, rest: &[BlockHash], counts: impl Fn(usize) -> bool) -> Vec<usize> {
    let tier = arena.tier();
    (0..rest.len()).filter(|at| counts(*at) && !tier.is_here_or_coming(&rest[*at])).collect()
}

/// Number of these blocks that are here.
fn count_here(arena: &Arena, rest: &[BlockHash]) -> usize {
    let tier = arena.tier();
    rest.iter().filter(|block| tier.contains(block)).count()
}

#[cfg(test)]
mod tests;
