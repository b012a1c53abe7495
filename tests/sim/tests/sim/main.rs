//! Tests of a simulated cluster.

mod half_made;
mod replays;
mod seeds;
mod stranded;
mod twins;
