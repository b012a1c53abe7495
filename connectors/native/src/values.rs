//! Values by key for LMCache's server, through the memory shared with a node.
//!
//! The methods are those that LMCache expects of a native client: jobs are submitted, and an event says that some have
//! ended.

use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use parking_lot::Mutex;
use pyo3::exceptions::{PyOSError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use rustix::event::{EventfdFlags, eventfd};
use tokio::runtime::{Builder, Handle, Runtime};
use weft_node_client::{AttachConfig, LoadedBlock, NodeClient};
use weft_types::{BlockHash, ByteSize, Contract, EndpointId, Incarnation};
use weft_values::{HEAD_BYTES, Head, INSIDE_MAX, Names, PARTS_MAX};

use crate::attachment::Attachment;
use crate::buffer::{Readable, Writable};
use crate::client::duration;

/// Values of a job that are copied at the same time: enough to fetch from other nodes in parallel, few enough to pin
/// little memory.
const VALUES_AT_ONCE: usize = 16;

/// Threads that copy and hash values, at about a gigabyte a second each.
const THREADS: usize = 2;

/// Error of a job that could not store all of its values.
const REFUSED: &str = "weft has not stored all values: its node is away, draining or full, or a value is too long";

/// A job that has ended: its number, whether it succeeded, its error, and the result for each key.
type Completion = (u64, bool, &'static str, Vec<bool>);

/// Values by key. Safe from any thread. A daemon that is gone or hangs is a miss.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct ValueClient {
    store: Arc<Store>,
    completions: Arc<Completions>,
    next_job: AtomicU64,
    handle: Handle,
    runtime: Mutex<Option<Runtime>>,
}

/// Jobs that have ended, and the event that signals them.
#[derive(Debug)]
struct Completions {
    event: OwnedFd,
    jobs: Mutex<Vec<Completion>>,
}

/// A value is a head block, named by the key, and the part blocks that the head lists.
#[derive(Debug)]
struct Store {
    heads: Arc<Attachment>,
    parts: Arc<Attachment>,
    names: Names,
    part_bytes: usize,
    deadline: Duration,
}

#[pymethods]
impl ValueClient {
    /// `part` has to be the same as that of the node's Redis port.
    #[new]
    #[pyo3(signature = (socket, *, endpoint, part="1MiB", deadline=2.0))]
    fn new(socket: PathBuf, endpoint: &str, part: &str, deadline: f64) -> PyResult<Self> {
        let part: ByteSize = part.parse().map_err(|error| PyValueError::new_err(format!("part: {error}")))?;
        let endpoint: EndpointId =
            endpoint.parse().map_err(|error| PyValueError::new_err(format!("endpoint: {error}")))?;
        let event = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)
            .map_err(|error| PyOSError::new_err(format!("cannot make an event: {error}")))?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("weft-values")
            .enable_all()
            .build()
            .map_err(|error| PyRuntimeError::new_err(format!("cannot start the threads of the client: {error}")))?;
        let deadline = duration(deadline)?;
        let attach = |contract: Contract| {
            let attachment = Arc::<Attachment>::default();
            let config = AttachConfig {
                socket: socket.clone(),
                endpoint: endpoint.clone(),
                url: String::new(),
                incarnation: Incarnation::new(0),
                contract,
                deadline,
            };
            // As a rank, so that the cluster knows no engine of this name: it serves no requests.
            runtime.spawn(Arc::clone(&attachment).establish(config, Some(0), weft_node_client::Profile::default()));
            attachment
        };
        let store = Store {
            heads: attach(weft_values::heads(part.bytes())),
            parts: attach(weft_values::parts(part.bytes())),
            names: Names::new(part.bytes(), ""),
            part_bytes: usize::try_from(part.bytes())?,
            deadline,
        };
        Ok(Self {
            store: Arc::new(store),
            completions: Arc::new(Completions { event, jobs: Mutex::default() }),
            next_job: AtomicU64::new(1),
            handle: runtime.handle().clone(),
            runtime: Mutex::new(Some(runtime)),
        })
    }

    /// Whether the client is attached to the node now.
    #[getter]
    fn attached(&self) -> bool {
        self.store.clients().is_some()
    }

    /// A file descriptor that is readable when jobs have ended.
    fn event_fd(&self) -> i32 {
        self.completions.event.as_raw_fd()
    }

    /// Looks up values, and fetches them to this host. Returns the number of the job.
    fn submit_batch_exists(&self, keys: Vec<String>) -> u64 {
        self.submit(keys.into_iter().map(|key| (key, ())), None, async |store, key, ()| {
            store.find(&key).await.is_some()
        })
    }

    /// Copies values into buffers, one for each key and exactly as long. Returns the number of the job.
    fn submit_batch_get(&self, keys: Vec<String>, buffers: Vec<Bound<'_, PyAny>>) -> PyResult<u64> {
        let buffers = paired(&keys, &buffers, Writable::whole)?;
        Ok(self.submit(keys.into_iter().zip(buffers), None, async |store, key, mut buffer| {
            store.get(&key, buffer.bytes()).await
        }))
    }

    /// Stores buffers as values. Returns the number of the job.
    fn submit_batch_set(&self, keys: Vec<String>, buffers: Vec<Bound<'_, PyAny>>) -> PyResult<u64> {
        let buffers = paired(&keys, &buffers, Readable::whole)?;
        Ok(self.submit(keys.into_iter().zip(buffers), Some(REFUSED), async |store, key, buffer| {
            store.set(&key, buffer.bytes()).await
        }))
    }

    /// Takes the jobs that have ended: number, success, error, and for each key whether it succeeded.
    fn drain_completions(&self) -> Vec<Completion> {
        // Only resets the event: its count does not matter.
        let _: Result<usize, _> = rustix::io::read(&self.completions.event, &mut [0_u8; 8]);
        std::mem::take(&mut *self.completions.jobs.lock())
    }

    /// Detaches, and abandons the jobs that run.
    fn close(&self) {
        if let Some(runtime) = self.runtime.lock().take() {
            runtime.shutdown_background();
        }
    }
}

impl ValueClient {
    /// Starts a job: `each` for every key, several at the same time. Returns the number of the job.
    ///
    /// With an `error`, the job fails if any key does. LMCache ignores the keys' results of a store, and discards those
    /// of a lookup that has failed.
    fn submit<T, F, D>(&self, keys: impl Iterator<Item = (String, T)>, error: Option<&'static str>, each: F) -> u64
    where
        T: Send + 'static,
        F: Fn(Arc<Store>, String, T) -> D + Send + Sync + 'static,
        D: Future<Output = bool> + Send + 'static,
    {
        let job = self.next_job.fetch_add(1, Ordering::Relaxed);
        let store = Arc::clone(&self.store);
        let completions = Arc::clone(&self.completions);
        let keys: Vec<_> = keys.collect();
        self.handle.spawn(async move {
            let each = keys.into_iter().map(|(key, buffer)| each(Arc::clone(&store), key, buffer));
            let done: Vec<bool> = stream::iter(each).buffered(VALUES_AT_ONCE).collect().await;
            let error = error.filter(|_| done.contains(&false));
            completions.jobs.lock().push((job, error.is_none(), error.unwrap_or_default(), done));
            let _: Result<usize, _> = rustix::io::write(&completions.event, &1_u64.to_le_bytes());
        });
        job
    }
}

impl Drop for ValueClient {
    fn drop(&mut self) {
        self.close();
    }
}

impl Store {
    /// The clients for heads and for parts, if both are attached.
    fn clients(&self) -> Option<(&NodeClient, &NodeClient)> {
        let heads = self.heads.client().filter(|client| client.is_attached())?;
        let parts = self.parts.client().filter(|client| client.is_attached())?;
        Some((heads, parts))
    }

    /// A value's head, the block of the head, and all of its parts.
    async fn find(&self, key: &str) -> Option<(Head, LoadedBlock, Vec<LoadedBlock>)> {
        let (heads, parts) = self.clients()?;
        let block = heads.load(&[self.names.head(key.as_bytes())], self.deadline).await.pop()?;
        let head = Head::decode(block.bytes(), self.part_bytes as u64)?;
        let found = if head.parts.is_empty() { Vec::new() } else { parts.load(&head.parts, self.deadline).await };
        (found.len() == head.parts.len()).then_some((head, block, found))
    }

    async fn get(&self, key: &str, buffer: &mut [u8]) -> bool {
        let Some((head, block, parts)) = self.find(key).await else { return false };
        if head.bytes != buffer.len() as u64 {
            return false;
        }
        if parts.is_empty() {
            buffer.copy_from_slice(&block.bytes()[head.inside()]);
        }
        for (place, part) in buffer.chunks_mut(self.part_bytes).zip(&parts) {
            place.copy_from_slice(&part.bytes()[..place.len()]);
        }
        true
    }

    async fn set(&self, key: &str, value: &[u8]) -> bool {
        let Some((heads, parts)) = self.clients() else { return false };
        let bytes = value.len() as u64;
        let mut head = if bytes <= INSIDE_MAX {
            Head::encode_inside(value)
        } else if bytes.div_ceil(self.part_bytes as u64) <= PARTS_MAX {
            let pieces: Vec<_> = value.chunks(self.part_bytes).collect();
            let names: Vec<BlockHash> = pieces.iter().map(|piece| self.names.part(piece)).collect();
            if parts.store(&names, |at, slot| write(slot, pieces[at])).await.refused > 0 {
                return false;
            }
            Head { bytes, parts: names }.encode()
        } else {
            return false;
        };
        head.resize(HEAD_BYTES, 0);
        // Not `store`: the key may have had another value.
        heads.replace(&self.names.head(key.as_bytes()), &head).await
    }
}

/// Writes `content` to the beginning of a slot, and zeros after it.
fn write(slot: &mut [u8], content: &[u8]) {
    let (front, rest) = slot.split_at_mut(content.len());
    front.copy_from_slice(content);
    rest.fill(0);
}

/// Converts the buffers. Raises unless there is one for each key.
fn paired<T>(
    keys: &[String],
    buffers: &[Bound<'_, PyAny>],
    of: impl Fn(&Bound<'_, PyAny>) -> PyResult<T>,
) -> PyResult<Vec<T>> {
    if keys.len() != buffers.len() {
        let keys = keys.len();
        let buffers = buffers.len();
        return Err(PyValueError::new_err(format!("{buffers} buffers for {keys} keys: expected one for each")));
    }
    buffers.iter().map(of).collect()
}
