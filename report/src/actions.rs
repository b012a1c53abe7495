//! What would save the most tokens from being computed.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::curve::{Curve, Point};
use crate::tally::{Reason, Source, Tally};
use crate::words::{bytes, gpu_time, percent, share, short};

/// Actions in a report.
const SHOWN: usize = 3;
/// Least share of the computed tokens that is worth an action.
const WORTHWHILE: f64 = 0.01;
/// A size is proposed if it brings this much of what the largest one does.
const MOST: f64 = 2.0 / 3.0;

/// Something to change.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Action {
    /// `memory`, `drives`, `nodes`, or the name of a reason.
    pub kind: String,
    /// What is wrong.
    pub says: String,
    /// The setting, or the fix.
    pub fix: String,
    /// Tokens that would not have been computed, at best.
    pub tokens: u64,
    /// What they took.
    pub gpu_hours: f64,
    /// Both in words.
    pub gain: String,
}

impl Action {
    pub(crate) fn new(kind: &str, tokens: u64, says: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { kind: kind.to_owned(), says: says.into(), fix: fix.into(), tokens, ..Self::default() }
    }
}

/// What the reasons of these requests call for, besides more room and other clients.
pub(crate) fn for_reasons(all: &Tally, has_nodes: bool) -> Vec<Action> {
    let of = |reason: Reason, says: &str, fix: &str| Action::new(reason.as_str(), all.because(reason), says, fix);
    if !has_nodes {
        let says = "Engines compute again what they have evicted, or what another engine has";
        return vec![Action::new(
            "nodes",
            nodes_would_add(all),
            says,
            "run a node on each GPU host; `weft plan` says how much memory it needs",
        )];
    }
    vec![
        of(
            Reason::NotShared,
            "Engines of one model share no blocks",
            "give them the same settings; `weft doctor` names the difference",
        ),
        of(
            Reason::TooSlow,
            "Cached blocks do not arrive in time",
            "add NICs (`rails`) or drives (`disk.path`); `weft doctor` tests the transfers",
        ),
        of(
            Reason::Elsewhere,
            "Several engines compute the same prefix",
            "let one request begin before others with its prefix are sent; `weft doctor` names any engine without a node",
        ),
    ]
}

/// Tokens that nodes with enough room would have loaded.
pub(crate) fn nodes_would_add(all: &Tally) -> u64 {
    all.because(Reason::Evicted).saturating_add(all.because(Reason::Elsewhere))
}

/// More memory or drives for the model of these requests.
pub(crate) fn for_curve(curve: &Curve, of_model: &Tally) -> impl Iterator<Item = Action> {
    let tiers = [
        ("memory", &curve.memory, "`host_memory` (chart: `node.hostMemory`)"),
        ("drives", &curve.drives, "`disk.size` (chart: `node.disk.size`)"),
    ];
    tiers.into_iter().filter_map(|(kind, points, setting)| {
        let (present, larger) = points[points.iter().position(|point| point.is_present)?..].split_first()?;
        let gain = |point: &Point| point.hit_rate - present.hit_rate;
        let best = larger.iter().map(gain).fold(0.0, f64::max);
        let point = larger.iter().find(|point| gain(point) >= MOST * best)?;
        let tokens = of_model.because(Reason::Evicted).min((gain(point) * of_model.tokens() as f64) as u64);
        let [before, after] = [present, point].map(|point| percent(point.hit_rate));
        let says = format!(
            "With {} of {kind} a host, {} would hit {after} instead of {before}",
            bytes(point.bytes),
            curve.model
        );
        let folder = if present.bytes == 0 { "set `disk.path`, and " } else { "" };
        Some(Action::new(
            kind,
            tokens,
            says,
            format!("{folder}add {} to {setting}", bytes(point.bytes.saturating_sub(present.bytes))),
        ))
    })
}

/// The best actions for these requests, with their gains.
pub(crate) fn best(mut actions: Vec<Action>, all: &Tally, price: Option<f64>) -> Vec<Action> {
    let of_computed = |action: &Action| share(action.tokens, all.from(Source::Computed));
    actions.retain(|action| of_computed(action) >= WORTHWHILE);
    actions.sort_by_key(|action| Reverse(action.tokens));
    actions.truncate(SHOWN);
    for action in &mut actions {
        let seconds = of_computed(action) * all.computed_seconds;
        action.gpu_hours = seconds / 3600.0;
        action.gain =
            format!("up to {} tokens, {} of those computed", short(action.tokens), percent(of_computed(action)));
        if seconds > 0.0 {
            action.gain = format!("{}: {}", action.gain, gpu_time(seconds, price));
        }
    }
    actions
}
