//! Copies between the node's memory and an engine's KV cache of any shape, on a GPU or in host memory.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weft_gpu::{Cache, Copier, GpuError, Row, Run, Shape};
use weft_node_client::{LoadedBlock, Region};

use crate::client::{Client, Stored};
use crate::gpu::{self, event, raised};
use crate::hashes;
use crate::lookup::Lookup;
use crate::permit::Permit;
use crate::pieces::copy_pieces;

/// Address, bytes and stride of a layer's pages; the first of a row's pages, and how many.
type PythonRun = (u64, usize, u64, usize, usize);

/// The number of a layout, and pages. Page 0 is not copied.
type PythonRow = (usize, Vec<u32>);

/// Copies for one rank. All calls are safe from any thread.
#[pyclass(frozen, module = "weft_kv._native")]
#[derive(Debug)]
pub(crate) struct PageCopier {
    shape: Shape,
    /// `None` for a cache in host memory.
    gpu: Option<Copier>,
}

#[pymethods]
impl PageCopier {
    /// Raises when the sizes contradict each other, there is no such device, or the cache is not on it. Without a
    /// device, the caller guarantees that the layers are its memory while this lives.
    #[new]
    #[pyo3(signature = (device, layouts, *, pages, slot_bytes, pinned_bytes))]
    fn new(
        py: Python<'_>,
        device: Option<u32>,
        layouts: Vec<Vec<PythonRun>>,
        pages: u32,
        slot_bytes: usize,
        pinned_bytes: u64,
    ) -> PyResult<Self> {
        let run = |(address, page_bytes, page_stride, first, count): PythonRun| Run {
            address,
            page_bytes,
            page_stride,
            columns: first..first.saturating_add(count),
        };
        let layouts = layouts.into_iter().map(|runs| runs.into_iter().map(run).collect()).collect();
        let shape = Shape::new(layouts, pages, slot_bytes).map_err(|error| raised(error.into()))?;
        let open = |device| gpu::open(device, pinned_bytes, |gpu| Cache::of_shape(gpu, shape.clone()));
        let gpu = py.detach(|| device.map(open).transpose())?;
        Ok(Self { shape, gpu })
    }

    /// Copies the slots of a lookup, from number `first` on, into rows, after the event `after` (0: at once). Returns
    /// how many were copied.
    #[pyo3(signature = (lookup, first, rows, *, after))]
    fn load(
        &self,
        py: Python<'_>,
        lookup: &Lookup,
        first: usize,
        rows: Vec<PythonRow>,
        after: usize,
    ) -> PyResult<usize> {
        py.detach(|| {
            let pinned = lookup.pinned(first, rows.len());
            let rows: Vec<_> = rows.into_iter().map(row).zip(pinned.iter().map(Arc::as_ref)).collect();
            self.copy_in(&rows, after).map_err(raised)?;
            Ok(rows.len())
        })
    }

    /// Stores those of `hashes` that the node lacks, from a row each, after the event `after` (0: at once). What the
    /// permit no longer allows is refused.
    #[pyo3(signature = (client, hashes, rows, permit, *, after))]
    fn store(
        &self,
        py: Python<'_>,
        client: &Client,
        hashes: &Bound<'_, PyAny>,
        rows: Vec<PythonRow>,
        permit: &Permit,
        after: usize,
    ) -> PyResult<Stored> {
        let hashes = hashes::from_python(hashes)?;
        if rows.len() != hashes.len() || rows.iter().any(|(_, pages)| pages.contains(&0)) {
            return Err(PyValueError::new_err("expected a row for each hash, with all its pages"));
        }
        py.detach(|| {
            let region = client.if_attached().and_then(|client| client.region());
            let Some(region) = region else { return Ok(Stored::none_of(&hashes)) };
            let mut copied = Ok(());
            let stored = client.store_together(&hashes, |slots| {
                let Some(_use) = permit.begin_use() else { return false };
                let mut batch: Vec<_> =
                    slots.iter_mut().map(|(at, slot)| (row(rows[*at].clone()), &mut **slot)).collect();
                copied = self.copy_out(&region, &mut batch, after);
                copied.is_ok()
            });
            copied.map(|()| stored).map_err(raised)
        })
    }
}

impl PageCopier {
    fn copy_in(&self, rows: &[(Row, &LoadedBlock)], after: usize) -> Result<(), GpuError> {
        if let Some((gpu, (_, block))) = self.gpu.as_ref().zip(rows.first()) {
            return gpu.load(block.region(), rows, event(after));
        }
        for (row, block) in rows {
            copy_pieces(block.bytes(), &self.shape.pieces(row, block.bytes().len())?);
        }
        Ok(())
    }

    fn copy_out(&self, to: &Arc<Region>, rows: &mut [(Row, &mut [u8])], after: usize) -> Result<(), GpuError> {
        if let Some(gpu) = &self.gpu {
            gpu.store(to, rows, event(after))?;
        } else {
            for (row, slot) in &mut *rows {
                let pieces = self.shape.pieces(row, slot.len())?;
                copy_pieces(&mut **slot, &pieces);
            }
        }
        for (row, slot) in rows {
            // Else it would keep the bytes of an earlier block, perhaps another tenant's.
            slot[self.shape.padding(row)].fill(0);
        }
        Ok(())
    }
}

fn row((layout, pages): PythonRow) -> Row {
    Row { layout, pages: pages.into_iter().map(|page| (page != 0).then_some(page)).collect() }
}
