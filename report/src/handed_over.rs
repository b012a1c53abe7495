//! Curves of models whose prompts one engine computes for another.
//!
//! Nodes count such a prompt at both engines, and at the second as a hit. So they know how many tokens were computed, but
//! only routers know of how many.

use crate::curve::Curve;
use crate::findings::Findings;
use crate::ledger::Labels;
use crate::tally::{Tally, sum};
use crate::unrouted::common_names;
use crate::words::share;

/// All curves. `rows` have each request once.
pub(crate) fn curves(findings: &Findings, rows: &[(Labels, Tally)]) -> Vec<Curve> {
    let names = common_names(findings);
    let mut curves = findings.curves.clone();
    for curve in &mut curves {
        let common = names.get(&curve.model);
        let is_its = |name: &String| *name == curve.model || common.is_some() && names.get(name) == common;
        if !findings.disaggregated.iter().any(is_its) {
            continue;
        }
        let tokens_in = |rows: &[(Labels, Tally)]| {
            sum(rows.iter().filter(|(labels, _)| is_its(&labels.model)).map(|(_, tally)| tally.tokens()))
        };
        let at_nodes = sum(findings.nodes.values().map(|node| tokens_in(&node.rows)));
        correct(curve, share(at_nodes, tokens_in(rows)).max(1.0));
    }
    curves
}

/// Nodes have counted the average token in so many `passes`.
fn correct(curve: &mut Curve, passes: f64) {
    for point in curve.memory.iter_mut().chain(&mut curve.drives).chain(&mut curve.unlimited_writes) {
        point.hit_rate = (1.0 - passes * (1.0 - point.hit_rate)).max(0.0);
        point.drive_rate = (passes * point.drive_rate).min(point.hit_rate);
    }
    curve.evicted_share = (passes * curve.evicted_share).min(1.0);
    curve.late_share = (passes * curve.late_share).min(1.0);
}
