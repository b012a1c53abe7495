//! A stand-in for NVIDIA's driver: `libcuda.so.1` over host memory, for tests on machines without a GPU.
//!
//! It is no emulator. It has the driver calls that `weft-gpu` uses, and is stricter than the real driver, which hides
//! some bugs most of the time:
//!
//! - **nothing asynchronous runs until it is forced.** A stream's copies wait until somebody synchronises with it, or
//!   with a stream that waits for an event behind them. Code that forgets a wait reads old bytes, every time;
//! - the copies of one batch run in reverse order;
//! - device addresses are no addresses of this process: to touch one is a segmentation fault;
//! - host memory that is not registered is read at the call, and written when the stream is waited for;
//! - any call can be told to fail, the n-th time it is made, or to hang until the test goes on ([`control`]);
//! - what copies and registrations would cost on a real device is added up ([`cost`]), so that a test can compare a
//!   layout with the link, whatever this machine does meanwhile;
//! - objects that were created and not destroyed are counted, and so is memory that was unregistered while a copy
//!   needed it.
//!
//! ```text
//!   test process ── LD_LIBRARY_PATH ──► libcuda.so.1 = this ── calls/*   the driver's interface
//!        └── control (libloading) ─────────────────────────── state    streams, events, memory, faults, what is alive
//! ```
//!
//! Times measured with it say nothing about any GPU: the device's name says so too.
#![expect(unsafe_code, reason = "it has the C interface of a driver, whose callers hand over raw pointers")]

mod calls;
pub mod control;
pub mod cost;
mod held;
mod memory;
pub mod stand_in;
mod state;
