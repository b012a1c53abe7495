//! What was cleared never returns, and nothing else is lost to a clear: when hosts are away, drives move, daemons restart
//! below engines, and clusters share a bucket.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use weft_node::{
    ClearForGood, ClearForGoodRequest, ClearRequest, Config, DiskConfig, Holds, HoldsRequest, Node, Presence,
};
use weft_node_client::{NodeClient, Profile};
use weft_service::telemetry::Telemetry;
use weft_transport::{Fabric, Identity, Metrics, Target};
use weft_types::rpc::Method;
use weft_types::{BlockHash, ByteSize, Checksum, NodeId, Role};

use crate::disk::settle;
use crate::fleet::Fleet;
use crate::world::{DEADLINE, eventually, metric, prefix, store};

/// Small clears that the logs of the histories hold.
const LOGGED: usize = 3;

const PROMPTS: u32 = 8;

/// Three hosts with a drive each, and their operator.
struct Site {
    fleet: Fleet,
    operator: Fabric,
    configs: [Config; 3],
    running: [Option<(Node, Telemetry)>; 3],
}

fn id(node: usize) -> NodeId {
    format!("n{node}").parse().unwrap()
}

fn prompt(number: u32) -> Vec<BlockHash> {
    prefix(4 * number..4 * (number + 1))
}

/// Each start begins a segment, so the drive has enough of them to evict nothing.
fn set_drive(config: &mut Config, folder: PathBuf) {
    config.host_memory = ByteSize::from_mib(2);
    config.disk = Some(DiskConfig::new(folder, ByteSize::from_mib(128)));
}

impl Site {
    fn new(change: impl Fn(&mut Config)) -> Self {
        let fleet = Fleet::new();
        let pem = fleet.identity("admin", "operator").read().unwrap();
        let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
        let metrics = Metrics::register(&prometheus::Registry::new());
        let operator =
            Fabric::bind("127.0.0.1:0".parse().unwrap(), weft_transport::Profile::Control, &identity, metrics);
        let configs = [0, 1, 2].map(|node| {
            let mut config = fleet.config(node);
            set_drive(&mut config, fleet.path(node).join("drive"));
            config.drain.within = Duration::ZERO;
            change(&mut config);
            config
        });
        Self { fleet, operator: operator.unwrap(), configs, running: Default::default() }
    }

    async fn start(&mut self, node: usize) {
        let telemetry = Telemetry::for_tests();
        let started = Node::bind(self.configs[node].clone(), &telemetry).await.unwrap();
        let is_listed = || self.fleet.group.roster().nodes.contains_key(&id(node));
        eventually(async || (is_listed() && metric(&telemetry, "weft_node_disk_phase", "open") == 1.0).then_some(()))
            .await;
        self.running[node] = Some((started, telemetry));
    }

    async fn stop(&mut self, node: usize) {
        self.running[node].take().unwrap().0.drain(DEADLINE).await;
    }

    fn telemetry(&self, node: usize) -> &Telemetry {
        &self.running[node].as_ref().unwrap().1
    }

    fn is_behind(&self, node: usize) -> bool {
        metric(self.telemetry(node), "weft_node_behind_clears_timestamp_seconds", "") > 0.0
    }

    fn up(&self) -> Vec<usize> {
        (0..3).filter(|node| self.running[*node].is_some()).collect()
    }

    fn move_drive(&mut self, node: usize, name: &str) {
        let before = self.configs[node].disk.as_ref().unwrap().path.iter().next().unwrap().clone();
        let after = self.fleet.path(node).join(name);
        fs::rename(before, &after).unwrap();
        set_drive(&mut self.configs[node], after);
    }

    async fn call<M: Method>(&self, node: usize, request: &M::Request) -> M::Response {
        let addr = self.fleet.group.roster().nodes[&id(node)].fabric;
        let target = Target { addr, role: Role::Node, name: Some(id(node).name().clone()) };
        self.operator.call::<M>(&target, request, DEADLINE).await.unwrap()
    }

    /// As `weft clear --force`, at the running nodes or `only` at one. Without blocks, it clears all.
    async fn clear(&self, blocks: Option<Vec<BlockHash>>, only: Option<usize>) {
        static CLEARS: AtomicU64 = AtomicU64::new(0);
        let micros = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()).unwrap();
        let request = ClearForGoodRequest {
            number: micros + CLEARS.fetch_add(1, Ordering::Relaxed),
            nodes: only.map(id).into_iter().collect(),
            request: ClearRequest { contracts: Vec::new(), blocks, pins: None },
        };
        for node in only.map_or_else(|| self.up(), |node| vec![node]) {
            self.call::<ClearForGood>(node, &request).await;
        }
    }

    async fn store(&self, node: usize, number: u32) {
        static ENGINES: AtomicU64 = AtomicU64::new(0);
        let engine = self.fleet.engine(node, &format!("writer-{}", ENGINES.fetch_add(1, Ordering::Relaxed))).await;
        settle(&engine, self.telemetry(node), &prompt(number)).await;
        engine.detach().await;
    }

    /// The prompts of which a node has a block, of the first hundred.
    async fn held(&self, node: usize) -> BTreeSet<u32> {
        let found = self.call::<Holds>(node, &HoldsRequest { blocks: prefix(0..400) }).await.blocks;
        (0..)
            .zip(found.chunks(4))
            .filter(|(_, blocks)| blocks.iter().any(Presence::is_held))
            .map(|(at, _)| at)
            .collect()
    }

    fn logged(&self, node: usize) -> usize {
        let files = fs::read_dir(self.configs[node].state_dir.join("clear-log")).into_iter().flatten();
        files.filter(|file| file.as_ref().unwrap().file_name() != "next").count()
    }
}

/// Returns how often a node was behind, and how often one kept blocks although it had missed clears.
async fn play(seed: u64) -> (usize, usize) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut site = Site::new(|config| config.clear_log = ByteSize::from_bytes(4096 * LOGGED as u64));
    let mut expected: [BTreeSet<u32>; 3] = Default::default();
    let mut missed = [0; 3];
    let mut clears = 0;
    let mut seen = (0, 0);
    for (node, held) in expected.iter_mut().enumerate() {
        site.start(node).await;
        for number in 0..PROMPTS {
            site.store(node, number).await;
            held.insert(number);
        }
    }
    for step in 0..40 {
        let node = random.random_range(0..3);
        let number = random.random_range(0..PROMPTS);
        let is_up = site.running[node].is_some();
        match random.random_range(0..12) {
            0..4 if is_up && expected[node].insert(number) => site.store(node, number).await,
            4..8 if is_up && site.up().len() > 1 => site.stop(node).await,
            0..4 if !is_up => {
                if random.random_bool(0.5) {
                    site.move_drive(node, &format!("drive-{step}"));
                }
                site.start(node).await;
                let is_behind = missed[node] > LOGGED;
                assert!(is_behind || !site.is_behind(node), "seed {seed}, step {step}");
                if is_behind {
                    seen.0 += usize::from(site.is_behind(node));
                    expected[node].clear();
                }
                seen.1 += usize::from(missed[node] > 0 && !expected[node].is_empty());
                missed[node] = 0;
            }
            kind @ 8.. => {
                let blocks = (kind < 11).then(|| prompt(number));
                let only = (is_up && (kind == 11 || random.random_bool(0.2))).then_some(node);
                site.clear(blocks.clone(), only).await;
                clears += 1;
                for node in 0..3 {
                    missed[node] += usize::from(site.running[node].is_none());
                    if only.is_none_or(|only| only == node) {
                        expected[node].retain(|held| blocks.is_some() && *held != number);
                    }
                }
            }
            _ => continue,
        }
        for node in site.up() {
            assert_eq!(site.held(node).await, expected[node], "seed {seed}, step {step}, node {node}");
            eventually(async || (site.logged(node) == clears).then_some(())).await;
        }
    }
    seen
}

#[tokio::test(flavor = "multi_thread")]
async fn random_histories_lose_what_was_cleared_and_nothing_else() {
    #[expect(clippy::disallowed_methods, reason = "`make sim` asks for more seeds")]
    let seeds = std::env::var("CLEAR_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let mut seen = (0, 0);
    for first in (0..seeds).step_by(4) {
        for (behind, kept) in futures_util::future::join_all((first..first + 4).map(play)).await {
            seen = (seen.0 + behind, seen.1 + kept);
        }
    }
    assert!(seen.0 > 0 && seen.1 > 0, "no history had a node that was behind, or none one that caught up: {seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_has_missed_more_than_the_notices_hold_keeps_its_other_blocks() {
    let mut site = Site::new(|_| {});
    site.start(0).await;
    site.start(1).await;
    site.store(1, 1).await;
    site.store(1, 2).await;
    site.stop(1).await;
    site.clear(Some(prompt(1)), None).await;
    for chat in 1..=40 {
        site.clear(Some(prefix(2000 * chat..2000 * (chat + 1))), None).await;
    }
    site.start(1).await;
    assert_eq!((site.held(1).await, site.is_behind(1)), ([2].into(), false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_missed_a_clear_does_not_hand_its_blocks_over() {
    let mut site = Site::new(|config| config.drain.within = DEADLINE);
    site.start(0).await;
    site.start(1).await;
    let _taker = site.fleet.engine(0, "e0").await;
    site.store(1, 1).await;
    site.store(1, 2).await;
    let cut_off = site.running[1].take();
    site.clear(Some(prompt(1)), None).await;
    site.running[1] = cut_off;
    site.stop(1).await;
    assert_eq!(site.held(0).await, [2].into());
}

/// The log of a service that has cleared so many chats of 128,000 tokens. The first begins with the prompt 1.
fn write_log(config: &Config, chats: u32) {
    let kept = u32::try_from(config.clear_log.bytes() / 32_768).unwrap();
    let folder = config.state_dir.join("clear-log");
    fs::create_dir_all(&folder).unwrap();
    for chat in 0..chats.saturating_sub(kept) {
        fs::write(folder.join((chat + 1).to_string()), []).unwrap();
    }
    for chat in chats.saturating_sub(kept)..chats {
        let mut keys = vec![0xee; 16 * 2000];
        for (number, key) in (2000 * chat..).zip(keys.chunks_mut(16)) {
            key[..4].copy_from_slice(&number.to_le_bytes());
        }
        for (block, key) in prompt(1).iter().zip(keys.chunks_mut(16)).filter(|_| chat == 0) {
            key.copy_from_slice(&block.as_bytes()[..16]);
        }
        // All nodes and contracts, 2,000 blocks, also pinned ones.
        let scope = [&[0, 0, 1, 251, 0xd0, 0x07], &keys[..], &[0]].concat();
        let stored = [b"WEFTCLR1", &Checksum::of(&scope).get().to_le_bytes(), &scope[..]].concat();
        fs::write(folder.join((chat + 1).to_string()), stored).unwrap();
    }
    for folder in config.disk.as_ref().unwrap().path.iter().chain([&config.state_dir]) {
        fs::create_dir_all(folder).unwrap();
        fs::write(folder.join("cleared.json"), format!(r#"{{"through":{chats},"later":[]}}"#)).unwrap();
    }
}

/// What a host has that returns after so many chats were cleared, and whether it was behind.
#[expect(clippy::print_stdout, reason = "`make sim` shows the time")]
async fn return_after(chats: u32) -> (BTreeSet<u32>, bool) {
    let mut site = Site::new(|_| {});
    site.start(1).await;
    site.store(1, 1).await;
    site.store(1, 2).await;
    site.stop(1).await;
    write_log(&site.configs[0], chats);
    site.start(0).await;
    site.store(0, 3).await;
    let begun = tokio::time::Instant::now();
    let telemetry = Telemetry::for_tests();
    let node = Node::bind(site.configs[1].clone(), &telemetry).await.unwrap();
    // Without optimisation, this takes longer than `eventually` waits.
    while ["opening", "hangs"].iter().any(|phase| metric(&telemetry, "weft_node_disk_phase", phase) == 1.0) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    site.running[1] = Some((node, telemetry));
    println!("after {chats} clears, the drive has opened in {:.0?}", begun.elapsed());
    assert_eq!((site.held(0).await, site.is_behind(0)), ([3].into(), false));
    (site.held(1).await, site.is_behind(1))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 650 MB; `make sim` runs it"]
async fn a_host_that_was_away_for_a_week_keeps_its_other_blocks() {
    assert_eq!(return_after(7 * 24 * 60).await, ([2].into(), false));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes 1 GB; `make sim` runs it"]
async fn after_ten_times_as_many_clears_only_that_host_loses_its_blocks() {
    assert_eq!(return_after(10 * 7 * 24 * 60).await, ([].into(), true));
}

/// An engine that backs the prompts 1 and 2, and has the prompts 3 and 4 only in the node's memory.
async fn backing_engine(site: &Site) -> NodeClient {
    let engine = site.fleet.engine(0, "e0").await;
    engine.set_profile(Profile { device_blocks: 512, extends_loads: true, reads_need: true });
    store(&engine, &[3, 4].map(prompt).concat()).await;
    engine.back(&[1, 2].map(prompt).concat());
    eventually(async || (site.held(0).await.len() == 4).then_some(())).await;
    engine
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_brings_all_but_the_cleared_blocks_to_the_next_daemon() {
    for is_missed in [false, true] {
        let mut site = Site::new(|_| {});
        site.start(0).await;
        site.start(1).await;
        let engine = backing_engine(&site).await;
        if is_missed {
            site.stop(0).await;
        }
        site.clear(Some([1, 3].map(prompt).concat()), None).await;
        if !is_missed {
            // From then on, the next daemon does not repeat the clear.
            let mark = site.configs[0].state_dir.join("cleared.json");
            eventually(async || mark.exists().then_some(())).await;
            site.stop(0).await;
        }
        site.start(0).await;
        eventually(async || (engine.is_attached() && site.held(0).await.contains(&2)).then_some(())).await;
        assert_eq!(site.held(0).await, [2, 4].into(), "is_missed: {is_missed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_engine_loads_no_cleared_blocks_from_a_daemon_that_starts_during_an_election() {
    let mut site = Site::new(|_| {});
    site.start(0).await;
    site.start(1).await;
    let engine = backing_engine(&site).await;
    site.stop(0).await;
    eventually(async || (!engine.is_attached()).then_some(())).await;
    site.clear(Some(prompt(3)), None).await;
    let group = site.fleet.group.clone();
    group.silence().await;
    let election = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        group.serve();
    };
    let first_loads = async {
        eventually(async || engine.is_attached().then_some(())).await;
        [engine.load(&prompt(3), DEADLINE).await.len(), engine.load(&prompt(4), DEADLINE).await.len()]
    };
    let ((), (), loaded) = tokio::join!(site.start(0), election, first_loads);
    assert_eq!(loaded, [0, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bucket_tells_a_clear_only_to_its_own_cluster() {
    let bucket = tempfile::tempdir().unwrap();
    let object = serde_json::json!({"url": format!("file://{}", bucket.path().display()), "size": "1GiB"});
    let share = |config: &mut Config| config.object = Some(serde_json::from_value(object.clone()).unwrap());
    let mut sites = [Site::new(share), Site::new(share)];
    for site in &mut sites {
        site.start(0).await;
        site.store(0, 1).await;
        site.stop(0).await;
    }
    let [ours, other] = &mut sites;
    ours.start(1).await;
    ours.clear(None, None).await;
    let names = || fs::read_dir(bucket.path()).unwrap().map(|file| PathBuf::from(file.unwrap().file_name()));
    let is_copy =
        |name: PathBuf| name.to_str().is_some_and(|name| name.starts_with("weft-clears-") && !name.contains('#'));
    eventually(async || names().any(is_copy).then_some(())).await;
    ours.stop(1).await;
    ours.start(0).await;
    other.start(0).await;
    assert_eq!([ours.held(0).await, other.held(0).await], [[].into(), [1].into()]);
}
