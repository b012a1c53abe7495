//! What drives take once they are full, what they may write, and a drive that is missing.

use std::os::unix::fs::symlink;

use weft_node::{Config, DiskConfig, Node};
use weft_node_client::{LoadSource, NodeClient};
use weft_service::telemetry::Telemetry;
use weft_types::ByteSize;

use crate::disk::{load, with_disk};
use crate::world::{DEADLINE, Host, eventually, metric, prefix, store};

async fn start(host: &Host, phase: &str, change: impl FnOnce(&mut DiskConfig)) -> (Node, Telemetry) {
    let telemetry = Telemetry::for_tests();
    let config = host.config(|config: &mut Config| {
        with_disk(host.path().join("disk"))(config);
        change(config.disk.as_mut().unwrap());
    });
    let node = Node::bind(config, &telemetry).await.unwrap();
    eventually(async || (metric(&telemetry, "weft_node_disk_phase", phase) == 1.0).then_some(())).await;
    (node, telemetry)
}

/// Stores so many prompts of 32 blocks, no faster than the drive decides on those that they evict.
async fn first_turns(engine: &NodeClient, telemetry: &Telemetry, prompts: u32) {
    for prompt in 0..prompts {
        store(engine, &prefix(32 * prompt..32 * prompt + 32)).await;
        let outcomes = ["stored", "present", "over_budget", "unearned"];
        let decided = || outcomes.map(|one| metric(telemetry, "weft_node_demotions_total", one)).iter().sum::<f64>();
        eventually(async || (decided() >= f64::from(32 * prompt + 64) - 512.0).then_some(())).await;
    }
}

#[tokio::test]
async fn a_full_drive_has_the_first_turn_when_the_second_comes() {
    let host = Host::new();
    let (node, telemetry) = start(&host, "open", |_| {}).await;
    let engine = host.engine("engine").await;
    first_turns(&engine, &telemetry, 160).await;
    assert!(engine.load(&prefix(0..32), DEADLINE).await.is_empty(), "the drive has been full");
    load(&engine, &prefix(32 * 135..32 * 136), LoadSource::Disk).await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn writes_end_with_the_budget_and_a_restart_does_not_renew_it() {
    let host = Host::new();
    for written_mib in [1.9..2.5, 0.0..0.1] {
        let (node, telemetry) = start(&host, "open", |disk| disk.write_budget = Some(ByteSize::from_mib(2))).await;
        let wear = || metric(&telemetry, "weft_node_drive_wear_bytes", "") / f64::from(1 << 20);
        let before = wear();
        let engine = host.engine("engine").await;
        first_turns(&engine, &telemetry, 60).await;
        assert!(written_mib.contains(&(wear() - before)), "{before} to {}", wear());
        assert!(metric(&telemetry, "weft_node_demotions_total", "over_budget") > 500.0);
        drop(engine);
        node.drain(DEADLINE).await;
    }
}

#[tokio::test]
async fn nothing_is_written_below_a_drive_that_is_no_longer_mounted() {
    let host = Host::new();
    // A link to another file system stands for the mount.
    let drive = tempfile::tempdir_in("/dev/shm").unwrap();
    let folder = host.path().join("disk");
    symlink(drive.path(), &folder).unwrap();
    start(&host, "open", |_| {}).await.0.drain(DEADLINE).await;
    std::fs::remove_file(&folder).unwrap();
    for _ in 0..2 {
        start(&host, "aside", |_| {}).await.0.drain(DEADLINE).await;
        assert!(!folder.exists());
    }
    symlink(drive.path(), &folder).unwrap();
    start(&host, "open", |_| {}).await.0.drain(DEADLINE).await;
}
