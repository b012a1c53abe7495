//! What engines find by verification reaches all nodes, also those that were down.

use std::sync::Arc;

use weft_attach::{Standing, Verdicts};
use weft_node::Node;
use weft_node_client::{IdentityReport, NodeClient, Numbers};
use weft_service::telemetry::Telemetry;

use crate::disk::{settle, with_disk};
use crate::fleet::Fleet;
use crate::metadata::host;
use crate::world::{DEADLINE, Host, eventually, hash, identity, metric, prefix, store};

struct Engine {
    client: NodeClient,
    report: Arc<IdentityReport>,
}

impl Engine {
    async fn attach(host: &Host, name: &str) -> Self {
        let (client, report) = host.identified(name, None, identity("same")).await;
        Self { client, report }
    }

    async fn finds_wrong(&self, number: u32) {
        eventually(async || (self.client.load(&[hash(number)], DEADLINE).await.len() == 1).then_some(())).await;
        self.report.report_check(hash(number), Some("differs"));
    }

    #[track_caller]
    fn is_told(&self, expected: impl Fn(&Verdicts) -> bool) -> impl Future<Output = Arc<Verdicts>> {
        eventually(async move || Some(self.report.verdicts().0).filter(|verdicts| expected(verdicts)))
    }

    async fn has(&self, number: u32) -> bool {
        !self.client.load(&[hash(number)], DEADLINE).await.is_empty()
    }
}

/// Three nodes with an engine each, of which the first has stored two runs of blocks.
async fn three(fleet: &Fleet) -> ([Node; 3], [Engine; 3]) {
    let nodes = [fleet.node(0).await, fleet.node(1).await, fleet.node(2).await];
    eventually(async || (fleet.group.roster().nodes.len() == 3).then_some(())).await;
    let engines = [
        Engine::attach(fleet.host(0), "writer").await,
        Engine::attach(fleet.host(1), "a").await,
        Engine::attach(fleet.host(2), "b").await,
    ];
    for run in [0..4, 10..14] {
        assert_eq!(store(&engines[0].client, &prefix(run.clone())).await.stored, 4);
        fleet.believes(&host("n0"), &prefix(run), |_| true).await;
    }
    (nodes, engines)
}

#[tokio::test]
async fn two_engines_condemn_a_block_and_stop_its_writer() {
    let fleet = Fleet::new();
    let (_nodes, [writer, a, b]) = three(&fleet).await;
    a.finds_wrong(0).await;
    let told = b.is_told(|verdicts| verdicts.doubted.contains(&hash(10).name())).await;
    assert_eq!((&told.wrong[..], &told.disputed[..]), (&[][..], &[hash(0).name()][..]));

    b.finds_wrong(0).await;
    let told = writer.is_told(|verdicts| verdicts.wrong == [hash(0).name()]).await;
    assert_eq!(told.standing, Standing::LoadsOnly("a and b have found KV wrong that it has computed".into()));
    for node in ["n0", "n1", "n2"] {
        fleet.believes(&host(node), &[hash(0)], |_| false).await;
    }
    assert!(!writer.has(0).await);
    assert_eq!([&a, &b].map(|engine| engine.report.verdicts().0.standing.clone()), [const { Standing::Trusted }; 2]);
}

#[tokio::test]
async fn a_faulty_verifier_is_set_apart_and_removes_nothing() {
    let fleet = Fleet::new();
    let (_nodes, [writer, faulty, b]) = three(&fleet).await;
    for number in [0, 1, 10] {
        faulty.finds_wrong(number).await;
    }
    b.is_told(|verdicts| verdicts.disputed.len() == 3).await;
    b.report.report_check(hash(0), None);
    faulty.is_told(|verdicts| matches!(verdicts.standing, Standing::Apart(_))).await;
    for engine in [&writer, &b] {
        engine.is_told(|verdicts| *verdicts == Verdicts::default()).await;
        assert_eq!(engine.client.load(&prefix(0..4), DEADLINE).await.len(), 4);
    }
}

#[tokio::test]
async fn a_right_copy_does_not_vouch_for_the_one_that_a_suspect_has_stored() {
    let fleet = Fleet::new();
    let (_nodes, [writer, a, b]) = three(&fleet).await;
    assert_eq!(b.client.store(&[hash(10)], |_, slot| slot.fill(1)).await.stored, 1);
    store(&writer.client, &[hash(20)]).await;
    a.finds_wrong(0).await;
    for engine in [&a, &b] {
        engine.is_told(|verdicts| verdicts.doubted.contains(&hash(20).name())).await;
    }
    // Its node records matches in their order, and the second one counts.
    for number in [10, 20] {
        eventually(async || b.has(number).await.then_some(())).await;
        b.report.report_check(hash(number), None);
    }
    let told = a.is_told(|verdicts| !verdicts.doubted.contains(&hash(20).name())).await;
    assert!(told.doubted.contains(&hash(10).name()));
}

#[tokio::test]
async fn a_pod_that_replaces_another_is_no_second_witness_even_after_a_restart_of_the_daemon() {
    let fleet = Fleet::new();
    let ([_first, second, _third], [writer, faulty, b]) = three(&fleet).await;
    let neighbour = Engine::attach(fleet.host(1), "neighbour").await;
    faulty.finds_wrong(0).await;
    b.is_told(|verdicts| verdicts.disputed.len() == 1).await;
    faulty.client.detach().await;
    second.drain(DEADLINE).await;
    let _second = fleet.node(1).await;

    let successor = Engine::attach(fleet.host(1), "successor").await;
    successor.finds_wrong(0).await;
    // Its node records checks in their order, and this one counts.
    store(&b.client, &[hash(20)]).await;
    successor.finds_wrong(20).await;
    let told = writer.is_told(|verdicts| verdicts.disputed.contains(&hash(20).name())).await;
    assert_eq!((&told.wrong[..], &told.standing), (&[][..], &Standing::Trusted));

    neighbour.finds_wrong(0).await;
    writer.is_told(|verdicts| verdicts.wrong == [hash(0).name()]).await;
}

#[tokio::test]
async fn a_node_that_was_down_knows_what_is_wrong_before_it_serves() {
    let fleet = Fleet::new();
    let mut config = fleet.config(0);
    with_disk(fleet.path(0).join("disk"))(&mut config);
    let telemetry = Telemetry::for_tests();
    let first = Node::bind(config.clone(), &telemetry).await.unwrap();
    eventually(async || (metric(&telemetry, "weft_node_disk_phase", "open") == 1.0).then_some(())).await;
    let writer = Engine::attach(fleet.host(0), "writer").await;
    settle(&writer.client, &telemetry, &prefix(0..4)).await;
    writer.client.detach().await;
    first.drain(DEADLINE).await;

    let _others = [fleet.node(1).await, fleet.node(2).await];
    for (number, name) in [(1, "a"), (2, "b")] {
        let engine = Engine::attach(fleet.host(number), name).await;
        store(&engine.client, &prefix(0..4)).await;
        engine.finds_wrong(0).await;
        engine.is_told(|verdicts| !verdicts.wrong.is_empty()).await;
    }
    Engine::attach(fleet.host(1), "c").await.is_told(|verdicts| !verdicts.wrong.is_empty()).await;

    let _first = Node::bind(config, &Telemetry::for_tests()).await.unwrap();
    let late = Engine::attach(fleet.host(0), "late").await;
    assert_eq!(late.report.verdicts().0.wrong, [hash(0).name()]);
}

#[tokio::test]
async fn a_node_alone_remembers_what_is_wrong() {
    let host = Host::new();
    let node = host.node().await;
    for engine in [Engine::attach(&host, "a").await, Engine::attach(&host, "b").await] {
        store(&engine.client, &prefix(0..1)).await;
        engine.finds_wrong(0).await;
        engine.is_told(|verdicts| !verdicts.wrong.is_empty()).await;
    }
    let is_saved = |bytes: Vec<u8>| bytes.windows(32).filter(|found| found == hash(0).as_bytes()).count() == 3;
    eventually(async || std::fs::read(host.path().join("state/notices")).is_ok_and(is_saved).then_some(())).await;
    node.drain(DEADLINE).await;
    let _node = host.node().await;
    assert_eq!(Engine::attach(&host, "c").await.report.verdicts().0.wrong, [hash(0).name()]);
}

#[tokio::test]
async fn a_store_ends_at_the_first_block_with_nan() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let _node = Node::bind(host.config(|_| {}), &telemetry).await.unwrap();
    let engine = Engine::attach(&host, "e").await;
    let numbers = Numbers(vec![vec![(0..3000, "float32".parse().unwrap())]; 4]);
    let fill = |position: usize, slot: &mut [u8]| {
        slot.fill(1);
        slot[2996..3000].copy_from_slice(&if position == 2 { f32::NAN } else { 1.0 }.to_le_bytes());
    };
    assert_eq!(engine.client.clone().with_numbers(Arc::new(numbers)).store(&prefix(0..4), fill).await.stored, 2);
    assert_eq!([engine.has(1).await, engine.has(2).await, engine.has(3).await], [true, false, false]);
    eventually(async || (metric(&telemetry, "weft_node_non_finite_blocks_total", "") == 1.0).then_some(())).await;
}

#[test]
fn detours_are_those_of_the_connectors() {
    // The same vector is in tests/models/test_checksum.py.
    assert_eq!(weft_types::BlockHash::from_bytes([7; 32]).detour().name().swap_bytes(), 0x675e_95df_c862_ff5a);
}
