//! An engine's connection to the node daemon of its host.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle, Runtime};
use weft_node_client::{AttachConfig, InnerEnd, LoadedBlock, LoadedPrefix, NodeClient, Numbers, Profile};
use weft_types::{BlockHash, Incarnation, Owner, TenantId};

use crate::attachment::Attachment;
use crate::buffer::{Readable, Writable};
use crate::contract::Contract;
use crate::hashes;
use crate::identity::{self, Identity};
use crate::lookup::{Lookup, PendingBlocks, copy_rows};
use crate::numbers::NumberLayouts;
use crate::pieces::Pieces;
use crate::verdicts::Verdicts;

/// Threads of a client, which read answers and wake callers. Bytes are copied by the callers' threads.
const THREADS: usize = 2;

/// Longer deadlines are cut to this.
const DEADLINE_MAX: Duration = Duration::from_secs(3600);

/// A client of the node daemon behind a unix socket. Construction does not wait: the client attaches in the background,
/// and again after the daemon was away. All calls are safe from any thread.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct Client {
    attachment: Arc<Attachment>,
    handle: Handle,
    /// `None` once the client is closed. Shared with the clients that `of` returned.
    threads: Arc<Mutex<Option<Arc<Threads>>>>,
    /// Bytes of this rank's part of a block.
    block_bytes: usize,
    owner: Owner,
    is_writing_back: bool,
    numbers: Arc<Numbers>,
}

/// The client's runtime. Callers share it until their answer has arrived: `block_on` panics when its runtime shuts
/// down.
#[derive(Debug)]
struct Threads(Option<Runtime>);

/// A client that is attached, for one call. It works until it is dropped, even if the [`Client`] is closed meanwhile.
#[derive(Debug)]
pub(crate) struct AttachedClient {
    client: NodeClient,
    handle: Handle,
    _threads: Arc<Threads>,
}

/// Result of a store.
#[pyclass(frozen, get_all, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct Stored {
    /// Blocks written.
    pub(crate) stored: usize,
    /// Blocks the node had already.
    pub(crate) present: usize,
    /// Blocks refused: no room, or no daemon.
    pub(crate) refused: usize,
}

impl Stored {
    /// All blocks are refused, because there is no daemon.
    pub(crate) fn none_of(blocks: &[BlockHash]) -> Self {
        Self { stored: 0, present: 0, refused: blocks.len() }
    }
}

impl From<weft_node_client::Stored> for Stored {
    fn from(done: weft_node_client::Stored) -> Self {
        Self { stored: done.stored, present: done.present, refused: done.refused }
    }
}

#[pymethods]
impl Client {
    #[new]
    #[pyo3(signature = (socket, contract, *, endpoint, url, deadline=1.0, rank=None, tenant=None, identity=None, device_blocks=0, extend_loads=false))]
    #[expect(clippy::too_many_arguments, reason = "they are keyword arguments in Python")]
    fn new(
        socket: PathBuf,
        contract: &Contract,
        endpoint: &str,
        url: String,
        deadline: f64,
        rank: Option<u16>,
        tenant: Option<&str>,
        identity: Option<&Identity>,
        device_blocks: u32,
        extend_loads: bool,
    ) -> PyResult<Self> {
        let block_bytes = contract.rank_bytes(rank.unwrap_or(0))?;
        let tenant: Option<TenantId> =
            tenant.map(str::parse).transpose().map_err(|error| PyValueError::new_err(format!("tenant: {error}")))?;
        let config = AttachConfig {
            socket,
            endpoint: endpoint.parse().map_err(|error| PyValueError::new_err(format!("endpoint: {error}")))?,
            url,
            incarnation: Incarnation::new(boot_counter()),
            contract: contract.inner.clone(),
            deadline: duration(deadline)?,
        };
        let runtime = Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("weft-client")
            .enable_all()
            .build()
            .map_err(|error| PyRuntimeError::new_err(format!("cannot start the threads of the client: {error}")))?;
        let attachment = Arc::<Attachment>::default();
        if let Some(identity) = identity {
            attachment.identity.identify_formerly(identity.inner.clone(), identity.former.clone());
        }
        runtime.spawn(Arc::clone(&attachment).establish(
            config,
            rank,
            Profile { device_blocks, extends_loads: extend_loads, reads_need: device_blocks > 0 },
        ));
        Ok(Self {
            attachment,
            handle: runtime.handle().clone(),
            threads: Arc::new(Mutex::new(Some(Arc::new(Threads(Some(runtime)))))),
            block_bytes,
            owner: tenant.as_ref().map(Owner::by_name).unwrap_or_default(),
            is_writing_back: false,
            numbers: Arc::default(),
        })
    }

    /// The same client for blocks of this owner (`BlockHasher.owner`): they count towards its tenant's quota. Blocks
    /// without an owner count towards that of the client's `tenant`.
    fn of(&self, owner: [u8; Owner::LEN]) -> Self {
        let owner = Some(Owner::from_bytes(owner)).filter(|owner| *owner != Owner::NOBODY).unwrap_or(self.owner);
        Self {
            attachment: Arc::clone(&self.attachment),
            handle: self.handle.clone(),
            threads: Arc::clone(&self.threads),
            block_bytes: self.block_bytes,
            owner,
            is_writing_back: self.is_writing_back,
            numbers: Arc::clone(&self.numbers),
        }
    }

    /// The same client, whose stores are write-backs.
    fn writing_back(&self) -> Self {
        Self { is_writing_back: true, owner: self.owner, ..self.of([0; Owner::LEN]) }
    }

    /// The same client, whose stores end at the first block in which one of these numbers is NaN or infinite.
    fn with_numbers(&self, layouts: &NumberLayouts) -> Self {
        Self { numbers: Arc::clone(&layouts.0), ..self.of([0; Owner::LEN]) }
    }

    /// Whether the node's last answer to `lookup_usable` has asked the engine to back blocks.
    #[getter]
    fn wants_backing(&self) -> bool {
        self.attachment.client().is_some_and(NodeClient::wants_backing)
    }

    /// Whether, by that answer, backing gains so many hits that it is worth waiting for write-backs.
    #[getter]
    fn needs_backing(&self) -> bool {
        self.attachment.client().is_some_and(NodeClient::needs_backing)
    }

    /// Promises to write these blocks back before the device evicts them, and when they are recalled. Never waits.
    fn back(&self, blocks: &Bound<'_, PyAny>) -> PyResult<()> {
        if let Some(client) = self.if_ever_attached() {
            client.back(&hashes::from_python(blocks)?);
        }
        Ok(())
    }

    /// Ends that promise, whether it was kept or not. Never waits.
    fn withdraw(&self, blocks: &Bound<'_, PyAny>) -> PyResult<()> {
        if let Some(client) = self.if_ever_attached() {
            client.withdraw(&hashes::from_python(blocks)?);
        }
        Ok(())
    }

    /// Waits at most so long for the node to recall blocks, and returns them.
    fn recalled(&self, py: Python<'_>, seconds: f64) -> PyResult<Vec<[u8; BlockHash::LEN]>> {
        let wait = duration(seconds)?;
        let blocks = py.detach(|| {
            let Some(client) = self.if_ever_attached() else {
                std::thread::sleep(wait);
                return Vec::new();
            };
            client.wait_for(async { tokio::time::timeout(wait, client.recalled()).await }).unwrap_or_default()
        });
        Ok(blocks.iter().map(|block| *block.as_bytes()).collect())
    }

    /// Whether the client is attached to a daemon.
    #[getter]
    fn attached(&self) -> bool {
        self.if_attached().is_some()
    }

    /// Why it has never been attached; `None` once it has.
    #[getter]
    fn fault(&self) -> Option<String> {
        self.attachment.fault()
    }

    /// Pins the longest leading run of `blocks` that the node has or fetches from others within `deadline` seconds.
    /// Returns at once.
    fn lookup(&self, blocks: &Bound<'_, PyAny>, deadline: f64) -> PyResult<Lookup> {
        let deadline = duration(deadline)?;
        self.begin_lookup(blocks, move |client, blocks| async move { client.load(&blocks, deadline).await.into() })
    }

    /// As `lookup`, for `blocks` from token 0: pins the longest prefix that has the tails of the contract, and these.
    /// The lookup begins after the first `skip` blocks, which the engine has.
    #[pyo3(signature = (blocks, deadline, *, skip=0))]
    fn lookup_usable(&self, blocks: &Bound<'_, PyAny>, deadline: f64, skip: usize) -> PyResult<Lookup> {
        let deadline = duration(deadline)?;
        self.begin_lookup(blocks, move |client, blocks| async move { client.load_after(&blocks, skip, deadline).await })
    }

    /// As `lookup_usable`, for a hit that may also have one of these inner `ends`, by their tokens, beyond `had_tokens`.
    #[pyo3(signature = (blocks, deadline, *, skip, ends, had_tokens))]
    fn lookup_within(
        &self,
        blocks: &Bound<'_, PyAny>,
        deadline: f64,
        skip: usize,
        ends: BTreeMap<u32, Vec<u8>>,
        had_tokens: u32,
    ) -> PyResult<Lookup> {
        let deadline = duration(deadline)?;
        let end = |(tokens, hash): (u32, Vec<u8>)| Ok(InnerEnd { tokens, hash: hashes::one(&hash)? });
        let ends: Vec<_> = ends.into_iter().map(end).collect::<PyResult<_>>()?;
        let blocks = hashes::from_python(blocks)?;
        Ok(self.spawn_lookup(blocks.is_empty() && ends.is_empty(), move |client| async move {
            client.load_within(&blocks, skip, (&ends, had_tokens), deadline).await
        }))
    }

    /// Loads the longest leading run of `blocks` into `out`, a buffer of as many rows, within `deadline` seconds.
    /// Returns how many were loaded.
    fn load(
        &self,
        py: Python<'_>,
        blocks: &Bound<'_, PyAny>,
        out: &Bound<'_, PyAny>,
        deadline: f64,
    ) -> PyResult<usize> {
        let blocks = hashes::from_python(blocks)?;
        let deadline = duration(deadline)?;
        let mut out = Writable::of(out, self.bytes_of(&blocks)?)?;
        Ok(py.detach(|| {
            let Some(client) = self.if_attached() else { return 0 };
            let loaded = client.wait_for(client.load(&blocks, deadline));
            copy_rows(loaded.iter(), out.bytes(), self.block_bytes)
        }))
    }

    /// Stores those of `blocks`, a prefix or a run of one, that the node lacks: `rows` is a buffer with a row for each.
    fn store(&self, py: Python<'_>, blocks: &Bound<'_, PyAny>, rows: &Bound<'_, PyAny>) -> PyResult<Stored> {
        let blocks = hashes::from_python(blocks)?;
        let rows = Readable::of(rows, self.bytes_of(&blocks)?)?;
        Ok(py.detach(|| {
            let Some(client) = self.if_attached() else { return Stored::none_of(&blocks) };
            let rows = rows.bytes();
            let bytes = self.block_bytes;
            // A slot is as long as the contract says, and the node was attached to with this contract.
            let fill = |number: usize, slot: &mut [u8]| slot.copy_from_slice(&rows[number * bytes..][..bytes]);
            let done = client.wait_for(client.store(&blocks, fill));
            done.into()
        }))
    }

    /// As `load`, into the engine's own memory: `pieces` has the address and the bytes of each piece, as many for each
    /// block. They have to stay valid until the call returns.
    fn load_pieces(
        &self,
        py: Python<'_>,
        blocks: &Bound<'_, PyAny>,
        pieces: Vec<(usize, usize)>,
        deadline: f64,
    ) -> PyResult<usize> {
        let blocks = hashes::from_python(blocks)?;
        let pieces = Pieces::of(pieces, blocks.len(), self.block_bytes)?;
        let deadline = duration(deadline)?;
        Ok(py.detach(|| {
            let Some(client) = self.if_attached() else { return 0 };
            let loaded = client.wait_for(client.load(&blocks, deadline));
            let loaded: Vec<_> = loaded.iter().map(LoadedBlock::bytes).collect();
            let whole = loaded.iter().take_while(|block| block.len() == self.block_bytes).count();
            pieces.fill(&loaded[..whole]);
            whole
        }))
    }

    /// As `store`, from the engine's own memory: see `load_pieces`.
    fn store_pieces(&self, py: Python<'_>, blocks: &Bound<'_, PyAny>, pieces: Vec<(usize, usize)>) -> PyResult<Stored> {
        let blocks = hashes::from_python(blocks)?;
        let pieces = Pieces::of(pieces, blocks.len(), self.block_bytes)?;
        Ok(py.detach(|| {
            self.store_together(&blocks, |slots| {
                // A slot is as long as the contract says, and the node was attached to with this contract.
                pieces.take(slots);
                true
            })
        }))
    }

    /// Has to be called before a prefix is stored beyond its first `stored` blocks: the node then evicts the prefix's
    /// end before its front. Returns how many of `blocks` the node has slots for. Never waits.
    /// With `end`, only so many of them count, and they are rarely read.
    #[pyo3(signature = (blocks, stored, *, end=None))]
    fn extend(&self, blocks: &Bound<'_, PyAny>, stored: usize, end: Option<usize>) -> PyResult<usize> {
        let Some(end) = end else {
            let blocks = hashes::from_python(blocks)?;
            return Ok(self.if_attached().map_or(0, |client| client.extend(&blocks, stored)));
        };
        let front = || hashes::from_python(blocks).into_iter().flatten().take(stored).collect();
        Ok(self.if_attached().map_or(0, |client| client.extend_lazily(end, stored, front)))
    }

    /// Announces the prompt of a request with a router's `tag`: its number of tokens, and its full blocks. `stored`: the
    /// engine stores them as soon as it has computed them. Does nothing for a text that is no tag. Never waits.
    #[pyo3(signature = (tag, tokens, blocks, *, stored))]
    fn announce_prompt(&self, tag: &str, tokens: u32, blocks: &Bound<'_, PyAny>, stored: bool) -> PyResult<()> {
        if let (Ok(tag), Some(client)) = (tag.parse(), self.if_attached()) {
            client.announce_prompt(tag, tokens, &hashes::from_python(blocks)?, stored);
        }
        Ok(())
    }

    /// Announces that such a request has ended, with the blocks that follow those of its prompt. Never waits.
    fn announce_response(&self, tag: &str, blocks: &Bound<'_, PyAny>) -> PyResult<()> {
        if let (Ok(tag), Some(client)) = (tag.parse(), self.if_attached()) {
            client.announce_response(tag, &hashes::from_python(blocks)?);
        }
        Ok(())
    }

    /// Announces that the engine had some of a prompt's `tokens` on its `device`, and `loaded` others, by tier, in so many
    /// `seconds`. Never waits.
    fn announce_prefill(&self, tag: &str, tokens: u32, device: u32, loaded: BTreeMap<String, u32>, seconds: f64) {
        let loaded = ["host", "disk", "peer", "object"].map(|tier| loaded.get(tier).copied().unwrap_or(0));
        if let Some(client) = self.if_attached() {
            client.announce_prefill(
                tag.parse().ok(),
                weft_types::PrefillCounts { tokens, device, loaded, load_us: (seconds * 1e6) as u32 },
            );
        }
    }

    /// Reports how many prompt tokens per second the engine computes. Never waits.
    fn computes(&self, tokens_per_second: f64) {
        if let Some(client) = self.attachment.client() {
            // `as` takes the nearest value, and 0 for a NaN.
            client.computes(tokens_per_second as u32);
        }
    }

    /// Reports that the engine's weights have changed, and the revision that its blocks are stored under from now on.
    /// Never waits.
    fn revise(&self, revision: &str) {
        self.attachment.revise(revision);
    }

    /// Reports that the engine has another identity from now on. Never waits.
    fn identify(&self, identity: &Identity) {
        self.attachment.identity.identify_formerly(identity.inner.clone(), identity.former.clone());
    }

    /// Whether blocks are hashed with the contract's revision, instead of the digest of the last identity. `None` until
    /// the node has answered.
    #[getter]
    fn inherits(&self) -> Option<bool> {
        self.attachment.identity.inherits()
    }

    /// A former digest that stands for that of the last identity, once `inherits` is known.
    #[getter]
    fn inherited(&self) -> Option<String> {
        self.attachment.identity.inherited()
    }

    /// The node's last verdicts; `None` if they have this number.
    fn verdicts_after(&self, number: u64) -> Option<Verdicts> {
        let (inner, last) = self.attachment.identity.verdicts();
        (last != number).then_some(Verdicts { inner, number: last })
    }

    /// Reports that the engine has compared a block with what it computes, and what differed. Never waits.
    #[pyo3(signature = (block, mismatch=None))]
    fn report_check(&self, block: &[u8], mismatch: Option<&str>) -> PyResult<()> {
        self.attachment.identity.report_check(hashes::one(block)?, mismatch);
        Ok(())
    }

    /// Counts a comparison of so many tokens. Never waits.
    #[pyo3(signature = (tokens, *, is_match))]
    fn count_comparison(&self, tokens: u64, is_match: bool) {
        self.attachment.identity.count_comparison(tokens, is_match);
    }

    /// Counts a request that has bypassed weft. Never waits.
    fn count_unidentified(&self, reason: &str) -> PyResult<()> {
        self.attachment.identity.count_unidentified(identity::reason(reason)?);
        Ok(())
    }

    /// As `count_comparison`, for connectors of release 48ee7d3d. With a `mismatch`, they have stopped using blocks.
    #[pyo3(signature = (tokens, mismatch=None))]
    fn count_verification(&self, tokens: u64, mismatch: Option<&str>) {
        self.attachment.identity.count_verification(tokens, mismatch);
    }

    /// Detaches: the endpoint leaves the cluster. Afterwards every load is a miss.
    fn close(&self, py: Python<'_>) {
        let Some(threads) = self.threads.lock().take() else { return };
        py.detach(|| {
            if let Some(client) = self.attachment.client() {
                self.handle.block_on(client.detach());
            }
            drop(threads);
        });
    }
}

impl Client {
    /// The client, if it is attached and not closed.
    pub(crate) fn if_attached(&self) -> Option<AttachedClient> {
        self.if_ever_attached().filter(|client| client.is_attached())
    }

    /// The client, if it has been attached and is not closed.
    pub(crate) fn if_ever_attached(&self) -> Option<AttachedClient> {
        let threads = self.threads.lock().clone()?;
        let client = self.attachment.client()?.of(self.owner).with_numbers(Arc::clone(&self.numbers));
        let client = if self.is_writing_back { client.writing_back() } else { client };
        Some(AttachedClient { client, handle: self.handle.clone(), _threads: threads })
    }

    /// Stores batch by batch, and waits for it in the calling thread.
    pub(crate) fn store_together(
        &self,
        blocks: &[BlockHash],
        fill: impl FnMut(&mut [(usize, &mut [u8])]) -> bool + Send,
    ) -> Stored {
        let Some(client) = self.if_attached() else { return Stored::none_of(blocks) };
        let done = client.wait_for(client.store_together(blocks, fill));
        done.into()
    }

    /// Runs `load` in the background.
    fn begin_lookup<F: Future<Output = LoadedPrefix> + Send + 'static>(
        &self,
        blocks: &Bound<'_, PyAny>,
        load: impl FnOnce(AttachedClient, Vec<BlockHash>) -> F,
    ) -> PyResult<Lookup> {
        let blocks = hashes::from_python(blocks)?;
        Ok(self.spawn_lookup(blocks.is_empty(), |client| load(client, blocks)))
    }

    fn spawn_lookup<F: Future<Output = LoadedPrefix> + Send + 'static>(
        &self,
        is_empty: bool,
        load: impl FnOnce(AttachedClient) -> F,
    ) -> Lookup {
        let answer = Arc::<PendingBlocks>::default();
        let Some(client) = self.if_attached().filter(|_| !is_empty) else {
            answer.put(LoadedPrefix::default());
            return Lookup::new(answer, None, self.block_bytes);
        };
        let put = Arc::clone(&answer);
        let loading = load(client);
        let task = self.handle.spawn(async move { put.put(loading.await) });
        Lookup::new(answer, Some(task.abort_handle()), self.block_bytes)
    }

    fn bytes_of(&self, blocks: &[BlockHash]) -> PyResult<usize> {
        blocks.len().checked_mul(self.block_bytes).ok_or_else(|| PyValueError::new_err("too many blocks"))
    }
}

impl AttachedClient {
    /// Waits for the client's work in the calling thread.
    pub(crate) fn wait_for<T>(&self, work: impl Future<Output = T>) -> T {
        self.handle.block_on(work)
    }
}

impl Deref for AttachedClient {
    type Target = NodeClient;

    fn deref(&self) -> &NodeClient {
        &self.client
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A plain drop would have the interpreter wait for the runtime's threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// An incarnation that grows with every start of the engine: the time in milliseconds.
pub(crate) fn boot_counter() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn duration(seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(seconds)
        .map(|duration| duration.min(DEADLINE_MAX))
        .map_err(|_| PyValueError::new_err(format!("a deadline of {seconds} s: expected seconds, not negative")))
}
