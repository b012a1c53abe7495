//! Tests of fetching over real QUIC on loopback, from peers that are honest, lying, dead or slow.

mod outage;
mod sources;

use std::net::UdpSocket;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use prometheus::Registry;
use weft_metadata_client::MetadataError;
use weft_service::certs::Ca;
use weft_transport::{BlockBytes, BlockRefusal, BlockSource, Fabric, Identity, Peer, Profile, Routes};
use weft_types::{Checksum, IndexKey, NodeId, Owner, Role, Tier};

use super::*;
use crate::arenas::ArenaLease;
use crate::directory::PeerHolder;
use crate::fetch::pace::Measurement;
use crate::fixtures::{BLOCK_BYTES, LONG, arenas, bytes_of, contract, hash, prefix, store};
use crate::serve::ServedBlocks;

/// Certificates of one cluster.
struct World {
    ca: Ca,
}

/// A node without engines: arenas, and a bulk socket.
struct Side {
    lease: ArenaLease,
    bulk: Fabric,
    metrics: Metrics,
    name: NodeId,
}

/// A directory with prepared answers, which repeats the last one.
#[derive(Debug)]
struct ScriptedDirectory {
    answers: Vec<Vec<PeerHolder>>,
    asked: AtomicUsize,
}

impl Directory for ScriptedDirectory {
    fn holders<'a>(
        &'a self,
        _prefix: &'a [IndexKey],
        _deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<PeerHolder>, MetadataError>> {
        let asked = self.asked.fetch_add(1, Ordering::Relaxed);
        let holders = self.answers[asked.min(self.answers.len() - 1)].clone();
        Box::pin(async move { Ok(holders) })
    }
}

/// A directory that answers only lookups with a long deadline.
#[derive(Debug)]
struct Slow(PeerHolder);

impl Directory for Slow {
    fn holders<'a>(
        &'a self,
        _prefix: &'a [IndexKey],
        deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<PeerHolder>, MetadataError>> {
        Box::pin(async move {
            if deadline > LONG / 2 {
                return Ok(vec![self.0.clone()]);
            }
            Err(MetadataError::Unavailable { members: Vec::new(), after: deadline, last: "silence".to_owned() })
        })
    }
}

impl World {
    fn new() -> Self {
        Self { ca: Ca::create("test").unwrap() }
    }

    fn bulk(&self, name: &str) -> Fabric {
        let issued = self.ca.issue("node", name, 1).unwrap();
        let identity = Identity::from_pem(&issued.cert, &issued.key, self.ca.cert_pem()).unwrap();
        let metrics = weft_transport::Metrics::register(&Registry::new());
        Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Bulk, &identity, metrics).unwrap()
    }

    /// A node that holds `blocks`, in an arena of 8 MiB, and serves them.
    async fn side(&self, name: &str, blocks: &[BlockHash]) -> Side {
        self.side_of(name, 8, blocks).await
    }

    /// Like [`World::side`], with an arena of `mib` MiB.
    async fn side_of(&self, name: &str, mib: u64, blocks: &[BlockHash]) -> Side {
        let arenas = arenas(mib);
        let lease = arenas.attach(&contract(BLOCK_BYTES), &[]).unwrap();
        arenas.ready(&lease).await;
        store(&lease, blocks);
        let metrics = Metrics::register(&Registry::new());
        let bulk = self.bulk(name);
        bulk.serve(Routes::new().blocks(&[Role::Node], Arc::new(ServedBlocks::new(arenas, None, metrics.clone()))));
        Side { lease, bulk, metrics, name: name.parse().unwrap() }
    }

    /// A peer that serves what `source` gives.
    fn peer(&self, name: &str, source: impl BlockSource, blocks: usize) -> (Fabric, PeerHolder) {
        let bulk = self.bulk(name);
        bulk.serve(Routes::new().blocks(&[Role::Node], Arc::new(source)));
        let holder = PeerHolder::new(name.parse().unwrap(), bulk.local_addr(), blocks);
        (bulk, holder)
    }
}

impl Side {
    fn holds(&self, blocks: usize) -> PeerHolder {
        PeerHolder::new(self.name.clone(), self.bulk.local_addr(), blocks)
    }

    /// What a router says of a node that holds some blocks.
    fn hint(&self) -> (NodeId, SocketAddr) {
        (self.name.clone(), self.bulk.local_addr())
    }

    fn fetcher(&self, holders: Vec<PeerHolder>) -> (Arc<Fetcher>, Arc<ScriptedDirectory>) {
        self.fetcher_with_answers(vec![holders])
    }

    fn fetcher_with_answers(&self, answers: Vec<Vec<PeerHolder>>) -> (Arc<Fetcher>, Arc<ScriptedDirectory>) {
        let directory = Arc::new(ScriptedDirectory { answers, asked: AtomicUsize::new(0) });
        (self.fetcher_by(Arc::<ScriptedDirectory>::clone(&directory)), directory)
    }

    fn fetcher_by(&self, directory: Arc<dyn Directory>) -> Arc<Fetcher> {
        let timeouts = crate::fixtures::TIMEOUTS;
        let remote = Some(PeerAccess { bulk: Arc::new(self.bulk.clone()), directory, gather: Arc::default() });
        let mut fetcher = Fetcher::new(None, None, remote, timeouts, self.metrics.clone(), TaskTracker::new());
        // Peers run on the test's own thread, which may be slow.
        Arc::get_mut(&mut fetcher).unwrap().silence_max = Duration::from_secs(1);
        fetcher
    }

    async fn load(
        &self,
        fetcher: &Arc<Fetcher>,
        blocks: &[BlockHash],
        patience: Duration,
    ) -> Vec<(PinnedBlock, Source)> {
        let here = self.lease.pin_leading(blocks);
        let mut run: Vec<_> = here.into_iter().map(|block| (block, Source::Host)).collect();
        let limits = Limits::by(Instant::now() + patience);
        fetcher.extend(&self.lease, Owner::NOBODY, blocks, &mut run, limits).await;
        run
    }
}

/// Records that `side` sent a megabyte from memory in `took_ms`. Peers without measurements are therefore asked before
/// it.
fn was_seen(fetcher: &Fetcher, side: &Side, took_ms: u64) {
    let seen = Measurement { start: Duration::ZERO, took: Duration::from_millis(took_ms), bytes: 1_000_000 };
    fetcher.remote.as_ref().unwrap().peers.measured(&side.holds(1), seen, Instant::now());
}

/// Checks that a run consists of these blocks, with all of their bytes.
fn check(run: Vec<(PinnedBlock, Source)>, blocks: &[BlockHash]) {
    assert_eq!(run.len(), blocks.len());
    for ((pinned, _), block) in run.into_iter().zip(blocks) {
        assert_eq!(pinned.into_bytes().unwrap().as_ref(), bytes_of(block));
    }
}

/// Serves every block, after changing its bytes but not its checksum.
struct Liar(fn(&BlockHash, &mut Vec<u8>));

impl BlockSource for Liar {
    fn read(&self, _peer: &Peer, block: &BlockHash, _block_bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        let mut bytes = bytes_of(block);
        let checksum = Checksum::of(&bytes);
        self.0(block, &mut bytes);
        Ok(BlockBytes { bytes: Bytes::from(bytes), checksum })
    }
}

#[tokio::test]
async fn missing_blocks_are_fetched_from_a_peer() {
    let world = World::new();
    let blocks = prefix(40);
    let here = world.side("here", &blocks[..3]).await;
    let there = world.side("there", &blocks[..30]).await;
    let (fetcher, _) = here.fetcher(vec![there.holds(27)]);
    let run = here.load(&fetcher, &blocks, LONG).await;
    let sources: Vec<_> = run.iter().map(|(_, source)| *source).collect();
    assert_eq!((&sources[..3], &sources[3..]), (&[Source::Host; 3][..], &[Source::Peer; 27][..]));
    check(run, &blocks[..30]);
    assert_eq!(here.metrics.fetched_bytes.get(), 27 * BLOCK_BYTES);
    assert_eq!(there.metrics.served_blocks.get(), 27);
    let held = here.lease.tier().held();
    assert_eq!((held.complete, held.pinned, held.reserved), (30, 0, 0));
}

#[tokio::test]
async fn the_directory_is_asked_only_for_blocks_that_hinted_peers_lack() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let stale = world.side("stale", &blocks[..6]).await;
    let (fetcher, directory) = here.fetcher(vec![there.holds(10)]);
    let mut run = Vec::new();
    for (count, asked) in [(4, 0), (10, 1)] {
        let limits = Limits::by(Instant::now() + LONG);
        let hinted = vec![stale.hint()];
        fetcher.extend_hinted(&here.lease, Owner::NOBODY, (&[], &blocks[..count]), &mut run, limits, hinted).await;
        assert_eq!((run.len(), directory.asked.load(Ordering::Relaxed)), (count, asked));
    }
    check(run, &blocks);
    assert_eq!((stale.metrics.served_blocks.get(), there.metrics.served_blocks.get()), (6, 4));
}

#[tokio::test]
async fn the_speed_of_hinted_peers_is_not_recorded() {
    let world = World::new();
    let blocks = prefix(8);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let hinted = world.side("hinted", &blocks[..4]).await;
    let (fetcher, _) = here.fetcher(vec![there.holds(8)]);
    let mut run = Vec::new();
    let limits = Limits::by(Instant::now() + LONG);
    fetcher.extend_hinted(&here.lease, Owner::NOBODY, (&[], &blocks), &mut run, limits, vec![hinted.hint()]).await;
    check(run, &blocks);
    fetcher.tasks.close();
    fetcher.tasks.wait().await;
    let peers = &fetcher.remote.as_ref().unwrap().peers;
    let measured = [&hinted, &there].map(|side| peers.pace(&side.name, Tier::Host).counts(Instant::now()));
    assert_eq!(measured, [false, true], "the blocks of the first may have come from its disk");
}

#[tokio::test]
async fn concurrent_loads_fetch_each_block_once() {
    let world = World::new();
    let blocks = prefix(64);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let (fetcher, _) = here.fetcher(vec![there.holds(64)]);
    let loads = (1..=16).map(|number| here.load(&fetcher, &blocks[..number * 4], LONG));
    for (number, run) in (1..).zip(join_all(loads).await) {
        check(run, &blocks[..number * 4]);
    }
    assert_eq!(there.metrics.served_blocks.get(), 64, "every block was sent once");
}

#[tokio::test]
async fn a_long_prefix_is_fetched_in_full_flights() {
    let world = World::new();
    let blocks = prefix(3 * FLIGHT_BLOCKS_MAX as u32 + 64);
    let here = world.side_of("here", 48, &[]).await;
    let there = world.side_of("there", 48, &blocks).await;
    let (fetcher, directory) = here.fetcher(vec![there.holds(FLIGHT_BLOCKS_MAX)]);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    assert_eq!(directory.asked.load(Ordering::Relaxed), 7, "twice for each flight of 10 MB, once for the short one");
}

#[tokio::test]
async fn a_corrupt_block_is_refused_counted_and_fetched_from_another_peer() {
    let world = World::new();
    let blocks = prefix(10);
    let spoil: fn(&BlockHash, &mut Vec<u8>) = |block, bytes| bytes[20_000] ^= u8::from(*block == hash(4));
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let (_liar, holder) = world.peer("liar", Liar(spoil), 10);
    let (fetcher, _) = here.fetcher(vec![there.holds(10), holder.clone()]);
    was_seen(&fetcher, &there, 10);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    assert_eq!((here.metrics.fetch_failures.corrupt.get(), there.metrics.served_blocks.get()), (1, 1));

    let alone = world.side("alone", &[]).await;
    let (fetcher, _) = alone.fetcher(vec![holder]);
    check(alone.load(&fetcher, &blocks, LONG).await, &blocks[..4]);
    assert_eq!(alone.metrics.fetch_failures.corrupt.get(), 1);
    assert!(alone.lease.pin(&hash(4)).is_none(), "a corrupt block cannot be found");
    assert!(alone.lease.pin(&hash(5)).is_some(), "the blocks after it are kept");
}

#[tokio::test]
async fn blocks_that_a_peer_no_longer_holds_are_fetched_from_the_next() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let stale = world.side("stale", &blocks[..6]).await;
    let there = world.side("there", &blocks).await;
    let (fetcher, _) = here.fetcher(vec![there.holds(10), stale.holds(10)]);
    was_seen(&fetcher, &there, 10);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    assert_eq!((stale.metrics.served_blocks.get(), there.metrics.served_blocks.get()), (6, 4));
    assert_eq!(here.metrics.fetch_failures.gone.get(), 4);
}

#[tokio::test]
async fn a_dead_peer_costs_one_deadline_and_then_nothing() {
    let world = World::new();
    let blocks = prefix(4);
    let here = world.side("here", &blocks[..1]).await;
    let silence = UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = PeerHolder::new("dead".parse().unwrap(), silence.local_addr().unwrap(), 3);
    let (fetcher, directory) = here.fetcher(vec![dead]);
    // Paused time advances only to the end of a wait, so the time that passes is the time spent waiting.
    tokio::time::pause();
    let begun = Instant::now();
    check(here.load(&fetcher, &blocks, Duration::from_secs(1)).await, &blocks[..1]);
    assert_eq!(begun.elapsed().as_secs(), 1);
    fetcher.tasks.close();
    fetcher.tasks.wait().await;
    assert_eq!(here.metrics.fetch_failures.peer.get(), 1);
    let begun = Instant::now();
    check(here.load(&fetcher, &blocks, LONG).await, &blocks[..1]);
    assert_eq!(begun.elapsed(), Duration::ZERO, "the peer is not asked again");
    assert_eq!((here.metrics.fetch_failures.peer.get(), directory.asked.load(Ordering::Relaxed)), (1, 2));
    assert_eq!(here.lease.tier().held().reserved, 0, "its slots are free again");
}

#[tokio::test]
async fn a_directory_that_was_given_no_time_to_answer_is_asked_again() {
    let world = World::new();
    let blocks = prefix(2);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let fetcher = here.fetcher_by(Arc::new(Slow(there.holds(1))));
    let mut run = Vec::new();
    let computing = Some(Duration::from_millis(3));
    let limits = Limits { computing, ..Limits::by(Instant::now() + LONG) };
    fetcher.extend(&here.lease, Owner::NOBODY, &blocks[..1], &mut run, limits).await;
    assert!(run.is_empty(), "the time to compute the block is over by then");
    fetcher.tasks.close();
    fetcher.tasks.wait().await;
    check(here.load(&fetcher, &blocks[1..], LONG).await, &blocks[1..]);
}

#[tokio::test]
async fn nothing_is_fetched_from_a_peer_with_another_name() {
    let world = World::new();
    let blocks = prefix(4);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let impostor = PeerHolder { node: "somebody-else".parse().unwrap(), ..there.holds(4) };
    let (fetcher, _) = here.fetcher(vec![impostor]);
    check(here.load(&fetcher, &blocks, LONG).await, &[]);
    assert_eq!(there.metrics.served_blocks.get(), 0);
}

#[tokio::test]
async fn a_fetch_does_not_evict_pinned_blocks() {
    let world = World::new();
    let here = world.side("here", &[]).await;
    let slots = here.lease.region().geometry().slots;
    let blocks = prefix(slots + 10);
    store(&here.lease, &blocks[..slots as usize]);
    let there = world.side("there", &blocks[slots as usize..]).await;
    let (fetcher, _) = here.fetcher(vec![there.holds(10)]);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks[..slots as usize]);
    assert_eq!((here.metrics.fetch_failures.space.get(), there.metrics.served_blocks.get()), (1, 0));
}

#[tokio::test]
async fn blocks_that_arrived_by_the_deadline_are_served() {
    let world = World::new();
    let blocks = prefix(8);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks[..5]).await;
    let silence = UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = PeerHolder::new("dead".parse().unwrap(), silence.local_addr().unwrap(), 7);
    // The directory says that the first peer has all blocks; those that it lacks are asked of the second.
    let (fetcher, directory) = here.fetcher(vec![there.holds(8), dead]);
    check(here.load(&fetcher, &blocks, Duration::from_secs(2)).await, &blocks[..5]);
    fetcher.tasks.close();
    fetcher.tasks.wait().await;
    assert_eq!((here.metrics.fetch_failures.peer.get(), directory.asked.load(Ordering::Relaxed)), (1, 1));
}

#[tokio::test]
async fn a_load_begins_its_own_flight_when_a_shorter_one_times_out() {
    let world = World::new();
    let blocks = prefix(4);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let silence = UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = PeerHolder::new("dead".parse().unwrap(), silence.local_addr().unwrap(), 4);
    let (fetcher, _) = here.fetcher_with_answers(vec![vec![dead], vec![there.holds(4)]]);
    let hasty = here.load(&fetcher, &blocks, Duration::from_millis(100));
    let patient = here.load(&fetcher, &blocks, LONG);
    let (hasty, patient) = tokio::join!(hasty, patient);
    check(hasty, &[]);
    check(patient, &blocks);
}

/// Serves every block before `number`. At that one, it calls `then` and never answers.
struct StallsAt {
    number: u32,
    then: Box<dyn Fn() + Send + Sync>,
}

impl BlockSource for StallsAt {
    fn read(&self, _peer: &Peer, block: &BlockHash, _block_bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        if *block == hash(self.number) {
            return Err(BlockRefusal::Gone);
        }
        let bytes = bytes_of(block);
        Ok(BlockBytes { checksum: Checksum::of(&bytes), bytes: Bytes::from(bytes) })
    }

    fn load<'a>(&'a self, _: &'a Peer, _: &'a BlockHash, _: u64) -> weft_transport::Loading<'a> {
        (self.then)();
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn a_slow_peer_is_used_until_the_deadline_and_does_not_count_as_dead() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let (_slow, holder) = world.peer("slow", StallsAt { number: 3, then: Box::new(|| {}) }, 10);
    let failed = PeerHolder { node: "failed".parse().unwrap(), ..holder.clone() };
    let (fetcher, _) = here.fetcher(vec![holder.clone(), failed.clone()]);
    let peers = &fetcher.remote.as_ref().unwrap().peers;
    assert!(peers.record_timeout(&failed.node, LONG, LONG), "a peer that just failed is no replacement");
    // Once everything that the peer sends is here, paused time skips the rest of the wait.
    let skip_wait = async {
        while here.lease.pin(&blocks[2]).is_none() {
            tokio::task::yield_now().await;
        }
        tokio::time::pause();
    };
    let begun = Instant::now();
    let patience = Duration::from_secs(10);
    let (run, ()) = tokio::join!(here.load(&fetcher, &blocks, patience), skip_wait);
    assert_eq!(begun.elapsed().as_secs(), 10);
    check(run, &blocks[..3]);
    fetcher.tasks.close();
    fetcher.tasks.wait().await;
    tokio::time::resume();
    assert_eq!(peers.sources(vec![holder.clone()], &[0]).len(), 1, "it is slow, not dead: it is asked again");
    check(here.load(&fetcher, &blocks[3..], Duration::from_millis(50)).await, &[]);
    fetcher.tasks.wait().await;
    assert_eq!(peers.sources(vec![holder], &[0]).len(), 1, "it had no time to answer, and is not dead either");
    assert_eq!(here.lease.tier().held().reserved, 0, "the slots of what did not come are free");
}

#[tokio::test]
async fn the_blocks_of_a_peer_that_vanishes_are_fetched_from_the_next() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let bulk = world.bulk("vanishing");
    let vanishing = bulk.clone();
    let gone = Arc::new(tokio::sync::Notify::new());
    let then = Box::new({
        let gone = Arc::clone(&gone);
        move || gone.notify_one()
    });
    tokio::spawn(async move {
        gone.notified().await;
        vanishing.close().await;
    });
    bulk.serve(Routes::new().blocks(&[Role::Node], Arc::new(StallsAt { number: 4, then })));
    let holder = PeerHolder::new("vanishing".parse().unwrap(), bulk.local_addr(), 10);
    let (fetcher, _) = here.fetcher(vec![there.holds(10), holder]);
    was_seen(&fetcher, &there, 10);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    assert_eq!((there.metrics.served_blocks.get(), here.metrics.fetch_failures.peer.get()), (6, 1));
}

/// Serves every block, and clears the arena of the node that asks first.
struct ClearsRequester(Arc<Arena>);

impl BlockSource for ClearsRequester {
    fn read(&self, _peer: &Peer, block: &BlockHash, _block_bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        self.0.clear(|_| false);
        let bytes = bytes_of(block);
        Ok(BlockBytes { checksum: Checksum::of(&bytes), bytes: Bytes::from(bytes) })
    }
}

#[tokio::test]
async fn blocks_cleared_during_a_fetch_are_not_fetched_from_the_next_peer() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let (_first, holder) = world.peer("first", ClearsRequester(Arc::<Arena>::clone(&here.lease)), 10);
    let (fetcher, _) = here.fetcher(vec![there.holds(10), holder]);
    was_seen(&fetcher, &there, 10);
    here.load(&fetcher, &blocks, LONG).await;
    fetcher.tasks.close();
    fetcher.tasks.wait().await;
    assert_eq!((here.metrics.fetched_blocks.get(), there.metrics.served_blocks.get()), (10, 0));
}

#[tokio::test]
async fn popular_blocks_are_fetched_from_all_their_holders() {
    let world = World::new();
    let blocks = prefix(32);
    let here = world.side("here", &[]).await;
    let owner = world.side("owner", &blocks).await;
    let second = world.side("second", &[]).await;
    let (fetcher, _) = second.fetcher(vec![owner.holds(32)]);
    check(second.load(&fetcher, &blocks, LONG).await, &blocks);

    let (fetcher, _) = here.fetcher(vec![owner.holds(1), second.holds(1)]);
    for block in blocks.chunks(1) {
        check(here.load(&fetcher, block, LONG).await, block);
    }
    let served = [&owner, &second].map(|side| side.metrics.served_blocks.get());
    assert_eq!(served[0] - 32 + served[1], 32);
    assert!(served[0] > 32 && served[1] > 0, "both serve it: {served:?}");
}
