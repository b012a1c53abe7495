//! What would save the most tokens from being computed.
//!
//! An action promises a gain only if a test follows such advice, and gains 0.7 to 1.3 times as much
//! (`tests/cluster/tests/cluster/advice_comes_true.rs`).

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use weft_types::PrefixChange;

use crate::curve::{Curve, Point};
use crate::ledger::Labels;
use crate::tally::{Reason, Source, Tally};
use crate::words::{bytes, gpu_time, percent, share, short};

/// Actions in a report that follow from its counts.
const SHOWN: usize = 3;
/// Least share of the computed tokens that is worth an action.
const WORTHWHILE: f64 = 0.01;
/// A size is proposed if it brings this much of what the largest one does.
const MOST: f64 = 2.0 / 3.0;
/// Least loss of a request from which a client's gain is predicted. Hits end with a block, of up to 64 tokens with usual
/// settings, so a smaller promise may be off by more than a quarter.
const BREAK_TOKENS_MIN: u64 = 256;

/// Kind of the action that raises the budget of writes.
pub(crate) const WRITE_BUDGET: &str = "write_budget";
/// How engines come to share blocks.
pub(crate) const SHARE: &str = "give them the same weights and settings; `weft doctor` names the difference";

/// Something to change.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Action {
    /// `memory`, `drives`, `write_budget`, `nodes`, `doctor`, or the name of a reason.
    pub kind: String,
    /// What is wrong.
    pub says: String,
    /// The setting, or the fix.
    pub fix: String,
    /// Tokens that would not have been computed; 0: that cannot be predicted.
    pub tokens: u64,
    /// What they took.
    pub gpu_hours: f64,
    /// Both in words.
    pub gain: String,
}

impl Action {
    /// One that promises nothing.
    pub(crate) fn new(kind: &str, says: impl Into<String>, fix: impl Into<String>) -> Self {
        let gain = "cannot be predicted".to_owned();
        Self { kind: kind.to_owned(), says: says.into(), fix: fix.into(), tokens: 0, gpu_hours: 0.0, gain }
    }
}

/// An action that may be among the best.
pub(crate) struct Advice {
    action: Action,
    /// Computed tokens that it is about.
    tokens: u64,
    /// It would save these, and not just an unknown part of them.
    is_predictable: bool,
}

/// What the reasons of these requests call for, besides more room and other clients.
pub(crate) fn for_reasons(all: &Tally, has_nodes: bool) -> Vec<Advice> {
    if !has_nodes {
        let action = Action::new(
            "nodes",
            "Engines compute again what they have evicted, or what another engine has",
            "run a node on each GPU host; `weft plan` says how much memory it needs",
        );
        return vec![Advice { action, tokens: nodes_would_add(all), is_predictable: true }];
    }
    let reasons = [
        (Reason::NotShared, "Engines of one model share no blocks", SHARE),
        (
            Reason::TooSlow,
            "Cached blocks do not arrive in time",
            "add NICs (`rails`) or drives (`disk.path`); `weft doctor` tests the transfers",
        ),
        (
            Reason::Elsewhere,
            "Several engines compute the same prefix",
            "let one request begin before others with its prefix are sent; `weft doctor` names any engine without a node",
        ),
    ];
    let advice = reasons.map(|(reason, says, fix)| Advice {
        action: Action::new(reason.as_str(), says, fix),
        tokens: all.because(reason),
        is_predictable: reason == Reason::NotShared,
    });
    advice.into()
}

/// Tokens that nodes with enough room would have loaded.
pub(crate) fn nodes_would_add(all: &Tally) -> u64 {
    all.because(Reason::Evicted).saturating_add(all.because(Reason::Elsewhere))
}

/// So many requests of an application have lost so many tokens by a change at this `place`.
pub(crate) fn for_break(application: &str, change: PrefixChange, place: &str, requests: u64, tokens: u64) -> Advice {
    let who = if application == Labels::NONE { "A client without a name" } else { application };
    let action = Action::new(Reason::Client.as_str(), format!("{who} {} ({place})", change.says()), change.fix());
    // What is kept instead makes the prompts longer.
    let lengthens = matches!(change, PrefixChange::Compaction | PrefixChange::Reasoning);
    let is_predictable = !lengthens && tokens / BREAK_TOKENS_MIN >= requests;
    Advice { action, tokens, is_predictable }
}

/// More memory, drives or writes for the model of these requests.
pub(crate) fn for_curve(curve: &Curve, of_model: &Tally) -> Vec<Advice> {
    let advice = |kind, with: String, [present, point]: [&Point; 2], fix: String| {
        let [before, after] = [present, point].map(|point| percent(point.hit_rate));
        let says = format!("With {with}, {} would hit {after} instead of {before}", curve.model);
        let gain = (point.hit_rate - present.hit_rate) * of_model.tokens() as f64;
        let tokens = of_model.because(Reason::Evicted).min(gain as u64);
        Advice { action: Action::new(kind, says, fix), tokens, is_predictable: true }
    };
    let mut all = Vec::new();
    let tiers = [
        ("memory", &curve.memory, "`host_memory` (chart: `node.hostMemory`)"),
        ("drives", &curve.drives, "`disk.size` (chart: `node.disk.size`)"),
    ];
    for (kind, points, setting) in tiers {
        let Some([present, point]) = present_and_better(points) else { continue };
        let folder = if present.bytes == 0 { "set `disk.path`, and " } else { "" };
        let mut fix = format!("{folder}add {} to {setting}", bytes(point.bytes.saturating_sub(present.bytes)));
        if kind == "drives" && point.is_temporary {
            fix = format!("{fix}; for the gain to last under such traffic, {}", budget_for(point));
        }
        all.push(advice(kind, format!("{} of {kind} a host", bytes(point.bytes)), [present, point], fix));
    }
    if let Some((present, point)) = curve.drives.iter().find(|it| it.is_present).zip(curve.unlimited_writes.as_ref()) {
        all.push(advice(WRITE_BUDGET, "a larger budget of writes".to_owned(), [present, point], budget_for(point)));
    }
    all
}

/// The present size, and the smallest one that brings most of what any does.
fn present_and_better(points: &[Point]) -> Option<[&Point; 2]> {
    let (present, larger) = points[points.iter().position(|point| point.is_present)?..].split_first()?;
    let gain = |point: &Point| point.hit_rate - present.hit_rate;
    let best = larger.iter().map(gain).fold(0.0, f64::max);
    Some([present, larger.iter().find(|point| gain(point) >= MOST * best)?])
}

fn written_per_day(point: &Point) -> u64 {
    (point.dwpd * point.bytes as f64) as u64
}

fn budget_for(point: &Point) -> String {
    format!(
        "set `disk.write_budget` to {}, if the drives are rated for {:.1} DWPD",
        bytes(written_per_day(point)),
        point.dwpd
    )
}

/// The best actions for these requests, with their gains.
pub(crate) fn best(mut advice: Vec<Advice>, all: &Tally, price: Option<f64>) -> Vec<Action> {
    let of_computed = |tokens| share(tokens, all.from(Source::Computed));
    advice.retain(|one| of_computed(one.tokens) >= WORTHWHILE);
    advice.sort_by_key(|one| Reverse(one.tokens));
    let with_gain = |Advice { action, tokens, is_predictable }| {
        if !is_predictable {
            return action;
        }
        let seconds = of_computed(tokens) * all.computed_seconds;
        let mut gain = format!("about {} tokens, {} of those computed", short(tokens), percent(of_computed(tokens)));
        if seconds > 0.0 {
            gain = format!("{gain}: {}", gpu_time(seconds, price));
        }
        Action { tokens, gpu_hours: seconds / 3600.0, gain, ..action }
    };
    advice.into_iter().take(SHOWN).map(with_gain).collect()
}
