//! The two ways in which a read succeeds with every byte wrong, on the two ends of one cable of soft-RoCE. `make rdma` runs these
//! in a guest that has it.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail their test")]

use std::num::NonZero;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prometheus::Registry;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use weft_attach::{Geometry, Region, SlotIndex, SlotWriter};
use weft_rdma::{Rdma, RdmaConfig};
use weft_service::certs::Ca;
use weft_transport::{
    BlockBytes, BlockRefusal, BlockSink, BlockSource, Credentials, FetchRequest, Fetching, Identity, Lanes, Metrics,
    Path, Peer, Profile, RailMetrics, Rails, Target,
};
use weft_types::{BlockHash, Checksum, Role};

const LEN: usize = 64 << 10;
const REGION_BYTES: u64 = 2 << 20;
const SLOT: SlotIndex = SlotIndex(0);
/// The bytes of the block that is asked for, and of another that gets its slot.
const WANTED: u8 = 0x11;
const OTHER: u8 = 0xEE;
/// Delay of the reader's requests on the cable. Messages over TLS do not pass it.
const DELAY: Duration = Duration::from_millis(600);
const SOON: Duration = Duration::from_secs(20);

/// A host, of whose slots one is used.
struct Host {
    rails: Rails,
    rdma: Rdma,
    region: Arc<Region>,
}

impl Host {
    fn new(ca: &Ca, end: u8) -> Self {
        let issued = ca.issue("node", &format!("n{end}"), 1).unwrap();
        let credentials = Credentials::from(&Identity::from_pem(&issued.cert, &issued.key, ca.cert_pem()).unwrap());
        let registry = Registry::new();
        let addr = ([127, 0, 0, 2 + end], 0).into();
        let lanes =
            Lanes::bind(addr, NonZero::<usize>::MIN, Profile::Bulk, &credentials, &Metrics::register(&registry));
        let lanes = Arc::new(lanes.unwrap());
        let rdma = Rdma::open(
            &RdmaConfig { devices: vec![format!("rxe{end}")], ..RdmaConfig::default() },
            &lanes,
            REGION_BYTES,
        );
        let region = Region::create("weft-test", Geometry::fit(LEN as u64, REGION_BYTES).unwrap()).unwrap();
        assert!(rdma.maintain(&[(Arc::clone(&region), region.geometry().slots)]), "{:?}", rdma.problems());
        Self {
            rails: Rails::bind(lanes, &[], Vec::new(), SOON, &RailMetrics::register(&registry)).unwrap(),
            rdma,
            region,
        }
    }
}

/// The holder's slot, which has the wanted block at first.
struct Source {
    region: Arc<Region>,
    lent: Notify,
}

impl BlockSource for Source {
    fn read(&self, _: &Peer, _: &BlockHash, _: u64) -> Result<BlockBytes, BlockRefusal> {
        self.lent.notify_one();
        Ok(BlockBytes {
            bytes: Bytes::from_owner(self.region.read(SLOT).unwrap()),
            checksum: Checksum::of(&vec![WANTED; LEN]),
        })
    }
}

/// The reader's slot.
struct Sink {
    slot: SlotWriter,
    /// The bytes, once the block counts as complete.
    complete: Arc<Mutex<Option<Vec<u8>>>>,
    _dropped: oneshot::Sender<()>,
}

impl BlockSink for Sink {
    fn chunk(&mut self, _: usize, _: u64, _: &[u8]) {
        panic!("bytes come only by RDMA");
    }

    fn complete(&mut self, _: usize, _: Checksum) {
        *self.complete.lock() = Some(self.slot.to_vec());
    }

    fn refused(&mut self, _: usize, _: BlockRefusal) {}

    fn memory(&mut self, _: usize) -> Option<&mut [u8]> {
        Some(&mut self.slot)
    }
}

/// A reader and a holder, on a cable that is slow until this is dropped.
struct Pair {
    reader: Host,
    source: Arc<Source>,
    path: Path,
    complete: Arc<Mutex<Option<Vec<u8>>>>,
    _holder: Host,
}

impl Pair {
    async fn new() -> Self {
        let ca = Ca::create("test").unwrap();
        let [reader, holder] = [0, 1].map(|end| Host::new(&ca, end));
        holder.region.write(SLOT).unwrap().fill(WANTED);
        let source = Arc::new(Source { region: Arc::clone(&holder.region), lent: Notify::new() });
        let served = Arc::clone(&source) as Arc<dyn BlockSource>;
        holder.rails.serve(&[Role::Node], &served, &|| holder.rdma.routes(&served));
        let to = Target { addr: holder.rails.main().local_addr(), role: Role::Node, name: None };
        let path = reader.rdma.rails().remove(0).connect(to).await.unwrap();
        tc(&format!("qdisc add dev veth0 root netem delay {}ms", DELAY.as_millis()));
        Self { reader, source, path, complete: Arc::default(), _holder: holder }
    }

    /// Begins a fetch, and returns when its read is on the cable. The receiver ends when the reader's slot is free.
    async fn begin(&self) -> (Fetching, oneshot::Receiver<()>) {
        let (dropped, is_free) = oneshot::channel();
        let sink = Sink {
            slot: self.reader.region.write(SLOT).unwrap(),
            complete: Arc::clone(&self.complete),
            _dropped: dropped,
        };
        let blocks = vec![BlockHash::from_bytes([1; BlockHash::LEN])];
        let request = FetchRequest { blocks, block_bytes: LEN as u64, silence_max: SOON };
        let fetching = self.path.carrier.fetch(self.path.to.clone(), request, Box::new(sink), SOON);
        self.source.lent.notified().await;
        sleep(DELAY / 3).await;
        (fetching, is_free)
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        tc("qdisc del dev veth0 root");
    }
}

fn tc(arguments: &str) {
    assert!(Command::new("tc").args(arguments.split(' ')).status().unwrap().success());
}

#[tokio::test]
#[ignore = "needs soft-RoCE: `make rdma`"]
async fn no_late_read_writes_into_the_slot_of_a_cancelled_fetch() {
    let pair = Pair::new().await;
    let (fetching, is_free) = pair.begin().await;
    drop(fetching);
    is_free.await.unwrap_err();
    pair.reader.region.write(SLOT).unwrap().fill(OTHER);
    sleep(DELAY * 4).await;
    assert_eq!(*pair.complete.lock(), None, "the fetch was cancelled in time");
    assert!(pair.reader.region.read(SLOT).unwrap().iter().all(|byte| *byte == OTHER), "the next block was overwritten");
}

#[tokio::test]
#[ignore = "needs soft-RoCE: `make rdma`"]
async fn a_block_is_not_evicted_while_it_is_read_but_afterwards() {
    let pair = Pair::new().await;
    let (fetching, _) = pair.begin().await;
    let evict = || pair.source.region.write(SLOT).map(|mut slot| slot.fill(OTHER)).is_ok();
    assert!(!evict(), "the block was not pinned");
    assert_eq!(fetching.await.unwrap().blocks, 1);
    assert!(*pair.complete.lock() == Some(vec![WANTED; LEN]));
    let unpinned = async {
        while !evict() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), unpinned).await.unwrap();
}

#[tokio::test]
#[ignore = "needs soft-RoCE: `make rdma`"]
async fn the_bytes_of_a_slot_that_has_another_block_by_now_do_not_count() {
    let pair = Pair::new().await;
    // As after a loan that ended before the read arrived.
    pair.source.region.write(SLOT).unwrap().fill(OTHER);
    let (fetching, _) = pair.begin().await;
    let fetched = fetching.await;
    assert!(pair.complete.lock().is_none(), "wrong bytes count as the block");
    assert!(fetched.unwrap_err().to_string().contains("another checksum"));
}
