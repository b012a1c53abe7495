//! Blocks that engines without an identity have stored go to one identity at most, wherever they are.

use std::path::Path;

use weft_node::{AdmissionRule, Config, DiskConfig, Node, ObjectConfig};
use weft_node_client::Identity;
use weft_service::telemetry::Telemetry;
use weft_transport::{Fabric, Metrics, Profile, Routes};
use weft_types::{ByteSize, Incarnation, NodeSpec};

use crate::fleet::Fleet;
use crate::world::{DEADLINE, Host, contract, eventually, identity, metric, prefix, store};

/// Whether a new engine with this digest inherits.
async fn inherits(host: &Host, digest: &str) -> bool {
    let (engine, report) = host.identified(&format!("e{}", rand::random::<u32>()), None, identity(digest)).await;
    let answer = report.inherits().unwrap();
    engine.detach().await;
    answer
}

/// An engine without an identity stores blocks, and loads them, so that lower tiers admit them.
async fn use_without_identity(host: &Host) {
    let engine = host.engine("old").await;
    assert_eq!(store(&engine, &prefix(0..300)).await.stored, 300);
    assert_eq!(engine.load(&prefix(0..300), DEADLINE).await.len(), 300);
    engine.detach().await;
}

fn write_state(host: &Host, file: &str, content: &serde_json::Value) {
    std::fs::create_dir_all(host.path().join("state")).unwrap();
    std::fs::write(host.path().join("state").join(file), content.to_string()).unwrap();
}

/// Leaves what a node of an earlier release has in its state directory.
fn upgraded(host: &Host) {
    write_state(host, "contracts.json", &serde_json::json!([contract("model")]));
}

fn with_bucket(folder: &Path) -> impl FnOnce(&mut Config) {
    let url = format!("file://{}", folder.display());
    |config| {
        config.object =
            Some(ObjectConfig { admission: AdmissionRule::All, ..ObjectConfig::new(url, ByteSize::from_mib(128)) })
    }
}

async fn both_nodes(fleet: &Fleet) -> [Node; 2] {
    let nodes = [fleet.node(0).await, fleet.node(1).await];
    eventually(async || (fleet.group.roster().nodes.len() == 2).then_some(())).await;
    nodes
}

/// Lists a node that is the first by name, and answers nothing until it is told to serve.
fn earlier_node(fleet: &Fleet) -> Fabric {
    let pem = fleet.identity("node", "a").read().unwrap();
    let certificate = weft_transport::Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
    let metrics = Metrics::register(&prometheus::Registry::new());
    let fabric = Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &certificate, metrics).unwrap();
    fleet.group.list(NodeSpec {
        id: "a".parse().unwrap(),
        incarnation: Incarnation::new(1),
        fabric: fabric.local_addr(),
        bulk: fabric.local_addr(),
        capacity: [(weft_types::Tier::Host, ByteSize::from_mib(1))].into(),
        labels: [].into(),
    });
    fabric
}

#[tokio::test]
async fn nobody_inherits_in_a_new_deployment_whatever_attaches_later() {
    let host = Host::new();
    let _node = host.node().await;
    let config = crate::world::attach_config(&host.socket(), "worker");
    let worker = weft_node_client::NodeClient::join(config, 0).await.unwrap();
    assert_eq!(store(&worker, &prefix(900..901)).await.stored, 1);
    assert!(!inherits(&host, "a").await, "ranks need no identity");
    use_without_identity(&host).await;
    assert!(!inherits(&host, "a").await, "it would lose what it has stored");
}

#[tokio::test]
async fn the_first_identity_that_may_inherit_does_so_for_good() {
    let host = Host::new();
    upgraded(&host);
    let node = host.node().await;
    let (_dummy, report) = host.identified("dummy", None, Identity { may_inherit: false, ..identity("d") }).await;
    assert_eq!(report.inherits(), Some(false));
    assert!(!inherits(&host, Identity::PRIVATE).await);
    assert!(inherits(&host, "a").await);
    node.drain(DEADLINE).await;
    let _node = host.node().await;
    assert!(!inherits(&host, "b").await);
    assert!(inherits(&host, "a").await);
}

#[tokio::test]
async fn nobody_inherits_if_the_record_is_damaged() {
    let host = Host::new();
    upgraded(&host);
    write_state(&host, "heirs.json", &"damaged".into());
    let _node = host.node().await;
    assert!(!inherits(&host, "a").await);
}

#[tokio::test]
async fn blocks_on_a_disk_are_inherited_without_a_list_of_contracts() {
    let [before, after] = [Host::new(), Host::new()];
    let path = before.path().join("disk");
    let disk = Some(DiskConfig { admission: AdmissionRule::All, ..DiskConfig::new(path, ByteSize::from_mib(16)) });
    let telemetry = Telemetry::for_tests();
    let node = Node::bind(before.config(|config| config.disk = disk.clone()), &telemetry).await.unwrap();
    use_without_identity(&before).await;
    eventually(async || (metric(&telemetry, "weft_node_blocks", "disk") > 0.0).then_some(())).await;
    node.drain(DEADLINE).await;
    let _node = after.node_with(|config| config.disk = disk).await;
    assert!(inherits(&after, "a").await);
}

#[tokio::test]
async fn nodes_that_share_only_a_bucket_agree() {
    for is_new in [false, true] {
        let bucket = tempfile::tempdir().unwrap();
        let [writer, one, other] = [Host::new(), Host::new(), Host::new()];
        let telemetry = Telemetry::for_tests();
        let _writer = Node::bind(writer.config(with_bucket(bucket.path())), &telemetry).await.unwrap();
        if is_new {
            assert!(!inherits(&writer, "a").await);
        }
        use_without_identity(&writer).await;
        eventually(async || (metric(&telemetry, "weft_node_object_held_blocks", "") > 0.0).then_some(())).await;
        let _nodes =
            [one.node_with(with_bucket(bucket.path())).await, other.node_with(with_bucket(bucket.path())).await];
        let (a, b) = tokio::join!(inherits(&one, "a"), inherits(&other, "b"));
        assert_eq!(u8::from(a) + u8::from(b), u8::from(!is_new));
        assert_eq!((inherits(&other, "a").await, inherits(&one, "b").await), (a, b));
    }
}

#[tokio::test]
async fn the_heir_is_the_same_at_all_nodes_even_when_its_own_is_gone() {
    let fleet = Fleet::new();
    let [_first, second] = both_nodes(&fleet).await;
    use_without_identity(fleet.host(0)).await;
    assert!(inherits(fleet.host(1), "a").await);
    assert!(!inherits(fleet.host(1), "b").await);
    second.drain(DEADLINE).await;
    assert!(!inherits(fleet.host(0), "b").await);
    assert!(inherits(fleet.host(0), "a").await);
    fleet.group.silence().await;
    assert!(inherits(fleet.host(0), "a").await, "a known heir needs no metadata");
}

#[tokio::test]
async fn one_of_two_simultaneous_rivals_inherits_from_a_node_of_an_earlier_release() {
    for _ in 0..5 {
        let fleet = Fleet::new();
        let _nodes = both_nodes(&fleet).await;
        let earlier = earlier_node(&fleet);
        earlier.serve(Routes::new());
        let (a, b) = tokio::join!(inherits(fleet.host(0), "a"), inherits(fleet.host(1), "b"));
        assert_ne!(a, b);
        assert_eq!((inherits(fleet.host(1), "a").await, inherits(fleet.host(0), "b").await), (a, b));
    }
}

#[tokio::test]
async fn while_a_node_is_silent_no_rank_inherits_but_a_later_engine_does() {
    let fleet = Fleet::new();
    upgraded(fleet.host(0));
    let _node = fleet.node(0).await;
    let _silent = earlier_node(&fleet);
    let (_engine, report) = fleet.host(0).identified("e", None, identity("a")).await;
    assert_eq!(report.inherits(), Some(false));
    fleet.group.expire(&"a".parse().unwrap());
    let (_rank, report) = fleet.host(0).identified("e", Some(0), identity("a")).await;
    assert_eq!(report.inherits(), Some(false));
    assert!(inherits(fleet.host(0), "a").await);
}

#[tokio::test]
async fn heirs_of_nodes_that_never_met_both_lose() {
    let fleet = Fleet::new();
    upgraded(fleet.host(0));
    upgraded(fleet.host(1));
    let first = fleet.node(0).await;
    let (_engine, report) = fleet.host(0).identified("e", None, identity("a")).await;
    assert_eq!(report.inherits(), Some(true));
    first.drain(DEADLINE).await;
    let _second = fleet.node(1).await;
    assert!(inherits(fleet.host(1), "b").await);
    let _first = fleet.node(0).await;
    eventually(async || (report.inherits() == Some(false)).then_some(())).await;
    assert!(!inherits(fleet.host(1), "b").await);
}

/// The digest with which an engine hashes its blocks that release 48ee7d3d would have given the digest `former`.
async fn hashes_with(host: &Host, digest: &str, former: &str) -> String {
    let report = std::sync::Arc::<weft_node_client::IdentityReport>::default();
    report.identify_formerly(identity(digest), Some(former.to_owned()));
    let config = crate::world::attach_config(&host.socket(), &format!("e{}", rand::random::<u32>()));
    weft_node_client::NodeClient::attach_as(config, None, report.clone()).await.unwrap().detach().await;
    assert_eq!(report.inherits(), Some(false));
    report.inherited().unwrap_or_else(|| digest.to_owned())
}

#[tokio::test]
async fn equal_engines_inherit_one_former_digest_and_unequal_ones_never_the_same() {
    let fleet = Fleet::new();
    let [first, _second] = both_nodes(&fleet).await;
    for old in ["old", "respelt"] {
        let (engine, _) = fleet.host(0).identified(old, None, identity(old)).await;
        store(&engine, &prefix(0..4)).await;
        engine.detach().await;
    }
    assert_eq!(hashes_with(fleet.host(1), "h100", "old").await, "old");
    assert_eq!(hashes_with(fleet.host(0), "h100", "respelt").await, "old");
    assert_eq!(hashes_with(fleet.host(0), "b200", "old").await, "b200");
    assert_eq!(hashes_with(fleet.host(1), "new", "never-seen").await, "new");
    first.drain(DEADLINE).await;
    let _first = fleet.node(0).await;
    assert_eq!(hashes_with(fleet.host(0), "h100", "respelt").await, "old");
    assert_eq!(hashes_with(fleet.host(1), "b200", "old").await, "b200");
}
