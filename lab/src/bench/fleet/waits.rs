//! What the runs of a cell showed, and how much of that may be chance.

use std::collections::BTreeMap;

/// Ratio to the best up to which a figure counts as near it.
pub(super) const NEAR: f64 = 1.05;

/// The four figures of one run under each policy, in seconds: weft's, and then the others'.
pub(super) type Run = Vec<[f64; 4]>;

/// The means of the four figures under each policy, in seconds.
#[derive(Clone, Debug)]
pub(super) struct Waits {
    pub(super) ours_s: [f64; 4],
    pub(super) others_s: BTreeMap<String, [f64; 4]>,
    pub(super) runs: usize,
    /// Standard errors of [`Waits::ratios`]; `None` after a single run.
    pub(super) errors: Option<[f64; 4]>,
}

impl Waits {
    /// The means of some runs. `others`: the names of the policies after weft's.
    pub(super) fn mean<'n>(others: impl Iterator<Item = &'n str>, runs: &[Run]) -> Self {
        let count = runs.len() as f64;
        let mean = |policy: usize| -> [f64; 4] {
            std::array::from_fn(|figure| runs.iter().map(|run| run[policy][figure]).sum::<f64>() / count)
        };
        let means: Vec<_> = (0..runs[0].len()).map(mean).collect();
        // All policies get the same requests in a run, so only their differences vary.
        let error = |figure: usize| {
            let of = |policy: &usize| means[*policy][figure];
            let best = (1..means.len()).min_by(|one, other| of(one).total_cmp(&of(other))).unwrap_or(0);
            let ratio = of(&0) / of(&best);
            let squares: f64 = runs.iter().map(|run| (run[0][figure] - ratio * run[best][figure]).powi(2)).sum();
            (squares / (count - 1.0) / count).sqrt() / of(&best)
        };
        Self {
            ours_s: means[0],
            others_s: others.map(str::to_owned).zip(means[1..].iter().copied()).collect(),
            runs: runs.len(),
            errors: (runs.len() > 1).then(|| std::array::from_fn(error)),
        }
    }

    /// The lowest of each figure among the other policies.
    pub(super) fn best_s(&self) -> [f64; 4] {
        std::array::from_fn(|figure| self.others_s.values().map(|waits| waits[figure]).fold(f64::INFINITY, f64::min))
    }

    pub(super) fn ratios(&self) -> [f64; 4] {
        let best_s = self.best_s();
        std::array::from_fn(|figure| self.ours_s[figure] / best_s[figure])
    }

    /// The ratios as they are shown, with their errors.
    pub(super) fn ratio_texts(&self) -> [String; 4] {
        let ratios = self.ratios();
        std::array::from_fn(|figure| match self.errors {
            Some(errors) => format!("{:.2} ± {:.2}", ratios[figure], errors[figure]),
            None => format!("{:.2}", ratios[figure]),
        })
    }

    /// Whether all figures of a policy are near the best of all policies.
    pub(super) fn is_near_best(&self, waits_s: &[f64; 4]) -> bool {
        let best_s = self.best_s();
        (0..4).all(|figure| waits_s[figure] <= NEAR * best_s[figure].min(self.ours_s[figure]))
    }

    /// Whether chance may have put one of weft's figures on the wrong side of [`NEAR`], whichever that is.
    pub(super) fn is_in_doubt(&self) -> bool {
        /// A ratio with a smaller error is as good as known.
        const ERROR_MIN: f64 = 0.02;
        let in_doubt = |(ratio, error): (f64, f64)| error > ERROR_MIN && (ratio - NEAR).abs() < 3.0 * error;
        self.errors.is_some_and(|errors| self.ratios().into_iter().zip(errors).any(in_doubt))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After runs with these seconds under weft's policy, and under the better of two others.
    fn after(runs: &[[f64; 2]]) -> Waits {
        let runs: Vec<_> = runs.iter().map(|[ours, best]| vec![[*ours; 4], [99.0; 4], [*best; 4]]).collect();
        Waits::mean(["poor", "best"].into_iter(), &runs)
    }

    #[test]
    fn only_differences_between_policies_make_a_ratio_uncertain() {
        assert_eq!(after(&[[2.0, 1.0], [20.0, 10.0]]).errors, Some([0.0; 4]));
        assert_eq!(after(&[[1.0, 2.0], [3.0, 2.0]]).errors, Some([0.5; 4]));
        assert_eq!(after(&[[1.0, 2.0]]).errors, None);
    }

    #[test]
    fn a_cell_is_in_doubt_on_either_side_of_the_bound() {
        let is_in_doubt = |ratio: f64| after(&[[ratio - 0.05, 1.0], [ratio + 0.05, 1.0]]).is_in_doubt();
        assert_eq!([0.8, 1.0, 1.1, 1.3].map(is_in_doubt), [false, true, true, false]);
    }
}
