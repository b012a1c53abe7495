//! Nodes whose directory has room for only a sample of their blocks, with a real member.

use std::time::Duration;

use weft_index::{Change, Level, Report, ReportForm};
use weft_metadata::Metadata;
use weft_metadata_client::MetadataClient;
use weft_node::{AdmissionRule, Config, DiskConfig, Node};
use weft_node_client::{LoadSource, NodeClient};
use weft_service::telemetry::Telemetry;
use weft_transport::{Fabric, Identity, Metrics, Profile};
use weft_types::{BlockHash, ByteSize, HitRule, HolderKey, Incarnation, NodeSpec, Tier};

use crate::fleet::Fleet;
use crate::world::{DEADLINE, attach_config, bytes_of, eventually, hash, metric, store};

/// With 100 blocks in memory, one in eight fits.
const BLOCKS_MAX: u64 = 20;

struct Cluster {
    fleet: Fleet,
    telemetry: Telemetry,
    operator: MetadataClient,
    _running: (Metadata, [Node; 2]),
}

/// So many blocks, of which every eighth is a landmark of level 3.
fn prompt(blocks: u16) -> Vec<BlockHash> {
    let block = |number: u16| {
        let mut bytes = *hash(number.into()).as_bytes();
        bytes[14..16].copy_from_slice(&number.to_le_bytes());
        BlockHash::from_bytes(bytes)
    };
    (1..=blocks).map(block).collect()
}

fn client(fleet: &Fleet, member: &Metadata, role: &str, name: &str) -> MetadataClient {
    let pem = fleet.identity(role, name).read().unwrap();
    let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
    let metrics = Metrics::register(&prometheus::Registry::new());
    let fabric = Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap();
    MetadataClient::new(fabric, vec![member.addr()])
}

/// Joins a node whose disk is sampled, and lists nothing.
async fn join_sampled(client: MetadataClient, name: &str) {
    let fabric = client.fabric().local_addr();
    let incarnation = Incarnation::new(1);
    let capacity = [Tier::Host, Tier::Disk].map(|tier| (tier, ByteSize::from_mib(16))).into();
    let spec = NodeSpec { id: name.parse().unwrap(), incarnation, fabric, bulk: fabric, capacity, labels: [].into() };
    let grant = client.join(&spec, DEADLINE).await.unwrap().grants.pop().unwrap();
    let changes = Level::from(5).markers().map(Change::Stored).collect();
    let form = ReportForm::default();
    let report = Report { holder: grant.holder, generation: grant.generation, incarnation, number: 1, form, changes };
    client.report(&[report], DEADLINE).await.unwrap();
}

impl Cluster {
    async fn start() -> Self {
        let fleet = Fleet::new();
        let member = fleet.real_group_with(|config| config.blocks_max = BLOCKS_MAX).await;
        let operator = client(&fleet, &member, "admin", "operator");
        let anti_entropy = Duration::from_secs(1);
        let config = |number| Config { metadata: vec![member.addr()].into(), anti_entropy, ..fleet.config(number) };
        let telemetry = Telemetry::for_tests();
        let writer = Node::bind(config(0), &telemetry).await.unwrap();
        let reader = Node::bind(config(1), &Telemetry::for_tests()).await.unwrap();
        Self { fleet, telemetry, operator, _running: (member, [writer, reader]) }
    }

    async fn engine(&self, number: usize, layout: &str) -> NodeClient {
        let mut config = attach_config(&self.fleet.host(number).socket(), &format!("e{number}"));
        config.contract.model_key.layout = layout.to_owned();
        NodeClient::attach(config).await.unwrap()
    }

    /// Waits until the first node lists these 100 blocks by their landmarks, and the directory has room.
    async fn lists_a_sample_of(&self, blocks: &[BlockHash]) {
        let memory = HolderKey::Node { node: "n0".parse().unwrap(), tier: Tier::Host };
        let estimate = async |keys: &[_]| {
            let found = self.operator.lookup(keys, DEADLINE).await.unwrap();
            found.into_iter().find(|(grant, _)| grant.key == memory).map(|(_, blocks)| blocks)
        };
        let keys: Vec<_> = blocks.iter().map(BlockHash::index_key).collect();
        let is_settled =
            async || estimate(&[Level::from(3).marker()]).await.is_some() && estimate(&keys).await == Some(96);
        eventually(async || is_settled().await.then_some(())).await;
        assert_eq!(metric(&self.telemetry, "weft_node_listing_stride", "host"), 8.0);
    }
}

#[tokio::test]
async fn a_peer_finds_all_of_a_prompt_of_which_the_directory_has_room_for_a_sample() {
    let cluster = Cluster::start().await;
    let writer = cluster.engine(0, "plain").await;
    let reader = cluster.engine(1, "plain").await;
    let blocks = prompt(120);
    store(&writer, &blocks[..100]).await;
    cluster.lists_a_sample_of(&blocks).await;

    assert_eq!(reader.load(&blocks[..97], DEADLINE).await.len(), 97, "beyond the last landmark");
    let loaded = reader.load(&blocks[..103], DEADLINE).await;
    assert_eq!(loaded.len(), 100, "by the landmark before the blocks that are missing");
    let last = loaded.iter().last().unwrap();
    assert_eq!((last.source(), last.bytes()), (LoadSource::Peer, &bytes_of(&blocks[99])[..]));
}

#[tokio::test]
async fn the_blocks_that_an_engine_has_lead_to_the_rest_and_are_not_fetched() {
    let cluster = Cluster::start().await;
    let writer = cluster.engine(0, "plain").await;
    let reader = cluster.engine(1, "plain").await;
    let blocks = prompt(120);
    store(&writer, &blocks[..100]).await;
    cluster.lists_a_sample_of(&blocks).await;

    let hit = reader.load_after(&blocks[..103], 97, DEADLINE).await;
    assert_eq!((hit.blocks.len(), hit.stored), (3, 0));
    assert_eq!(hit.blocks[0].bytes(), bytes_of(&blocks[97]));
}

#[tokio::test]
async fn tails_are_found_at_a_peer_that_does_not_list_them() {
    const LAYOUT: &str = "tails2x1";
    let cluster = Cluster::start().await;
    let writer = cluster.engine(0, LAYOUT).await;
    let reader = cluster.engine(1, LAYOUT).await;
    let blocks = prompt(120);
    let tails = HitRule::parse(LAYOUT).unwrap().slots(&blocks, 99..=99);
    assert!(tails.iter().all(|slot| !Level::from(3).lists(&slot.index_key())));
    store(&writer, &[&blocks[..100], &tails].concat()).await;
    cluster.lists_a_sample_of(&blocks).await;

    let hit = reader.load_usable(&blocks, DEADLINE).await;
    assert_eq!((hit.blocks.len(), hit.tails.len(), hit.matched), (99, 2, 100));
}

#[tokio::test]
async fn a_prompt_without_a_landmark_is_found_on_one_of_many_disks_even_after_a_restart() {
    let fleet = Fleet::new();
    let member = fleet
        .real_group_with(|config| {
            config.blocks_max = 2 * BLOCKS_MAX;
            config.node_lease = Duration::from_secs(600);
        })
        .await;
    let operator = client(&fleet, &member, "admin", "operator");
    for name in (0..9).map(|number| format!("other{number}")) {
        join_sampled(client(&fleet, &member, "node", &name), &name).await;
    }
    let config = |number| Config { metadata: vec![member.addr()].into(), ..fleet.config(number) };
    let disk = DiskConfig::new(fleet.path(0).join("disk"), ByteSize::from_mib(16));
    let disk = Some(DiskConfig { admission: AdmissionRule::All, ..disk });
    let mut with_disk = Config { disk, ..config(0) };
    with_disk.drain.within = Duration::ZERO;
    let telemetry = Telemetry::for_tests();
    let writer = Node::bind(with_disk.clone(), &telemetry).await.unwrap();
    let _reader = Node::bind(config(1), &Telemetry::for_tests()).await.unwrap();
    let all = prompt(200);
    let [asked, unasked] =
        [&all[100..150], &all[150..]].map(|some| some.iter().step_by(2).copied().collect::<Vec<_>>());
    let engine = fleet.engine(0, "e0").await;
    assert!(engine.load(&asked, DEADLINE).await.is_empty());
    for blocks in [&all[..100], &asked, &unasked] {
        store(&engine, blocks).await;
        assert_eq!(engine.load(blocks, DEADLINE).await.len(), blocks.len());
    }
    eventually(async || (metric(&telemetry, "weft_node_blocks", "disk") == 150.0).then_some(())).await;
    let is_on_disk = async |block: &BlockHash| {
        let found = operator.lookup(&[block.index_key()], DEADLINE).await.unwrap();
        found.iter().any(|(grant, _)| grant.key.tier() == Tier::Disk)
    };
    let lists_only_the_opening = async || (is_on_disk(&asked[0]).await && !is_on_disk(&unasked[0]).await).then_some(());
    eventually(lists_only_the_opening).await;

    drop(engine);
    writer.drain(DEADLINE).await;
    let _writer = Node::bind(with_disk, &Telemetry::for_tests()).await.unwrap();
    let reader = fleet.engine(1, "e1").await;
    eventually(async || (reader.load(&asked, DEADLINE).await.len() == asked.len()).then_some(())).await;
    assert!(reader.load(&unasked, DEADLINE).await.is_empty(), "without an opening, no node is asked");
}
