//! Tests of everything that weft does with a GPU, against the stand-in driver: right bytes, right order, all errors
//! handled, and no leaks.
//!
//! Each test runs again in a process that loads the stand-in (`weft_gpu_driver::stand_in`). Where the bytes are only
//! right because of a wait, the test also runs without the wait, and gets wrong ones: the stand-in does nothing before
//! it must.
#![expect(clippy::unwrap_used, reason = "a test stops at what it did not expect")]

mod absent;
mod copies;
mod engine;
mod faults;
mod layouts;
mod order;
mod pins;
mod staging;
