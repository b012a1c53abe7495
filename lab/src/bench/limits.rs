//! Limits of the hardware, with which benches compare.

use std::hint::black_box;

use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::measure::Effort;

/// Latency of a load from memory that depends on the load before it, in seconds: a walk in random order over `bytes`.
pub(crate) fn memory_latency(effort: Effort, bytes: usize) -> f64 {
    const STEPS: usize = 1 << 16;
    let lines = bytes / 64;
    let mut order: Vec<usize> = (0..lines).collect();
    order.shuffle(&mut ChaCha8Rng::seed_from_u64(1));
    // One word per cache line has the index of the next line, in a single cycle through all of them.
    let mut next = vec![[0_usize; 8]; lines];
    for (position, line) in order.iter().enumerate() {
        next[*line][0] = order[(position + 1) % lines];
    }
    let mut at = 0;
    let loads_per_s = effort.rate(|| {
        for _ in 0..STEPS {
            at = black_box(next[at][0]);
        }
        STEPS
    });
    1.0 / loads_per_s
}
