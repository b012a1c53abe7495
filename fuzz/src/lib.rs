//! A fuzz target for every decoder of untrusted data. `make fuzz` runs them under libFuzzer; `make test` replays their seeds.

pub mod seeds;
pub mod targets;
