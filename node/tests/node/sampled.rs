//! Nodes whose directory has room for only a sample of their blocks, with a real member.

use weft_index::Level;
use weft_metadata::Metadata;
use weft_metadata_client::MetadataClient;
use weft_node::{Config, Node};
use weft_node_client::{LoadSource, NodeClient};
use weft_service::telemetry::Telemetry;
use weft_transport::{Fabric, Identity, Metrics, Profile};
use weft_types::{BlockHash, HitRule, HolderKey, Tier};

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

impl Cluster {
    async fn start() -> Self {
        let fleet = Fleet::new();
        let member = fleet.real_group_with(|config| config.blocks_max = BLOCKS_MAX).await;
        let pem = fleet.identity("admin", "operator").read().unwrap();
        let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
        let metrics = Metrics::register(&prometheus::Registry::new());
        let fabric = Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap();
        let operator = MetadataClient::new(fabric, vec![member.addr()]);
        let config = |number| Config { metadata: vec![member.addr()].into(), ..fleet.config(number) };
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
