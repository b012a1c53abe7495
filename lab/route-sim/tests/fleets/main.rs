//! Tests of simulated fleets.

mod pauses;
mod random_fleets;
mod runs;
