//! Tests of the choice of peers: several at once, none that is slower than computing, and others when one fails.

use std::collections::HashMap;
use std::net::SocketAddr;

use tokio::time::sleep;
use weft_transport::{BlockSink, FetchRequest, FetchSummary, Fetching, Target};

use super::*;

/// Computing a block of 20 kB takes a millisecond: 20 MB/s.
const COMPUTING: Option<Duration> = Some(Duration::from_millis(1));

impl Side {
    /// Runs a flight for an engine that says how fast it computes, with a long deadline.
    async fn load_or_compute(&self, fetcher: &Arc<Fetcher>, blocks: &[BlockHash]) -> Vec<(PinnedBlock, Source)> {
        let all: Vec<_> = (0..blocks.len()).collect();
        let (flight, wanted) = fetcher.flights.claim(Source::Peer, blocks, &all, FLIGHT_BLOCKS_MAX).unwrap();
        // Longer than computing takes, because only the decision is tested here.
        let owner = Owner::NOBODY;
        let deadline = Instant::now() + LONG;
        let landing = Landing { arena: &self.lease, flight: &Arc::new(flight), owner, deadline };
        fetcher
            .run_flight(fetcher.remote.as_ref().unwrap(), landing, blocks, wanted, COMPUTING, Clues::default())
            .await;
        self.lease.pin_leading(blocks).into_iter().map(|block| (block, Source::Peer)).collect()
    }
}

#[tokio::test]
async fn blocks_that_are_computed_faster_than_sent_are_not_fetched() {
    let world = World::new();
    let blocks = prefix(30);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let (fetcher, _) = here.fetcher(vec![there.holds(30)]);
    was_seen(&fetcher, &there, 100);
    check(here.load_or_compute(&fetcher, &blocks).await, &[]);
    let decisions = &here.metrics.decisions;
    assert_eq!((there.metrics.served_blocks.get(), decisions.fetch.get(), decisions.compute.get()), (0, 0, 30));

    let hasty = world.side("hasty", &[]).await;
    let (fetcher, _) = hasty.fetcher(vec![there.holds(30)]);
    was_seen(&fetcher, &there, 10);
    check(hasty.load_or_compute(&fetcher, &blocks).await, &blocks);
    assert_eq!((hasty.metrics.decisions.fetch.get(), hasty.metrics.decisions.compute.get()), (30, 0));
}

/// 10 MB/s, slower than computing.
const TOO_SLOW: Measurement = Measurement { start: Duration::ZERO, took: Duration::from_millis(100), bytes: 1_000_000 };

#[tokio::test]
async fn the_tier_of_a_peer_that_was_too_slow_for_a_while_is_probed() {
    let world = World::new();
    let blocks = prefix(45);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let (fetcher, _) = here.fetcher(vec![PeerHolder { in_memory: 40, ..there.holds(45) }]);
    let peers = &fetcher.remote.as_ref().unwrap().peers;
    peers.measured(&there.holds(40), TOO_SLOW, Instant::now() - Duration::from_secs(2));
    check(here.load_or_compute(&fetcher, &blocks).await, &[]);
    assert_eq!((there.metrics.served_blocks.get(), here.metrics.decisions.compute.get()), (32, 45));
    let came = |at: usize| here.lease.pin(&blocks[at]).is_some();
    assert_eq!([39, 40].map(came), [true, false], "the rest is on disk, which was never measured");
}

#[tokio::test]
async fn no_load_waits_for_a_probe() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let probed = Arc::new(tokio::sync::Notify::new());
    let then = Box::new({
        let probed = Arc::clone(&probed);
        move || probed.notify_one()
    });
    let (_stuck, holder) = world.peer("stuck", StallsAt { number: 0, then }, 10);
    let (fetcher, _) = here.fetcher(vec![holder.clone()]);
    let slow = Measurement { start: Duration::ZERO, took: LONG, bytes: 1 };
    let peers = &fetcher.remote.as_ref().unwrap().peers;
    peers.measured(&holder, slow, Instant::now() - Duration::from_secs(2));
    let begun = Instant::now();
    let mut run = Vec::new();
    let limits = Limits { computing: Some(LONG), ..Limits::by(begun + LONG) };
    fetcher.extend(&here.lease, Owner::NOBODY, &blocks, &mut run, limits).await;
    assert!(run.is_empty() && begun.elapsed() < LONG);
    probed.notified().await;
}

#[tokio::test]
async fn a_tier_that_was_too_slow_for_a_while_is_probed() {
    let here = World::new().side("here", &[]).await;
    let (fetcher, _) = here.fetcher(Vec::new());
    let left = |ago: Duration| {
        let pace = Mutex::new(Pace::default());
        let mut wanted = (0..100).collect();
        pace.lock().observe(TOO_SLOW, Instant::now() - ago);
        let mut limits = Limits { computing: COMPUTING, ..Limits::by(Instant::now()) };
        let computed = fetcher.leave_to_compute(&here.lease, &prefix(100), &mut wanted, &pace, &mut limits);
        (wanted.len(), computed.len())
    };
    assert_eq!((left(Duration::ZERO), left(Duration::from_secs(2))), ((0, 100), (32, 100)));
}

#[tokio::test]
async fn only_the_part_of_a_prefix_that_arrives_fast_is_fetched() {
    let world = World::new();
    let blocks = prefix(30);
    let here = world.side("here", &[]).await;
    let slow = world.side("slow", &blocks).await;
    let fast = world.side("fast", &blocks[..12]).await;
    let (fetcher, _) = here.fetcher(vec![slow.holds(30), fast.holds(12)]);
    was_seen(&fetcher, &slow, 100);
    was_seen(&fetcher, &fast, 10);
    check(here.load_or_compute(&fetcher, &blocks).await, &blocks[..12]);
    assert_eq!((here.metrics.decisions.fetch.get(), here.metrics.decisions.compute.get()), (12, 18));
}

#[tokio::test]
async fn a_peer_that_is_fast_from_memory_is_not_trusted_for_its_disk() {
    let world = World::new();
    let blocks = prefix(30);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let holder = PeerHolder { in_memory: 12, ..there.holds(30) };
    let (fetcher, _) = here.fetcher(vec![holder.clone()]);
    fetcher.remote.as_ref().unwrap().peers.measured(&holder, TOO_SLOW, Instant::now());
    was_seen(&fetcher, &there, 10);
    check(here.load_or_compute(&fetcher, &blocks).await, &blocks[..12]);
}

#[tokio::test]
async fn an_engine_waits_no_longer_than_it_would_compute() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let (_stuck, holder) = world.peer("stuck", StallsAt { number: 3, then: Box::new(|| {}) }, 10);
    let (fetcher, _) = here.fetcher(vec![holder]);
    let mut run = Vec::new();
    // Computing all ten takes ten seconds, and the load may lose a quarter of that.
    let limits =
        Limits { computing: Some(Duration::from_secs(1)), ..Limits::by(Instant::now() + Duration::from_secs(8)) };
    fetcher.extend(&here.lease, Owner::NOBODY, &blocks, &mut run, limits).await;
    assert!(Instant::now() < limits.deadline, "it did not wait for its deadline");
    check(run, &blocks[..3]);
}

#[tokio::test]
async fn several_peers_bring_a_long_prefix_together() {
    let world = World::new();
    let blocks = prefix(512);
    let sides = [world.side_of("here", 16, &[]).await, world.side_of("one", 16, &blocks).await];
    let [here, one] = sides;
    let other = world.side_of("other", 16, &blocks).await;
    let (fetcher, _) = here.fetcher(vec![one.holds(512), other.holds(512)]);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    let served = [&one, &other].map(|side| side.metrics.served_blocks.get());
    assert!(served[0] > 0 && served[1] > 0 && served[0] + served[1] == 512, "{served:?}");
}

#[tokio::test]
async fn a_silent_peer_is_replaced_long_before_the_deadline() {
    let world = World::new();
    let blocks = prefix(10);
    let here = world.side("here", &[]).await;
    let there = world.side("there", &blocks).await;
    let (_stuck, holder) = world.peer("stuck", StallsAt { number: 3, then: Box::new(|| {}) }, 10);
    let (fetcher, _) = here.fetcher(vec![there.holds(10), holder]);
    was_seen(&fetcher, &there, 10);
    check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    assert_eq!((there.metrics.served_blocks.get(), here.metrics.fetch_failures.peer.get()), (7, 1));

    let second = world.side("second", &[]).await;
    let silence = UdpSocket::bind("127.0.0.1:0").unwrap();
    let dead = PeerHolder::new("dead".parse().unwrap(), silence.local_addr().unwrap(), 10);
    let (fetcher, _) = second.fetcher(vec![there.holds(10), dead]);
    was_seen(&fetcher, &there, 10);
    check(second.load(&fetcher, &blocks, LONG).await, &blocks);
}

/// A directory that always knows what each node has at the moment.
#[derive(Debug)]
struct AllKnowing {
    blocks: Vec<BlockHash>,
    nodes: Vec<(PeerHolder, Arc<Arena>)>,
    asked_by: NodeId,
}

impl Directory for AllKnowing {
    fn holders<'a>(
        &'a self,
        prefix: &'a [IndexKey],
        _deadline: Duration,
    ) -> BoxFuture<'a, Result<Vec<PeerHolder>, MetadataError>> {
        let first = self.blocks.iter().position(|block| block.index_key() == prefix[0]).unwrap();
        let asked = &self.blocks[first..first + prefix.len()];
        let has = |(holder, arena): &(PeerHolder, Arc<Arena>)| {
            let tier = arena.tier();
            let blocks = asked.iter().take_while(|block| tier.contains(block)).count();
            PeerHolder::new(holder.node.clone(), holder.bulk, blocks)
        };
        let mut holders: Vec<_> = self.nodes.iter().map(has).collect();
        holders.retain(|holder| holder.blocks > 0 && holder.node != self.asked_by);
        Box::pin(async move { Ok(holders) })
    }
}

#[tokio::test]
async fn a_prefix_spread_over_several_peers_is_fetched_in_one_load() {
    let world = World::new();
    let blocks = prefix(12);
    let here = world.side("here", &[]).await;
    // Nobody has the last two.
    let parts = [("one", 0..4), ("two", 4..7), ("three", 7..10)];
    let sides = join_all(parts.map(|(name, part)| world.side(name, &blocks[part]))).await;
    let nodes = sides.iter().map(|side| (side.holds(0), Arc::<Arena>::clone(&side.lease))).collect();
    let directory = AllKnowing { blocks: blocks.clone(), nodes, asked_by: here.name.clone() };
    let fetcher = here.fetcher_by(Arc::new(directory));
    check(here.load(&fetcher, &blocks, LONG).await, &blocks[..10]);
    let served: Vec<_> = sides.iter().map(|side| side.metrics.served_blocks.get()).collect();
    assert_eq!(served, [4, 3, 3]);
}

/// Simulated links. Each node sends one block per millisecond, in turn to all that ask. The value is the number of
/// blocks sent.
#[derive(Debug)]
struct Links(HashMap<SocketAddr, Arc<tokio::sync::Mutex<usize>>>);

impl Carrier for Links {
    fn streams(&self) -> usize {
        1
    }

    fn fetch(&self, to: Target, request: FetchRequest, mut sink: Box<dyn BlockSink>, _deadline: Duration) -> Fetching {
        let link = Arc::clone(&self.0[&to.addr]);
        Box::pin(async move {
            for (index, block) in request.blocks.iter().enumerate() {
                let mut sent = link.lock().await;
                sleep(Duration::from_millis(1)).await;
                *sent += 1;
                let bytes = bytes_of(block);
                sink.chunk(index, 0, &bytes);
                sink.complete(index, Checksum::of(&bytes));
            }
            Ok(FetchSummary::default())
        })
    }
}

/// If every node fetched the prefix in order, its owner would send eight copies. With shares from anywhere, it sends
/// two or three.
#[tokio::test]
async fn nodes_that_want_the_same_prefix_fetch_it_from_each_other() {
    let world = World::new();
    let blocks = prefix(32);
    let owner = world.side("owner", &blocks).await;
    let sides = join_all(["a", "b", "c", "d", "e", "f", "g", "h"].map(|name| world.side(name, &[]))).await;
    let nodes: Vec<_> =
        sides.iter().chain([&owner]).map(|side| (side.holds(0), Arc::<Arena>::clone(&side.lease))).collect();
    let links = Arc::new(Links(nodes.iter().map(|(node, _)| (node.bulk, Arc::default())).collect()));
    // With paused time only the links take time, however fast the machine is.
    tokio::time::pause();
    let loads = sides.iter().map(|side| {
        let directory = AllKnowing { blocks: blocks.clone(), nodes: nodes.clone(), asked_by: side.name.clone() };
        let mut fetcher = side.fetcher_by(Arc::new(directory));
        let changed = Arc::get_mut(&mut fetcher).unwrap();
        changed.share_bytes = [2 * BLOCK_BYTES, 8 * BLOCK_BYTES];
        changed.remote.as_mut().unwrap().bulk = Arc::<Links>::clone(&links);
        let blocks = &blocks;
        async move { assert_eq!(side.load(&fetcher, blocks, LONG).await.len(), blocks.len()) }
    });
    join_all(loads).await;
    let sent = *links.0[&owner.bulk.local_addr()].lock().await;
    assert!(sent < 4 * blocks.len(), "the owner sent {sent} blocks");
}

#[tokio::test]
async fn a_gap_is_read_from_a_slow_tier_for_the_sake_of_what_follows() {
    let blocks = prefix(20);
    let here = World::new().side("here", &blocks[2..]).await;
    let (fetcher, _) = here.fetcher(Vec::new());
    let pace = Mutex::new(Pace::default());
    pace.lock().observe(Measurement { start: Duration::ZERO, took: 2 * LONG, bytes: BLOCK_BYTES }, Instant::now());
    let mut limits = Limits { computing: Some(LONG), ..Limits::by(Instant::now()) };
    let computed =
        [2, 20].map(|end| fetcher.leave_to_compute(&here.lease, &blocks[..end], &mut vec![0, 1], &pace, &mut limits));
    assert_eq!(computed, [vec![0, 1], vec![]]);
}
