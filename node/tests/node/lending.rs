//! The memory of hosts without engines adds to that of the others, and nothing that was cleared returns from there.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_node::{
    ClearForGood, ClearForGoodRequest, ClearRequest, Config, Holds, HoldsRequest, Lodge, LodgeRequest, Node, Presence,
};
use weft_node_client::{LoadSource, NodeClient};
use weft_service::telemetry::Telemetry;
use weft_transport::{CallError, Fabric, Identity, Metrics, Profile, Target};
use weft_types::rpc::Method;
use weft_types::{BlockHash, ByteSize, NodeSpec, Owner, Role};

use crate::fleet::Fleet;
use crate::metadata::host;
use crate::world::{BLOCK_BYTES, DEADLINE, attach_config, bytes_of, contract, eventually, metric, prefix, store};

const MEMORY: ByteSize = ByteSize::from_mib(2);

/// Sixteen fit into a node, whose slots are whole pages.
const CHAT_BLOCKS: u32 = (MEMORY.bytes() / BLOCK_BYTES.next_multiple_of(4096) / 16) as u32;

/// Three nodes, of which the first has an engine.
struct Pool {
    fleet: Fleet,
    nodes: Vec<Option<Node>>,
    telemetry: Vec<Telemetry>,
    engine: NodeClient,
}

fn chat(number: u32) -> Vec<BlockHash> {
    prefix(number * CHAT_BLOCKS..(number + 1) * CHAT_BLOCKS)
}

impl Pool {
    async fn start(change: impl Fn(usize, &mut Config)) -> Self {
        let fleet = Fleet::new();
        let telemetry: Vec<_> = (0..3).map(|_| Telemetry::for_tests()).collect();
        let mut nodes = Vec::new();
        for (number, telemetry) in telemetry.iter().enumerate() {
            let mut config = Config { host_memory: MEMORY, ..fleet.config(number) };
            change(number, &mut config);
            nodes.push(Some(Node::bind(config, telemetry).await.unwrap()));
        }
        eventually(async || (fleet.group.roster().nodes.len() == 3).then_some(())).await;
        let engine = fleet.engine(0, "e0").await;
        Self { fleet, nodes, telemetry, engine }
    }

    fn count(&self, node: usize, name: &str, label: &str) -> u32 {
        metric(&self.telemetry[node], name, label) as u32
    }

    fn spec(&self, node: usize) -> NodeSpec {
        self.fleet.group.roster().nodes[&format!("n{node}").parse().unwrap()].clone()
    }

    async fn call<M: Method>(
        &self,
        (role, name): (&str, &str),
        node: usize,
        request: &M::Request,
    ) -> Result<M::Response, CallError> {
        let pem = self.fleet.identity(role, name).read().unwrap();
        let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
        let metrics = Metrics::register(&prometheus::Registry::new());
        let caller = Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap();
        let spec = self.spec(node);
        let target = Target { addr: spec.fabric, role: Role::Node, name: Some(spec.id.name().clone()) };
        caller.call::<M>(&target, request, DEADLINE).await
    }

    async fn held(&self, node: usize, blocks: &[BlockHash]) -> Vec<bool> {
        let request = HoldsRequest { blocks: blocks.to_vec() };
        let found = self.call::<Holds>(("admin", "operator"), node, &request).await.unwrap();
        found.blocks.iter().map(Presence::is_held).collect()
    }

    async fn clear(&self, nodes: &[usize], blocks: Vec<BlockHash>) {
        let number = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()).unwrap();
        let request = ClearRequest { contracts: Vec::new(), blocks: Some(blocks), pins: None };
        let request = ClearForGoodRequest { number, nodes: Vec::new(), request };
        for node in nodes {
            self.call::<ClearForGood>(("admin", "operator"), *node, &request).await.unwrap();
        }
    }

    /// Stores chats no faster than the first node lodges its oldest ones.
    async fn fill(&self, chats: u32) {
        for number in 0..chats {
            store(&self.engine, &chat(number)).await;
            let due = number.saturating_sub(14) * CHAT_BLOCKS;
            eventually(async || (self.count(0, "weft_node_lodged_blocks_total", "taken") >= due).then_some(())).await;
        }
    }

    async fn becomes_whole(&self, number: u32) -> LoadSource {
        let blocks = chat(number);
        let whole = async || Some(self.engine.load(&blocks, DEADLINE).await).filter(|run| run.len() == blocks.len());
        let loaded = eventually(whole).await;
        assert!(loaded.iter().zip(&blocks).all(|(loaded, block)| loaded.bytes() == bytes_of(block)));
        loaded[0].source()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn evicted_chats_are_loaded_from_hosts_without_engines_also_after_one_has_left() {
    let mut pool = Pool::start(|_, _| {}).await;
    pool.fill(26).await;
    assert!([1, 2].iter().all(|node| pool.count(*node, "weft_node_guest_blocks", "") > 0));
    assert_eq!(pool.becomes_whole(0).await, LoadSource::Peer);
    pool.nodes[1].take().unwrap().drain(DEADLINE).await;
    for number in 1..4 {
        assert_eq!(pool.becomes_whole(number).await, LoadSource::Peer);
    }
    assert_eq!(pool.count(2, "weft_node_lodged_blocks_total", "taken"), 0, "no block circles");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lender_gives_all_its_memory_to_an_engine_of_its_own_whatever_the_model() {
    let pool = Pool::start(|_, _| {}).await;
    pool.fill(48).await;
    let mut other = attach_config(&pool.fleet.host(2).socket(), "other");
    other.contract = contract("other");
    let engines = [pool.fleet.engine(1, "same").await, NodeClient::attach(other).await.unwrap()];
    for (engine, first) in engines.iter().zip([1000, 2000]) {
        let own: Vec<_> = (first..first + 13).flat_map(chat).collect();
        eventually(async || (store(engine, &own).await.refused == 0).then_some(())).await;
        for number in first + 100..first + 130 {
            store(&pool.engine, &chat(number)).await;
        }
        let loaded = engine.load(&own, DEADLINE).await;
        assert!(loaded.len() == own.len() && loaded.iter().all(|block| block.source() == LoadSource::Host));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_keep_its_memory_to_itself() {
    let pool = Pool::start(|node, config| config.pool_memory = node != 1).await;
    pool.fill(24).await;
    assert_eq!(pool.count(1, "weft_node_guest_blocks", ""), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lender_takes_nothing_from_a_node_that_lacks_a_clear() {
    let pool = Pool::start(|_, _| {}).await;
    store(&pool.engine, &chat(0)).await;
    pool.clear(&[1], chat(9)).await;
    let blocks = chat(0).into_iter().map(|block| (block, Owner::NOBODY)).collect();
    let clears = weft_types::Checksum::of(&[]).get();
    let request = LodgeRequest { contract: contract("model"), blocks, bulk: pool.spec(0).bulk, clears };
    let refusal = pool.call::<Lodge>(("node", "n0"), 1, &request).await.unwrap_err();
    assert!(refusal.to_string().contains("a clear has not reached both nodes"), "{refusal}");
    assert!(!pool.held(1, &chat(0)).await.contains(&true));
}

/// Stores, loads and clears chats without waiting for lodgings. Returns how many blocks came from lenders.
async fn play(seed: u64) -> usize {
    let mut dice = StdRng::seed_from_u64(seed);
    let pool = Pool::start(|_, _| {}).await;
    pool.fill(18).await;
    let mut cleared = BTreeSet::new();
    let mut chats = 18;
    let mut borrowed = 0;
    for _ in 0..120 {
        // Mostly one that is about to be evicted.
        let old = chats - dice.random_range(12..18);
        match dice.random_range(0..8) {
            0..4 => {
                store(&pool.engine, &chat(chats)).await;
                chats += 1;
            }
            4 | 5 => {
                let blocks = chat(dice.random_range(chats.saturating_sub(40)..chats));
                for (loaded, block) in pool.engine.load(&blocks, DEADLINE).await.iter().zip(&blocks) {
                    assert_eq!(loaded.bytes(), bytes_of(block), "seed {seed}");
                    borrowed += usize::from(loaded.source() == LoadSource::Peer);
                }
            }
            6 => {
                // The lenders first, so that the borrower may still bring them the chat.
                pool.clear(&[1, 2], chat(old)).await;
                store(&pool.engine, &chat(chats)).await;
                chats += 1;
                pool.clear(&[0], chat(1 << 20)).await;
                cleared.insert(old);
            }
            _ => tokio::time::sleep(Duration::from_millis(dice.random_range(0..20))).await,
        }
    }
    let gone: Vec<_> = cleared.into_iter().flat_map(chat).collect();
    for node in 0..3 {
        pool.fleet.believes(&host(&format!("n{node}")), &gone, |_| false).await;
        assert!(!pool.held(node, &gone).await.contains(&true), "seed {seed}, node {node}");
    }
    for lender in [1, 2] {
        assert_eq!(pool.count(lender, "weft_node_lodged_blocks_total", "taken"), 0, "seed {seed}");
    }
    borrowed
}

#[tokio::test(flavor = "multi_thread")]
async fn random_histories_return_right_blocks_and_no_cleared_ones() {
    #[expect(clippy::disallowed_methods, reason = "`make sim` asks for more seeds")]
    let seeds = std::env::var("CLEAR_SEEDS").map_or(2, |seeds| seeds.parse().unwrap());
    let mut borrowed = 0;
    for seed in 0..seeds {
        borrowed += play(seed).await;
    }
    assert!(borrowed > 0);
}
