//! Tests of fetches over several rails. `make network` has real links, and `make rdma` real verbs.

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use prometheus::Registry;
use weft_service::certs::Ca;
use weft_transport::{
    BlockSink, BlockSource, CallError, Carrier, Connecting, Credentials, FetchRequest, Fetching, Lanes, Metrics, Path,
    Profile, Rail, RailMetrics, Rails, Routes, Target,
};
use weft_types::{Checksum, Role};

use crate::blocks::{MemorySource, body, request};
use crate::lanes::Shared;
use crate::world::{SOON, count, identity, loopback};

const LEN: usize = 100_000;

fn host(ca: &Ca, name: &str, specs: &[&str], direct: Vec<Arc<dyn Rail>>) -> (Rails, Registry) {
    let registry = Registry::new();
    let credentials = Credentials::from(&identity(ca, Role::Node, name));
    let lanes =
        Lanes::bind(loopback(), NonZero::<usize>::MIN, Profile::Bulk, &credentials, &Metrics::register(&registry));
    let specs: Vec<_> = specs.iter().map(|spec| spec.parse().unwrap()).collect();
    let rails = Rails::bind(Arc::new(lanes.unwrap()), &specs, direct, SOON, &RailMetrics::register(&registry)).unwrap();
    rails.serve(&[Role::Node], &(Arc::new(MemorySource::of(4, LEN)) as Arc<dyn BlockSource>), &Routes::new);
    (rails, registry)
}

async fn fetch_all(from: &Rails, by: &Rails) {
    let to = Target { addr: from.main().local_addr(), role: Role::Node, name: None };
    let sink = Shared::default();
    assert_eq!(by.fetch(to, request(0..4, LEN), Box::new(sink.clone()), SOON).await.unwrap().blocks, 4);
    assert!((0..4).all(|number| sink.0.lock().complete[&(number as usize)] == body(number, LEN)));
}

fn blocks(registry: &Registry, rail: &str) -> u64 {
    count(registry, "weft_transport_rail_bytes_total", &[rail]) / LEN as u64
}

/// Delivers one block and a part of the next, and then breaks.
#[derive(Debug)]
struct Breaking;

impl Rail for Breaking {
    fn name(&self) -> String {
        "breaking".to_owned()
    }

    fn connect(self: Arc<Self>, to: Target) -> Connecting {
        Box::pin(async move { Ok(Path { far: self.name(), carrier: self, to }) })
    }
}

impl Carrier for Breaking {
    fn streams(&self) -> usize {
        1
    }

    fn fetch(&self, to: Target, _: FetchRequest, mut sink: Box<dyn BlockSink>, _: Duration) -> Fetching {
        sink.chunk(0, 0, &body(0, LEN));
        sink.complete(0, Checksum::of(&body(0, LEN)));
        sink.chunk(1, 0, &[9; 100]);
        Box::pin(async move { Err(CallError::Broken { addr: to.addr, reason: "cut".to_owned() }.into()) })
    }
}

#[tokio::test]
async fn a_fetch_goes_on_where_a_rail_broke() {
    let ca = Ca::create("test").unwrap();
    let (holder, _) = host(&ca, "n1", &[], Vec::new());
    let (reader, registry) = host(&ca, "n2", &[], vec![Arc::new(Breaking)]);
    fetch_all(&holder, &reader).await;
    assert_eq!([blocks(&registry, "breaking"), blocks(&registry, "bulk")], [1, 3]);
    assert_eq!(count(&registry, "weft_transport_rail_failures_total", &["breaking"]), 1);
}

#[tokio::test]
async fn a_peer_without_rails_is_fetched_from_at_its_announced_address() {
    let ca = Ca::create("test").unwrap();
    let (holder, _) = host(&ca, "n1", &[], Vec::new());
    let (reader, registry) = host(&ca, "n2", &["lo", "weft-none0"], Vec::new());
    fetch_all(&holder, &reader).await;
    assert_eq!([blocks(&registry, "127.0.0.1"), blocks(&registry, "bulk")], [0, 4]);
    let checked = reader.check(&Target { addr: holder.main().local_addr(), role: Role::Node, name: None }).await;
    assert_eq!(checked[0].far, Err("the peer has no rails".to_owned()));
    assert!(matches!(reader.problems(), [problem] if problem.contains("weft-none0 is none of this host's addresses")));
}
