//! Faults of the simulated network, drawn from the seed: messages are lost, delayed, doubled, reordered or cut off.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use weft_transport::memory;

/// Longest delay of a message that is not a straggler.
const DELAY_MAX: Duration = Duration::from_millis(6);

/// Longest delay of a straggler, and of a second copy. Longer than any call waits for an attempt.
const STRAGGLE_MAX: Duration = Duration::from_millis(900);

/// Decides what happens to each message.
#[derive(Debug)]
pub(crate) struct SeededFaults(Mutex<State>);

#[derive(Debug)]
struct State {
    random: ChaCha8Rng,
    rates: FaultRates,
    /// Pairs of addresses (from, to) that are cut off.
    cuts: BTreeSet<(SocketAddr, SocketAddr)>,
}

/// Probability of each fault for a message, from 0 to 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FaultRates {
    /// Messages that are lost.
    pub(crate) lost: f64,
    /// Messages that arrive twice.
    pub(crate) doubled: f64,
    /// Messages that arrive after others that were sent later.
    pub(crate) straggling: f64,
}

impl FaultRates {
    /// Only ordinary delays, which reorder messages a little.
    pub(crate) const NONE: Self = Self { lost: 0.0, doubled: 0.0, straggling: 0.0 };
}

impl SeededFaults {
    #[must_use]
    pub(crate) fn new(seed: u64, rates: FaultRates) -> Self {
        Self(Mutex::new(State { random: ChaCha8Rng::seed_from_u64(seed), rates, cuts: BTreeSet::new() }))
    }

    /// Drops all messages from `from` to `to`.
    pub(crate) fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().cuts.insert((from, to));
    }

    /// Removes all cuts.
    pub(crate) fn heal(&self) {
        self.0.lock().cuts.clear();
    }

    pub(crate) fn set(&self, rates: FaultRates) {
        self.0.lock().rates = rates;
    }
}

impl memory::NetworkFaults for SeededFaults {
    fn copies(&self, from: SocketAddr, to: SocketAddr) -> Vec<Duration> {
        let State { random, rates, cuts } = &mut *self.0.lock();
        if cuts.contains(&(from, to)) || random.random_bool(rates.lost) {
            return Vec::new();
        }
        let straggles = random.random_bool(rates.straggling);
        let first = random.random_range(Duration::ZERO..if straggles { STRAGGLE_MAX } else { DELAY_MAX });
        let mut copies = vec![first];
        if random.random_bool(rates.doubled) {
            copies.push(random.random_range(Duration::ZERO..STRAGGLE_MAX));
        }
        copies
    }
}
