//! Prompts that one engine computes for another.
//!
//! Nodes count such a prompt at both engines, and at the second as a hit. Only the router that has handed it over knows that
//! these are one request.

use weft_types::methods;

use crate::curve::Curve;
use crate::findings::{Excerpt, ExcerptRequest, Findings};
use crate::ledger::Labels;
use crate::tally::{Tally, sum};
use crate::unrouted::common_names;
use crate::words::share;

methods! {
    /// Returns the part of a router's counts whose prompts it has handed over. For routers. Releases up to 03f06e94 refuse it.
    pub AskHandedOver = 120, "handed_over": ExcerptRequest => Excerpt;
}

/// All curves. `rows` have each request once.
pub(crate) fn curves(findings: &Findings, rows: &[(Labels, Tally)]) -> Vec<Curve> {
    let names = common_names(findings);
    let mut curves = findings.curves.clone();
    for curve in &mut curves {
        let common = names.get(&curve.model);
        let is_its = |name: &String| *name == curve.model || common.is_some() && names.get(name) == common;
        let tokens_in = |rows: &[(Labels, Tally)]| {
            sum(rows.iter().filter(|(labels, _)| is_its(&labels.model)).map(|(_, tally)| tally.tokens()))
        };
        if findings.handed_over.values().any(|router| tokens_in(&router.rows) > 0) {
            let at_nodes = sum(findings.nodes.values().map(|node| tokens_in(&node.rows)));
            correct(curve, share(at_nodes, tokens_in(rows)).max(1.0));
        }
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
