//! Runs of one rule that differ only in their random seed.

use anyhow::Context;
use weft_route_sim::{NAMES, Run, Setup, Workload, rule, simulate};

/// Results of a rule on a workload, one per seed.
#[derive(Debug)]
pub(in crate::bench) struct Runs(pub(super) Vec<Run>);

impl Runs {
    pub(super) fn of(name: &str, setup: &Setup, workload: &Workload, seeds: u64) -> anyhow::Result<Self> {
        (0..seeds).map(|seed| Self::one(name, setup, workload, seed)).collect::<anyhow::Result<_>>().map(Self)
    }

    /// A single run.
    pub(in crate::bench) fn one(name: &str, setup: &Setup, workload: &Workload, seed: u64) -> anyhow::Result<Run> {
        let mut rule = rule(name, setup, workload)
            .with_context(|| format!("there is no rule '{name}': expected one of {}", NAMES.join(", ")))?;
        Ok(simulate(setup, workload, &mut *rule, seed)?)
    }

    /// The mean of a figure over the runs.
    pub(super) fn mean(&self, figure: impl Fn(&Run) -> f64) -> f64 {
        self.0.iter().map(figure).sum::<f64>() / self.0.len() as f64
    }
}
