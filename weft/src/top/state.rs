//! The fields of a router's `/console/state` that are drawn here.

use std::collections::BTreeMap;

use serde::Deserialize;

/// State of a router at one moment.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct State {
    pub(super) name: String,
    pub(super) version: String,
    pub(super) uptime_seconds: f64,
    /// Why the router is not ready; empty if it is.
    pub(super) ready: String,
    pub(super) models: Vec<String>,
    pub(super) in_flight: i64,
    /// Requests that ended since the router started, by outcome.
    pub(super) requests: BTreeMap<String, u64>,
    pub(super) prompt_tokens: u64,
    /// Prompt tokens that were expected not to be computed, by where they were found.
    pub(super) matched_tokens: BTreeMap<String, u64>,
    /// What engines have counted; `None` before 0.2.0.
    pub(super) prefills: Option<weft_report::Group>,
    pub(super) endpoints: Vec<Endpoint>,
    /// Number of endpoints that are not in the list.
    #[serde(default)]
    pub(super) endpoints_left_out: usize,
    pub(super) tenants: Vec<Tenant>,
    pub(super) recent: Recent,
    /// `None` if the router follows no metadata.
    pub(super) fabric: Option<Fabric>,
}

/// An engine replica.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Endpoint {
    pub(super) name: String,
    pub(super) url: String,
    /// State in one word: `healthy`, `full`, `out`.
    pub(super) state: String,
    pub(super) learnt: Option<Learnt>,
}

/// What the router measured of an endpoint.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Learnt {
    pub(super) in_flight: u64,
    pub(super) waiting: u64,
    pub(super) prefill_tokens_per_second: f64,
}

/// What a tenant saved by loading tokens instead of computing them.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Tenant {
    pub(super) loaded_tokens: u64,
    pub(super) saved_seconds: f64,
}

/// Recent requests.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Recent {
    pub(super) ttft_seconds: Option<Quantiles>,
    pub(super) ttft_seconds_without: Option<Quantiles>,
    pub(super) decisions: Vec<Decision>,
}

/// Quantiles, in seconds.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Quantiles {
    pub(super) p50: f64,
    pub(super) p95: f64,
}

/// A routing decision and the outcome of the request.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Decision {
    pub(super) request: String,
    pub(super) age_seconds: f64,
    pub(super) model: String,
    pub(super) tenant: Option<String>,
    pub(super) prompt_tokens: u64,
    pub(super) hit_tokens: Option<u64>,
    pub(super) loaded_tokens: u64,
    pub(super) source: Option<String>,
    pub(super) endpoint: Option<String>,
    pub(super) ttft_seconds: Option<f64>,
    pub(super) expected_seconds: Option<f64>,
    pub(super) outcome: Option<String>,
}

/// State of the metadata that the router follows.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Fabric {
    pub(super) follower: Follower,
    pub(super) members: Vec<Member>,
    pub(super) nodes: Vec<Node>,
    /// Number of nodes that are not in the list.
    #[serde(default)]
    pub(super) nodes_left_out: usize,
    pub(super) endpoints: BTreeMap<String, EndpointPlace>,
}

/// The router's copy of the index.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Follower {
    pub(super) blocks: u64,
    pub(super) age_seconds: f64,
}

/// A metadata member. Members that do not answer have an error instead of a state.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Member {
    pub(super) addr: String,
    pub(super) id: Option<u64>,
    pub(super) state: Option<String>,
    #[serde(default)]
    pub(super) term: u64,
    #[serde(default)]
    pub(super) applied: u64,
    #[serde(default)]
    pub(super) log_bytes: u64,
}

/// A node daemon.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) tiers: Vec<Tier>,
}

/// A tier of a node.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Tier {
    pub(super) tier: String,
    pub(super) capacity_bytes: u64,
    pub(super) blocks: Option<u64>,
    /// `None` if its blocks have different sizes.
    pub(super) bytes: Option<u64>,
}

/// The node of an endpoint, and its number of blocks.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct EndpointPlace {
    pub(super) node: Option<String>,
    pub(super) blocks: Option<u64>,
}

impl State {
    /// Number of requests that ended, with any outcome.
    pub(super) fn ended(&self) -> u64 {
        self.requests.values().sum()
    }

    /// Prompt tokens from devices, from the engines' own nodes and from peers, and all. An older router only has predictions.
    pub(super) fn hits(&self) -> ([u64; 3], u64) {
        let Some(counted) = &self.prefills else {
            let expected = |source| self.matched_tokens.get(source).copied().unwrap_or_default();
            return (["device", "local", "peer"].map(expected), self.prompt_tokens);
        };
        let from =
            |names: &[&str]| counted.sources.iter().filter(|it| names.contains(&&*it.name)).map(|it| it.tokens).sum();
        ([from(&["device", "cache"]), from(&["memory", "drive", "bucket"]), from(&["peer"])], counted.prompt_tokens)
    }
}
