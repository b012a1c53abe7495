//! Tests of compressed blocks.

mod golden;
mod round_trip;
