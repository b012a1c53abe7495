//! Tests of block fetches.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use weft_service::certs::Ca;
use weft_transport::{
    BlockBytes, BlockRefusal, BlockSink, BlockSource, CallError, FetchError, FetchRequest, FetchSummary, Loading,
    Profile, RefusalCode, Routes, Tuning,
};
use weft_types::{BlockHash, Checksum, Role};

use crate::world::{Peer, SOON, Witness, bind, identity, soon};

/// A source with blocks in memory.
#[derive(Default)]
pub(crate) struct MemorySource(HashMap<BlockHash, BlockBytes>);

pub(crate) fn hash(number: u32) -> BlockHash {
    let mut bytes = [0; BlockHash::LEN];
    bytes[..4].copy_from_slice(&number.to_le_bytes());
    BlockHash::from_bytes(bytes)
}

/// Bytes that depend on the block's number and on the offset.
pub(crate) fn body(number: u32, len: usize) -> Bytes {
    (0..len).map(|i| (i as u32).wrapping_mul(2_654_435_761).wrapping_add(number).to_le_bytes()[3]).collect()
}

impl MemorySource {
    pub(crate) fn of(blocks: u32, len: usize) -> Self {
        let mut source = Self::default();
        for number in 0..blocks {
            source.put(number, body(number, len));
        }
        source
    }

    pub(crate) fn put(&mut self, number: u32, bytes: Bytes) {
        let checksum = Checksum::of(&bytes);
        self.0.insert(hash(number), BlockBytes { bytes, checksum });
    }

    /// Adds a block whose checksum is that of others.
    pub(crate) fn put_damaged(&mut self, number: u32, bytes: Bytes) {
        let checksum = Checksum::from_u64(Checksum::of(&bytes).get() ^ 1);
        self.0.insert(hash(number), BlockBytes { bytes, checksum });
    }
}

impl BlockSource for MemorySource {
    fn read(&self, _peer: &weft_transport::Peer, block: &BlockHash, _bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        self.0.get(block).cloned().ok_or(BlockRefusal::Gone)
    }
}

/// A sink that stores the blocks of a fetch.
#[derive(Default)]
pub(crate) struct MemorySink {
    arriving: HashMap<usize, Vec<u8>>,
    pub(crate) complete: HashMap<usize, Vec<u8>>,
    pub(crate) refused: HashMap<usize, BlockRefusal>,
    /// Notified of each complete block.
    progress: Option<Arc<Notify>>,
}

impl MemorySink {
    /// A sink that notifies `progress` of each complete block.
    pub(crate) fn notifying(progress: &Arc<Notify>) -> Self {
        Self { progress: Some(Arc::clone(progress)), ..Self::default() }
    }
}

impl BlockSink for MemorySink {
    fn chunk(&mut self, index: usize, offset: u64, bytes: &[u8]) {
        let block = self.arriving.entry(index).or_default();
        if offset == 0 {
            // It may begin again on another rail.
            block.clear();
        }
        assert_eq!(block.len() as u64, offset, "chunks come in order");
        block.extend_from_slice(bytes);
    }

    fn complete(&mut self, index: usize, checksum: Checksum) {
        let bytes = self.arriving.remove(&index).unwrap();
        assert_eq!(Checksum::of(&bytes), checksum);
        self.complete.insert(index, bytes);
        if let Some(progress) = &self.progress {
            progress.notify_one();
        }
    }

    fn refused(&mut self, index: usize, refusal: BlockRefusal) {
        self.arriving.remove(&index);
        self.refused.insert(index, refusal);
    }
}

pub(crate) fn request(numbers: impl IntoIterator<Item = u32>, block_bytes: usize) -> FetchRequest {
    let blocks = numbers.into_iter().map(hash).collect();
    FetchRequest { blocks, block_bytes: block_bytes as u64, silence_max: Duration::MAX }
}

/// Settings of a client that fetches over TCP, and of one that fetches over QUIC.
pub(crate) fn ways() -> [Tuning; 2] {
    [Profile::Bulk.into(), Tuning::from(Profile::Bulk).without_tcp()]
}

fn pair(source: MemorySource, way: Tuning) -> (Peer, Peer) {
    pair_of(Routes::new().blocks(&[Role::Node], Arc::new(source)), way)
}

pub(crate) fn pair_of(routes: Routes, way: Tuning) -> (Peer, Peer) {
    let ca = Ca::create("test").unwrap();
    let server = bind(&identity(&ca, Role::Node, "n1"), Profile::Bulk);
    server.fabric.serve(routes);
    (server, bind(&identity(&ca, Role::Node, "n2"), way))
}

#[tokio::test]
async fn blocks_of_odd_sizes_arrive_as_they_were() {
    let lengths = [1, 31, 32, 8_951, 8_952, 65_537, 2_097_153];
    for (len, way) in lengths.into_iter().flat_map(|len| ways().map(|way| (len, way))) {
        let (server, client) = pair(MemorySource::of(5, len), way);
        let mut sink = MemorySink::default();
        let summary = client.fabric.fetch(&server.target(), request([4, 0, 9, 2], len), &mut sink, SOON).await.unwrap();
        assert_eq!(summary, FetchSummary { blocks: 3, bytes: 3 * len as u64 });
        let expected =
            HashMap::from([(0, body(4, len).to_vec()), (1, body(0, len).to_vec()), (3, body(2, len).to_vec())]);
        assert!(sink.complete == expected, "{len} bytes, {way:?}");
        assert_eq!(sink.refused, HashMap::from([(2, BlockRefusal::Gone)]));
    }
}

#[tokio::test]
async fn a_checksum_that_lies_is_caught_and_the_rest_still_comes() {
    for way in ways() {
        let mut source = MemorySource::of(3, 10_000);
        source.put_damaged(1, body(1, 10_000));
        let (server, client) = pair(source, way);
        let mut sink = MemorySink::default();
        let summary = client.fabric.fetch(&server.target(), request(0..3, 10_000), &mut sink, SOON).await.unwrap();
        assert_eq!(summary.blocks, 2);
        assert_eq!(sink.refused, HashMap::from([(1, BlockRefusal::Corrupt)]));
        assert_eq!(sink.complete[&2], body(2, 10_000));
    }
}

#[tokio::test]
async fn a_source_with_other_sizes_declines_and_goes_on() {
    for way in ways() {
        let mut source = MemorySource::of(2, 10_000);
        source.put(1, body(1, 9_999));
        let (server, client) = pair(source, way);
        let mut sink = MemorySink::default();
        let summary = client.fabric.fetch(&server.target(), request([1, 0], 10_000), &mut sink, SOON).await.unwrap();
        assert_eq!(summary.blocks, 1);
        assert_eq!(sink.refused, HashMap::from([(0, BlockRefusal::WrongLayout)]));
    }
}

#[tokio::test]
async fn fetches_at_the_same_time_share_a_connection_of_quic() {
    const LEN: usize = 300_000;
    let [_, quic] = ways();
    let (server, client) = pair(MemorySource::of(32, LEN), quic);
    let fetches: Vec<_> = (0..8)
        .map(|first| {
            let fabric = client.fabric.clone();
            let to = server.target();
            tokio::spawn(async move {
                let mut sink = MemorySink::default();
                fabric.fetch(&to, request(first * 4..first * 4 + 4, LEN), &mut sink, SOON).await.unwrap();
                sink.complete
            })
        })
        .collect();
    for (first, fetch) in (0..).zip(fetches) {
        let complete = fetch.await.unwrap();
        for index in 0..4 {
            assert!(complete[&(index as usize)] == body(first * 4 + index, LEN), "block {}", first * 4 + index);
        }
    }
    assert_eq!(client.count("weft_transport_dials_total", &[]), 1);
}

#[tokio::test]
async fn the_smaller_datagram_of_two_ends_is_used() {
    const LEN: usize = 1 << 20;
    let routes = Routes::new().blocks(&[Role::Node], Arc::new(MemorySource::of(4, LEN)));
    let (server, client) = pair_of(routes, Profile::Bulk.with_datagram_bytes(1452).without_tcp());
    let mut sink = MemorySink::default();
    let summary = client.fabric.fetch(&server.target(), request(0..4, LEN), &mut sink, SOON).await.unwrap();
    assert_eq!(summary.blocks, 4);
}

/// A source that has the first block, and never finishes reading any other.
struct Stuck(MemorySource, Arc<Notify>);

impl BlockSource for Stuck {
    fn read(&self, peer: &weft_transport::Peer, block: &BlockHash, bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        if *block == hash(0) { self.0.read(peer, block, bytes) } else { Err(BlockRefusal::Gone) }
    }

    fn load<'a>(&'a self, _: &'a weft_transport::Peer, _: &'a BlockHash, _: u64) -> Loading<'a> {
        self.1.notify_one();
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
async fn past_the_deadline_what_was_complete_stays() {
    for way in ways() {
        let reached = Arc::new(Notify::new());
        let source = Arc::new(Stuck(MemorySource::of(2, 50_000), Arc::clone(&reached)));
        let (server, client) = pair_of(Routes::new().blocks(&[Role::Node], source), way);
        // Long enough for the first block to arrive even on a busy machine.
        let mut sink = MemorySink::default();
        let deadline = Duration::from_secs(2);
        let outcome = client.fabric.fetch(&server.target(), request(0..2, 50_000), &mut sink, deadline).await;
        assert!(
            matches!(outcome, Err(FetchError::Call(CallError::Deadline { after, .. })) if after == deadline),
            "{outcome:?}"
        );
        assert_eq!(sink.complete[&0], body(0, 50_000));
        assert_eq!(sink.complete.len(), 1);
        soon(reached.notified()).await;

        // With `silence_max`, a client gives up on a silent peer before the deadline, to try another one.
        let mut sink = MemorySink::default();
        let silence_max = Duration::from_secs(2);
        let impatient = FetchRequest { silence_max, ..request(0..2, 50_000) };
        let outcome = client.fabric.fetch(&server.target(), impatient, &mut sink, SOON).await;
        assert!(
            matches!(outcome, Err(FetchError::Call(CallError::Deadline { after, .. })) if after == silence_max),
            "{outcome:?}"
        );
        assert_eq!(sink.complete.len(), 1);
    }
}

/// A source of zeros; the witness observes for how long a block stays pinned.
struct Pinned(Witness);

struct PinnedBytes<T> {
    bytes: Vec<u8>,
    _pin: T,
}

impl<T> AsRef<[u8]> for PinnedBytes<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl BlockSource for Pinned {
    fn read(&self, _: &weft_transport::Peer, _: &BlockHash, bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        let bytes = Bytes::from_owner(PinnedBytes { bytes: vec![0; bytes as usize], _pin: self.0.begin() });
        Ok(BlockBytes { checksum: Checksum::of(&bytes), bytes })
    }
}

/// Begins a fetch and reads nothing of the answer, while the connection stays alive. Returns once the server has
/// released the block.
async fn read_nothing(way: Tuning) {
    // More than the buffers between the two.
    const LEN: usize = 64 << 20;
    let witness = Witness::default();
    let (server, client) = pair_of(Routes::new().blocks(&[Role::Node], Arc::new(Pinned(witness.clone()))), way);
    let to = server.target();
    let mut sink = MemorySink::default();
    let mut fetching = pin!(client.fabric.fetch(&to, request([0], LEN), &mut sink, SOON));
    tokio::select! {
        outcome = &mut fetching => panic!("{outcome:?}"),
        () = witness.begun() => {}
    }
    // The fetch still exists, but nothing polls it.
    witness.dropped().await;
}

#[tokio::test]
async fn a_block_is_released_if_the_peer_does_not_read_it() {
    let [tcp, quic] = ways();
    tokio::join!(read_nothing(tcp), read_nothing(quic));
}

#[tokio::test]
async fn forbidden_and_invalid_fetches_are_refused() {
    for way in ways() {
        let routes = Routes::new().blocks(&[Role::Router], Arc::new(MemorySource::of(1, 10)));
        let (server, client) = pair_of(routes, way);
        let mut sink = MemorySink::default();
        let outcome = client.fabric.fetch(&server.target(), request([0], 10), &mut sink, SOON).await;
        let Err(FetchError::Call(CallError::Refused { refusal, .. })) = outcome else { panic!("{outcome:?}") };
        assert_eq!(refusal.code, RefusalCode::Forbidden);

        let outcome = client.fabric.fetch(&server.target(), request([], 10), &mut sink, SOON).await;
        assert!(matches!(outcome, Err(FetchError::Request(_))), "{outcome:?}");

        let (server, client) = pair_of(Routes::new(), way);
        let outcome = client.fabric.fetch(&server.target(), request([0], 10), &mut sink, SOON).await;
        let Err(FetchError::Call(CallError::Refused { refusal, .. })) = outcome else { panic!("{outcome:?}") };
        assert_eq!(refusal.code, RefusalCode::UnknownMethod);
    }
}

/// Has every other block in a slow tier, and counts the most reads that were under way there.
#[derive(Default)]
struct Tiered {
    blocks: MemorySource,
    reads: AtomicUsize,
    most_reads: AtomicUsize,
}

impl BlockSource for Tiered {
    fn read(&self, peer: &weft_transport::Peer, block: &BlockHash, bytes: u64) -> Result<BlockBytes, BlockRefusal> {
        if block.as_bytes()[0] % 2 == 1 { Err(BlockRefusal::Gone) } else { self.blocks.read(peer, block, bytes) }
    }

    fn load_ahead(&self, block: &BlockHash, _: u64) -> Option<Loading<'_>> {
        let found = self.blocks.0.get(block).filter(|_| block.as_bytes()[0] % 2 == 1)?;
        self.reads.fetch_add(1, Ordering::Relaxed);
        Some(Box::pin(async {
            self.most_reads.fetch_max(self.reads.fetch_sub(1, Ordering::Relaxed), Ordering::Relaxed);
            Ok(found.clone())
        }))
    }
}

#[tokio::test]
async fn a_slow_tier_reads_several_blocks_at_a_time_and_each_is_sent_in_its_turn() {
    for way in ways() {
        let source = Arc::new(Tiered { blocks: MemorySource::of(50, 1000), ..Tiered::default() });
        let (server, client) = pair_of(Routes::new().blocks(&[Role::Node], source.clone()), way);
        let mut sink = MemorySink::default();
        client.fabric.fetch(&server.target(), request(0..50, 1000), &mut sink, SOON).await.unwrap();
        assert!((0..50).all(|number| sink.complete[&(number as usize)] == body(number, 1000)));
        assert_eq!(source.most_reads.load(Ordering::Relaxed), 8);
    }
}
