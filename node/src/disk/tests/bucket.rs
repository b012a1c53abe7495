//! A drive above a bucket that has the same blocks.

use super::*;
use crate::metrics::ObjectMetrics;
use crate::object::{self, ObjectConfig};

/// Enough for reads of the drive to end at each point of a load's first steps.
const LOADS: usize = 1000;

#[tokio::test]
async fn no_block_of_a_drive_counts_as_one_of_the_bucket() {
    let folder = Arc::new(tempfile::tempdir().unwrap());
    std::fs::create_dir(folder.path().join("bucket")).unwrap();
    let url = format!("file://{}/bucket", folder.path().display());
    let config = ObjectConfig { admission: AdmissionRule::All, ..ObjectConfig::new(url, ByteSize::from_mib(128)) };
    let registry = Registry::new();
    let seconds = Metrics::register(&registry).operations.object_write;
    let tasks = Tasks::default();
    let objects =
        object::start(&config, 1 << 20, None, LONG, ObjectMetrics::register(&registry), seconds, &tasks).unwrap();
    let drive = (0, Box::new(|| Ok(())) as Before);
    let world = World::above(Some(Arc::clone(&objects)), &folder, WORKS, AdmissionRule::All, vec![drive]).await;
    until(|| world.disk.phase() == Phase::Open).await;
    let blocks = prefix(12);
    world.put_on_disk(&blocks).await;
    until(|| blocks.iter().all(|block| objects.contains(block))).await;

    for _ in 0..LOADS {
        assert_eq!(world.load(&blocks, LONG).await, blocks.len());
        until(|| world.lease.tier().held().pinned == 0).await;
        world.lease.clear(|_| false);
    }
    tasks.stop.cancel();
    world.end().await;
}
