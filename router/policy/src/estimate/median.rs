//! The median of the latest observations, which no single one can move far.

/// The last `WINDOW` observations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Median<const WINDOW: usize> {
    values: [f32; WINDOW],
    added: usize,
    median: f32,
}

impl<const WINDOW: usize> Default for Median<WINDOW> {
    fn default() -> Self {
        Self { values: [0.0; WINDOW], added: 0, median: 0.0 }
    }
}

impl<const WINDOW: usize> Median<WINDOW> {
    pub(crate) fn add(&mut self, value: f64) {
        self.values[self.added % WINDOW] = value as f32;
        self.added += 1;
        let count = self.added.min(WINDOW);
        let mut values = self.values;
        self.median = *values[..count].select_nth_unstable_by(count / 2, f32::total_cmp).1;
    }

    /// Of two in the middle, the larger one; 0 without observations.
    pub(crate) fn get(&self) -> f64 {
        self.median.into()
    }
}
