//! Which settings keep engines of one model from sharing blocks, and which engines have found wrong blocks, as
//! `weft status`, `weft doctor` and `weft node inspect` show them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_node::{AskFaults, AskIdentities, Difference, EngineIdentity, Fault, Faults, Identities};
use weft_types::{EndpointId, NodeSpec, Roster};

use crate::cluster::{Cluster, target};

/// Longest wait for a node.
const NODE_WITHIN: Duration = Duration::from_secs(2);

/// Nodes that are asked for faults. All know the same, but some may not answer.
const FAULTS_ASKED: usize = 3;

/// Most engines of a group, and most settings, that a line names. JSON has all.
const NAMED_MAX: usize = 8;

/// What operators should know about the identities of engines. A node's `/state` has the same fields.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct IdentitySummary {
    pub(crate) differences: Vec<Difference>,
    /// Names of models that have equal weights.
    pub(crate) equal_models: Vec<BTreeSet<String>>,
    mismatches: BTreeMap<EndpointId, String>,
    faults: Vec<Fault>,
}

/// What verification has found in the whole cluster; nothing if no node says.
pub(crate) async fn faults(cluster: &Cluster, roster: &Roster) -> Faults {
    let ask = async |node| cluster.fabric.call::<AskFaults>(&target(node), &(), NODE_WITHIN).await;
    let answers = join_all(roster.nodes.values().take(FAULTS_ASKED).map(ask)).await;
    answers.into_iter().flatten().max_by_key(|faults| (faults.engines.len(), faults.detours.len())).unwrap_or_default()
}

impl IdentitySummary {
    /// Compares the engines of the roster. Settings and mismatches are known from those of `nodes` that answer.
    pub(crate) async fn ask<'a>(cluster: &Cluster, roster: &Roster, nodes: impl Iterator<Item = &'a NodeSpec>) -> Self {
        let ask = async |node| cluster.fabric.call::<AskIdentities>(&target(node), &(), NODE_WITHIN).await;
        let (answers, faults) = tokio::join!(join_all(nodes.map(ask)), faults(cluster, roster));
        Self { faults: faults.engines, ..Self::of(roster, answers.into_iter().flatten()) }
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
        Self {
            differences: all.differences(),
            equal_models: all.equal_models(),
            mismatches: all.mismatches,
            faults: Vec::new(),
        }
    }

    /// A line for each two groups of engines that share no blocks.
    pub(crate) fn difference_lines(&self) -> Vec<String> {
        self.differences.iter().map(describe).collect()
    }

    /// A line for each group of engines that a setting could let share the blocks of the largest group.
    pub(crate) fn declaration_lines(&self) -> Vec<String> {
        let line = |one: &Difference| {
            let engines = some_of(one.engines[1].iter().map(ToString::to_string));
            Some(format!(
                "if you know that this changes no KV, add to weft's settings in {engines}: {}",
                one.declaration()?
            ))
        };
        self.differences.iter().filter_map(line).collect()
    }

    /// A line for each running engine that computes other KV than is stored, or than others do.
    pub(crate) fn mismatch_lines(&self) -> Vec<String> {
        let line = |(engine, what): (&EndpointId, &String)| match self.is_faulty(engine, what) {
            true => format!("{engine} is at fault: {what}"),
            false => format!("{engine} has found wrong blocks: {what}"),
        };
        self.mismatches.iter().map(line).collect()
    }

    /// A line for each other engine that was at fault: it has stopped, or was restarted.
    pub(crate) fn past_fault_lines(&self) -> Vec<String> {
        let line = |fault: &Fault| {
            // A node's clock may say anything.
            let at = UNIX_EPOCH + Duration::from_millis(fault.at_ms.min(1 << 47));
            format!("{} was at fault on {}: {}", fault.engine.endpoint, httpdate::fmt_http_date(at), fault.reason())
        };
        let is_past = |fault: &&Fault| self.mismatches.get(&fault.engine.endpoint) != Some(&fault.to_string());
        self.faults.iter().filter(is_past).map(line).collect()
    }

    fn is_faulty(&self, engine: &EndpointId, what: &str) -> bool {
        self.faults.iter().any(|fault| fault.engine.endpoint == *engine && fault.to_string() == what)
    }

    /// Appends the summary to both forms of a command's output.
    pub(crate) fn append_to(&self, json: &mut Value, text: &mut String) {
        json["differences"] = json!(self.differences);
        json["mismatches"] = json!(self.mismatches);
        json["faults"] = json!(self.faults);
        let lines = [self.difference_lines(), self.mismatch_lines(), self.past_fault_lines()].concat();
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
