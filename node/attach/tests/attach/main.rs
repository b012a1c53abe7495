//! Tests of shared memory and the engine socket.

mod golden;
mod huge_pages;
