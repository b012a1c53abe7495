//! The disk tier of a node: blocks that were evicted from host memory, or were in it when the daemon was killed, are
//! loaded from disk. A block that changed on disk is a miss.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_node::{AdmissionRule, BindError, Config, DiskConfig, Folders, Node};
use weft_node_client::{LoadSource, NodeClient};
use weft_service::telemetry::Telemetry;
use weft_types::{BlockHash, ByteSize};

use crate::fleet::Fleet;
use crate::metadata;
use crate::world::{self, DEADLINE, Host, attach_config, bytes_of, contract, metric, prefix, store};

/// A node with 2 MiB of host memory, 512 slots, and 16 MiB of disk.
pub(crate) fn with_disk(folder: PathBuf) -> impl FnOnce(&mut Config) {
    move |config| {
        config.host_memory = ByteSize::from_mib(2);
        config.disk = Some(DiskConfig::new(folder, ByteSize::from_mib(16)));
    }
}

pub(crate) async fn node(host: &Host, telemetry: &Telemetry) -> Node {
    let node = Node::bind(host.config(with_disk(host.path().join("disk"))), telemetry).await.unwrap();
    world::eventually(async || (metric(telemetry, "weft_node_disk_phase", "open") == 1.0).then_some(())).await;
    node
}

/// Stores blocks and loads them, so that they are admitted to disk. Returns once they are written there, and may be
/// evicted from host memory.
pub(crate) async fn settle(engine: &NodeClient, telemetry: &Telemetry, blocks: &[BlockHash]) {
    let before = metric(telemetry, "weft_node_demotions_total", "stored");
    assert_eq!(store(engine, blocks).await.stored, blocks.len());
    assert_eq!(engine.load(blocks, DEADLINE).await.len(), blocks.len());
    let settled = before + blocks.len() as f64;
    world::eventually(async || (metric(telemetry, "weft_node_demotions_total", "stored") >= settled).then_some(()))
        .await;
    world::eventually(async || (metric(telemetry, "weft_node_host_slots", "pinned") == 0.0).then_some(())).await;
}

/// Loads blocks, all of which have to come from `source` with the bytes they were stored with.
pub(crate) async fn load(engine: &NodeClient, blocks: &[BlockHash], source: LoadSource) {
    let loaded = engine.load(blocks, DEADLINE).await;
    assert_eq!(loaded.len(), blocks.len());
    for (block, expected) in loaded.iter().zip(blocks) {
        assert_eq!((block.source(), block.bytes()), (source, &bytes_of(expected)[..]));
    }
}

/// Changes the first byte of a block on disk, where the block is found by its content.
pub(crate) fn spoil(folder: &Path, block: &BlockHash) {
    let mut spoiled = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if !path.file_name().unwrap().to_str().unwrap().starts_with("segment-") {
            continue;
        }
        let content = std::fs::read(&path).unwrap();
        let wanted = bytes_of(block);
        let at = content.as_chunks::<4096>().0.iter().position(|page| page[..wanted.len()] == wanted);
        if let Some(page) = at {
            let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            file.write_at(&[!wanted[0]], page as u64 * 4096).unwrap();
            spoiled += 1;
        }
    }
    assert_eq!(spoiled, 1);
}

#[tokio::test]
async fn what_left_host_memory_is_loaded_from_disk() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = node(&host, &telemetry).await;
    let engine = host.engine("engine").await;
    let blocks = prefix(0..100);
    settle(&engine, &telemetry, &blocks).await;
    store(&engine, &prefix(1000..1512)).await;
    load(&engine, &blocks, LoadSource::Disk).await;
    load(&engine, &blocks, LoadSource::Host).await;
    assert_eq!(metric(&telemetry, "weft_node_loaded_blocks_total", "disk"), 100.0);
    assert_eq!(metric(&telemetry, "weft_node_promotions_total", "landed"), 100.0);
    assert_eq!(metric(&telemetry, "weft_node_disk_blocks_total", "read"), 100.0);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn an_empty_disk_takes_blocks_that_nobody_loaded_before_they_leave() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = node(&host, &telemetry).await;
    let engine = host.engine("engine").await;
    let unearned = async || metric(&telemetry, "weft_node_demotions_total", "unearned");
    // Each round evicts the one before. An engine that is faster than the thread that looks for such blocks evicts them
    // unseen.
    world::eventually(async || {
        store(&engine, &prefix(0..512)).await;
        store(&engine, &prefix(1000..1512)).await;
        (metric(&telemetry, "weft_node_demotions_total", "stored") >= 50.0).then_some(())
    })
    .await;
    assert_eq!(unearned().await, 0.0, "the disk has unused room");
    assert_eq!(metric(&telemetry, "weft_node_loaded_blocks_total", "host"), 0.0, "no engine loaded a block");
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_model_loses_no_block_when_another_takes_half_of_its_memory() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let drives = Folders::new(vec![host.path().join("nvme0"), host.path().join("nvme1")]).unwrap();
    let with_drives = |config: &mut Config| config.disk = Some(DiskConfig::new(drives, ByteSize::from_mib(128)));
    let node = Node::bind(host.config(with_drives), &telemetry).await.unwrap();
    world::eventually(async || (metric(&telemetry, "weft_node_disk_phase", "open") == 1.0).then_some(())).await;
    let first = host.engine("first").await;
    // The memory has 2,048 slots.
    let blocks = prefix(0..1200);
    for some in blocks.chunks(100) {
        assert_eq!(store(&first, some).await.stored, 100);
    }
    let mut config = attach_config(&host.socket(), "second");
    config.contract = contract("another-model");
    let _second = world::eventually(async || NodeClient::attach(config.clone()).await.ok()).await;
    let held = |tier| metric(&telemetry, "weft_node_blocks", tier);
    world::eventually(async || (held("host") == 1024.0 && held("disk") >= 176.0).then_some(())).await;
    world::eventually(async || first.is_attached().then_some(())).await;
    // These were stored first, so they did not fit.
    world::eventually(async || (first.load(&blocks[..176], DEADLINE).await.len() == 176).then_some(())).await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn blocks_outlive_a_daemon_that_is_killed() {
    let host = Host::new();
    let daemon = host.process("disk::serve_until_killed");
    world::eventually(async || host.path().join("ready").exists().then_some(())).await;
    let engine = host.engine("engine").await;
    let blocks = prefix(0..100);
    store(&engine, &blocks).await;
    assert_eq!(engine.load(&blocks, DEADLINE).await.len(), 100);
    world::eventually(async || host.path().join("settled").exists().then_some(())).await;
    drop(daemon);
    // The memory is freed with the last engine.
    drop(engine);

    let telemetry = Telemetry::for_tests();
    let node = node(&host, &telemetry).await;
    let engine = host.engine("engine").await;
    load(&engine, &blocks, LoadSource::Disk).await;
    assert!(metric(&telemetry, "weft_node_disk_recovery_seconds", "") > 0.0);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn blocks_of_an_engine_that_left_outlive_a_daemon_that_is_stopped() {
    let host = Host::new();
    let start = async |telemetry: &Telemetry| {
        let admit_all = |config: &mut Config| {
            with_disk(host.path().join("disk"))(config);
            config.disk.as_mut().unwrap().admission = AdmissionRule::All;
        };
        let node = Node::bind(host.config(admit_all), telemetry).await.unwrap();
        world::eventually(async || (metric(telemetry, "weft_node_disk_phase", "open") == 1.0).then_some(())).await;
        node
    };
    let telemetry = Telemetry::for_tests();
    let first = start(&telemetry).await;
    let engine = host.engine("engine").await;
    let blocks = prefix(0..100);
    store(&engine, &blocks).await;
    // The memory is freed with the last engine.
    drop(engine);
    world::eventually(async || (metric(&telemetry, "weft_node_attached_engines", "") == 0.0).then_some(())).await;
    first.drain(DEADLINE).await;

    let second = start(&Telemetry::for_tests()).await;
    load(&host.engine("engine").await, &blocks, LoadSource::Disk).await;
    second.drain(DEADLINE).await;
}

/// Not a test, but the daemon of the test above.
#[tokio::test]
#[ignore = "run as a process of its own by blocks_outlive_a_daemon_that_is_killed"]
async fn serve_until_killed() {
    let Some(socket) = std::env::var_os("WEFT_TEST_SOCKET") else { return };
    let host = Host::of(Path::new(&socket));
    let telemetry = Telemetry::for_tests();
    let _node = node(&host, &telemetry).await;
    std::fs::write(host.path().join("ready"), "").unwrap();
    world::eventually(async || (metric(&telemetry, "weft_node_demotions_total", "stored") >= 100.0).then_some(()))
        .await;
    std::fs::write(host.path().join("settled"), "").unwrap();
    std::future::pending::<()>().await;
}

#[tokio::test]
async fn a_byte_that_changed_on_disk_is_a_miss() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = node(&host, &telemetry).await;
    let engine = host.engine("engine").await;
    let blocks = prefix(0..20);
    settle(&engine, &telemetry, &blocks).await;
    store(&engine, &prefix(1000..1512)).await;
    spoil(&host.path().join("disk"), &blocks[7]);
    load(&engine, &blocks[..7], LoadSource::Disk).await;
    assert_eq!(engine.load(&blocks, DEADLINE).await.len(), 7, "up to the one that changed");
    assert_eq!(metric(&telemetry, "weft_node_checksum_failures_total", "disk"), 1.0);
    assert_eq!(metric(&telemetry, "weft_node_promotions_total", "lost"), 1.0);
    assert_eq!(engine.load(&blocks, DEADLINE).await.len(), 7);
    assert_eq!(metric(&telemetry, "weft_node_promotions_total", "lost"), 1.0, "the block that changed is removed");
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn the_directory_hears_of_the_disk_tier_and_of_what_is_found_there_after_a_restart() {
    let fleet = Fleet::new();
    let telemetry = Telemetry::for_tests();
    let start = async |telemetry: &Telemetry| {
        let mut config = fleet.config(0);
        with_disk(fleet.path(0).join("disk"))(&mut config);
        Node::bind(config, telemetry).await.unwrap()
    };
    let node = start(&telemetry).await;
    let engine = fleet.engine(0, "e0").await;
    let blocks = prefix(0..100);
    let disk = metadata::disk("n0");
    settle(&engine, &telemetry, &blocks).await;
    fleet.believes(&disk, &blocks, |_| true).await;
    assert_eq!(fleet.group.roster().nodes.values().next().unwrap().capacity.len(), 2);
    node.drain(DEADLINE).await;
    fleet.believes(&disk, &blocks, |_| false).await;

    let telemetry = Telemetry::for_tests();
    let node = start(&telemetry).await;
    fleet.believes(&disk, &blocks, |_| true).await;
    fleet.believes(&metadata::host("n0"), &blocks, |_| false).await;
    world::eventually(async || engine.is_attached().then_some(())).await;
    spoil(&fleet.path(0).join("disk"), &blocks[3]);
    assert_eq!(engine.load(&blocks, DEADLINE).await.len(), 3);
    fleet.believes(&disk, &blocks, |block| block != 3).await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_peer_fetches_what_is_only_on_disk() {
    let fleet = Fleet::new();
    let telemetry = Telemetry::for_tests();
    let mut config = fleet.config(0);
    with_disk(fleet.path(0).join("disk"))(&mut config);
    let holder = Node::bind(config, &telemetry).await.unwrap();
    let other = Node::bind(fleet.config(1), &Telemetry::for_tests()).await.unwrap();
    let writer = fleet.engine(0, "e0").await;
    let reader = fleet.engine(1, "e1").await;
    let blocks = prefix(0..100);
    settle(&writer, &telemetry, &blocks).await;
    store(&writer, &prefix(1000..1512)).await;
    fleet.believes(&metadata::host("n0"), &blocks, |_| false).await;
    fleet.believes(&metadata::disk("n0"), &blocks, |_| true).await;
    spoil(&fleet.path(0).join("disk"), &blocks[60]);
    load(&reader, &blocks[..60], LoadSource::Peer).await;
    assert_eq!(reader.load(&blocks, DEADLINE).await.len(), 60, "a block that changed on disk is not sent");
    assert_eq!(metric(&telemetry, "weft_node_disk_blocks_total", "corrupt"), 1.0);
    assert_eq!(
        metric(&telemetry, "weft_node_stored_blocks_total", ""),
        612.0,
        "it did not go through the holder's memory"
    );
    holder.drain(DEADLINE).await;
    other.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_folder_of_another_node_is_left_alone() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let first = node(&host, &telemetry).await;
    let engine = host.engine("engine").await;
    settle(&engine, &telemetry, &prefix(0..3)).await;
    let folder = host.path().join("disk");
    let other = Host::new();
    let error = Node::bind(other.config(with_disk(folder.clone())), &Telemetry::for_tests()).await.unwrap_err();
    assert!(matches!(error, BindError::Disk(_)) && error.to_string().contains("in use"), "{error}");
    first.drain(DEADLINE).await;

    let mut config = other.config(with_disk(folder));
    config.name = "n2".parse().unwrap();
    let error = Node::bind(config, &Telemetry::for_tests()).await.unwrap_err();
    assert!(matches!(error, BindError::Disk(_)) && error.to_string().contains("belongs to node 'n1'"), "{error}");
    drop(Arc::new(node(&host, &Telemetry::for_tests()).await));
}
