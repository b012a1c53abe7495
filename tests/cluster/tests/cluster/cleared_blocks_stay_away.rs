//! `weft clear` holds for hosts and drives that were away, and takes nothing that it was not asked for. `weft drain` takes
//! along what is pinned on a disk.

use std::fs;
use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::runtime::Runtime;
use weft_cluster_tests::{Cluster, await_that, engine, fill, first_wrong, get, metric, prompt};
use weft_node_client::{AttachConfig, NodeClient};

const BLOCKS: usize = 16;
const BLOCK_BYTES: u64 = 40_000;

/// Two nodes with a disk each, and with host memory for about 100 blocks.
struct Fleet {
    cluster: Cluster,
    runtime: Runtime,
}

impl Fleet {
    fn start() -> Self {
        let cluster = Cluster::start(&["--no-engines", "--host-memory", "4MiB", "--disk", "64MiB"]).unwrap();
        Self { cluster, runtime: Runtime::new().unwrap() }
    }

    fn metric(&self, node: u8, series: &str) -> u64 {
        metric(&format!("http://{}.2{node}:7411/metrics", self.cluster.subnet()), series)
    }

    fn await_metric(&self, node: u8, series: &str, least: usize) {
        await_that(series, || Ok((self.metric(node, series) >= least as u64).then_some(()))).unwrap();
    }

    /// Starts a node again, and waits until its drive is in this phase.
    fn start_node(&mut self, node: u8, phase: &str) {
        self.cluster.start_again(&format!("node-{node}")).unwrap();
        let ready = format!("http://{}.2{node}:7411/ready", self.cluster.subnet());
        await_that("the node is ready", || Ok(matches!(get(&ready), Ok((200, _))).then_some(()))).unwrap();
        self.await_metric(node, &format!("weft_node_disk_phase{{phase=\"{phase}\"}}"), 1);
    }

    fn engine(&self, node: u8) -> NodeClient {
        static ENGINES: AtomicU32 = AtomicU32::new(0);
        let endpoint = format!("e{}", ENGINES.fetch_add(1, Ordering::Relaxed)).parse().unwrap();
        let config = AttachConfig { endpoint, ..engine(self.cluster.socket(node), BLOCK_BYTES) };
        self.runtime.block_on(NodeClient::attach(config)).unwrap()
    }

    /// Stores these prompts, and uses them, so that lower tiers admit them.
    fn store(&self, node: u8, prompts: impl IntoIterator<Item = u32>) {
        let engine = self.engine(node);
        for number in prompts {
            let before = self.metric(node, "weft_node_blocks{tier=\"disk\"}");
            let blocks = prompt(number << 16, BLOCKS);
            assert_eq!(self.runtime.block_on(engine.store(&blocks, fill)).stored, BLOCKS);
            assert_eq!(self.runtime.block_on(engine.load(&blocks, Duration::from_secs(20))).len(), BLOCKS);
            self.await_metric(node, "weft_node_blocks{tier=\"disk\"}", usize::try_from(before).unwrap() + BLOCKS);
        }
        self.runtime.block_on(engine.detach());
    }

    /// How many blocks of a prompt an engine gets.
    fn found(&self, node: u8, number: u32) -> usize {
        let engine = self.engine(node);
        let loaded = self.runtime.block_on(engine.load(&prompt(number << 16, BLOCKS), Duration::from_secs(20)));
        assert!(loaded.iter().enumerate().all(|(at, block)| first_wrong(at, block.bytes()).is_none()));
        let found = loaded.len();
        drop(loaded);
        self.runtime.block_on(engine.detach());
        found
    }

    fn of_prompt(&self, number: u32, args: &[&str]) {
        self.of_tokens((number << 16..).take(64 * BLOCKS), args);
    }

    /// Clears so many blocks, which nobody has, that the notices no longer hold the earlier clears.
    fn overflow_clears(&self) {
        for number in 0..16 {
            self.of_tokens(std::iter::repeat_n(number, 64 * 4095), &["clear", "--yes"]);
        }
    }

    fn add_bucket(&mut self, node: u8) {
        let url = format!("file://{}/bucket", self.cluster.state().display());
        self.restart_with(node, &format!("object = {{ url = \"{url}\", size = \"1GiB\" }}"));
    }

    fn restart_with(&mut self, node: u8, setting: &str) {
        let file = self.cluster.state().join(format!("config/node-{node}.toml"));
        let config = fs::read_to_string(&file).unwrap();
        fs::write(file, format!("{setting}\n{config}")).unwrap();
        self.cluster.kill_and_wait(&format!("node-{node}")).unwrap();
        self.start_node(node, "open");
    }

    fn of_tokens(&self, tokens: impl Iterator<Item = u32>, args: &[&str]) {
        let file = self.cluster.state().join("tokens.json");
        fs::write(&file, json!(Vec::from_iter(tokens)).to_string()).unwrap();
        self.cluster.operator(&[args, &["--model", "test", "--tokens", file.to_str().unwrap()]].concat()).unwrap();
    }

    fn drain(&mut self, node: u8) {
        let name = format!("node-{node}");
        self.cluster.operator(&["drain", &name, "--yes"]).unwrap();
        let has_left = |status: &serde_json::Value| (!status["nodes"].to_string().contains(&name)).then_some(());
        self.cluster.await_status("the node has left", has_left).unwrap();
        // It may have ended by itself.
        _ = self.cluster.kill_and_wait(&name);
    }
}

#[test]
fn a_host_that_was_down_drops_what_was_cleared_once_and_nothing_else() {
    let mut fleet = Fleet::start();
    let _keeps_the_model_known = fleet.engine(1);
    fleet.store(2, [1, 2]);
    fleet.drain(2);
    fleet.of_prompt(1, &["clear", "--yes"]);
    fleet.start_node(2, "open");
    assert_eq!([fleet.found(2, 1), fleet.found(2, 2)], [0, BLOCKS]);

    fleet.store(2, [1]);
    fleet.cluster.kill_and_wait("node-2").unwrap();
    fleet.start_node(2, "open");
    assert_eq!(fleet.found(2, 1), BLOCKS, "what was stored after the clear stays");
}

#[test]
fn an_old_clear_of_one_node_takes_nothing_from_the_others() {
    let mut fleet = Fleet::start();
    let _keeps_the_model_known = fleet.engine(1);
    fleet.store(2, [1]);
    fleet.cluster.operator(&["clear", "--node", "node-1", "--yes"]).unwrap();
    fleet.overflow_clears();
    fleet.cluster.kill_and_wait("node-2").unwrap();
    fleet.start_node(2, "open");
    assert_eq!(fleet.found(2, 1), BLOCKS);
}

#[test]
fn a_node_that_has_missed_too_many_clears_loses_its_own_blocks_but_not_the_bucket() {
    let mut fleet = Fleet::start();
    fleet.restart_with(1, "clear_log = \"64KiB\"");
    fleet.add_bucket(2);
    let _keeps_the_model_known = fleet.engine(1);
    fleet.store(2, [1]);
    fleet.await_metric(2, "weft_node_object_held_blocks", BLOCKS);
    fleet.cluster.pause("node-2").unwrap();
    let has_left = |status: &serde_json::Value| (!status["nodes"].to_string().contains("node-2")).then_some(());
    fleet.cluster.await_status("the node is cut off", has_left).unwrap();
    fleet.of_prompt(2, &["clear", "--yes"]);
    fleet.overflow_clears();
    fleet.cluster.resume("node-2").unwrap();
    let is_empty = || fleet.metric(2, "weft_node_blocks{tier=\"disk\"}") == 0;
    await_that("it has dropped its own blocks", || Ok(is_empty().then_some(()))).unwrap();
    assert_eq!(fleet.metric(2, "weft_node_object_held_blocks"), BLOCKS as u64);
    fleet.await_metric(2, "weft_node_behind_clears_timestamp_seconds", 1);
}

#[test]
fn a_drive_that_was_not_mounted_drops_what_was_cleared() {
    let mut fleet = Fleet::start();
    // A link to another file system stands for the mount.
    let folder = fleet.cluster.state().join("data/node-2/disk");
    let drive = tempfile::tempdir_in("/dev/shm").unwrap();
    let mount = |fleet: &mut Fleet, is_mounted: bool| {
        fleet.cluster.kill_and_wait("node-2").unwrap();
        _ = fs::remove_dir_all(&folder);
        if is_mounted {
            symlink(drive.path(), &folder).unwrap();
        }
        fleet.start_node(2, if is_mounted { "open" } else { "aside" });
    };
    mount(&mut fleet, true);
    fleet.store(2, [1, 2]);
    let _keeps_the_model_known = fleet.engine(1);
    mount(&mut fleet, false);
    fleet.of_prompt(1, &["clear", "--yes"]);
    mount(&mut fleet, true);
    assert_eq!([fleet.found(2, 1), fleet.found(2, 2)], [0, BLOCKS]);
}

#[test]
fn clearing_one_prompt_leaves_the_others_of_its_pack() {
    let mut fleet = Fleet::start();
    let bucket = fleet.cluster.state().join("bucket");
    fleet.add_bucket(1);
    fleet.store(1, [1, 2]);
    fleet.await_metric(1, "weft_node_object_held_blocks", 2 * BLOCKS);
    let files = || fs::read_dir(&bucket).unwrap().filter_map(|file| fs::read(file.unwrap().path()).ok());
    assert_eq!(files().filter(|bytes| bytes.len() as u64 > BLOCK_BYTES).count(), 1, "they are in one pack");
    fleet.of_prompt(1, &["clear", "--yes"]);

    fleet.cluster.kill_and_wait("node-1").unwrap();
    fleet.add_bucket(2);
    fleet.await_metric(2, "weft_node_object_held_blocks", BLOCKS);
    assert_eq!([fleet.found(2, 1), fleet.found(2, 2)], [0, BLOCKS]);
    let mut first = [0; 64];
    fill(0, &mut first);
    let copies = |bytes: Vec<u8>| bytes.chunks(4096).filter(|page| page.starts_with(&first)).count();
    assert_eq!(files().map(copies).sum::<usize>(), 1, "the bytes of the cleared prompt are gone");
}

#[test]
fn a_drain_takes_along_what_is_pinned_on_a_disk() {
    let mut fleet = Fleet::start();
    let _taker = fleet.engine(1);
    fleet.store(2, 1..=16);
    fleet.cluster.kill_and_wait("node-2").unwrap();
    fleet.start_node(2, "open");
    fleet.cluster.operator(&["tenant", "add", "demo", "--unsalted"]).unwrap();
    fleet.of_prompt(1, &["pin", "--tenant", "demo", "--for", "1h"]);
    // A clear returns when the nodes know of all pins.
    fleet.of_prompt(2, &["clear", "--yes"]);
    assert_eq!(fleet.metric(2, "weft_node_blocks{tier=\"host\"}"), 0);
    fleet.drain(2);
    assert_eq!([fleet.found(1, 1), fleet.found(1, 3)], [BLOCKS, 0]);
}
