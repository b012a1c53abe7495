//! Copies between the node's memory and an engine's KV cache on a GPU, for Python.
//!
//! Events are passed as PyTorch's numbers for them (`event.cuda_event`). The caller guarantees that they are events and
//! live until the call returns. Addresses are checked with the driver.
#![expect(unsafe_code, reason = "events of PyTorch come as numbers")]

use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use weft_gpu::{Cache, Copier, EngineEvent, Gpu, GpuError, Layer, PINNED_BYTES_MAX, Pages, Row};

use crate::client::{Client, Stored};
use crate::hashes;
use crate::lookup::Lookup;

/// Copies between one KV cache and the memory of the node that a client is attached to. All calls are safe from any
/// thread.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct GpuCopier {
    copier: Copier,
}

#[pymethods]
impl GpuCopier {
    /// `layers` are the addresses of block 0 of each layer. A layer has `blocks` blocks of `block_bytes` bytes, which
    /// begin `stride_bytes` apart; `ratio` of them make one of weft's. Raises when there is no such device, or the
    /// cache is not on it.
    #[new]
    #[pyo3(signature = (device, layers, *, blocks, block_bytes, stride_bytes, ratio, pinned_bytes=PINNED_BYTES_MAX))]
    #[expect(clippy::too_many_arguments, reason = "they are keyword arguments in Python")]
    fn new(
        py: Python<'_>,
        device: u32,
        layers: Vec<u64>,
        blocks: u32,
        block_bytes: usize,
        stride_bytes: u64,
        ratio: usize,
        pinned_bytes: u64,
    ) -> PyResult<Self> {
        let layers: Vec<_> = layers.into_iter().map(|address| Layer { address }).collect();
        let pages = Pages { count: blocks, bytes: block_bytes, stride: stride_bytes };
        Ok(Self { copier: py.detach(|| open(device, pinned_bytes, |gpu| Cache::new(gpu, &layers, pages, ratio)))? })
    }

    /// Registers the memory that is shared with the node, as far as that has it, and waits for it: 0.1 s a GB. Returns
    /// whether the driver accepts it. Copies need not wait: the first one has it registered in the background.
    fn pin(&self, py: Python<'_>, client: &Client) -> bool {
        py.detach(|| {
            let region = client.if_attached().and_then(|client| client.region());
            region.is_some_and(|region| self.copier.pin(&region))
        })
    }

    /// Copies the blocks of a lookup, from number `first` on, into `blocks` of the engine, after the event `after` (0:
    /// at once). The first `skip` of the engine's blocks in the first of weft's are left out. Returns how many of the
    /// engine's blocks were copied. Raises when the GPU fails.
    #[pyo3(signature = (lookup, blocks, *, skip, after, first=0))]
    fn load(
        &self,
        py: Python<'_>,
        lookup: &Lookup,
        blocks: Vec<u32>,
        skip: usize,
        after: usize,
        first: usize,
    ) -> PyResult<usize> {
        let rows = rows(&blocks, skip, self.copier.cache().ratio())?;
        py.detach(|| {
            let pinned = lookup.pinned(first, rows.len());
            let Some(block) = pinned.first() else { return Ok(0) };
            let rows: Vec<_> = rows.into_iter().zip(pinned.iter().map(|block| &**block)).collect();
            self.copier.load(block.region(), &rows, event(after)).map_err(raised)?;
            Ok(rows.iter().map(|(row, _)| row.pages.iter().flatten().count()).sum())
        })
    }

    /// Stores those of `hashes` that the node lacks, from `blocks` of the engine, `ratio` for each, after the event
    /// `after` (0: at once). Returns when they are stored.
    #[pyo3(signature = (client, hashes, blocks, *, after))]
    fn store(
        &self,
        py: Python<'_>,
        client: &Client,
        hashes: &Bound<'_, PyAny>,
        blocks: Vec<u32>,
        after: usize,
    ) -> PyResult<Stored> {
        let hashes = hashes::from_python(hashes)?;
        let rows = rows(&blocks, 0, self.copier.cache().ratio())?;
        if rows.len() != hashes.len() || rows.iter().any(|row| row.pages.len() != self.copier.cache().ratio()) {
            let got = blocks.len();
            let ratio = self.copier.cache().ratio();
            return Err(PyValueError::new_err(format!(
                "{got} blocks for {} hashes: expected {ratio} each",
                hashes.len()
            )));
        }
        Ok(py.detach(|| {
            let region = client.if_attached().and_then(|client| client.region());
            let Some(region) = region else { return Stored::none_of(&hashes) };
            client.store_together(&hashes, |slots| {
                let mut batch: Vec<_> = slots.iter_mut().map(|(at, slot)| (rows[*at].clone(), &mut **slot)).collect();
                match self.copier.store(&region, &mut batch, event(after)) {
                    Ok(()) => true,
                    Err(error) => {
                        tracing::warn!(%error, "cannot copy from the GPU: not stored");
                        false
                    }
                }
            })
        }))
    }
}

/// A copier for a cache on this device.
pub(crate) fn open(
    device: u32,
    pinned_bytes: u64,
    cache: impl FnOnce(&Gpu) -> Result<Cache, GpuError>,
) -> PyResult<Copier> {
    let gpu = Gpu::open(device).map_err(raised)?;
    tracing::info!(device, name = gpu.found().name, batches = gpu.batches(), "copies to and from the GPU");
    Ok(cache(&gpu).and_then(Copier::new).map_err(raised)?.with_pinned_bytes_max(pinned_bytes))
}

/// Groups the engine's blocks by weft's, `ratio` for each. The first group lacks the `skip` blocks before it.
fn rows(blocks: &[u32], skip: usize, ratio: usize) -> PyResult<Vec<Row>> {
    if skip >= ratio {
        return Err(PyValueError::new_err(format!(
            "skip is {skip}: expected less than {ratio}, the number of engine blocks in a weft block"
        )));
    }
    let (front, rest) = blocks.split_at(blocks.len().min(ratio - skip));
    let first = (!front.is_empty()).then(|| Row::new(skip, front));
    let others = rest.chunks(ratio).map(|pages| Row::new(0, pages));
    Ok(first.into_iter().chain(others).collect())
}

/// PyTorch's event of this number; `None` for 0.
pub(crate) fn event(number: usize) -> Option<EngineEvent<'static>> {
    // SAFETY: an event of PyTorch's, as the caller promises.
    (number != 0).then(|| unsafe { EngineEvent::from_raw(number) })
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(crate) fn raised(error: GpuError) -> PyErr {
    PyRuntimeError::new_err(error.to_string())
}
