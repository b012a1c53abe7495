//! Finds pods of weft that do not start, and a webhook that is not called. The cluster itself knows nothing of these.

use serde_json::Value;
use weft_kubernetes::{ApiServer, probe};

use super::finding::{Finding, State};

const OF: &str = "pods";
/// Most pods that are named. The others usually have the same reason.
const NAMED_MAX: usize = 5;

/// Checks the pods with these labels, in the namespace of this one.
pub(super) async fn check(selector: &str) -> Vec<Finding> {
    let pods = match ApiServer::default().pods(selector, |pod| (probe::is_marked(pod), why_stuck(pod))).await {
        Ok(pods) => pods,
        Err(error) => {
            return vec![Finding::broken(OF, format!("{error:#}"), "this pod's service account has to list pods")];
        }
    };
    let probe = pods.iter().find_map(|(is_marked, _)| *is_marked);
    let others: Vec<_> =
        pods.into_iter().filter(|(is_marked, _)| is_marked.is_none()).map(|(_, stuck)| stuck).collect();
    [started(&others)].into_iter().chain(probe.map(webhook)).collect()
}

fn webhook(is_called: bool) -> Finding {
    if is_called {
        return Finding::ok("webhook", "the API server reaches it");
    }
    let remedy = "let the control plane connect to port 10250 of the injector's pods, or use `weft inject`";
    Finding::broken("webhook", "the API server does not reach it, so labelled pods start without weft", remedy)
}

/// `pods`: for each, why it is stuck.
fn started(pods: &[Option<String>]) -> Finding {
    let stuck = abridged(pods.iter().flatten().cloned().collect());
    let remedy = "see `kubectl describe pod`. A node daemon needs `node.hostMemory` and `node.cpu` free on its host";
    Finding::ok(OF, format!("{} have started", pods.len())).unless(State::Broken, &stuck, remedy)
}

/// The faults of the first pods, and the number of the others.
pub(super) fn abridged(mut faults: Vec<String>) -> Vec<String> {
    let more = faults.drain(faults.len().min(NAMED_MAX)..).count();
    faults.extend((more > 0).then(|| format!("and {more} more")));
    faults
}

fn why_stuck(pod: &Value) -> Option<String> {
    if pod["metadata"]["deletionTimestamp"].is_string() {
        return None;
    }
    let items = |name: &str| pod["status"][name].as_array().into_iter().flatten();
    let unscheduled = items("conditions").find(|one| one["type"] == "PodScheduled" && one["status"] == "False");
    let mut containers = items("initContainerStatuses").chain(items("containerStatuses"));
    let waiting = containers.find_map(|container| container["state"]["waiting"]["reason"].as_str());
    let reason = unscheduled.and_then(|condition| condition["message"].as_str()).or(waiting)?;
    Some(format!("{}: {reason}", pod["metadata"]["name"].as_str()?))
}
