//! A tenant's blocks on a node's disk can be read again after the node was killed, but not after the tenant was
//! removed, not even from an earlier copy of the disk with the same master key.

use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::runtime::Runtime;
use weft_cluster_tests::{Cluster, await_that, engine, prompt};
use weft_node_client::{AttachConfig, LoadSource, NodeClient};
use weft_types::{BlockHash, Incarnation, Owner};

const BLOCKS: usize = 16;
const BLOCK_BYTES: u64 = 32 << 10;

/// Far longer than a load takes.
const LONG: Duration = Duration::from_secs(20);

/// Attaches the tenant's engine, with this incarnation.
async fn attach(cluster: &Cluster, life: u64) -> NodeClient {
    let config = AttachConfig { incarnation: Incarnation::new(life), ..engine(cluster.socket(1), BLOCK_BYTES) };
    NodeClient::attach(config).await.unwrap().of(Owner::by_name(&"acme".parse().unwrap()))
}

/// A metric of node 1.
fn metric(cluster: &Cluster, series: &str) -> u64 {
    weft_cluster_tests::metric(&format!("http://{}.21:7411/metrics", cluster.subnet()), series)
}

/// Number of blocks that node 1 has on disk.
fn on_disk(cluster: &Cluster) -> u64 {
    metric(cluster, "weft_node_blocks{tier=\"disk\"}")
}

fn start_again(cluster: &mut Cluster) {
    cluster.start_again("node-1").unwrap();
    let open = || Ok((metric(cluster, "weft_node_disk_phase{phase=\"open\"}") == 1).then_some(()));
    await_that("the disk tier is open", open).unwrap();
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        fs::copy(&path, to.join(path.file_name().unwrap())).unwrap();
    }
}

#[test]
fn a_removed_tenants_disk_is_locked_and_so_is_a_copy_of_it() {
    let mut cluster = Cluster::start(&["--host-memory", "256MiB", "--contract-memory", "64MiB"]).unwrap();
    cluster.operator(&["tenant", "add", "acme"]).unwrap();
    cluster.kill_and_wait("node-1").unwrap();
    let disk = cluster.state().join("disk");
    let copied = cluster.state().join("copied");
    let config = cluster.state().join("config/node-1.toml");
    let before = fs::read_to_string(&config).unwrap();
    let key = "5a".repeat(32);
    let more = format!("[disk]\npath = {disk:?}\nsize = \"64MiB\"\n[at_rest]\nkey_command = [\"printf\", \"{key}\"]\n");
    fs::write(&config, format!("{before}\n{more}")).unwrap();
    start_again(&mut cluster);

    let runtime = Runtime::new().unwrap();
    let load = |acme: &NodeClient, blocks: &[BlockHash]| runtime.block_on(acme.load(blocks, LONG));
    let acme = runtime.block_on(attach(&cluster, 1));
    let blocks = prompt(0, BLOCKS);
    let fill = |block: usize, slot: &mut [u8]| slot.fill(block as u8);
    assert_eq!(runtime.block_on(acme.store(&blocks, fill)).stored, BLOCKS);
    // Load the blocks once, since only blocks that were used are admitted to the disk.
    assert_eq!(load(&acme, &blocks).len(), BLOCKS);
    await_that("the blocks are on disk", || Ok((on_disk(&cluster) == BLOCKS as u64).then_some(()))).unwrap();
    // An attached engine would keep the node's memory alive.
    drop(acme);
    cluster.kill_and_wait("node-1").unwrap();
    copy(&disk, &copied);

    start_again(&mut cluster);
    let acme = runtime.block_on(attach(&cluster, 2));
    // The blocks are misses until the node has learnt of the tenant from metadata.
    let all = || Ok(Some(load(&acme, &blocks)).filter(|loaded| loaded.len() == BLOCKS));
    for (number, block) in await_that("all blocks are read", all).unwrap().iter().enumerate() {
        assert!(block.source() == LoadSource::Disk && block.bytes().iter().all(|byte| *byte == number as u8));
    }

    drop(acme);
    cluster.operator(&["tenant", "remove", "acme", "--yes"]).unwrap();
    // A new tenant with the same name has the same tag, but another secret.
    cluster.operator(&["tenant", "add", "acme"]).unwrap();
    cluster.kill_and_wait("node-1").unwrap();
    fs::remove_dir_all(&disk).unwrap();
    fs::rename(&copied, &disk).unwrap();
    start_again(&mut cluster);
    assert_eq!(on_disk(&cluster), BLOCKS as u64, "the blocks are on the disk");
    let acme = runtime.block_on(attach(&cluster, 3));
    let none_left = || {
        for block in &blocks {
            assert_eq!(load(&acme, &[*block]).len(), 0, "the block cannot be read");
        }
        // Blocks are dropped once the node knows that they are encrypted with another key, and not while it only lacks
        // a key.
        Ok((on_disk(&cluster) == 0).then_some(()))
    };
    await_that("the blocks are dropped", none_left).unwrap();
    assert!(metric(&cluster, "weft_node_disk_blocks_total{outcome=\"locked\"}") >= BLOCKS as u64);
}
