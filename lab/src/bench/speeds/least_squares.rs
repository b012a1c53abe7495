//! Least squares without negative results, for a handful of unknowns.
//!
//! The best solution without negative numbers is the ordinary one of some subset of the unknowns, with the others at 0.
//! For so few, all subsets can be tried.

/// Unknowns of a fit. There are 2^6 subsets of them.
pub(super) const UNKNOWNS: usize = 6;

/// An equation: `factors · unknowns = value`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Equation {
    pub(super) factors: [f64; UNKNOWNS],
    pub(super) value: f64,
}

/// Smallest pivot of a solvable system, whose diagonal is 1.
const PIVOT_MIN: f64 = 1e-9;

/// Returns the unknowns, none negative, with the smallest sum of squared errors.
pub(super) fn solve(equations: &[Equation]) -> [f64; UNKNOWNS] {
    // Unknowns differ by orders of magnitude. In units of their own, all matter alike to the elimination.
    let scales = std::array::from_fn(|at| {
        let squares: f64 = equations.iter().map(|equation| equation.factors[at].powi(2)).sum();
        if squares > 0.0 { squares.sqrt() } else { 1.0 }
    });
    let mut best = ([0.0; UNKNOWNS], squared_error(equations, &[0.0; UNKNOWNS]));
    for subset in 1..1_u32 << UNKNOWNS {
        let chosen: Vec<usize> = (0..UNKNOWNS).filter(|at| subset & (1 << at) != 0).collect();
        let Some(unknowns) = solve_subset(equations, &chosen, &scales) else { continue };
        if unknowns.iter().any(|unknown| *unknown < 0.0) {
            continue;
        }
        let error = squared_error(equations, &unknowns);
        if error < best.1 {
            best = (unknowns, error);
        }
    }
    best.0
}

fn squared_error(equations: &[Equation], unknowns: &[f64; UNKNOWNS]) -> f64 {
    let mut error = 0.0;
    for equation in equations {
        let sum: f64 = equation.factors.iter().zip(unknowns).map(|(factor, unknown)| factor * unknown).sum();
        error += (sum - equation.value).powi(2);
    }
    error
}

/// Solves the normal equations of these unknowns. `None` if the equations do not determine them.
fn solve_subset(equations: &[Equation], chosen: &[usize], scales: &[f64; UNKNOWNS]) -> Option<[f64; UNKNOWNS]> {
    let size = chosen.len();
    let mut rows = vec![vec![0.0; size + 1]; size];
    for Equation { factors, value } in equations {
        for (row, &a) in rows.iter_mut().zip(chosen) {
            for (cell, &b) in row.iter_mut().zip(chosen) {
                *cell += factors[a] / scales[a] * factors[b] / scales[b];
            }
            row[size] += factors[a] / scales[a] * value;
        }
    }
    // Gauss-Jordan elimination. The matrix is positive definite, so its diagonal can serve as pivots in any order.
    for at in 0..size {
        let pivot = rows[at][at];
        if pivot < PIVOT_MIN {
            return None;
        }
        for cell in &mut rows[at] {
            *cell /= pivot;
        }
        let pivot_row = rows[at].clone();
        for (other, row) in rows.iter_mut().enumerate() {
            if other == at {
                continue;
            }
            let factor = row[at];
            for (cell, pivot) in row.iter_mut().zip(&pivot_row) {
                *cell -= factor * pivot;
            }
        }
    }
    let mut unknowns = [0.0; UNKNOWNS];
    for (row, &at) in rows.iter().zip(chosen) {
        unknowns[at] = row[size] / scales[at];
    }
    Some(unknowns)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn equations(unknowns: [f64; UNKNOWNS]) -> Vec<Equation> {
        let mut dice = ChaCha8Rng::seed_from_u64(1);
        let magnitudes = [1.0, 10.0, 1e4, 1e3, 1e6, 1.0];
        let mut equation = || {
            let factors = magnitudes.map(|magnitude| magnitude * dice.random_range(0.0..1.0));
            let value = factors.iter().zip(&unknowns).map(|(factor, unknown)| factor * unknown).sum();
            Equation { factors, value }
        };
        (0..20).map(|_| equation()).collect()
    }

    #[test]
    fn exact_equations_give_the_exact_solution() {
        let unknowns = [0.03, 0.001, 1e-7, 1e-4, 1e-8, 0.0];
        for (found, expected) in solve(&equations(unknowns)).into_iter().zip(unknowns) {
            assert!((found - expected).abs() <= 1e-6 * expected.max(1e-6), "{found} {expected}");
        }
    }

    #[test]
    fn nothing_becomes_negative() {
        let found = solve(&equations([1.0, -0.01, 0.0, 0.0, 0.0, 0.0]));
        assert!(found.iter().all(|unknown| *unknown >= 0.0), "{found:?}");
        assert!(found[0] > 0.0 && found[1] == 0.0, "{found:?}");
    }

    #[test]
    fn unknowns_that_no_equation_has_are_0() {
        let equation = Equation { factors: [2.0, 0.0, 0.0, 0.0, 0.0, 0.0], value: 3.0 };
        assert_eq!(solve(&[equation]), [1.5, 0.0, 0.0, 0.0, 0.0, 0.0]);
        assert_eq!(solve(&[]), [0.0; UNKNOWNS]);
    }
}
