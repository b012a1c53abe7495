//! Compares the pods that ask for weft with the engines that have attached. An engine in which the plugin does not even load
//! cannot say so itself.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_kubernetes::{ApiServer, LabelledPod};
use weft_types::{Contract, EndpointSpec, Roster};

use super::finding::{Finding, State};
use super::pods::abridged;

const OF: &str = "labelled pods";

/// Checks the pods in these namespaces.
pub(super) async fn check(namespaces: &[String], roster: &Roster) -> Finding {
    let mut pods = Vec::new();
    for namespace in namespaces {
        match LabelledPod::list(&ApiServer::default(), namespace).await {
            Ok(listed) => pods.extend(listed),
            Err(error) => {
                let remedy = format!("this pod's service account has to list the pods of {namespace}");
                return Finding::broken(OF, format!("{error:#}"), remedy);
            }
        }
    }
    // Engines whose node is gone count as attached: other checks tell a lost host from a daemon that does not start.
    let engines: Vec<_> = roster.endpoints.values().collect();
    compare(&pods, &engines)
}

fn compare(pods: &[LabelledPod], engines: &[&EndpointSpec]) -> Finding {
    let (off, on): (Vec<_>, Vec<_>) = engines
        .iter()
        .map(|engine| (engine.id.to_string(), ip_of(&engine.url), engine.contracts.iter().all(Contract::is_off)))
        .partition(|(_, _, is_off)| *is_off);
    let groups_of = |engines: &[(String, Option<IpAddr>, bool)]| -> BTreeSet<&str> {
        let runs = |pod: &&LabelledPod| engines.iter().any(|(name, ip, _)| is_in(pod, name, *ip));
        pods.iter().filter(runs).map(|pod| pod.group.as_str()).collect()
    };
    let with_cache = groups_of(&on);
    let turned_off = groups_of(&off);
    let starting: BTreeSet<_> = pods.iter().filter(|pod| !pod.is_ready).map(|pod| pod.group.as_str()).collect();
    let fault = |pod: &LabelledPod| {
        let group = pod.group.as_str();
        let reason = match pod.is_injected {
            _ if with_cache.contains(group) => return None,
            false => "was created without weft",
            true if turned_off.contains(group) => "has turned weft off",
            true if starting.contains(group) => return None,
            true => "is ready, but no engine in it has attached",
        };
        Some(format!("{} {reason}", pod.name))
    };
    let faults = abridged(pods.iter().filter_map(fault).collect());
    let count = pods.iter().filter(|pod| with_cache.contains(pod.group.as_str())).count();
    let remedy = "look for the reason in the engine's log, and in the events WeftNotInjected (docs/pods.md). An engine \
                  without a readiness probe may still be starting";
    Finding::ok(OF, format!("{count} of {} have the cache", pods.len())).unless(State::Broken, &faults, remedy)
}

/// Whether an engine has the pod's name, perhaps with a port or a rank, or its address.
fn is_in(pod: &LabelledPod, engine: &str, ip: Option<IpAddr>) -> bool {
    let is_named_after = engine.strip_prefix(&pod.name).is_some_and(|rest| {
        rest.is_empty()
            || rest.strip_prefix('-').is_some_and(|rest| rest.starts_with("dp") || rest.starts_with(char::is_numeric))
    });
    is_named_after || ip.is_some_and(|ip| pod.ips.contains(&ip))
}

fn ip_of(url: &str) -> Option<IpAddr> {
    let (host, _port) = url.split(['/', '#']).nth(2)?.rsplit_once(':')?;
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_types::Incarnation;

    use super::*;

    fn pod(name: &str, ip: &str, change: impl FnOnce(&mut Value)) -> Option<LabelledPod> {
        let mut pod = json!({
            "metadata": {"name": name, "namespace": "chat", "labels": {"weft/inject": "true", "weft/injected": "true"}},
            "spec": {"containers": [{"name": "engine", "command": ["vllm", "serve"]}]},
            "status": {"podIPs": [{"ip": ip}], "conditions": [{"type": "Ready", "status": "True"}]},
        });
        change(&mut pod);
        LabelledPod::of(&pod)
    }

    fn engine(name: &str, url: &str) -> EndpointSpec {
        let id = name.parse().unwrap();
        let contracts = vec![Contract::default()];
        EndpointSpec { id, incarnation: Incarnation::new(1), url: url.to_owned(), node: None, ranks: 1, contracts }
    }

    #[test]
    fn a_pod_that_serves_without_the_cache_is_named_but_no_further_rank() {
        let in_group =
            |pod: &mut Value| pod["metadata"]["labels"]["leaderworkerset.sigs.k8s.io/group-key"] = "a".into();
        let fine = [
            pod("by-name", "10.0.0.1", |_| {}),
            pod("by-address", "fd00::2", |_| {}),
            pod("leader", "10.0.0.3", in_group),
            pod("worker", "10.0.0.4", in_group),
            pod("starting", "10.0.0.5", |pod| pod["status"]["conditions"][0]["status"] = "False".into()),
            pod("ending", "10.0.0.6", |pod| pod["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into()),
        ];
        let engines = [
            engine("by-name.chat-5000", "http://own:5000"),
            engine("own-name", "http://[fd00::2]:8000#dp0"),
            engine("leader.chat", "http://10.0.0.3:8000"),
        ];
        let mut pods: Vec<_> = fine.into_iter().flatten().collect();
        assert_eq!(compare(&pods, &engines.each_ref()), Finding::ok(OF, "4 of 5 have the cache"));

        pods.extend(pod("silent", "10.0.0.7", |_| {}));
        pods.extend(pod("missed", "10.0.0.8", |pod| pod["metadata"]["labels"]["weft/injected"] = Value::Null));
        let finding = compare(&pods, &engines.each_ref());
        let seen = "silent.chat is ready, but no engine in it has attached; missed.chat was created without weft";
        assert_eq!((finding.state, finding.seen.as_str()), (State::Broken, seen));
    }
}
