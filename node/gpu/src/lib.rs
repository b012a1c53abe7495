//! Copies between an engine's KV cache on a GPU and the slots of the arena, over NVIDIA's driver, found at run time.
//!
//! ```text
//!   Found / Absent    what this machine has                        detect()
//!   Gpu               a device, its context retained
//!    ├─ Registration  a region, pinned piece by piece in the background
//!    ├─ Cache         where an engine's pages lie on the device    borrowed
//!    └─ Copier        batches of copies, on a stream for each direction, through buffers where nothing is pinned
//! ```
//!
//! # Invariants
//! - without a driver, [`detect`] reports that, and nothing else here can be reached: one binary runs everywhere;
//! - no copy outlives the call that started it, during which its memory stays mapped and registered;
//! - a copy waits for the work that the engine had queued on its stream before, so that nothing depends on timing;
//! - at most [`copier::IN_FLIGHT_BYTES_MAX`] bytes are in flight in each direction;
//! - if a driver call fails, the error names it, and nothing leaks.
//!
//! # Absent on purpose
//! - any kernel: gathering pages that are not contiguous is left to the engine (`docs/gpu-copies.md` has the figures);
//! - which block belongs to whom: that is up to the node and the connector.

#![expect(
    unsafe_code,
    reason = "the driver's interface takes raw pointers: calls are in driver.rs, each with what it relies on"
)]

mod buffer;
mod cache;
pub mod copier;
mod device;
mod driver;
mod error;
mod event;
mod found;
mod link;
mod memory;
mod pinned;
mod shape;
mod stream;

pub use cache::{Cache, Layer, Pages};
pub use copier::Copier;
pub use device::Gpu;
pub use error::{GpuError, Refused};
pub use event::{EngineEvent, Event};
pub use found::{Absent, DeviceFound, Found, detect};
pub use link::Link;
pub use memory::DeviceBuffer;
pub use pinned::PINNED_BYTES_MAX;
pub use shape::{CacheError, Piece, Row, Run, Shape};
pub use stream::Stream;
