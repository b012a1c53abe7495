//! Several drives, of which one fails, hangs, or is away for a while.

use super::*;

/// Writes blocks one at a time, so that the drives take turns.
async fn spread(world: &World, blocks: &[BlockHash]) {
    for block in blocks {
        world.store(&[*block]);
        until(|| world.disk.tier().unwrap().contains(block) && world.lease.tier().held().pinned == 0).await;
    }
    world.lease.clear(|_| false);
}

/// Two drives with half of the blocks each. Written side by side, one may get far fewer: on a busy machine, it can seem slow.
async fn halved(blocks: &[BlockHash]) -> World {
    let folder = folder();
    for (drive, half) in (0..).zip(blocks.chunks(blocks.len() / 2)) {
        let world = World::on(&folder, &[drive]).await;
        spread(&world, half).await;
        world.end().await;
    }
    World::on(&folder, &[0, 1]).await
}

fn on_drive(world: &World, drive: usize, blocks: &[BlockHash]) -> Vec<BlockHash> {
    let tier = world.disk.drives[drive].tier().unwrap();
    blocks.iter().copied().filter(|block| tier.contains(block)).collect()
}

fn listed(world: &World) -> Vec<BlockHash> {
    let mut listed = Vec::new();
    world.disk.cut(|block| listed.push(block));
    listed.sort_unstable();
    listed
}

fn folder() -> Arc<TempDir> {
    Arc::new(tempfile::tempdir().unwrap())
}

#[tokio::test]
async fn a_drive_that_fails_costs_only_its_own_blocks() {
    let blocks = prefix(70);
    let world = halved(&blocks[..60]).await;
    let [lost, mut kept] = [0, 1].map(|drive| on_drive(&world, drive, &blocks));
    assert_eq!((lost.len(), kept.len()), (30, 30));
    assert_eq!(listed(&world).len(), 60);
    world.devices[0].set_mode(FAILS);
    assert_eq!(world.load(&lost, LONG).await, 0);
    until(|| world.disk.drives[0].phase() == Phase::Aside).await;
    assert_eq!((world.disk.phase(), listed(&world).len() > kept.len()), (Phase::Open, true));
    // One that is written again at once is on no other drive meanwhile.
    let again = *lost.last().unwrap();
    spread(&world, &[again]).await;
    kept.push(again);
    let changes = world.disk.take_changes().expect("no repair is needed");
    let is_lost = |change: &TierChange| matches!(change, TierChange::Removed(block) if lost.contains(block));
    assert!(!changes.is_empty() && changes.iter().all(is_lost) && !changes.contains(&TierChange::Removed(again)));
    kept.sort_unstable();
    assert_eq!((listed(&world), world.load(&kept, LONG).await), (kept.clone(), kept.len()));
    spread(&world, &blocks[60..]).await;
    assert!(world.clear_within(LONG)().unsettled.is_some(), "a restart would bring back the blocks of the first");
    world.end().await;
}

#[tokio::test]
async fn a_drive_that_hangs_holds_up_neither_reads_nor_writes_of_the_others() {
    let world = World::on(&folder(), &[0, 1]).await;
    let blocks = prefix(60);
    spread(&world, &blocks[..20]).await;
    let [stuck, others] = [0, 1].map(|drive| on_drive(&world, drive, &blocks));
    world.devices[0].hang(Hangs::Reads);
    assert_eq!(world.load(&stuck, LONG).await, 0);
    until(|| world.disk.phase() == Phase::Hangs).await;
    assert_eq!(world.load(&others, LONG).await, others.len());
    world.devices[0].hang(Hangs::Writes);
    world.store(&blocks[20..]);
    // The first drive keeps one batch.
    until(|| on_drive(&world, 1, &blocks[20..]).len() >= 34).await;
    world.devices[0].hang(Hangs::Nothing);
    world.end().await;
}

#[tokio::test]
async fn a_drive_that_comes_back_brings_no_block_that_was_written_again_meanwhile() {
    let folder = folder();
    let blocks = prefix(6);
    for (drive, blocks) in [(0, &blocks[..4]), (1, &blocks[2..])] {
        let world = World::on(&folder, &[drive]).await;
        spread(&world, blocks).await;
        world.end().await;
    }
    // The third one is new, as after a replacement.
    let world = World::on(&folder, &[0, 1, 2]).await;
    assert_eq!(listed(&world), [&blocks[..2], &blocks[4..]].concat());
    world.end().await;
}

#[tokio::test]
async fn a_folder_that_cannot_be_opened_does_not_stop_a_node_with_other_drives() {
    let source =
        FileDeviceError::Io { operation: "make the folder", directory: "/a".into(), source: Errno::ACCESS.into() };
    let unmounted = move || Err(DiskFault::Folder { path: "/a".into(), source });
    let drives: Vec<(u8, Before)> = vec![(0, Box::new(unmounted)), (1, Box::new(|| Ok(())))];
    let world = World::of_drives(&folder(), WORKS, AdmissionRule::All, drives).await;
    until(|| world.disk.stats().is_some()).await;
    spread(&world, &prefix(3)).await;
    let tiers = Tiers { arenas: Arc::clone(&world.arenas), disk: Some(Arc::clone(&world.disk)), objects: None };
    assert!(shortfalls(&tiers).all[0].seen.ends_with("/0: the drive has failed"));
    world.end().await;
}

#[test]
fn a_block_that_went_to_another_drive_is_still_listed() {
    let [moved, new] = [0, 1].map(crate::fixtures::hash);
    let first = Some(vec![TierChange::Stored(moved), TierChange::Stored(new)]);
    assert_eq!(
        merged(vec![first.clone(), Some(vec![TierChange::Removed(moved)])]),
        Some(vec![TierChange::Stored(new)])
    );
    assert_eq!(merged(vec![first, None]), None);
}

#[tokio::test]
async fn a_slow_drive_is_named_and_passed_over() {
    let world = World::on(&folder(), &[0, 1]).await;
    let blocks = prefix(60);
    spread(&world, &blocks[..40]).await;
    world.devices[1].set_mode(SLOW);
    assert_eq!(world.load(&blocks[..40], LONG).await, 40);
    until(|| world.disk.slowdowns()[1] > 1.0).await;
    let tiers = Tiers { arenas: Arc::clone(&world.arenas), disk: Some(Arc::clone(&world.disk)), objects: None };
    let named = format!("{}: the drive is slow", world.disk.drives[1].path().display());
    assert!(format!("{:?}", shortfalls(&tiers)).contains(&named));
    spread(&world, &blocks[40..]).await;
    assert_eq!(on_drive(&world, 0, &blocks[40..]).len(), 20);
    world.end().await;
}
