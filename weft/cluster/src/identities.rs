//! Which settings keep engines of one model from sharing blocks, and which engines have found wrong blocks, as
//! `weft status`, `weft doctor` and `weft node inspect` show them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_node::{AskIdentities, Difference, EngineIdentity, Identities};
use weft_types::{EndpointId, NodeSpec, Roster};

use crate::cluster::{Cluster, target};

/// Longest wait for a node.
const NODE_WITHIN: Duration = Duration::from_secs(2);

/// Most engines of a group, and most settings, that a line names. JSON has all.
const NAMED_MAX: usize = 8;

/// What operators should know about the identities of engines. A node's `/state` has the same fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct IdentitySummary {
    pub(crate) differences: Vec<Difference>,
    mismatches: BTreeMap<EndpointId, String>,
}

impl IdentitySummary {
    /// Compares the engines of the roster. Settings and mismatches are known from those of `nodes` that answer.
    pub(crate) async fn ask<'a>(cluster: &Cluster, roster: &Roster, nodes: impl Iterator<Item = &'a NodeSpec>) -> Self {
        let ask = async |node| cluster.fabric.call::<AskIdentities>(&target(node), &(), NODE_WITHIN).await;
        Self::of(roster, join_all(nodes.map(ask)).await.into_iter().flatten())
    }

    /// Compares the engines of the roster, given the answers of nodes.
    pub(crate) fn of(roster: &Roster, answers: impl IntoIterator<Item = Identities>) -> Self {
        let mut all = Identities::default();
        let mut settings = BTreeMap::new();
        for answer in answers {
            all.mismatches.extend(answer.mismatches);
            settings.extend(answer.engines.into_iter().map(|engine| (engine.endpoint, engine.settings)));
        }
        for endpoint in roster.endpoints.values() {
            for (contract, key) in endpoint.attached().into_iter().filter(|(contract, _)| !contract.is_off()) {
                all.engines.push(EngineIdentity {
                    endpoint: endpoint.id.clone(),
                    contract: contract.clone(),
                    revision: key.revision.clone(),
                    settings: settings.remove(&endpoint.id).unwrap_or_default(),
                });
            }
        }
        Self { differences: all.differences(), mismatches: all.mismatches }
    }

    /// A line for each two groups of engines that share no blocks.
    pub(crate) fn difference_lines(&self) -> Vec<String> {
        self.differences.iter().map(describe).collect()
    }

    /// A line for each engine whose verification has failed.
    pub(crate) fn mismatch_lines(&self) -> Vec<String> {
        self.mismatches.iter().map(|(engine, what)| format!("{engine} has found wrong blocks: {what}")).collect()
    }

    /// Appends the summary to both forms of a command's output.
    pub(crate) fn append_to(&self, json: &mut Value, text: &mut String) {
        json["differences"] = json!(self.differences);
        json["mismatches"] = json!(self.mismatches);
        let lines = [self.difference_lines(), self.mismatch_lines()].concat();
        if !lines.is_empty() {
            text.push_str(&format!("\n{}\n", lines.join("\n")));
        }
    }
}

fn describe(Difference { model, engines, settings }: &Difference) -> String {
    let [one, other] = engines.each_ref().map(|group| some_of(group.iter().map(ToString::to_string)));
    let settings = settings.iter().map(|(name, values)| {
        let [one, other] = values.each_ref().map(|value| value.as_deref().unwrap_or("unset"));
        format!("{name} ({one} / {other})")
    });
    format!("{model}: {one} / {other} share no blocks because of {}", some_of(settings))
}

fn some_of(all: impl ExactSizeIterator<Item = String>) -> String {
    let more = all.len().saturating_sub(NAMED_MAX);
    let named = all.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named} and {more} more") }
}
