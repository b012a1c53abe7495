//! A device in use. Its primary context, which the engine uses, too, is retained for as long as this crate has objects
//! in it.

use std::sync::Arc;

use crate::driver::{self, CUcontext};
use crate::error::{GpuError, Refused};
use crate::found::{Absent, DeviceFound, detect};

/// A device. Clone is cheap.
#[derive(Clone, Debug)]
pub struct Gpu {
    context: Arc<Context>,
}

#[derive(Debug)]
struct Context {
    device: i32,
    handle: CUcontext,
    found: DeviceFound,
    batches: bool,
}

// SAFETY: a context handle may be used from any thread; which one is current is pushed and popped around every use.
unsafe impl Send for Context {}
// SAFETY: as above.
unsafe impl Sync for Context {}

impl Gpu {
    /// Opens the device with this number in this process.
    ///
    /// # Errors
    /// There is no such device, or it cannot be used.
    pub fn open(ordinal: u32) -> Result<Self, GpuError> {
        let found = detect()?;
        let batches = found.batches;
        let wanted = found.devices.into_iter().find(|device| device.ordinal == ordinal);
        let device = wanted.ok_or(Absent::Wanted(ordinal))?;
        let handle = driver::device(i32::try_from(device.ordinal).expect("few devices"))?;
        let context = Context { device: handle, handle: driver::retain(handle)?, found: device, batches };
        Ok(Self { context: Arc::new(context) })
    }

    /// Properties of the device.
    #[must_use]
    pub fn found(&self) -> &DeviceFound {
        &self.context.found
    }

    /// Bytes of its memory that no process has taken.
    ///
    /// # Errors
    /// The driver does not say.
    pub fn free_bytes(&self) -> Result<u64, Refused> {
        self.within(driver::free_memory).map(|bytes| bytes as u64)
    }

    /// Whether the driver takes many copies in one call.
    #[must_use]
    pub fn batches(&self) -> bool {
        self.context.batches
    }

    /// Runs `act` in the device's context, and restores the thread's own.
    pub(crate) fn within<T>(&self, act: impl FnOnce() -> Result<T, Refused>) -> Result<T, Refused> {
        driver::push(self.context.handle)?;
        Self::pop_after(act())
    }

    /// Runs `act`, which destroys an object, in the device's context. The object would leak if the context could not be
    /// entered, so that is tried twice.
    pub(crate) fn ending(&self, what: &'static str, act: impl FnOnce() -> Result<(), Refused>) {
        let entered = driver::push(self.context.handle).or_else(|_| driver::push(self.context.handle));
        ended(what, entered.and_then(|()| Self::pop_after(act())));
    }

    fn pop_after<T>(done: Result<T, Refused>) -> Result<T, Refused> {
        // The context was pushed just now, so an error here is that of earlier work, and is also reported to the caller
        // that waits for that work.
        if let Err(error) = driver::pop() {
            tracing::debug!(%error, "an earlier operation on the device failed, as reported on leaving its context");
        }
        done
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        if let Err(error) = driver::release(self.device) {
            tracing::debug!(%error, "the device's context ends with an error");
        }
    }
}

/// Logs an error from destroying an object, which nobody can handle any more.
pub(crate) fn ended(what: &'static str, outcome: Result<(), Refused>) {
    if let Err(error) = outcome {
        tracing::debug!(%error, what, "ended with an error");
    }
}
