//! Exponentially weighted moving averages, over observations and over time.

use std::time::Instant;

/// A weighted mean in which the last `WINDOW` observations count: each one scales the earlier ones down.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ewma<const WINDOW: u32> {
    sum: f64,
    weight: f64,
}

impl<const WINDOW: u32> Ewma<WINDOW> {
    pub(crate) fn add(&mut self, value: f64, weight: f64) {
        let kept = 1.0 - 1.0 / f64::from(WINDOW);
        self.sum = self.sum * kept + value * weight;
        self.weight = self.weight * kept + weight;
    }

    /// The mean of the observations and of an `assumed` value with this weight.
    pub(crate) fn mean(&self, assumed: f64, weight: f64) -> f64 {
        (self.sum + assumed * weight) / (self.weight + weight)
    }
}

/// A sum whose parts count for 1/e after `SECONDS`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DecayingSum<const SECONDS: u32> {
    sum: f64,
    at: Option<Instant>,
}

impl<const SECONDS: u32> DecayingSum<SECONDS> {
    pub(crate) fn get(&self, now: Instant) -> f64 {
        let Some(at) = self.at.filter(|_| self.sum > 0.0) else { return 0.0 };
        self.sum * (-now.saturating_duration_since(at).as_secs_f64() / f64::from(SECONDS)).exp()
    }

    /// What was added in a second, lately.
    pub(crate) fn per_second(&self, now: Instant) -> f64 {
        self.get(now) / f64::from(SECONDS)
    }

    pub(crate) fn add(&mut self, now: Instant, more: f64) {
        self.set(now, self.get(now) + more);
    }

    pub(crate) fn set(&mut self, now: Instant, sum: f64) {
        *self = Self { sum, at: Some(now) };
    }
}
