//! The report, with its sentences: the command line and the console only lay it out.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_types::PrefixChange;

use crate::actions::{self, Action};
use crate::curve::Curve;
use crate::findings::Findings;
use crate::ledger::{Labels, Span};
use crate::query::{Dimension, Query};
use crate::tally::{BreakTally, Reason, Source, Tally, sum};
use crate::words::{gpu_time, percent, share, short};
use crate::{handed_over, problems, unrouted};

/// Share of the tokens from which on a gap in the counts is mentioned.
const NOTABLE: f64 = 0.02;

/// What the cache has done for some requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The span that was asked for, as far as it was counted.
    pub span_seconds: Span,
    /// Number of routers that have answered.
    pub routers: usize,
    /// The same for nodes.
    pub nodes: usize,
    /// What weft saved, in a sentence or two.
    pub verdict: String,
    /// All requests.
    pub total: Group,
    /// The same by model, by tenant and by application; the largest first.
    pub by: Labels<Vec<Group>>,
    /// The costliest first.
    pub breaks: Vec<BreakRow>,
    /// For all requests of a model, whoever has sent them.
    pub curves: Vec<Curve>,
    /// The best three, whose gains may overlap, and then what is wrong at nodes.
    pub actions: Vec<Action>,
    /// What the report lacks.
    pub notes: Vec<String>,
}

/// Some requests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Group {
    /// Of their model, tenant or application.
    pub name: String,
    /// Their number.
    pub requests: u64,
    /// Tokens of their prompts.
    pub prompt_tokens: u64,
    /// Share of these that is known not to have been computed.
    pub hit_rate: f64,
    /// Where they came from.
    pub sources: Vec<Part>,
    /// Why some were computed.
    pub reasons: Vec<Part>,
    /// What nodes have saved.
    pub saved: Savings,
}

/// The tokens of a [`Source`] or a [`Reason`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// As in metrics.
    pub name: String,
    /// The same in words.
    pub says: String,
    /// Their number.
    pub tokens: u64,
    /// Of all sources, or of all reasons.
    pub share: f64,
}

/// What loads have saved, beyond the engines' own caches.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Savings {
    /// Tokens that were not computed.
    pub tokens: u64,
    /// What these would have taken, less the time of loads. It can be negative.
    pub gpu_hours: f64,
    /// The time of loads.
    pub load_gpu_hours: f64,
    /// `gpu_hours` at the price, if there is one.
    pub money: Option<f64>,
}

/// An application that changes its own prefix.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct BreakRow {
    /// Its name.
    pub application: String,
    /// Its tenant.
    pub tenant: String,
    /// What changes.
    pub change: PrefixChange,
    /// The same in words.
    pub says: String,
    /// The lowest and the highest number of the first changed message, from 1; 0: before all messages.
    pub messages: [u32; 2],
    /// The same in words, with the mean number of tokens before the change.
    pub place: String,
    /// Requests that were changed so.
    pub requests: u64,
    /// Tokens that were computed for it.
    pub tokens: u64,
}

impl Report {
    /// Routers know more about a request than nodes do. So the nodes' counts are used for what routers have not counted.
    #[must_use]
    pub fn of(findings: &Findings, query: &Query) -> Self {
        let is_selected = |(labels, _): &(Labels, Tally)| query.selects(labels);
        let mut rows = unrouted::rows(findings);
        let unrouted_tokens = sum(rows.iter().filter(|row| is_selected(row)).map(|(_, tally)| tally.tokens()));
        rows.extend(findings.routers.values().flat_map(|router| &router.rows).cloned());
        let mut curves = handed_over::curves(findings, &rows);
        rows.retain(is_selected);
        let price = query.price.or(findings.price);
        let all: Tally = rows.iter().map(|(_, tally)| tally).sum();
        let [models, tenants, applications] = Dimension::ALL.map(|by| grouped(&rows, |labels| by.of(labels)));
        curves.retain(|curve| models.contains_key(&curve.model));
        let breaks = breaks(&rows);
        let mut advice: Vec<_> =
            curves.iter().flat_map(|curve| actions::for_curve(curve, &models[&curve.model])).collect();
        for row in breaks.iter().filter(|row| row.application != Labels::OTHERS) {
            advice.push(actions::for_break(&row.application, row.change, &row.place, row.requests, row.tokens));
        }
        advice.extend(actions::for_reasons(&all, findings.has_nodes));
        let mut actions = actions::best(advice, &all, price);
        actions.extend(problems::actions(findings, &actions, |model| models.contains_key(model)));
        let [model, tenant, application] = [models, tenants, applications].map(|tallies| {
            let mut groups: Vec<_> = tallies.iter().map(|(name, tally)| Group::of(name, tally, price)).collect();
            groups.sort_by_key(|group| Reverse(group.prompt_tokens));
            groups
        });
        let uptime = findings.processes().map(|one| one.uptime_seconds).max().unwrap_or(0);
        let span_seconds = Span { since: query.span.since.min(uptime).max(query.span.until), ..query.span };
        Self {
            span_seconds,
            routers: findings.routers.len(),
            nodes: findings.nodes.len(),
            verdict: verdict(&all, findings.has_nodes, price),
            total: Group::of("", &all, price),
            by: Labels { model, tenant, application },
            breaks,
            curves,
            actions,
            notes: notes(findings, &Query { span: span_seconds, ..query.clone() }, &all, unrouted_tokens),
        }
    }
}

impl Group {
    /// These requests, with the price of a GPU-hour.
    #[must_use]
    pub fn of(name: &str, tally: &Tally, price: Option<f64>) -> Self {
        let part = |name: &str, says: &str, tokens, whole| Part {
            name: name.to_owned(),
            says: says.to_owned(),
            tokens,
            share: share(tokens, whole),
        };
        let gpu_hours = (tally.saved_seconds - tally.load_seconds) / 3600.0;
        Self {
            name: name.to_owned(),
            requests: tally.requests,
            prompt_tokens: tally.tokens(),
            hit_rate: share(tally.hit_tokens(), tally.tokens()),
            sources: Source::ALL.map(|it| part(it.as_str(), it.says(), tally.from(it), tally.tokens())).into(),
            reasons: Reason::ALL
                .map(|it| part(it.as_str(), it.says(), tally.because(it), tally.from(Source::Computed)))
                .into(),
            saved: Savings {
                tokens: tally.saved_tokens,
                gpu_hours,
                load_gpu_hours: tally.load_seconds / 3600.0,
                money: price.map(|price| price * gpu_hours),
            },
        }
    }
}

fn grouped<'a, K: Ord>(rows: &'a [(Labels, Tally)], key: impl Fn(&'a Labels) -> K) -> BTreeMap<K, Tally> {
    let mut groups = BTreeMap::<K, Tally>::new();
    for (labels, tally) in rows {
        groups.entry(key(labels)).or_default().add(tally);
    }
    groups
}

fn breaks(rows: &[(Labels, Tally)]) -> Vec<BreakRow> {
    let mut breaks = Vec::new();
    for ((tenant, application), tally) in grouped(rows, |labels| (&labels.tenant, &labels.application)) {
        for BreakTally { change, requests, tokens, messages, tokens_before } in tally.breaks {
            let message = match messages {
                [_, 0] => "before the messages".to_owned(),
                [first, last] if first == last => format!("in message {first}"),
                [first, last] => format!("in messages {} to {last}", first.max(1)),
            };
            let place = format!("{message}, after {} tokens", short(tokens_before / requests.max(1)));
            let says = change.says().to_owned();
            breaks.push(BreakRow {
                application: application.clone(),
                tenant: tenant.clone(),
                change,
                says,
                messages,
                place,
                requests,
                tokens,
            });
        }
    }
    breaks.sort_by_key(|row| Reverse(row.tokens));
    breaks
}

fn verdict(all: &Tally, has_nodes: bool, price: Option<f64>) -> String {
    let computed = all.from(Source::Computed);
    let unnamed = all.from(Source::Cache).saturating_add(all.from(Source::Unknown));
    let net_seconds = all.saved_seconds - all.load_seconds;
    let saved = format!(
        "{} tokens, {} of what the engines would have computed",
        short(all.saved_tokens),
        percent(share(all.saved_tokens, computed.saturating_add(all.saved_tokens)))
    );
    let [compute, loads] = [all.saved_seconds, all.load_seconds].map(|seconds| gpu_time(seconds, None));
    match all.saved_tokens {
        _ if all.requests == 0 => "No requests were counted.".to_owned(),
        0 if share(unnamed, all.tokens()) >= NOTABLE => {
            "The engines do not say enough to tell what nodes save.".to_owned()
        }
        0 if !has_nodes => match actions::nodes_would_add(all) {
            0 => "There are no nodes, and they would add nothing: no cached token was computed again.".to_owned(),
            tokens => format!(
                "There are no nodes. They would save up to {} tokens, {} of what the engines computed.",
                short(tokens),
                percent(share(tokens, computed))
            ),
        },
        0 if all.hit_tokens() == 0 => "weft's cache saved nothing: no prompt had a hit.".to_owned(),
        0 => "weft's cache saved nothing: the engines had all hits in their own caches.".to_owned(),
        _ if all.saved_seconds == 0.0 => format!("weft saved {saved}. Their speed is not known yet."),
        _ if net_seconds <= 0.0 => {
            format!("weft's cache saved nothing: loads took {loads}, and computing would have taken {compute}.")
        }
        _ => format!("weft saved {saved}. After {loads} for loads, that is {}.", gpu_time(net_seconds, price)),
    }
}

fn notes(findings: &Findings, query: &Query, all: &Tally, unrouted_tokens: u64) -> Vec<String> {
    let mut notes: Vec<_> =
        findings.missing.iter().map(|reason| format!("Left out, since it does not answer: {reason}")).collect();
    let (role, counters) =
        if findings.nodes.is_empty() { ("router", &findings.routers) } else { ("node", &findings.nodes) };
    let youngest = counters.values().map(|one| one.uptime_seconds).min().unwrap_or(u64::MAX);
    if youngest.saturating_add(60) < query.span.since {
        let age = humantime::format_duration(Duration::from_secs(youngest));
        notes.push(format!("A {role} started {age} ago. What it counted before a restart is only in Prometheus."));
    }
    if all.from(Source::Unknown) > 0 {
        notes.push("Some engines do not report cached tokens: start vLLM with --enable-prompt-tokens-details, and SGLang with --enable-cache-report.".to_owned());
    }
    if share(all.from(Source::Cache), all.tokens()) >= NOTABLE {
        notes.push("Some hits have no tier, and do not count as saved. That takes weft's connector and a node, both 0.2.0 or later.".to_owned());
    }
    if share(unrouted_tokens, all.tokens()) >= NOTABLE {
        let which = match unrouted_tokens == all.tokens() {
            true => "Nodes counted this".to_owned(),
            false => format!(
                "Only nodes counted {} of the tokens: these requests still run, passed none of these routers, or came before a router's restart",
                short(unrouted_tokens)
            ),
        };
        notes.push(format!("{which}. Nodes see no applications or messages, and estimate reasons from a sample: a changed prefix counts as new."));
    }
    if all.requests == 0 && findings.processes().any(|one| !one.rows.is_empty()) {
        notes.push(
            "Other requests were counted: a report without a model, tenant or application lists their names."
                .to_owned(),
        );
    }
    notes
}

#[cfg(test)]
mod tests;
