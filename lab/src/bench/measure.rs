//! Measures speeds on a machine that does other things too.
//!
//! A measurement is repeated in rounds, and the median round counts, so that an interrupted one does not matter.

use std::time::{Duration, Instant};

use crate::median::median;

/// How long a bench may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effort {
    /// Shorter rounds, and less data.
    pub(crate) quick: bool,
}

impl Effort {
    /// Rounds of a measurement.
    pub(crate) const ROUNDS: usize = 5;

    /// Time of one round of one measurement.
    pub(crate) fn round(self) -> Duration {
        Duration::from_millis(if self.quick { 100 } else { 600 })
    }

    /// `many`, or a tenth of it when quick.
    pub(crate) fn scaled(self, many: usize) -> usize {
        if self.quick { many / 10 } else { many }
    }

    /// Units per second: the median of the rounds. `work` returns how many units it did.
    pub(crate) fn rate(self, mut work: impl FnMut() -> usize) -> f64 {
        work();
        let rates: Vec<f64> = (0..Self::ROUNDS).map(|_| round(self.round(), &mut work)).collect();
        median(&rates)
    }
}

fn round(time: Duration, work: &mut impl FnMut() -> usize) -> f64 {
    let began = Instant::now();
    let mut units = 0;
    while began.elapsed() < time {
        units += work();
    }
    units as f64 / began.elapsed().as_secs_f64()
}
