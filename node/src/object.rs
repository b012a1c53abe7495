//! The object tier: blocks in one bucket, which every node of the cluster reads and writes.
//!
//! ```text
//!   arenas ── used, leased, or about to make room ─► Batches ─► packs of some 32 MiB ── put ─► bucket
//!                                                                                                │
//!   every node ── looks for new packs every 10 s, and reads their tables ─► Packs ◄──────────────┤
//!   a load that neither disk nor peers could serve ── Packs: where? ─► slot ◄── checked ── get ──┘
//! ```
//! The directory does not list these blocks: the bucket is equally near to every node, so they are no reason to prefer
//! one node over another for a request (docs/adr/0022). A node learns what the bucket holds from the bucket itself, so
//! this still works after the node that wrote a pack is gone.
//!
//! # Invariants
//! - a block is served only if the record read with it matches in all 32 bytes of the hash, the contract, the parts and
//!   the page, and the data matches the checksum that its writer made;
//! - a pack is written whole or not at all, and modified only to erase blocks;
//! - no block stays pinned during a request to the store: blocks are copied before they are written, and the copies
//!   that wait are bounded;
//! - a store that fails or is slow costs a load its deadline, and is then not read for a while. A pack that cannot be
//!   read costs only its own blocks;
//! - when the bucket is over its size, the first node to notice deletes the oldest packs. All nodes see the same packs,
//!   and so choose the same ones. The size is stored in the bucket too, so that one misconfigured node cannot delete on
//!   its own. A node that finds the file system of a folder full deletes as many as make room for its pack;
//! - cleared blocks do not come back with a pack that arrives late, such as from a put that was given up: a node
//!   deletes every pack that may have such blocks, and that it discovers in the minutes after a clear.
//!
//! # Absent on purpose
//! - credentials: the store's client takes them from the provider's environment variables or from the host's identity,
//!   and no other code sees them.

mod batches;
mod bucket;
mod config;
mod deleted;
mod environment;
mod erase;
mod failure;
mod heir;
mod listing;
#[cfg(test)]
mod mock;
mod notices;
mod offers;
mod pack;
mod packs;
mod read;
mod room;
mod size;
mod tables;
mod write;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use object_store::ObjectStore;
use object_store::path::Path;
use parking_lot::{Mutex, RwLock};
use prometheus::Histogram;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use weft_service::log_limit::OnceAMinute;
use weft_store::AtRestKeys;
use weft_types::{BlockHash, ByteSize};

use self::batches::{Batches, WAITING_BYTES_MAX};
use self::bucket::Provider;
use self::config::Bucket;
pub use self::config::{ObjectConfig, ObjectFault};
use self::deleted::Retention;
pub use self::deleted::{AskBucket, BucketRequest, BucketResponse};
use self::offers::Taking;
use self::packs::Packs;
pub(crate) use self::room::BucketLimit;
use crate::admission;
use crate::breaker::Breaker;
use crate::metrics::ObjectMetrics;
use crate::tasks::Tasks;

/// Blocks read concurrently: 64. A store answers each request in tens of milliseconds, however many run in parallel.
const READS_MAX: usize = 64;

/// Compressed blocks restored concurrently: 4, which is 10 GB/s, more than a store delivers. Each takes memory for up to
/// two blocks.
const RESTORED_AT_ONCE: usize = 4;

/// This node's access to the object tier.
#[derive(Debug)]
pub(crate) struct Objects {
    store: Arc<dyn ObjectStore>,
    provider: Provider,
    prefix: Path,
    /// How long the bucket keeps deleted objects, if that could be read, and what it costs.
    settings: RwLock<(Option<Retention>, BucketResponse)>,
    /// The last pack that was written got a version.
    has_versions: AtomicBool,
    keys: Option<Arc<AtRestKeys>>,
    size: ByteSize,
    /// Total size in bytes above which packs are deleted; `u64::MAX` until the bucket's size is known.
    bytes_max: AtomicU64,
    /// Bytes of all packs when the file system was last full.
    full_at: Mutex<Option<u64>>,
    packs: RwLock<Packs>,
    batches: Mutex<Batches>,
    /// Locked while a block is copied into a batch, and while blocks are cleared from the bucket up to host memory: no
    /// block can move down in the meantime. Never held while waiting for a device.
    pub(crate) taking: Mutex<Taking>,
    /// Notified when a pack is full and can be written.
    filled: Notify,
    reads: Semaphore,
    restores: Arc<Semaphore>,
    /// Whether the bucket could be listed the last time.
    reached: AtomicBool,
    /// Set once it was logged that some packs could not be deleted.
    stuck: AtomicBool,
    log_limits: LogLimits,
    breaker: Mutex<Breaker>,
    pause: Duration,
    metrics: ObjectMetrics,
    /// Time that writing a pack takes.
    seconds: Histogram,
}

/// Rate limits for log lines that any pack, block or request could trigger. Within a minute of a line, further cases
/// are only counted in the metrics.
#[derive(Debug, Default)]
struct LogLimits {
    /// A block was written under another key. After a key change, this can be true of every block in the bucket.
    other_keys: OnceAMinute,
    corrupt: OnceAMinute,
    /// A pack cannot be read.
    unread: OnceAMinute,
    /// The store fails.
    failing: OnceAMinute,
}

/// Totals of the tier, for operators.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct ObjectsHeld {
    /// Blocks that can be read.
    pub(crate) blocks: usize,
    /// Bytes of all packs.
    pub(crate) bytes: u64,
    /// Bytes that they would take more without compression.
    pub(crate) saved_bytes: u64,
    /// Not read at present, because the bucket cannot be reached or failed recently.
    pub(crate) paused: bool,
}

/// Most memory that the tier uses besides its index: packs waiting to be written, and the admission policy's record of
/// evicted blocks.
pub(crate) fn memory(config: &ObjectConfig) -> u64 {
    WAITING_BYTES_MAX + admission::memory(config.admission, config.size)
}

/// Opens the bucket, and spawns the tasks that follow its contents and write packs. They end with the node.
pub(crate) fn start(
    config: &ObjectConfig,
    index_memory: u64,
    keys: Option<Arc<AtRestKeys>>,
    pause: Duration,
    metrics: ObjectMetrics,
    seconds: Histogram,
    tasks: &Tasks,
) -> Result<Arc<Objects>, ObjectFault> {
    let Bucket { store, provider, prefix } = config.open()?;
    let objects = Arc::new(Objects {
        store,
        provider,
        prefix,
        settings: RwLock::default(),
        has_versions: AtomicBool::default(),
        keys,
        size: config.size,
        bytes_max: AtomicU64::new(u64::MAX),
        full_at: Mutex::default(),
        packs: RwLock::new(Packs::new(index_memory)),
        batches: Mutex::new(Batches::new(admission::rule(config.admission, config.size))),
        taking: Mutex::default(),
        filled: Notify::new(),
        reads: Semaphore::new(READS_MAX),
        restores: Arc::new(Semaphore::new(RESTORED_AT_ONCE)),
        reached: AtomicBool::new(false),
        stuck: AtomicBool::new(false),
        log_limits: LogLimits::default(),
        breaker: Mutex::default(),
        pause,
        metrics,
        seconds,
    });
    tasks.spawn(Arc::clone(&objects).follow());
    tasks.tracker.spawn(Arc::clone(&objects).write(tasks.stop.clone()));
    Ok(objects)
}

impl Objects {
    /// Configured size, shared by all nodes.
    pub(crate) fn capacity(&self) -> ByteSize {
        self.size
    }

    /// Whether the local index has the block and the bucket may be read now. Sends no request.
    pub(crate) fn contains(&self, block: &BlockHash) -> bool {
        self.allows() && self.packs.read().find(&block.index_key()).is_some()
    }

    /// Totals for operators.
    pub(crate) fn held(&self) -> ObjectsHeld {
        let packs = self.packs.read();
        ObjectsHeld {
            blocks: packs.blocks(),
            bytes: packs.bytes(),
            saved_bytes: packs.saved_bytes(),
            paused: !self.allows(),
        }
    }

    /// Counters of blocks, bytes and packs.
    pub(crate) fn metrics(&self) -> &ObjectMetrics {
        &self.metrics
    }

    fn allows(&self) -> bool {
        self.reached.load(Ordering::Relaxed) && self.breaker.lock().allows(Instant::now())
    }

    /// Records a successful read.
    fn record_success(&self) {
        self.breaker.lock().succeeded();
    }

    /// Records that a read returned nothing within the time `given`; see [`Breaker::record_timeout`].
    fn record_timeout(&self, given: Duration) -> bool {
        self.breaker.lock().record_timeout(Instant::now(), self.pause, given, read::ANSWERS_WITHIN)
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}
