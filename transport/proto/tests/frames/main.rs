//! Tests of frames and transfer sessions.

mod golden;
mod sessions;
