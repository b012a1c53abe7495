//! What nodes have counted, and routers have not: requests that went straight to an engine or through another router, that still
//! run, or that a router has forgotten in a restart. With these rows, the report's totals are the engines'.
//!
//! The two are compared by model, since routers and nodes need not have the same names for tenants.

use std::collections::BTreeMap;

use crate::curve::Curve;
use crate::findings::{Excerpt, Findings};
use crate::ledger::Labels;
use crate::tally::{Reason, Source, Tally, sum};
use crate::words::share;

/// Tallies by model and tenant.
type Rows<'a> = BTreeMap<&'a Labels, Tally>;

/// The rows that routers lack.
pub(crate) fn rows(findings: &Findings) -> Vec<(Labels, Tally)> {
    let names = common_names(findings);
    let name_of = |model: &String| names.get(model).map_or_else(|| model.clone(), |name| (*name).clone());
    let routed = by_model(&findings.routers, name_of);
    let handed_over = by_model(&findings.handed_over, name_of);
    let mut rows = Vec::new();
    for (model, at_nodes) in by_model(&findings.nodes, name_of) {
        let twice = handed_over.get(&model).into_iter().flat_map(Rows::values).sum();
        rows.extend(of_model(&at_nodes, routed.get(&model).unwrap_or(&Rows::new()), &twice));
    }
    for (labels, tally) in &mut rows {
        estimate_reasons(tally, findings.curves.iter().find(|curve| curve.model == labels.model));
    }
    rows
}

/// One name for all those of a model. Routers count under the name in a request, and nodes under an engine's first.
pub(crate) fn common_names(findings: &Findings) -> BTreeMap<&String, &String> {
    let mut common = BTreeMap::<&String, &String>::new();
    for engine in findings.conditions.values().flat_map(|node| &node.engines) {
        let joined: Vec<_> = engine.names.iter().map(|name| *common.entry(name).or_insert(name)).collect();
        if joined.iter().all(|name| *name == joined[0]) {
            continue;
        }
        for name in common.values_mut().filter(|name| joined.contains(name)) {
            *name = joined[0];
        }
    }
    common
}

fn by_model(excerpts: &BTreeMap<u64, Excerpt>, name_of: impl Fn(&String) -> String) -> BTreeMap<String, Rows<'_>> {
    let mut models = BTreeMap::<_, Rows<'_>>::new();
    for (labels, tally) in excerpts.values().flat_map(|excerpt| &excerpt.rows) {
        models.entry(name_of(&labels.model)).or_default().entry(labels).or_default().add(tally);
    }
    models
}

/// Nodes have counted some of the routed prompts `twice`: one engine has computed them for another.
fn of_model(at_nodes: &Rows<'_>, routed: &Rows<'_>, twice: &Tally) -> Vec<(Labels, Tally)> {
    let mut by_tenant = BTreeMap::<&String, Tally>::new();
    for (labels, tally) in routed {
        by_tenant.entry(&labels.tenant).or_default().add(tally);
    }
    let mut excesses = Vec::new();
    for (labels, tally) in at_nodes {
        let unmatched = &mut by_tenant.entry(&labels.tenant).or_default().sources;
        let mut excess = tally.sources;
        for (counted, routed) in excess.iter_mut().zip(unmatched) {
            let both = (*counted).min(*routed);
            *counted -= both;
            *routed -= both;
        }
        excesses.push(excess);
    }
    let [counted, known] = [at_nodes, routed].map(|rows| rows.values().sum::<Tally>());
    let lacking = counted.tokens().saturating_sub(known.tokens()).saturating_sub(twice.tokens());
    let lacking_requests = counted.requests.saturating_sub(known.requests).saturating_sub(twice.requests);
    // More is in excess if the two differ on the tenant or the source of the same tokens.
    let kept = share(lacking, sum(excesses.iter().flatten().copied())).min(1.0);
    let mut rows = Vec::new();
    for ((labels, tally), excess) in at_nodes.iter().zip(excesses) {
        let mut part = part_of(tally, excess.map(|tokens| (kept * tokens as f64).round() as u64));
        part.requests = match routed.is_empty() {
            true => tally.requests,
            false => (share(part.tokens(), lacking) * lacking_requests as f64).round() as u64,
        };
        rows.extend((part.tokens() > 0).then(|| ((*labels).clone(), part)));
    }
    rows
}

/// So many of the tokens that a node has counted, with their share of its times.
fn part_of(whole: &Tally, sources: [u64; Source::ALL.len()]) -> Tally {
    let mut part = Tally { sources, ..Tally::default() };
    let computed = part.from(Source::Computed);
    part.reasons[Reason::New as usize] = computed;
    part.computed_seconds = share(computed, whole.from(Source::Computed)) * whole.computed_seconds;
    part.saved_tokens = sum(Source::LOADED.map(|source| part.from(source)));
    part.saved_seconds = share(part.saved_tokens, whole.saved_tokens) * whole.saved_seconds;
    // Requests also wait for write-backs without loading anything.
    let [own, all] = if whole.saved_tokens > 0 {
        [&part, whole].map(|it| it.saved_tokens)
    } else {
        [&part, whole].map(Tally::tokens)
    };
    part.load_seconds = share(own, all) * whole.load_seconds;
    part
}

/// A node counts all computed tokens as new. The sample shows how many were not.
fn estimate_reasons(tally: &mut Tally, curve: Option<&Curve>) {
    let Some(curve) = curve else { return };
    for (reason, share) in [(Reason::TooSlow, curve.late_share), (Reason::Evicted, curve.evicted_share)] {
        let tokens = tally.because(Reason::New).min((share * tally.tokens() as f64).round() as u64);
        tally.reasons[Reason::New as usize] -= tokens;
        tally.reasons[reason as usize] = tokens;
    }
}
