//! Tests of several sockets for blocks, which serve at one port.

use std::collections::HashSet;
use std::net::UdpSocket;
use std::num::NonZero;
use std::sync::Arc;
use std::thread::ThreadId;

use parking_lot::Mutex;
use prometheus::Registry;
use tokio::sync::Barrier;
use weft_service::certs::Ca;
use weft_transport::{
    BindError, BlockBytes, BlockRefusal, BlockSink, BlockSource, Carrier, Credentials, Lanes, Loading, Metrics, Peer,
    Profile, Target,
};
use weft_types::{BlockHash, Checksum, Role};

use crate::blocks::{MemorySink, MemorySource, body, request, ways};
use crate::world::{SOON, count, identity, loopback};

const LANES: NonZero<usize> = NonZero::new(3).unwrap();
const LEN: usize = 100_000;

/// A sink that can be inspected after the fetch.
#[derive(Clone, Default)]
pub(crate) struct Shared(pub(crate) Arc<Mutex<MemorySink>>);

impl BlockSink for Shared {
    fn chunk(&mut self, index: usize, offset: u64, bytes: &[u8]) {
        self.0.lock().chunk(index, offset, bytes);
    }

    fn complete(&mut self, index: usize, checksum: Checksum) {
        self.0.lock().complete(index, checksum);
    }

    fn refused(&mut self, index: usize, refusal: BlockRefusal) {
        self.0.lock().refused(index, refusal);
    }
}

#[tokio::test]
async fn concurrent_fetches_use_separate_connections() {
    for (way, by_tcp) in ways().into_iter().zip([true, false]) {
        let ca = Ca::create("test").unwrap();
        let registry = Registry::new();
        let lanes = |name: &str, registry: &Registry| {
            let credentials = Credentials::from(&identity(&ca, Role::Node, name));
            Lanes::bind(loopback(), LANES, way, &credentials, &Metrics::register(registry)).unwrap()
        };
        let server = lanes("n1", &Registry::new());
        let client = lanes("n2", &registry);
        server.serve(&[Role::Node], &(Arc::new(MemorySource::of(24, LEN)) as Arc<dyn BlockSource>));
        let to = Target { addr: server.local_addr(), role: Role::Node, name: Some("n1".parse().unwrap()) };
        // Each fetch begins when it is created, before it is awaited.
        let fetches = (0..12_u32).map(|number| {
            let sink = Shared::default();
            let blocks = request([2 * number, 2 * number + 1], LEN);
            let fetching = client.fetch(to.clone(), blocks, Box::new(sink.clone()), SOON);
            async move {
                assert_eq!(fetching.await.unwrap().blocks, 2);
                let sink = sink.0.lock();
                assert!(sink.complete[&0] == body(2 * number, LEN) && sink.complete[&1] == body(2 * number + 1, LEN));
            }
        });
        for fetch in fetches.collect::<Vec<_>>() {
            fetch.await;
        }
        if by_tcp {
            // On a busy machine, TCP may take too long to connect, and some fetches use QUIC.
            assert!(count(&registry, "weft_transport_bytes_total", &["bulk_tcp", "in"]) > LEN as u64);
            assert!(count(&registry, "weft_transport_handshakes_total", &[]) >= 3);
        } else {
            assert_eq!(count(&registry, "weft_transport_dials_total", &["ok"]), 3);
        }
        server.close().await;
        client.close().await;
    }
}

/// Notes the threads on which blocks are read, and sends none before all fetches have begun.
struct Meeting {
    blocks: MemorySource,
    threads: Mutex<HashSet<ThreadId>>,
    all: Barrier,
}

impl BlockSource for Meeting {
    fn read(&self, _: &Peer, _: &BlockHash, _: u64) -> Result<BlockBytes, BlockRefusal> {
        Err(BlockRefusal::Gone)
    }

    fn load<'a>(&'a self, peer: &'a Peer, block: &'a BlockHash, block_bytes: u64) -> Loading<'a> {
        Box::pin(async move {
            self.all.wait().await;
            self.threads.lock().insert(std::thread::current().id());
            self.blocks.read(peer, block, block_bytes)
        })
    }
}

#[tokio::test]
async fn eight_fetches_are_served_by_eight_threads() {
    const EIGHT: NonZero<usize> = NonZero::new(8).unwrap();
    for way in ways() {
        let ca = Ca::create("test").unwrap();
        let [server, client] = ["n1", "n2"].map(|name| {
            let credentials = Credentials::from(&identity(&ca, Role::Node, name));
            Lanes::bind(loopback(), EIGHT, way, &credentials, &Metrics::register(&Registry::new())).unwrap()
        });
        let source =
            Arc::new(Meeting { blocks: MemorySource::of(8, LEN), threads: Mutex::default(), all: Barrier::new(8) });
        server.serve(&[Role::Node], &(Arc::clone(&source) as Arc<dyn BlockSource>));
        let to = Target { addr: server.local_addr(), role: Role::Node, name: None };
        let mut most = 0;
        // On a busy machine, some first fetches use QUIC while TCP connects, and the two are divided separately.
        for _ in 0..3 {
            let fetch = |number| client.fetch(to.clone(), request([number], LEN), Box::new(Shared::default()), SOON);
            for fetching in (0..8).map(fetch).collect::<Vec<_>>() {
                assert_eq!(fetching.await.unwrap().blocks, 1);
            }
            most = most.max(std::mem::take(&mut *source.threads.lock()).len());
        }
        assert_eq!(most, 8);
    }
}

#[tokio::test]
async fn a_port_in_use_by_others_is_not_shared() {
    let ca = Ca::create("test").unwrap();
    let bind = |addr| {
        let credentials = Credentials::from(&identity(&ca, Role::Node, "n1"));
        Lanes::bind(addr, LANES, Profile::Bulk, &credentials, &Metrics::register(&Registry::new()))
    };
    let lanes = bind(loopback()).unwrap();
    let stranger = UdpSocket::bind(loopback()).unwrap();
    for taken in [lanes.local_addr(), stranger.local_addr().unwrap()] {
        assert!(matches!(bind(taken), Err(BindError::Io { addr, .. }) if addr == taken));
    }
}
