//! A buffer in host memory that the device reads and writes directly. Slots that are not registered are copied through
//! it: until the arena is pinned, and where the driver pins nothing but its own memory (confidential computing).

use std::ffi::c_void;
use std::slice;

use crate::device::Gpu;
use crate::driver;
use crate::error::Refused;

/// Memory that the driver allocated.
#[derive(Debug)]
pub(crate) struct HostBuffer {
    gpu: Gpu,
    base: *mut c_void,
    bytes: usize,
}

// SAFETY: it owns its memory, which any thread may use.
unsafe impl Send for HostBuffer {}

impl HostBuffer {
    /// Allocates a buffer of this length.
    pub(crate) fn new(gpu: &Gpu, bytes: usize) -> Result<Self, Refused> {
        let base = gpu.within(|| driver::alloc_host(bytes))?;
        // SAFETY: the driver has allocated this memory, which nobody else knows.
        unsafe { base.cast::<u8>().write_bytes(0, bytes) };
        Ok(Self { gpu: gpu.clone(), base, bytes })
    }

    /// The buffer's bytes. No copy may be pending.
    pub(crate) fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: the memory is initialised, and only this value knows it.
        unsafe { slice::from_raw_parts_mut(self.base.cast(), self.bytes) }
    }
}

impl Drop for HostBuffer {
    fn drop(&mut self) {
        self.gpu.ending("host memory", || driver::free_host(self.base));
    }
}
