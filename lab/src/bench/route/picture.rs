//! Plot of the times to first token under each rule.

use std::path::Path;

use super::runs::Runs;
use crate::plot;
use crate::replay::Report;
use crate::replay::report::Summary;

/// Draws the curves of the first run of each rule.
pub(super) fn curves(all: &[(&str, Runs)], prefill_tokens_per_s: f64, path: &Path) -> anyhow::Result<()> {
    let reports: Vec<_> = all
        .iter()
        .filter_map(|(name, runs)| {
            let mut samples = runs.0.first()?.ttft_s.clone();
            let requests = samples.len() as u64;
            let ttft_s = Summary::of(&mut samples);
            Some((*name, Report { requests, ttft_s, ttft_samples_s: samples, ..Report::default() }))
        })
        .collect();
    let curves: Vec<_> = reports.iter().map(|(name, report)| (*name, report)).collect();
    plot::ttft(&curves, Some(prefill_tokens_per_s as u32), path)
}
