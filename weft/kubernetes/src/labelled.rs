//! The pods that ask for weft, as `weft doctor` compares them with the engines that have attached.

use std::net::IpAddr;

use serde_json::Value;

use crate::api::ApiServer;
use crate::injection::fields::{items, text};
use crate::injection::{INJECT, INJECTED, engines, is_wanted};

/// Labels that the pods of one engine share: those of a group of `LeaderWorkerSet`, and of a Ray cluster.
const GROUP_LABELS: [&str; 2] = ["leaderworkerset.sigs.k8s.io/group-key", "ray.io/cluster"];

/// A pod that asks for weft, or has it, and does not terminate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LabelledPod {
    /// `POD.NAMESPACE`, with which the names of its engines begin.
    pub name: String,
    /// The same for all pods that may be ranks of one engine, of which only one registers.
    pub group: String,
    /// Its addresses, unless it shares those of its host.
    pub ips: Vec<IpAddr>,
    /// The webhook or `weft inject` has changed it.
    pub is_injected: bool,
    /// It passes its readiness probe.
    pub is_ready: bool,
}

impl LabelledPod {
    /// Lists those of a namespace.
    pub async fn list(api: &ApiServer, namespace: &str) -> anyhow::Result<Vec<Self>> {
        let mut pods = api.pods_in(namespace, &format!("{INJECTED}=true"), Self::of).await?;
        pods.extend(api.pods_in(namespace, &format!("{INJECT},!{INJECTED}"), Self::of).await?);
        Ok(pods.into_iter().flatten().collect())
    }

    /// Reads a pod as the API server has it; `None`: it wants no weft, or has ended.
    #[must_use]
    pub fn of(pod: &Value) -> Option<Self> {
        let metadata = &pod["metadata"];
        let status = &pod["status"];
        let has_ended =
            metadata["deletionTimestamp"].is_string() || ["Succeeded", "Failed"].contains(&text(&status["phase"]));
        if has_ended || is_wanted(pod) == Ok(Some(false)) {
            return None;
        }
        let namespace = text(&metadata["namespace"]);
        let name = format!("{}.{namespace}", text(&metadata["name"]));
        let shared = GROUP_LABELS.iter().find_map(|label| metadata["labels"][label].as_str());
        // The ranks of such an engine may be in several StatefulSets.
        let group = shared.or_else(|| engines::spans_hosts(pod).then_some(""));
        let ips = items(&status["podIPs"]).iter().filter(|_| pod["spec"]["hostNetwork"] != true);
        Some(Self {
            group: group.map_or_else(|| name.clone(), |group| format!("{namespace}/{group}")),
            name,
            ips: ips.filter_map(|one| text(&one["ip"]).parse().ok()).collect(),
            is_injected: metadata["labels"][INJECTED].is_string(),
            is_ready: items(&status["conditions"]).iter().any(|one| one["type"] == "Ready" && one["status"] == "True"),
        })
    }
}
