//! Starts the disk tier, each drive on a thread of its own. The node waits until the folders were opened, so that a wrong
//! configuration fails the start, but it does not wait for a device that hangs, and starts without one that fails.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use rustix::io::Errno;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use weft_store::AtRestKeys;
use weft_store::disk::format::StoreId;
use weft_store::disk::{
    Compression, Device, DiskError, DiskOptions, DiskStats, DiskTier, FileDevice, FileDeviceError, INDEXED_BYTES,
    Shortage,
};
use weft_types::{ByteSize, NodeId};

use super::demote::{Demoter, Demotes};
use super::drive::Part;
use super::mounts;
use super::parts::{bytes_per_day, divide, share};
use super::reads::{self, READERS, Reads};
use super::{Disk, Drive, DriveRecord, Wakeup, Wear};
use crate::admission;
use crate::arenas::beside_the_worker;
use crate::config::DiskConfig;
use crate::owner::{HostPlace, Owner, OwnerFault};
use crate::tasks::Tasks;

/// Memory that a drive takes besides its index: 64 MiB, for a batch that is encrypted or compressed, for compressed blocks
/// that are read, and for its log of changes.
const DRIVE_BYTES: u64 = 64 << 20;

/// How much may be rewritten to keep used blocks when their segment is reclaimed: a quarter of the bytes stored.
const REWRITE_PERCENT: u32 = 25;

/// Opens the folder. Blocks the thread.
pub(super) type Open = Box<dyn FnOnce() -> Result<Arc<dyn Device>, DiskFault> + Send>;

/// Gets the store of a drive before it is used. May block the thread.
pub(crate) type Prepare = Box<dyn FnOnce(&DiskTier) + Send>;

/// Makes that for the drive with this folder.
type PrepareOf<'a> = dyn FnMut(&Path) -> Prepare + Send + 'a;

/// A drive that is still to be opened.
pub(super) struct Folder {
    pub(super) path: PathBuf,
    pub(super) part: Part,
    pub(super) open: Open,
    pub(super) prepare: Prepare,
    pub(super) options: DiskOptions,
}

/// Why the disk tier cannot be started, which keeps the node from starting.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DiskFault {
    /// The folder cannot be used.
    #[error("the disk tier in {}: {source}", path.display())]
    Folder {
        /// The folder, as configured.
        path: PathBuf,
        /// The error.
        #[source]
        source: FileDeviceError,
    },
    /// The folder would be created on the file system below a drive.
    #[error(
        "the drive of {} is not mounted: mount it. If the folder is meant to be on the file system that is there now, stop \
         the node and delete {}", path.display(), record.display()
    )]
    NotMounted {
        /// The folder, as configured.
        path: PathBuf,
        /// The file that says where it was.
        record: PathBuf,
    },
    /// The folder belongs to another cluster.
    #[error(transparent)]
    Owner(OwnerFault),
    /// The size does not suit a store, or the folder belongs to another node.
    #[error(transparent)]
    Store(#[from] DiskError),
    /// No thread could be started.
    #[error("cannot start a thread for the disk tier: {0}")]
    Thread(#[source] std::io::Error),
}

impl DiskFault {
    /// Whether the device failed or became read-only, which a running node survives, too. Anything else is for the
    /// operator to configure.
    pub(super) fn is_of_device(&self) -> bool {
        let Self::Folder { path, source: FileDeviceError::Io { source, .. } } = self else {
            return matches!(self, Self::NotMounted { .. });
        };
        match Errno::from_io_error(source) {
            Some(Errno::IO) => true,
            // Without such a folder, the path is wrong: it leads to a file system that is read-only on purpose.
            Some(Errno::ROFS) => path.is_dir(),
            _ => false,
        }
    }

    /// Whether a drive that was taken out may have caused it: its mount point is then missing, or not writable.
    fn may_be_of_device(&self) -> bool {
        let Self::Folder { source: FileDeviceError::Io { source, .. }, .. } = self else { return false };
        !matches!(Shortage::of(source), Some(Shortage::Files | Shortage::Memory))
    }
}

/// Refuses a size that does not suit a new store. Leaves the folders alone: opening them would create them.
pub(crate) fn check(config: &DiskConfig, owner: NodeId) -> Result<(), DiskFault> {
    options(size_of_each(config), owner).check_new()?;
    Ok(())
}

/// Memory that the tier takes besides its index.
pub(crate) fn memory(config: &DiskConfig) -> u64 {
    config.path.len() as u64 * DRIVE_BYTES + admission::memory(config.admission, config.size)
}

fn size_of_each(config: &DiskConfig) -> ByteSize {
    ByteSize::from_bytes(config.size.bytes() / config.path.len() as u64)
}

/// Who the tier's folders have to belong to, unless they are new, and whose keys their blocks are encrypted with.
pub(crate) struct Owners {
    pub(crate) node: NodeId,
    pub(crate) cluster: Owner,
    pub(crate) keys: Option<Arc<AtRestKeys>>,
}

/// Starts the tier's threads, which end with the node. The indexes of all drives together may take `index_memory`.
/// `changed` is called whenever there is something to report. `prepare` gets the folder of each drive.
pub(crate) async fn start(
    (config, state_dir, prepare): (&DiskConfig, &Path, &mut PrepareOf<'_>),
    Owners { node, cluster, keys }: Owners,
    index_memory: u64,
    wakeup: Arc<Wakeup>,
    demotes: Demotes,
    changed: Arc<dyn Fn() + Send + Sync>,
    tasks: &Tasks,
) -> Result<Arc<Disk>, DiskFault> {
    let file = DriveRecord::file(state_dir);
    let mut record = DriveRecord::read(&file);
    let found = mounts::survey(&config.path, state_dir).await;
    let parts = divide(config, &found, &record);
    let mut folders = Vec::new();
    record.mounts.retain(|path, _| config.path.contains(path));
    for ((path, found), part) in config.path.iter().zip(&found).zip(parts.iter().copied()) {
        if let Some(found) = found.as_ref().filter(|_| !part.is_unmounted) {
            record.mounts.insert(path.clone(), found.mount.clone());
        }
        let unmounted = part.is_unmounted.then(|| DiskFault::NotMounted { path: path.clone(), record: file.clone() });
        let blocks_max = share(index_memory / INDEXED_BYTES, &part, &parts);
        // The store of a small drive grows until its file system is full.
        let size = size_of_each(config).max(ByteSize::from_bytes(part.bytes));
        let options = DiskOptions { keys: keys.clone(), blocks_max, ..options(size, node.clone()) };
        let place = HostPlace::disk(path);
        let cluster = cluster.clone();
        let open = move || {
            unmounted.map_or(Ok(()), Err)?;
            // Before the lock, which a daemon of another cluster may hold.
            cluster.check(&place).map_err(|fault| owner_fault(&place, fault))?;
            let device = FileDevice::open(place.path())
                .map_err(|source| DiskFault::Folder { path: place.path().to_owned(), source })?;
            cluster.claim(&place).map_err(|fault| owner_fault(&place, fault))?;
            Ok(Arc::new(device) as Arc<dyn Device>)
        };
        folders.push(Folder { path: path.clone(), part, open: Box::new(open), prepare: prepare(path), options });
    }
    let wear = Wear::new(record.budget(), bytes_per_day(config, &found, &parts), config.write_budget.is_some());
    let disk = run(config.size, wear, folders, wakeup, demotes, changed, tasks).await?;
    let worn = Arc::clone(&disk);
    tasks.tracker.spawn(record.keep_saved(file, move || worn.wear.budget(), tasks.stop.clone()));
    Ok(disk)
}

/// A device that fails may do so when the owner of the folder is read.
fn owner_fault(place: &HostPlace, fault: OwnerFault) -> DiskFault {
    let (path, directory) = (place.path().to_owned(), place.path().to_owned());
    match fault {
        OwnerFault::Io { operation, source, .. } => {
            DiskFault::Folder { path, source: FileDeviceError::Io { operation, directory, source } }
        }
        fault => DiskFault::Owner(fault),
    }
}

pub(super) fn options(size: ByteSize, owner: NodeId) -> DiskOptions {
    DiskOptions {
        owner,
        fresh_id: StoreId(rand::random()),
        size,
        blocks_max: u64::MAX,
        segment_bytes: None,
        keys: None,
        rewrite_percent: REWRITE_PERCENT,
        compression: Compression::Measured,
    }
}

/// Starts the threads, and waits until each folder is open, or has failed to. Does not wait for one that hangs.
pub(super) async fn run(
    capacity: ByteSize,
    wear: Wear,
    folders: Vec<Folder>,
    wakeup: Arc<Wakeup>,
    demotes: Demotes,
    changed: Arc<dyn Fn() + Send + Sync>,
    tasks: &Tasks,
) -> Result<Arc<Disk>, DiskFault> {
    let mut drives = Vec::new();
    let mut queues = Vec::new();
    for folder in &folders {
        let (reads, queue) = Reads::new();
        drives.push(Drive::new(folder.path.clone(), folder.part, reads));
        queues.push(queue);
    }
    let disk = Arc::new(Disk::new(capacity, wear, drives, wakeup, changed));
    // Each thread holds a sender. Nothing is ever sent: the receiver notices when all of them are dropped.
    let (alive, mut gone) = mpsc::channel::<()>(1);
    let stopped = Arc::clone(&disk);
    let stop = tasks.stop.clone();
    tasks.tracker.spawn(async move {
        stop.cancelled().await;
        stopped.stop();
        // A drain waits for this, within its time. A device that hangs is left to the kernel.
        gone.recv().await;
        beside_the_worker(|| stopped.close());
    });
    let thread = |name: String, body: Box<dyn FnOnce(&Disk) + Send>| {
        let alive = alive.clone();
        let disk = Arc::clone(&disk);
        let started = std::thread::Builder::new().name(name).spawn(move || {
            body(&disk);
            drop((disk, alive));
        });
        started.map(drop).map_err(DiskFault::Thread)
    };
    let demotes = Arc::new(demotes);
    let mut faults = Vec::new();
    for (drive, (folder, queue)) in folders.into_iter().zip(queues).enumerate() {
        for reader in 0..READERS {
            let queue = Arc::clone(&queue);
            thread(format!("weft-disk{drive}-{reader}"), Box::new(move |disk| read(disk, drive, &queue, reader)))?;
        }
        let (failed, fault) = oneshot::channel();
        let demotes = Arc::clone(&demotes);
        thread(format!("weft-disk{drive}-write"), Box::new(move |disk| write(disk, drive, folder, &demotes, failed)))?;
        faults.push(timeout(HostPlace::ANSWERS_WITHIN, fault));
        tasks.spawn(Arc::clone(&disk).watch(drive));
    }
    let mut failed = Vec::new();
    for (drive, fault) in join_all(faults).await.into_iter().enumerate() {
        match fault {
            Ok(Ok(fault)) => failed.push((drive, fault)),
            // The sender was dropped: the folder is open.
            Ok(Err(_)) => {}
            Err(_) => tracing::warn!(drive = %disk.drives[drive].path().display(),
                "the file system of the disk tier does not answer: the node serves without the drive until it does"),
        }
    }
    // If other folders can be opened, the configuration is not what is wrong.
    let has_others = failed.len() < disk.drives.len();
    for (drive, fault) in failed {
        if !(fault.is_of_device() || has_others && fault.may_be_of_device()) {
            return Err(fault);
        }
        go_without(&disk, drive, &fault);
    }
    Ok(disk)
}

/// Main loop of a reader thread.
fn read(disk: &Disk, drive: usize, queue: &reads::Queue, reader: usize) {
    while let Some(job) = reads::next(queue) {
        // Without a store, the job is dropped, which wakes whatever waits for it.
        let Some(tier) = disk.drives[drive].tier() else { continue };
        let begun = Instant::now();
        let went_well = disk.drives[drive].reads.watched(reader, || (job.run)(&tier));
        if went_well {
            disk.drives[drive].read_speed.add(begun.elapsed(), job.bytes);
        }
        disk.judge(drive, &tier, went_well);
    }
}

/// Opens a drive and writes to it. An error of the folder is sent to `failed`, or logged if nobody waits for it any more.
fn write(disk: &Disk, drive: usize, folder: Folder, demotes: &Demotes, failed: oneshot::Sender<DiskFault>) {
    let Folder { path, open, prepare, options, .. } = folder;
    let _in_logs = tracing::error_span!("drive", path = %path.display()).entered();
    let begun = Instant::now();
    let opened = open().and_then(|device| {
        options.check(&*device)?;
        Ok(device)
    });
    let device = match opened {
        Ok(device) => device,
        Err(fault) => {
            if let Err(fault) = failed.send(fault) {
                go_without(disk, drive, &fault);
            }
            return;
        }
    };
    drop(failed);
    let changed = Arc::clone(&disk.changed);
    match DiskTier::open(device, options, Box::new(move || changed())) {
        Ok((tier, writer)) => {
            prepare(&tier);
            disk.open(drive, tier, begun.elapsed());
            Demoter { disk, drive, writer, demotes }.run();
        }
        Err(error) => go_without(disk, drive, &error.into()),
    }
}

fn go_without(disk: &Disk, drive: usize, fault: &DiskFault) {
    tracing::error!(%fault, "the node continues without this drive: repair it, then restart the node");
    disk.set_aside(drive, DiskStats::default());
}
