//! A tier on a device that fails, hangs, or is full: blocks that it cannot deliver are misses, and no load waits longer
//! than its deadline.

mod bucket;
mod drives;

use std::io::{self, IoSlice, IoSliceMut};
use std::path::Path;
use std::sync::atomic::AtomicU8;

use parking_lot::{Condvar, Mutex};
use prometheus::Registry;
use rustix::io::Errno;
use tempfile::TempDir;
use tokio::time::Instant;
use weft_attach::Source;
use weft_service::testing::in_time;
use weft_store::MemoryBudget;
use weft_store::disk::{Admission, AdmissionRule, Device, FileDevice, FileDeviceError, Placement, WriteBudget};
use weft_types::Owner;

use super::*;
use crate::arenas::{ArenaLease, Arenas};
use crate::clear::{ClearResponse, Dropped, drop_blocks};
use crate::fetch::{Fetcher, Limits};
use crate::fixtures::{BLOCK_BYTES, LONG, bytes_of, contract, prefix, store};
use crate::limits::shortfalls;
use crate::metrics::Metrics;
use crate::object::Objects;
use crate::selection::Selection;
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// Short, for waits that are expected to time out.
const SHORT: Duration = Duration::from_millis(50);

pub(super) const PART: drive::Part = drive::Part { bytes: 16 << 20, fills_drive: false, is_unmounted: false };

/// Files that can be made to fail or to hang.
#[derive(Debug)]
struct FlakyDevice {
    files: FileDevice,
    mode: AtomicU8,
    /// Calls wait for this to change while they hang.
    hangs: Mutex<Hangs>,
    goes_on: Condvar,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Hangs {
    Nothing,
    Reads,
    /// All but the first so many.
    ReadsAfter(usize),
    Writes,
}

const WORKS: u8 = 0;
const FAILS: u8 = 1;
const FULL: u8 = 2;
const NO_FILES: u8 = 3;
/// Each call takes a quarter of a second.
const SLOW: u8 = 4;

impl FlakyDevice {
    fn set_mode(&self, mode: u8) {
        self.mode.store(mode, Ordering::SeqCst);
    }

    fn hang(&self, hangs: Hangs) {
        *self.hangs.lock() = hangs;
        self.goes_on.notify_all();
    }

    fn wait(&self, call: Hangs) {
        self.goes_on.wait_while(&mut self.hangs.lock(), |hangs| match hangs {
            Hangs::ReadsAfter(0) => call == Hangs::Reads,
            Hangs::ReadsAfter(left) if call == Hangs::Reads => {
                *left -= 1;
                false
            }
            _ => *hangs == call,
        });
    }

    fn mode(&self) -> io::Result<()> {
        match self.mode.load(Ordering::SeqCst) {
            FAILS => Err(io::Error::other("input/output error")),
            FULL => Err(io::ErrorKind::StorageFull.into()),
            NO_FILES => Err(Errno::MFILE.into()),
            SLOW => {
                std::thread::sleep(Duration::from_millis(250));
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Device for FlakyDevice {
    fn segments(&self) -> io::Result<Vec<u32>> {
        self.files.segments()
    }

    fn create(&self, segment: u32, bytes: u64) -> io::Result<()> {
        self.mode()?;
        self.files.create(segment, bytes)
    }

    fn remove(&self, segment: u32) -> io::Result<()> {
        self.files.remove(segment)
    }

    fn bytes(&self, segment: u32) -> io::Result<u64> {
        self.files.bytes(segment)
    }

    fn read(&self, segment: u32, offset: u64, into: &mut [IoSliceMut<'_>]) -> io::Result<()> {
        self.wait(Hangs::Reads);
        self.mode()?;
        self.files.read(segment, offset, into)
    }

    fn write(&self, segment: u32, offset: u64, from: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.wait(Hangs::Writes);
        self.mode()?;
        self.files.write(segment, offset, from)
    }

    fn sync(&self, segment: u32) -> io::Result<()> {
        self.files.sync(segment)
    }

    fn is_direct(&self) -> bool {
        self.files.is_direct()
    }
}

/// A node's memory and disk, without the rest of it.
struct World {
    /// That of the first drive.
    device: Arc<FlakyDevice>,
    devices: Vec<Arc<FlakyDevice>>,
    disk: Arc<Disk>,
    arenas: Arc<Arenas>,
    lease: ArenaLease,
    fetcher: Arc<Fetcher>,
    metrics: Metrics,
    tasks: Tasks,
    _folder: Arc<TempDir>,
}

/// What happens before a drive is opened.
type Before = Box<dyn FnOnce() -> Result<(), DiskFault> + Send>;

impl World {
    async fn new(mode: u8) -> Self {
        let world = Self::begin(mode, || Ok(())).await;
        until(|| world.disk.phase() == Phase::Open).await;
        world
    }

    /// 2 MiB of memory, 85 slots; 16 MiB of disk, which admits every block, and is opened once `before` has succeeded.
    async fn begin(mode: u8, before: impl FnOnce() -> Result<(), DiskFault> + Send + 'static) -> Self {
        Self::with(mode, AdmissionRule::All, before).await
    }

    async fn with(
        mode: u8,
        admission: AdmissionRule,
        before: impl FnOnce() -> Result<(), DiskFault> + Send + 'static,
    ) -> Self {
        Self::of_drives(&Arc::new(tempfile::tempdir().unwrap()), mode, admission, vec![(0, Box::new(before))]).await
    }

    /// With the drives of these numbers in a folder, each of 16 MiB.
    async fn on(folder: &Arc<TempDir>, drives: &[u8]) -> Self {
        let drives = drives.iter().map(|drive| (*drive, Box::new(|| Ok(())) as Before)).collect();
        let world = Self::of_drives(folder, WORKS, AdmissionRule::All, drives).await;
        until(|| world.disk.phase() == Phase::Open).await;
        world
    }

    async fn of_drives(folder: &Arc<TempDir>, mode: u8, admission: AdmissionRule, drives: Vec<(u8, Before)>) -> Self {
        Self::above(None, folder, mode, admission, drives).await
    }

    async fn above(
        objects: Option<Arc<Objects>>,
        folder: &Arc<TempDir>,
        mode: u8,
        admission: AdmissionRule,
        drives: Vec<(u8, Before)>,
    ) -> Self {
        let size = ByteSize::from_mib(16);
        let mut devices = Vec::new();
        let mut folders = Vec::new();
        for (drive, before) in drives {
            let path = folder.path().join(drive.to_string());
            let files = FileDevice::open(&path).unwrap();
            let hangs = Mutex::new(Hangs::Nothing);
            let device = Arc::new(FlakyDevice { files, mode: AtomicU8::new(mode), hangs, goes_on: Condvar::new() });
            devices.push(Arc::clone(&device));
            let open = Box::new(move || before().map(|()| device as Arc<dyn Device>));
            folders.push(start::Folder {
                path,
                part: PART,
                open,
                prepare: Box::new(|_| {}),
                options: start::options(size, "n1".parse().unwrap()),
            });
        }
        let wakeup = Arc::new(Wakeup::new(folders.len()));
        let memory = ByteSize::from_mib(2);
        let wakes = Arc::clone(&wakeup);
        let arenas = Arenas::new(MemoryBudget::new(memory), memory, Arc::new(move || wakes.wake()), true);
        let metrics = Metrics::register(&Registry::new());
        let tasks = Tasks::default();
        let demotes = Demotes {
            arenas: Arc::clone(&arenas),
            intake: Mutex::new(Intake {
                admission: Admission::new(admission, 1024),
                placement: Placement::new(folders.len(), 2),
                memories: 8,
                metrics: metrics.demotions.clone(),
            }),
            metrics: metrics.demotions.clone(),
            seconds: metrics.operations.disk_write.clone(),
            objects: objects.clone(),
        };
        let disk = start::run(
            size,
            Wear::new(WriteBudget::new(1.0), Vec::new(), false),
            folders,
            wakeup,
            demotes,
            Arc::new(|| {}),
            &tasks,
        )
        .await
        .unwrap();
        let lease = arenas.attach(&contract(BLOCK_BYTES), &[]).unwrap();
        arenas.ready(&lease).await;
        let timeouts = crate::fixtures::TIMEOUTS;
        let tracker = tasks.tracker.clone();
        let fetcher = Fetcher::new(Some(Arc::clone(&disk)), objects, None, timeouts, metrics.clone(), tracker);
        let device = Arc::clone(&devices[0]);
        Self { device, devices, disk, arenas, lease, fetcher, metrics, tasks, _folder: Arc::clone(folder) }
    }

    /// Stores blocks and loads them again.
    fn store(&self, blocks: &[BlockHash]) {
        store(&self.lease, blocks);
        drop(self.lease.pin_leading(blocks));
    }

    /// Stores blocks, waits until they are on disk, and clears host memory.
    async fn put_on_disk(&self, blocks: &[BlockHash]) {
        self.store(blocks);
        until(|| self.disk.held().blocks == blocks.len()).await;
        until(|| self.lease.tier().held().pinned == 0).await;
        self.lease.clear(|_| false);
    }

    async fn load(&self, blocks: &[BlockHash], patience: Duration) -> usize {
        let mut run = Vec::new();
        let limits = Limits::by(Instant::now() + patience);
        self.fetcher.extend(&self.lease, Owner::NOBODY, blocks, &mut run, limits).await;
        let count = run.len();
        for ((pinned, source), block) in run.into_iter().zip(blocks) {
            assert_eq!(source, Source::Disk);
            assert_eq!(pinned.into_bytes().unwrap().as_ref(), bytes_of(block));
        }
        count
    }

    /// Clears everything, as for an operator.
    fn clear(&self) -> impl FnOnce() -> ClearResponse + Send + 'static {
        let clear = self.clear_within(LONG);
        move || clear().response
    }

    fn clear_within(&self, within: Duration) -> impl FnOnce() -> Dropped + Send + 'static {
        let tiers = Tiers { arenas: Arc::clone(&self.arenas), disk: Some(Arc::clone(&self.disk)), objects: None };
        move || drop_blocks(&tiers, &Selection::default(), |_| true, within)
    }

    /// Ends all threads, whatever the device did.
    async fn end(self) {
        self.tasks.stop.cancel();
        self.tasks.tracker.close();
        self.tasks.tracker.wait().await;
    }
}

/// Waits for a condition. If it never holds, the test fails with the caller's line.
#[track_caller]
fn until(seen: impl Fn() -> bool) -> impl Future<Output = ()> {
    in_time("a condition", async move {
        while !seen() {
            sleep(Duration::from_millis(1)).await;
        }
    })
}

#[tokio::test]
async fn a_device_that_fails_loses_its_blocks_and_is_set_aside() {
    let world = World::new(WORKS).await;
    let blocks = prefix(20);
    world.put_on_disk(&blocks).await;
    assert_eq!(world.load(&blocks[..3], LONG).await, 3);
    assert!(world.metrics.operations.disk_write.get_sample_count() > 0);
    assert_eq!(world.disk.take_changes().unwrap().len(), 20);
    world.device.set_mode(FAILS);
    assert_eq!(world.load(&blocks, LONG).await, 3, "blocks in memory are served, the rest are misses");
    until(|| world.disk.phase() == Phase::Aside).await;
    assert_eq!(world.disk.held().blocks, 0);
    assert_eq!(world.disk.take_changes().unwrap().len(), 20, "each block is reported as removed");
    assert_eq!(world.disk.cut(|_| panic!("nothing is held")), Some(vec![]));
    world.device.set_mode(WORKS);
    assert_eq!(world.load(&blocks[3..], LONG).await, 0, "until the next start");
    assert!(world.clear_within(LONG)().unsettled.is_some(), "a restart would bring back the blocks on disk");
    world.end().await;
}

#[tokio::test]
async fn a_device_that_hangs_at_start_is_not_waited_for_and_used_once_it_answers() {
    let (answer, answers) = std::sync::mpsc::sync_channel::<()>(1);
    let before = move || {
        answers.recv().unwrap();
        Ok(())
    };
    let world = World::begin(WORKS, before).await;
    let blocks = prefix(3);
    world.store(&blocks);
    assert_eq!((world.disk.phase(), world.load(&prefix(4)[3..], LONG).await), (Phase::Opening, 0));
    answer.send(()).unwrap();
    until(|| world.disk.held().blocks == 3).await;
    world.end().await;
}

#[tokio::test]
async fn a_node_starts_without_a_disk_that_is_dead_or_read_only() {
    let folder = tempfile::tempdir().unwrap();
    let fault = |path: &Path, error: Errno| {
        let source = FileDeviceError::Io { operation: "take the lock", directory: path.into(), source: error.into() };
        DiskFault::Folder { path: path.into(), source }
    };
    for error in [Errno::IO, Errno::ROFS] {
        let fault = fault(folder.path(), error);
        let world = World::begin(WORKS, move || Err(fault)).await;
        assert_eq!(world.disk.phase(), Phase::Aside);
        world.end().await;
    }
    let misconfigured = [fault(folder.path(), Errno::ACCESS), fault(&folder.path().join("missing"), Errno::ROFS)];
    assert!(!misconfigured.iter().any(DiskFault::is_of_device));
}

#[tokio::test]
async fn a_disk_that_refuses_writes_takes_no_offers_until_one_succeeds() {
    let world = World::new(WORKS).await;
    let blocks = prefix(3);
    world.put_on_disk(&blocks[..1]).await;
    assert!(world.disk.takes_offers());
    world.device.set_mode(FAILS);
    world.store(&blocks[1..2]);
    until(|| world.metrics.demotions.failed.get() > 0).await;
    assert_eq!((world.disk.phase(), world.disk.takes_offers()), (Phase::Open, false));
    world.device.set_mode(WORKS);
    world.store(&blocks[2..]);
    until(|| world.disk.takes_offers()).await;
    world.end().await;
}

#[tokio::test]
async fn a_block_that_is_requested_several_times_is_waited_for() {
    let world = World::new(WORKS).await;
    let blocks = [prefix(1)[0]; 3];
    world.put_on_disk(&blocks[..1]).await;
    world.device.hang(Hangs::Reads);
    let goes_on = async {
        until(|| world.lease.tier().held().reserved == 1).await;
        world.device.hang(Hangs::Nothing);
    };
    let (loaded, ()) = tokio::join!(world.load(&blocks, LONG), goes_on);
    assert_eq!(loaded, 3);
    world.end().await;
}

#[tokio::test]
async fn one_failed_read_loses_only_its_block() {
    let world = World::new(WORKS).await;
    let blocks = prefix(20);
    world.put_on_disk(&blocks).await;
    world.device.set_mode(FAILS);
    assert_eq!(world.load(&blocks[..1], LONG).await, 0);
    world.device.set_mode(WORKS);
    assert_eq!(world.load(&blocks[1..], LONG).await, 19);
    assert_eq!((world.disk.phase(), world.disk.held().blocks), (Phase::Open, 19));
    world.end().await;
}

#[tokio::test]
async fn a_read_that_hangs_costs_one_deadline_and_then_nothing() {
    let world = World::new(WORKS).await;
    let blocks = prefix(20);
    world.put_on_disk(&blocks).await;
    world.device.hang(Hangs::Reads);
    assert_eq!(world.load(&blocks, 2 * SHORT).await, 0, "until its deadline");
    until(|| world.disk.readable().is_none()).await;
    assert_eq!(world.disk.phase(), Phase::Hangs);
    let begun = Instant::now();
    assert_eq!(world.load(&blocks[1..], LONG).await, 0);
    assert!(begun.elapsed() < LONG, "no other load waits for it");
    // On a busy machine, some readers start after the deadline, and reserve no slot.
    let reserved = world.lease.tier().held().reserved;
    assert!((1..=reads::READERS).contains(&reserved), "slots that may still be written to stay reserved: {reserved}");
    world.device.hang(Hangs::Nothing);
    until(|| world.lease.tier().held().reserved == 0 && world.disk.readable().is_some()).await;
    assert_eq!(world.load(&blocks, LONG).await, 20);
    world.end().await;
}

#[tokio::test]
async fn a_device_that_hangs_keeps_only_the_slots_that_it_reads_into() {
    let world = World::new(WORKS).await;
    let blocks = prefix(40);
    world.put_on_disk(&blocks).await;
    world.device.hang(Hangs::ReadsAfter(10));
    assert!(world.load(&blocks, LONG).await <= 10, "only reads that do not hang");
    let held = || world.lease.tier().held();
    // Blocks that arrived are unpinned, though others of the same fetch may still come.
    until(|| (held().complete, held().pinned, held().reserved) == (10, 0, reads::READERS)).await;
    world.device.hang(Hangs::Nothing);
    until(|| held().reserved == 0 && world.disk.readable().is_some()).await;
    assert_eq!(world.load(&blocks, LONG).await, 40);
    world.end().await;
}

#[tokio::test]
async fn reads_that_have_not_started_by_the_deadline_are_dropped() {
    let world = World::new(WORKS).await;
    let blocks = prefix(40);
    world.put_on_disk(&blocks).await;
    world.device.hang(Hangs::Reads);
    assert_eq!(world.load(&blocks, SHORT).await, 0);
    world.device.hang(Hangs::Nothing);
    let promotions = &world.metrics.promotions;
    until(|| promotions.landed.get() + promotions.late.get() == 40).await;
    let landed = promotions.landed.get();
    assert!(landed <= reads::READERS as u64, "only reads that had started by then: {landed}");
    world.end().await;
}

#[tokio::test]
async fn a_full_file_system_costs_the_tier_and_nothing_else() {
    let world = World::new(FULL).await;
    let blocks = prefix(20);
    world.store(&blocks);
    until(|| world.metrics.demotions.failed.get() == 20).await;
    assert_eq!((world.disk.phase(), world.disk.held().blocks), (Phase::Open, 0));
    until(|| world.lease.tier().held().pinned == 0).await;
    assert_eq!(world.lease.pin_leading(&blocks).len(), 20);
    world.end().await;
}

#[tokio::test]
async fn blocks_being_read_from_disk_are_cleared_too() {
    let world = World::new(WORKS).await;
    let blocks = prefix(reads::READERS as u32);
    world.put_on_disk(&blocks).await;
    world.device.hang(Hangs::Reads);
    assert_eq!(world.load(&blocks, SHORT).await, 0);
    assert_eq!(world.clear()(), ClearResponse { removed: blocks.len() as u64, leased: 0, held: 0 });
    world.device.hang(Hangs::Nothing);
    until(|| world.lease.tier().held().reserved == 0).await;
    assert_eq!((world.lease.tier().held().complete, world.disk.held().blocks), (0, 0));
    world.end().await;
}

#[tokio::test]
async fn blocks_being_written_to_disk_are_cleared_too() {
    let world = World::new(WORKS).await;
    world.device.hang(Hangs::Writes);
    world.store(&prefix(20));
    until(|| world.lease.tier().held().pinned > 0).await;
    assert!(world.arenas.descent.try_write().is_none(), "clearing waits for the current write");
    let clearing = tokio::task::spawn_blocking(world.clear());
    world.device.hang(Hangs::Nothing);
    assert_eq!(clearing.await.unwrap().held, 0);
    assert_eq!((world.lease.tier().held().complete, world.disk.held().blocks), (0, 0));
    world.end().await;
}

#[tokio::test]
async fn a_block_removed_while_it_is_written_does_not_stay_on_disk() {
    let world = World::new(WORKS).await;
    let blocks = prefix(2);
    world.device.hang(Hangs::Writes);
    world.store(&blocks[..1]);
    until(|| world.lease.tier().held().pinned > 0).await;
    assert!(world.lease.tier().remove(&blocks[0]));
    assert!(!world.disk.tier().unwrap().remove(&blocks[0]), "it is not on disk yet");
    // It is stored again, maybe with other content: the old copy must not stay on disk.
    store(&world.lease, &blocks[..1]);
    world.device.hang(Hangs::Nothing);
    until(|| world.lease.tier().held().evicting == 0).await;
    assert_eq!(world.disk.held().blocks, 0);
    world.store(&blocks[1..]);
    until(|| world.disk.tier().unwrap().contains(&blocks[1])).await;
    world.end().await;
}

#[tokio::test]
async fn clearing_waits_until_removals_are_recorded() {
    let world = World::new(WORKS).await;
    let blocks = prefix(2);
    world.put_on_disk(&blocks).await;
    let tier = world.disk.drives[0].tier().unwrap();
    let written = tier.stats().written_bytes;
    world.device.hang(Hangs::Writes);
    assert!(tier.remove(&blocks[0]));
    until(|| tier.stats().written_bytes > written).await;
    assert!(world.arenas.descent.try_write().is_none(), "recording removals may move blocks");
    let clearing = tokio::task::spawn_blocking(world.clear());
    world.device.hang(Hangs::Nothing);
    assert_eq!(clearing.await.unwrap(), ClearResponse { removed: 1, leased: 0, held: 0 });
    world.end().await;
}

#[tokio::test]
async fn clearing_again_waits_for_removals_that_were_not_recorded_yet() {
    let world = World::new(WORKS).await;
    world.put_on_disk(&prefix(2)).await;
    world.device.hang(Hangs::Writes);
    let dropped = tokio::task::spawn_blocking(world.clear_within(SHORT)).await.unwrap();
    assert_eq!((dropped.response.removed, dropped.unsettled.is_some()), (2, true));
    world.device.hang(Hangs::Nothing);
    let dropped = tokio::task::spawn_blocking(world.clear_within(LONG)).await.unwrap();
    assert_eq!((dropped.response.removed, dropped.unsettled), (0, None));
    world.end().await;
}

#[tokio::test]
async fn a_node_that_stops_saves_what_is_only_in_memory_while_there_is_time() {
    for (within, saved) in [(LONG, 20), (Duration::ZERO, 0)] {
        let world = World::new(WORKS).await;
        let blocks = prefix(20);
        let tier = world.disk.tier().unwrap();
        store(&world.lease, &blocks);
        world.disk.save_at_stop(world.arenas.all(), within);
        world.end().await;
        assert_eq!(blocks.iter().filter(|block| tier.contains(block)).count(), saved, "within {within:?}");
    }
}

#[tokio::test]
async fn a_node_that_stops_saves_what_nobody_requested_if_that_evicts_nothing() {
    let world = World::with(WORKS, AdmissionRule::SeenTwice, || Ok(())).await;
    until(|| world.disk.phase() == Phase::Open).await;
    let tier = world.disk.tier().unwrap();
    let on_disk = |blocks: &[BlockHash]| blocks.iter().filter(|block| tier.contains(block)).count();
    let all = prefix(2000);
    // Fills the disk with blocks that were requested, up to where it begins to evict some.
    let mut used = 0;
    while used == on_disk(&all[..used]) {
        world.store(&all[used..used + 40]);
        used += 40;
        until(|| world.metrics.demotions.stored.get() >= used as u64).await;
        until(|| world.lease.tier().held().pinned == 0).await;
    }
    assert!(used < 1000, "the disk has 16 MiB");
    let kept = on_disk(&all[..used]);
    let unread = &all[1000..1020];
    world.lease.clear(|_| false);
    store(&world.lease, unread);
    world.disk.save_at_stop(world.arenas.all(), LONG);
    world.end().await;
    assert_eq!((on_disk(unread), on_disk(&all[..used])), (0, kept), "full");

    let world = World::with(WORKS, AdmissionRule::SeenTwice, || Ok(())).await;
    until(|| world.disk.phase() == Phase::Open).await;
    let tier = world.disk.tier().unwrap();
    store(&world.lease, unread);
    world.disk.save_at_stop(world.arenas.all(), LONG);
    world.end().await;
    assert!(unread.iter().all(|block| tier.contains(block)), "empty");
}

#[tokio::test]
async fn a_node_that_stops_does_not_wait_for_a_device_that_refuses_writes() {
    let world = World::new(WORKS).await;
    let tier = world.disk.tier().unwrap();
    let failed = world.metrics.demotions.failed.clone();
    store(&world.lease, &prefix(20));
    world.device.set_mode(FULL);
    world.disk.save_at_stop(world.arenas.all(), LONG);
    world.end().await;
    assert_eq!((tier.held().blocks, failed.get() > 0), (0, true));
}

#[tokio::test]
async fn blocks_that_nobody_requested_are_written_until_the_disk_is_full() {
    let world = World::with(WORKS, AdmissionRule::SeenTwice, || Ok(())).await;
    let demotions = &world.metrics.demotions;
    let mut blocks = prefix(100_000).into_iter();
    while demotions.unearned.get() == 0 {
        store(&world.lease, &[blocks.next().unwrap()]);
        sleep(Duration::from_micros(100)).await;
    }
    let (stats, _) = world.disk.stats().unwrap();
    assert!(stats.stored_bytes > 6 << 20 && stats.evicted_blocks == 0, "{stats:?}");
    world.end().await;
}

#[tokio::test]
async fn a_lack_of_file_descriptors_is_reported_and_does_not_end_the_tier() {
    let world = World::new(WORKS).await;
    let blocks = prefix(20);
    world.put_on_disk(&blocks).await;
    world.device.set_mode(NO_FILES);
    assert_eq!(world.load(&blocks, LONG).await, 0);
    until(|| world.disk.stats().unwrap().0.io_errors == 20).await;
    assert_eq!(world.disk.phase(), Phase::Open);
    world.device.set_mode(WORKS);
    until(|| world.fetcher.flights().is_empty()).await;
    assert_eq!(world.load(&blocks, LONG).await, 20);
    world.end().await;

    let world = World::new(NO_FILES).await;
    let tiers = Tiers { arenas: Arc::clone(&world.arenas), disk: Some(Arc::clone(&world.disk)), objects: None };
    world.store(&blocks[..1]);
    until(|| world.metrics.demotions.failed.get() == 1).await;
    assert!(shortfalls(&tiers).all[0].remedy.contains("LimitNOFILE"));
    world.device.set_mode(WORKS);
    world.put_on_disk(&blocks[1..2]).await;
    assert_eq!(shortfalls(&tiers).all, []);
    world.end().await;
}
