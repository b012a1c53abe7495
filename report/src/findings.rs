//! What routers and nodes tell each other for a report, and all of it together.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use weft_types::{RequestTag, control_message, methods};

use crate::attribution::Prefill;
use crate::conditions::{Conditions, WriteLimit};
use crate::curve::{Curve, Host};
use crate::ledger::{Labels, Span};
use crate::sample::{Sample, Sampler};
use crate::tally::{Tally, sum};
use crate::words::share;

// Releases before 0.2.0 refuse these.
methods! {
    /// Returns what a node's engines have counted of some requests. For routers.
    pub AskPrefills = 112, "prefills": Tags => Prefills;
    /// Returns what a node or a router has counted. For routers and nodes.
    pub AskExcerpt = 113, "excerpt": ExcerptRequest => ExcerptResponse;
}

/// Request of [`AskPrefills`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tags(pub Vec<RequestTag>);

/// Its response, tag by tag.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Prefills(pub Vec<Option<Prefill>>);

/// Request of [`AskExcerpt`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExcerptRequest {
    /// When the requests ended.
    pub span: Span,
    /// Number of nodes that are asked. They share the references that one replay takes.
    pub nodes: u32,
}

impl ExcerptRequest {
    /// Most references in the response. Each has up to 20 bytes, and a message 4 MiB.
    #[must_use]
    pub fn references_max(&self) -> usize {
        2 * Sampler::REFERENCES_MAX / (self.nodes as usize).max(4)
    }
}

/// Its response.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ExcerptResponse {
    /// From its ledger.
    pub excerpt: Excerpt,
    /// Those of a node.
    pub samples: Vec<Sample>,
}

control_message!(Tags, Prefills, ExcerptRequest, ExcerptResponse, Excerpt);

/// What a node has said.
#[derive(Clone, PartialEq, Debug)]
pub struct NodeResponse {
    /// Its response to [`AskExcerpt`].
    pub counts: ExcerptResponse,
    /// The default for a node of an earlier release.
    pub conditions: Conditions,
}

/// What one process has counted in a span.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Excerpt {
    /// A random number, by which the process counts once, however it was reached.
    pub process: u64,
    /// Since when it counts.
    pub uptime_seconds: u64,
    /// Its rows.
    pub rows: Vec<(Labels, Tally)>,
}

/// What all routers and nodes have said.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    pub(crate) routers: BTreeMap<u64, Excerpt>,
    pub(crate) nodes: BTreeMap<u64, Excerpt>,
    pub(crate) curves: Vec<Curve>,
    /// Those of `nodes`.
    #[serde(default)]
    pub(crate) conditions: BTreeMap<u64, Conditions>,
    /// The part of each router's counts whose prompts one engine has computed for another.
    #[serde(default)]
    pub handed_over: BTreeMap<u64, Excerpt>,
    /// Whether there are nodes, even if none has answered.
    pub has_nodes: bool,
    /// Who has not answered, and why.
    pub missing: Vec<String>,
    /// The configured price of a GPU-hour.
    pub price: Option<f64>,
}

impl Findings {
    /// Replays the samples of nodes, which takes a second or so. Errors name who has not answered.
    #[must_use]
    pub fn of(routers: Vec<Result<Excerpt, String>>, nodes: Vec<Result<NodeResponse, String>>) -> Self {
        let mut findings = Self { has_nodes: !nodes.is_empty(), ..Self::default() };
        for router in routers {
            match router {
                Ok(excerpt) => _ = findings.routers.insert(excerpt.process, excerpt),
                Err(reason) => findings.missing.push(reason),
            }
        }
        let mut by_format = BTreeMap::<_, Vec<Host>>::new();
        for node in nodes {
            match node {
                Ok(NodeResponse { counts: ExcerptResponse { excerpt, samples }, conditions }) => {
                    let drive_bytes = sum(samples.iter().map(|sample| sample.capacity.drive_bytes));
                    for sample in samples {
                        // Models share the budget as they share the drives.
                        let part = share(sample.capacity.drive_bytes, drive_bytes);
                        let bytes_per_day = (part * conditions.writes.bytes_per_day as f64) as u64;
                        let writes = WriteLimit { bytes_per_day, ..conditions.writes };
                        let hosts = by_format.entry((sample.model.clone(), sample.block_tokens)).or_default();
                        hosts.push(Host { sample, writes, uptime_seconds: excerpt.uptime_seconds });
                    }
                    findings.conditions.insert(excerpt.process, conditions);
                    findings.nodes.insert(excerpt.process, excerpt);
                }
                Err(reason) => findings.missing.push(reason),
            }
        }
        findings.curves = by_format.values().filter_map(|hosts| Curve::of(hosts)).collect();
        findings
    }

    /// What routers and nodes have counted.
    pub(crate) fn processes(&self) -> impl Iterator<Item = &Excerpt> {
        self.routers.values().chain(self.nodes.values())
    }

    /// Adds what another process has gathered, of the same cluster or of another one.
    pub fn merge(&mut self, other: Self) {
        if other.nodes.keys().all(|node| !self.nodes.contains_key(node)) {
            self.curves.extend(other.curves);
        }
        self.routers.extend(other.routers);
        self.nodes.extend(other.nodes);
        self.conditions.extend(other.conditions);
        self.handed_over.extend(other.handed_over);
        self.has_nodes |= other.has_nodes;
        self.missing.extend(other.missing);
        self.missing.sort();
        self.missing.dedup();
        self.price = self.price.or(other.price);
    }
}
