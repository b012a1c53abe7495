//! A lookup of a prefix, whose blocks are pinned once the answer has arrived.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use tokio::task::AbortHandle;
use weft_node_client::{InnerEnd, LoadSource, LoadedBlock, LoadedPrefix};

use crate::buffer::Writable;

/// Longest a caller may wait in one call.
const WAIT_MAX: Duration = Duration::from_secs(3600);

/// The longest leading run of a prefix that the node has or fetches in time. The answer arrives in the background; its
/// blocks stay pinned until they are released.
#[pyclass(frozen, module = "weft_kv._native")]
pub(crate) struct Lookup {
    answer: Arc<PendingBlocks>,
    task: Option<AbortHandle>,
    block_bytes: usize,
    begun: Instant,
}

/// The node's answer, which a task fills in.
#[derive(Default)]
pub(crate) struct PendingBlocks {
    state: Mutex<State>,
    answered: Condvar,
}

#[derive(Default)]
struct State {
    done: bool,
    answered_at: Option<Instant>,
    /// Copies that are still running share them.
    blocks: Vec<Arc<LoadedBlock>>,
    /// Only pinned: ranks look up their own slots.
    _tails: Vec<LoadedBlock>,
    matched: usize,
    stored: usize,
    has_room: bool,
    inner_end: Option<InnerEnd>,
}

impl PendingBlocks {
    /// Sets the answer, unless the lookup was released: its aborted task may still get here.
    pub(crate) fn put(&self, LoadedPrefix { blocks, tails, matched, stored, has_room, inner_end }: LoadedPrefix) {
        let blocks = blocks.into_iter().map(Arc::new).collect();
        let mut state = self.state.lock();
        if !state.done {
            *state = State {
                done: true,
                answered_at: Some(Instant::now()),
                blocks,
                _tails: tails,
                matched,
                stored,
                has_room,
                inner_end,
            };
            self.answered.notify_all();
        }
    }
}

impl Lookup {
    pub(crate) fn new(answer: Arc<PendingBlocks>, task: Option<AbortHandle>, block_bytes: usize) -> Self {
        Self { answer, task, block_bytes, begun: Instant::now() }
    }
}

#[pymethods]
impl Lookup {
    /// Whether the answer has arrived.
    #[getter]
    fn done(&self) -> bool {
        self.answer.state.lock().done
    }

    /// Waits for the answer for at most `seconds`. Returns whether it has arrived.
    fn wait(&self, py: Python<'_>, seconds: f64) -> bool {
        let wait = Duration::try_from_secs_f64(seconds).unwrap_or(WAIT_MAX).min(WAIT_MAX);
        py.detach(|| {
            let until = Instant::now() + wait;
            let mut state = self.answer.state.lock();
            while !state.done && !self.answer.answered.wait_until(&mut state, until).timed_out() {}
            state.done
        })
    }

    /// Number of pinned blocks: 0 before the answer, and after the release.
    fn __len__(&self) -> usize {
        self.answer.state.lock().blocks.len()
    }

    /// Number of leading blocks that exist anywhere, with or without tails: 0 before the answer, and after the release.
    #[getter]
    fn matched(&self) -> usize {
        self.answer.state.lock().matched
    }

    /// Leading blocks of the prompt, with the skipped ones, that the node has in one of its tiers.
    #[getter]
    fn stored(&self) -> usize {
        self.answer.state.lock().stored
    }

    /// Whether the node can take the skipped blocks that it lacks without evicting others.
    #[getter]
    fn has_room(&self) -> bool {
        self.answer.state.lock().has_room
    }

    /// Tokens from token 0 at which the hit ends, if that is inside the last pinned block.
    #[getter]
    fn inner_end(&self) -> Option<u32> {
        self.answer.state.lock().inner_end.map(|end| end.tokens)
    }

    /// How long the answer took: 0 before it, and after the release.
    #[getter]
    fn seconds(&self) -> f64 {
        self.answer.state.lock().answered_at.map_or(0.0, |at| (at - self.begun).as_secs_f64())
    }

    /// Where each pinned block has come from.
    #[getter]
    fn tiers(&self) -> Vec<&'static str> {
        let tier = |block: &Arc<LoadedBlock>| match block.source() {
            LoadSource::Host => "host",
            LoadSource::Disk => "disk",
            LoadSource::Peer => "peer",
            LoadSource::Object => "object",
        };
        self.answer.state.lock().blocks.iter().map(tier).collect()
    }

    /// Copies `count` blocks from number `first` on into `out`, a buffer of as many rows. Returns how many were copied:
    /// fewer if the lookup was released meanwhile.
    fn copy_into(&self, py: Python<'_>, out: &Bound<'_, PyAny>, first: usize, count: usize) -> PyResult<usize> {
        let bytes = count.checked_mul(self.block_bytes).ok_or_else(|| PyValueError::new_err("too many blocks"))?;
        let mut out = Writable::of(out, bytes)?;
        Ok(py.detach(|| {
            let state = self.answer.state.lock();
            copy_rows(state.blocks.iter().skip(first).map(Arc::as_ref), out.bytes(), self.block_bytes)
        }))
    }

    /// Unpins the blocks, or cancels the lookup.
    fn release(&self) {
        if let Some(task) = &self.task {
            task.abort();
        }
        *self.answer.state.lock() = State { done: true, ..State::default() };
        self.answer.answered.notify_all();
    }
}

impl Lookup {
    /// At most `count` blocks from number `first` on. They stay pinned while the result lives, even if the lookup is
    /// released.
    pub(crate) fn pinned(&self, first: usize, count: usize) -> Vec<Arc<LoadedBlock>> {
        self.answer.state.lock().blocks.iter().skip(first).take(count).cloned().collect()
    }
}

/// Copies each block into a row of `out`. Returns how many were copied: fewer at the first block of another length.
pub(crate) fn copy_rows<'a>(
    blocks: impl Iterator<Item = &'a LoadedBlock>,
    out: &mut [u8],
    block_bytes: usize,
) -> usize {
    let rows = blocks.map(LoadedBlock::bytes).zip(out.chunks_exact_mut(block_bytes));
    rows.map_while(|(bytes, row)| (bytes.len() == row.len()).then(|| row.copy_from_slice(bytes))).count()
}

impl Drop for Lookup {
    fn drop(&mut self) {
        self.release();
    }
}

impl fmt::Debug for Lookup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.answer.state.lock();
        f.debug_struct("Lookup").field("done", &state.done).field("blocks", &state.blocks.len()).finish_non_exhaustive()
    }
}
