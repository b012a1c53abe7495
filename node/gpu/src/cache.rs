//! An engine's paged KV cache: the layout of its pages, checked against what the driver knows of that memory.

use crate::device::Gpu;
use crate::driver;
use crate::error::GpuError;
use crate::shape::{CacheError, Run, Shape};

/// Maximum number of contiguous allocations that a layer may consist of: a growing allocator maps 2 MiB to 20 MiB at a
/// time.
const ALLOCATIONS_MAX: usize = 1 << 16;

/// A layer of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layer {
    /// Device address of page 0.
    pub address: u64,
}

/// The pages of a layer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pages {
    /// Number of pages.
    pub count: u32,
    /// Bytes of a page.
    pub bytes: usize,
    /// Bytes from the start of one page to the next.
    pub stride: u64,
}

/// An engine's KV cache. It does not own the memory.
#[derive(Debug)]
pub struct Cache {
    gpu: Gpu,
    shape: Shape,
}

impl Cache {
    /// A cache of these `layers`, each with these `pages`; `ratio` of them make a block.
    ///
    /// # Errors
    /// The cache is not in the device's memory, or its sizes contradict each other.
    pub fn new(gpu: &Gpu, layers: &[Layer], pages: Pages, ratio: usize) -> Result<Self, GpuError> {
        let run = |layer: &Layer| Run {
            address: layer.address,
            page_bytes: pages.bytes,
            page_stride: pages.stride,
            columns: 0..ratio,
        };
        let row_bytes = layers.len().saturating_mul(ratio).saturating_mul(pages.bytes);
        Self::of_shape(gpu, Shape::new(vec![layers.iter().map(run).collect()], pages.count, row_bytes)?)
    }

    /// A cache of any shape.
    ///
    /// # Errors
    /// It is not in the device's memory.
    pub fn of_shape(gpu: &Gpu, shape: Shape) -> Result<Self, GpuError> {
        for (layer, (address, bytes)) in shape.layers().enumerate() {
            if !is_on_device(gpu, address, bytes) {
                return Err(CacheError::Memory { layer, address, bytes }.into());
            }
        }
        Ok(Self { gpu: gpu.clone(), shape })
    }

    /// The device.
    #[must_use]
    pub fn gpu(&self) -> &Gpu {
        &self.gpu
    }

    /// Bytes of a block.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        self.shape.row_bytes()
    }

    /// Number of pages in a block.
    #[must_use]
    pub fn ratio(&self) -> usize {
        self.shape.columns()
    }

    pub(crate) fn shape(&self) -> &Shape {
        &self.shape
    }
}

/// Whether a whole range is device memory. An allocator may have mapped it in several contiguous pieces.
fn is_on_device(gpu: &Gpu, address: u64, bytes: u64) -> bool {
    let Some(end) = address.checked_add(bytes) else { return false };
    let mut at = address;
    for _ in 0..ALLOCATIONS_MAX {
        let known = gpu.within(|| Ok((driver::is_device_memory(at)?, driver::allocation_of(at)?)));
        let Ok((true, (base, len))) = known else { return false };
        match base.checked_add(len as u64) {
            Some(until) if until >= end => return true,
            Some(until) if until > at => at = until,
            _ => return false,
        }
    }
    false
}
