//! Tests of the index.

mod budget;
mod follower;
mod model;
mod readers;
mod sampled;
