//! Blocks on their way to a bucket in a folder, and back.

use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;

use prometheus::{Histogram, HistogramOpts, Registry};
use tokio::sync::oneshot;
use weft_service::testing;
use weft_store::disk::format::{PAGE_BYTES, Space};
use weft_store::disk::{Admission, Candidate};
use weft_store::{AtRestKeys, MemoryBudget, ReservedSlot};
use weft_types::{BlockHash, ByteSize, Checksum, Owner};

use super::*;
use crate::AdmissionRule;
use crate::arenas::{ArenaLease, Arenas};
use crate::clear;
use crate::fixtures::contract;
use crate::metrics::ObjectMetrics;
use crate::object::pack::is_name;
use crate::object::{BucketLimit, ObjectConfig, size, start};
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// A bucket in a folder, listed once and with its size agreed on.
async fn bucket(size: u64) -> (tempfile::TempDir, Arc<Objects>) {
    let folder = tempfile::tempdir().unwrap();
    let objects = open(&folder, size).await;
    (folder, objects)
}

async fn open(folder: &tempfile::TempDir, size: u64) -> Arc<Objects> {
    open_with(folder, size, None).await
}

async fn open_with(folder: &tempfile::TempDir, size: u64, keys: Option<Arc<AtRestKeys>>) -> Arc<Objects> {
    let url = format!("file://{}", folder.path().display());
    let config = ObjectConfig { admission: AdmissionRule::All, ..ObjectConfig::new(url, ByteSize::from_bytes(size)) };
    let metrics = ObjectMetrics::register(&Registry::new());
    let seconds = Histogram::with_opts(HistogramOpts::new("seconds", "seconds")).unwrap();
    let objects = start(&config, u64::MAX, keys, Duration::ZERO, metrics, seconds, &Tasks::default()).unwrap();
    while objects.bytes_max.load(Ordering::Relaxed) == u64::MAX {
        tokio::task::yield_now().await;
    }
    objects
}

/// Number of packs in the folder, which also contains the object with the bucket's size.
fn packs_in(folder: &tempfile::TempDir) -> usize {
    let names = std::fs::read_dir(folder.path()).unwrap().map(|file| file.unwrap().file_name());
    names.filter(|name| is_name(name.to_str().unwrap())).count()
}

/// A pack with one block, as if it had been taken from the batches to be written.
fn pack(objects: &Objects, block: u8) -> Pack {
    let mut pack = Pack::new(Space { contract: Checksum::from_u64(7), parts: vec![20_000] });
    let data = vec![block; 20_000];
    pack.push(BlockHash::from_bytes([block; 32]), Owner::NOBODY, Checksum::of(&data), data, None);
    let mut batches = objects.batches.lock();
    batches.waiting_bytes += pack.bytes();
    batches.waiting.insert(BlockHash::from_bytes([block; 32]).index_key(), Arc::clone(pack.name()));
    pack
}

/// A node with host memory and a bucket, and one block to move between them.
struct World {
    block: BlockHash,
    arena: ArenaLease,
    tiers: Tiers,
    objects: Arc<Objects>,
    folder: tempfile::TempDir,
}

impl World {
    async fn new() -> Self {
        Self::with_keys(None).await
    }

    async fn with_keys(keys: Option<Arc<AtRestKeys>>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let objects = open_with(&folder, 1 << 20, keys).await;
        let memory = ByteSize::from_mib(2);
        let arenas = Arenas::new(MemoryBudget::new(memory), memory, Arc::new(|| {}), true);
        let arena = arenas.attach(&contract(20_000), &[]).unwrap();
        arenas.ready(&arena).await;
        let tiers = Tiers { arenas, disk: None, objects: Some(Arc::clone(&objects)) };
        Self { block: BlockHash::from_bytes([9; 32]), arena, tiers, objects, folder }
    }

    fn reserve(&self) -> ReservedSlot {
        self.arena.reserve(Owner::NOBODY, &[self.block]).pop().flatten().unwrap()
    }

    /// Stores the block, filled with `byte`, and offers it to the bucket.
    fn store(&self, byte: u8) {
        self.store_block(&[byte; 20_000]);
    }

    fn store_block(&self, block: &[u8]) {
        let mut slot = self.reserve();
        slot.bytes_mut().copy_from_slice(block);
        let checksum = Checksum::of(slot.bytes_mut());
        let candidate = Candidate {
            block: self.block,
            owner: Owner::NOBODY,
            used: true,
            leased: false,
            parent: None,
            is_leaving: true,
            is_shared: false,
        };
        self.objects.offer(&self.arena, &candidate, slot.commit(checksum));
    }

    fn remove(&self) {
        assert!(clear::remove(&self.tiers, &self.arena, &self.block));
    }

    fn due(&self) -> Pack {
        self.objects.batches.lock().take(true).unwrap()
    }

    async fn write(&self, due: Pack) {
        assert!(self.objects.put(due, 0, &CancellationToken::new()).await);
    }

    /// Removes the block from host memory, and returns the byte that the bucket has it filled with.
    async fn read(&self, deadline: Instant) -> Option<u8> {
        self.read_block(deadline).await?.first().copied()
    }

    async fn read_block(&self, deadline: Instant) -> Option<Vec<u8>> {
        self.arena.tier().remove(&self.block);
        let space = Space::of(self.arena.contract());
        let mut slot = self.reserve();
        let checksum = self.objects.read(&self.block, &space, &mut slot, deadline).await?;
        assert_eq!(checksum, Checksum::of(slot.bytes_mut()));
        Some(slot.bytes_mut().to_vec())
    }
}

#[tokio::test]
async fn writing_a_pack_trims_the_bucket_to_its_size() {
    let (folder, objects) = bucket(100 << 10).await;
    for block in 0..9 {
        assert!(objects.put(pack(&objects, block), 0, &CancellationToken::new()).await);
    }
    assert_eq!((packs_in(&folder), objects.held().blocks), (3, 3), "each takes 32 KiB");
    assert_eq!(objects.seconds.get_sample_count(), 9);
}

#[tokio::test]
async fn a_node_deletes_nothing_that_fits_into_the_size_stored_in_the_bucket() {
    let (folder, others) = bucket(1 << 20).await;
    for block in 0..9 {
        assert!(others.put(pack(&others, block), 0, &CancellationToken::new()).await);
    }
    let node = open(&folder, 100 << 10).await;
    assert!(node.put(pack(&node, 9), 0, &CancellationToken::new()).await);
    assert_eq!((packs_in(&folder), node.held().blocks), (10, 10));
    // An invalid size changes nothing.
    for (said, packs) in [("100 gigabytes", 11), ("100KiB\n", 3), ("", 3)] {
        std::fs::write(folder.path().join(size::NAME), said).unwrap();
        node.agree_on_size().await;
        assert!(node.put(pack(&node, 9), 0, &CancellationToken::new()).await);
        assert_eq!(packs_in(&folder), packs, "{said:?}");
    }
}

#[tokio::test]
async fn a_node_notices_packs_that_others_deleted() {
    let (folder, others) = bucket(100 << 10).await;
    let node = open(&folder, 1 << 20).await;
    for block in 0..9 {
        assert!(others.put(pack(&others, block), 0, &CancellationToken::new()).await);
        node.refresh(false).await.unwrap();
    }
    assert!(node.held().blocks > 3, "a listing of recent packs does not show deletions");
    node.forget_deleted().await;
    assert_eq!((packs_in(&folder), node.held().blocks), (3, 3));
}

#[tokio::test]
async fn a_pack_that_cannot_be_deleted_holds_up_none_of_the_others() {
    let (folder, objects) = bucket(100 << 10).await;
    let locked = pack(&objects, 0);
    let path = folder.path().join(&**locked.name());
    assert!(objects.put(locked, 0, &CancellationToken::new()).await);
    // A folder in its place cannot be deleted, like a pack under a legal hold.
    std::fs::remove_file(&path).unwrap();
    std::fs::create_dir(&path).unwrap();
    for block in 1..9 {
        assert!(objects.put(pack(&objects, block), 0, &CancellationToken::new()).await);
    }
    assert_eq!((packs_in(&folder), objects.held().blocks), (4, 4), "the locked pack, and three that fit");
}

#[tokio::test]
async fn a_removed_block_is_not_read_until_it_is_stored_again() {
    let world = World::new().await;
    let deadline = Instant::now() + PUT_WITHIN;
    world.store(1);
    world.write(world.due()).await;
    assert_eq!(world.read(deadline).await, Some(1));
    world.remove();
    assert_eq!(world.read(deadline).await, None);

    world.store(2);
    let due = world.due();
    world.remove();
    world.write(due).await;
    assert_eq!(world.read(deadline).await, None, "it was removed while it was being written");

    world.store(3);
    world.remove();
    world.store(4);
    world.write(world.due()).await;
    assert_eq!(world.read(deadline).await, Some(4), "the pack has both copies");
}

#[tokio::test]
async fn blocks_come_back_bit_for_bit_whether_or_not_they_shrink_and_damaged_ones_do_not() {
    let deadline = Instant::now() + PUT_WITHIN;
    let random: Vec<u8> = rand::random_iter().take(20_000).collect();
    // Numbers of bf16 with random signs and mantissas, and one of eight exponents.
    let shrinking: Vec<_> = random.iter().zip([0xff, 0x83].iter().cycle()).map(|(byte, kept)| byte & kept).collect();
    let keys = Arc::new(AtRestKeys::with_master_only([9; 32]));
    for keys in [None, Some(keys)] {
        for (block, saves) in [(&random, false), (&shrinking, true)] {
            let world = World::with_keys(keys.clone()).await;
            world.store_block(block);
            let due = world.due();
            let path = world.folder.path().join(&**due.name());
            world.write(due).await;
            assert!(world.read_block(deadline).await.as_ref() == Some(block));
            assert_eq!(world.objects.held().saved_bytes > 5000, saves);

            // Another node learns of it from the pack's table.
            let node = open_with(&world.folder, 1 << 20, keys.clone()).await;
            let mut slot = world.reserve();
            let space = Space::of(world.arena.contract());
            assert!(node.read(&world.block, &space, &mut slot, deadline).await.is_some());
            assert!(slot.bytes_mut() == &block[..]);
            drop(slot);

            let mut pack = std::fs::read(&path).unwrap();
            pack[PAGE_BYTES + 7000] ^= 4;
            std::fs::write(&path, pack).unwrap();
            assert_eq!(world.read_block(deadline).await, None);
            assert_eq!(world.objects.metrics.blocks.corrupt.get(), 1);
        }
    }
}

#[tokio::test]
async fn blocks_reach_the_bucket_while_the_disk_hangs() {
    let world = World::new().await;
    let arenas = Arc::clone(&world.tiers.arenas);
    let (begun, begins) = oneshot::channel();
    let (_answers, answer) = sync_channel::<()>(0);
    std::thread::spawn(move || {
        let _descent = arenas.descent.read();
        begun.send(()).unwrap();
        answer.recv()
    });
    begins.await.unwrap();
    drop(world.reserve().commit(Checksum::from_u64(0)));
    drop(world.arena.pin_leading(&[world.block]));
    let collecting = tokio::spawn(Arc::clone(&world.objects).collect(Arc::clone(&world.tiers.arenas), None));
    testing::in_time("a copy of the block", async {
        while world.objects.batches.lock().waiting.is_empty() {
            sleep(Duration::from_millis(1)).await;
        }
    })
    .await;
    collecting.abort();
}

#[tokio::test]
async fn an_unreadable_pack_does_not_pause_the_tier() {
    let world = World::new().await;
    let deadline = Instant::now() + PUT_WITHIN;
    world.store(1);
    let due = world.due();
    let path = world.folder.path().join(&**due.name());
    world.write(due).await;
    // The pack is empty now.
    std::fs::write(path, "").unwrap();
    assert_eq!(world.read(deadline).await, None);
    let held = world.objects.held();
    assert_eq!((held.blocks, held.paused), (0, false));
}

#[tokio::test]
async fn a_pack_with_an_unreadable_table_counts_its_bytes_and_is_read_later() {
    let (folder, objects) = bucket(1 << 20).await;
    let (name, chunks, _) = pack(&objects, 1).finish();
    let path = folder.path().join(&*name);
    let whole = chunks.concat();
    let bytes = whole.len() as u64;
    std::fs::write(&path, "").unwrap();
    objects.read_table(Arc::clone(&name), bytes).await;
    assert_eq!((objects.held().blocks, objects.held().bytes), (0, bytes));
    std::fs::write(&path, whole).unwrap();
    objects.read_table(name, bytes).await;
    assert_eq!((objects.held().blocks, objects.held().bytes), (1, bytes));
}

#[test]
fn a_failed_put_is_retried() {
    // With a single blocking thread, the obstacle is removed after the first attempt and before the second.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        let (folder, objects) = bucket(1 << 20).await;
        let due = pack(&objects, 1);
        let stop = CancellationToken::new();
        let path = folder.path().join(&**due.name());
        std::fs::create_dir(&path).unwrap();
        let removed = async { tokio::task::spawn_blocking(|| std::fs::remove_dir(path)).await.unwrap().unwrap() };
        let (written, ()) = futures_util::future::join(objects.put(due, 0, &stop), removed).await;
        assert!(written);
    });
}

#[tokio::test]
async fn a_read_after_its_deadline_sends_no_request() {
    let world = World::new().await;
    world.store(1);
    world.write(world.due()).await;
    assert_eq!(world.read(Instant::now()).await, None);
    assert_eq!(world.objects.metrics.blocks.late.get(), 0, "no request was sent");
}

#[tokio::test]
async fn a_clear_also_deletes_a_pack_that_is_being_written() {
    let (folder, objects) = bucket(1 << 20).await;
    let stop = CancellationToken::new();
    assert!(objects.put(pack(&objects, 1), 0, &stop).await);
    let late = pack(&objects, 2);
    let hidden = objects.hide(&[], None);
    assert_eq!((hidden.len(), objects.held().blocks), (1, 0));
    // Listing the bucket in the meantime does not bring it back.
    objects.learn().await.unwrap();
    assert!(objects.put(late, 0, &stop).await);
    assert_eq!(objects.held().blocks, 0);
    objects.clear(hidden, None).await.unwrap();
    assert_eq!(packs_in(&folder), 0);
}

#[tokio::test]
async fn cleared_blocks_do_not_come_back_with_a_late_pack() {
    let (folder, objects) = bucket(1 << 20).await;
    let (name, chunks, _) = pack(&objects, 1).finish();
    objects.clear(objects.hide(&[], None), None).await.unwrap();
    objects.store.put(&objects.path(&name), chunks.into_iter().collect()).await.unwrap();
    objects.refresh(false).await.unwrap();
    assert_eq!((packs_in(&folder), objects.held().blocks), (0, 0));
    assert_eq!(objects.metrics.packs.late.get(), 1);
}

#[tokio::test]
async fn a_pack_whose_put_failed_is_deleted_if_it_arrives() {
    let (folder, objects) = bucket(1 << 20).await;
    let due = pack(&objects, 1);
    let path = folder.path().join(&**due.name());
    // A folder in its place makes the put fail, and a node that is stopping does not retry.
    std::fs::create_dir(&path).unwrap();
    let stop = CancellationToken::new();
    stop.cancel();
    assert!(!objects.put(due, 0, &stop).await);
    std::fs::remove_dir(&path).unwrap();
    std::fs::write(&path, "what landed").unwrap();
    objects.refresh(false).await.unwrap();
    assert!(!path.exists());
}

#[tokio::test]
async fn a_full_file_system_costs_the_oldest_packs_and_is_reported() {
    let (folder, objects) = bucket(1 << 30).await;
    for block in 1..=3 {
        assert!(objects.put(pack(&objects, block), 0, &CancellationToken::new()).await);
        // Names sort by milliseconds.
        sleep(Duration::from_millis(2)).await;
    }
    assert!(objects.has_unused_room(1) && objects.limits_reached().is_empty());
    let full = std::fs::write("/dev/full", "x").unwrap_err();
    assert!(is_full(&object_store::Error::Generic { store: "LocalFileSystem", source: full.into() }));
    objects.make_room(objects.held().bytes / 2).await;
    let found = [1, 2, 3].map(|block| objects.contains(&BlockHash::from_bytes([block; 32])));
    assert_eq!((found, packs_in(&folder)), ([false, false, true], 1));
    assert_eq!((objects.has_unused_room(1), objects.limits_reached()), (false, vec![BucketLimit::Space]));
}

#[tokio::test]
async fn a_block_that_nobody_requested_is_taken_while_the_bucket_has_unused_room() {
    for (size, is_taken) in [(1 << 30, true), (1 << 20, false)] {
        let world = World::new().await;
        let objects = open(&world.folder, size).await;
        objects.batches.lock().admission = Admission::new(AdmissionRule::SeenTwice, 8);
        let candidate = Candidate {
            block: world.block,
            owner: Owner::NOBODY,
            used: false,
            leased: false,
            parent: None,
            is_leaving: true,
            is_shared: false,
        };
        objects.offer(&world.arena, &candidate, world.reserve().commit(Checksum::from_u64(1)));
        assert_eq!(objects.batches.lock().take(true).is_some(), is_taken, "of {size} bytes");
    }
}
