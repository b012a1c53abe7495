//! EndpointSlices as the API server reports them, and the engines in them. No I/O.

mod ports;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_types::EndpointId;

use self::ports::{Port, of_engines};
use crate::discovery::{Found, FoundEngine, FoundPod, KubernetesConfig};

/// All slices of a selector, at one resource version.
#[derive(Debug)]
pub(super) struct Slices {
    version: String,
    by_name: BTreeMap<String, Slice>,
}

/// Effect of an event of a watch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    Changed,
    /// No slice changed.
    None,
    /// The API server no longer knows what happened since the version: list again.
    Expired,
}

#[derive(Deserialize)]
struct List {
    metadata: Metadata,
    items: Option<Vec<Slice>>,
}

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    object: Value,
}

/// Object of a `BOOKMARK` event, which only moves the version on.
#[derive(Deserialize)]
struct Bookmark {
    metadata: Metadata,
}

/// Object of an `ERROR` event.
#[derive(Deserialize)]
struct Status {
    code: Option<u16>,
    message: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Slice {
    metadata: Metadata,
    endpoints: Option<Vec<Pod>>,
    ports: Option<Vec<Port>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    #[serde(default)]
    name: String,
    resource_version: String,
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pod {
    addresses: Vec<String>,
    #[serde(default)]
    conditions: Conditions,
    target_ref: Option<Reference>,
}

#[derive(Debug, Default, Deserialize)]
struct Conditions {
    /// False once a pod is terminating, whatever its probes say, unless its Service has `publishNotReadyAddresses`. If it
    /// is missing, it counts as true, as the API defines it.
    ready: Option<bool>,
    /// What the pod's probes say, also while it terminates. If it is missing, it counts as `ready`.
    serving: Option<bool>,
    #[serde(default)]
    terminating: Option<bool>,
}

impl Conditions {
    fn is_ready(&self) -> bool {
        self.ready != Some(false) && self.terminating != Some(true)
    }

    fn serves_until_it_is_gone(&self) -> bool {
        self.terminating == Some(true) && self.serving == Some(true)
    }
}

#[derive(Debug, Deserialize)]
struct Reference {
    name: Option<String>,
}

impl Slices {
    /// Reads the answer to a request for all slices.
    pub(super) fn listed(body: &[u8]) -> Result<Self, String> {
        let List { metadata, items } = parse(serde_json::from_slice(body))?;
        let named = |slice: Slice| (slice.metadata.name.clone(), slice);
        Ok(Self { version: metadata.resource_version, by_name: items.into_iter().flatten().map(named).collect() })
    }

    /// The resource version from which a watch continues.
    pub(super) fn version(&self) -> &str {
        &self.version
    }

    /// Applies one event of a watch.
    pub(super) fn apply(&mut self, line: &[u8]) -> Result<Effect, String> {
        let Event { kind, object } = parse(serde_json::from_slice(line))?;
        match kind.as_str() {
            "ADDED" | "MODIFIED" => {
                let slice: Slice = of(object)?;
                self.version.clone_from(&slice.metadata.resource_version);
                self.by_name.insert(slice.metadata.name.clone(), slice);
                Ok(Effect::Changed)
            }
            "DELETED" => {
                let slice: Slice = of(object)?;
                self.by_name.remove(&slice.metadata.name);
                self.version = slice.metadata.resource_version;
                Ok(Effect::Changed)
            }
            "BOOKMARK" => {
                self.version = of::<Bookmark>(object)?.metadata.resource_version;
                Ok(Effect::None)
            }
            "ERROR" => match of(object)? {
                Status { code: Some(410), .. } => Ok(Effect::Expired),
                Status { code, message } => Err(format!("{code:?}: {}", message.unwrap_or_default())),
            },
            other => Err(format!("an event of unknown kind '{other}'")),
        }
    }

    /// The engines, and all pods.
    pub(super) fn found(&self, config: &KubernetesConfig) -> Found {
        let mut pods = Vec::new();
        let mut service_models = config.models.clone();
        for slice in self.by_name.values() {
            service_models.extend(slice.model(config).cloned());
            let ports = slice.ports(config);
            for pod in slice.endpoints.iter().flatten() {
                let is_ready = pod.conditions.is_ready();
                pods.extend(pod.identity().map(|(name, ip)| FoundPod { name, ip, ports: ports.clone(), is_ready }));
            }
        }
        Found { engines: self.engines(config), pods, service_models }
    }

    /// Engines that are ready. Those of one pod have its name, and different ports. A pod may be in several slices: while
    /// one is being rewritten, and if it has an IPv4 and an IPv6 address. If no pod of a Service is ready, those that
    /// terminate and still serve are its engines, as for kube-proxy.
    fn engines(&self, config: &KubernetesConfig) -> Vec<FoundEngine> {
        let ready: BTreeSet<Option<&String>> =
            self.by_name.values().filter(|slice| slice.has_ready_pod()).map(Slice::service).collect();
        let mut engines: BTreeMap<_, FoundEngine> = BTreeMap::new();
        for slice in self.by_name.values() {
            let serves = match ready.contains(&slice.service()) {
                true => Conditions::is_ready,
                false => Conditions::serves_until_it_is_gone,
            };
            for (number, found) in slice.engines(config, serves) {
                let engine = (found.id.clone(), number);
                match engines.get(&engine) {
                    Some(known) if known.at <= found.at => {}
                    _ => _ = engines.insert(engine, found),
                }
            }
        }
        engines.into_values().collect()
    }
}

impl Slice {
    /// Name of the Service that it belongs to.
    fn service(&self) -> Option<&String> {
        self.metadata.labels.get("kubernetes.io/service-name")
    }

    fn ports(&self, config: &KubernetesConfig) -> Vec<u16> {
        of_engines(self.ports.as_deref().unwrap_or_default(), config.port.as_deref())
    }

    /// The model that its Service names by a label.
    fn model(&self, config: &KubernetesConfig) -> Option<&String> {
        self.metadata.labels.get(config.model_label.as_ref()?)
    }

    fn has_ready_pod(&self) -> bool {
        self.endpoints.iter().flatten().any(|pod| pod.conditions.is_ready())
    }

    /// Engines of the pods whose conditions `serve`, each with its number in its pod, from 0.
    fn engines(&self, config: &KubernetesConfig, serve: fn(&Conditions) -> bool) -> Vec<(u16, FoundEngine)> {
        let ports = self.ports(config);
        let models = self.model(config).map_or_else(|| config.models.clone(), |model| vec![model.clone()]);
        let scheme = if config.tls { "https" } else { "http" };
        let marks = &config.marks;
        let mut engines = Vec::new();
        for pod in self.endpoints.iter().flatten().filter(|pod| serve(&pod.conditions)) {
            let Some((id, ip)) = pod.identity() else { continue };
            engines.extend((0..).zip(&ports).map(|(number, port)| {
                let at = SocketAddr::new(ip, *port);
                let found = FoundEngine {
                    id: id.clone(),
                    url: format!("{scheme}://{at}{marks}"),
                    at: Some(at),
                    models: models.clone(),
                    takes_salt: config.cache_salt,
                    events: config.kv_events.as_ref().map(|ports| ports.of(ip, number)),
                    key: None,
                };
                (number, found)
            }));
        }
        engines
    }
}

impl Pod {
    /// Its name, or else its address as a name; and its address.
    fn identity(&self) -> Option<(EndpointId, IpAddr)> {
        // All of a pod's addresses lead to it; Kubernetes writes one.
        let ip: IpAddr = self.addresses.first()?.parse().ok()?;
        let name = self.target_ref.as_ref().and_then(|target| target.name.as_ref()?.parse().ok());
        Some((name.or_else(|| ip.to_string().replace(':', "-").parse().ok())?, ip))
    }
}

fn of<T: DeserializeOwned>(object: Value) -> Result<T, String> {
    parse(serde_json::from_value(object))
}

fn parse<T>(parsed: serde_json::Result<T>) -> Result<T, String> {
    parsed.map_err(|error| format!("expected EndpointSlices of discovery.k8s.io/v1: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn config(more: &str) -> KubernetesConfig {
        toml::from_str(&format!("selector = 'app=engines'\n{more}")).unwrap()
    }

    fn slice(name: &str, version: u32, pods: &Value) -> Value {
        json!({
            "metadata": {"name": name, "resourceVersion": version.to_string(), "labels": {"model": "small"}},
            "addressType": "IPv4",
            "endpoints": pods,
            "ports": [{"name": "metrics", "port": 9000}, {"name": "http", "port": 8000}],
        })
    }

    fn pod(name: &str, address: &str, ready: Option<bool>) -> Value {
        let target = json!({"kind": "Pod", "name": name});
        json!({"addresses": [address], "conditions": {"ready": ready, "terminating": false}, "targetRef": target})
    }

    fn listed(items: &Value) -> Slices {
        let list = json!({"kind": "EndpointSliceList", "metadata": {"resourceVersion": "7"}, "items": items});
        Slices::listed(list.to_string().as_bytes()).unwrap()
    }

    fn urls(slices: &Slices, config: &KubernetesConfig) -> Vec<(String, String)> {
        slices.engines(config).into_iter().map(|found| (found.id.to_string(), found.url)).collect()
    }

    #[test]
    fn ready_pods_are_engines_at_the_configured_port() {
        let pods =
            json!([pod("a", "10.0.0.1", Some(true)), pod("b", "10.0.0.2", Some(false)), pod("c", "10.0.0.3", None)]);
        let slices = listed(&json!([slice("s", 5, &pods)]));
        let pair = |id: &str, url: &str| (id.to_owned(), url.to_owned());
        let expected = [pair("a", "http://10.0.0.1:8000"), pair("c", "http://10.0.0.3:8000")];
        assert_eq!(urls(&slices, &config("port = 'http'")), expected);
        assert_eq!(urls(&slices, &config("tls = true"))[0].1, "https://10.0.0.1:9000", "the first port");
        assert_eq!(urls(&slices, &config("marks = '#prefill'"))[0].1, "http://10.0.0.1:9000#prefill");
        assert!(urls(&slices, &config("port = 'grpc'")).is_empty());
        let models = |more: &str| slices.engines(&config(more))[0].models.clone();
        assert_eq!(models("models = ['large']\nmodel_label = 'model'"), ["small"]);
        assert_eq!(models("models = ['large']\nmodel_label = 'other'"), ["large"]);
        assert!(models("").is_empty());
        assert!(urls(&listed(&Value::Null), &config("")).is_empty());
    }

    #[test]
    fn each_port_that_is_an_engine_s_is_one_with_its_own_events() {
        let mut slice = slice("s", 5, &json!([pod("a", "10.0.0.1", None), pod("b", "10.0.0.2", None)]));
        let port = |name: &str, port: u16| json!({"name": name, "port": port});
        slice["ports"] = json!([port("rank-0", 8000), port("rank-1", 8001), port("metrics", 9000)]);
        let slices = listed(&json!([slice]));
        let with_events = config("kv_events = { port = 5557, replay_port = 6557 }");
        let pair = |id: &str, url: &str| (id.to_owned(), url.to_owned());
        let expected = [
            pair("a", "http://10.0.0.1:8000"),
            pair("a", "http://10.0.0.1:8001"),
            pair("b", "http://10.0.0.2:8000"),
            pair("b", "http://10.0.0.2:8001"),
        ];
        assert_eq!(urls(&slices, &with_events), expected);
        let found = slices.engines(&with_events);
        let events = |number: usize| found[number].events.as_ref().unwrap();
        assert_eq!((&events(0).address[..], &events(1).address[..]), ("tcp://10.0.0.1:5557", "tcp://10.0.0.1:5558"));
        assert_eq!(events(1).replay.as_deref(), Some("tcp://10.0.0.1:6558"));
        assert_eq!(urls(&slices, &config("port = 'rank-1'")).len(), 2, "one in each pod");
    }

    #[test]
    fn a_pod_in_two_slices_is_one_engine() {
        let twice = json!([
            slice("v6", 5, &json!([pod("a", "fd00::1", None)])),
            slice("old", 5, &json!([pod("a", "10.0.0.1", Some(false))])),
            slice("v4", 5, &json!([pod("a", "10.0.0.1", None)])),
        ]);
        assert_eq!(urls(&listed(&twice), &config("")), [("a".to_owned(), "http://10.0.0.1:9000".to_owned())]);
    }

    #[test]
    fn pods_that_terminate_serve_only_while_no_other_is_ready() {
        let ending = |name: &str, address: &str, serving: bool| {
            let mut pod = pod(name, address, Some(false));
            pod["conditions"]["terminating"] = true.into();
            pod["conditions"]["serving"] = serving.into();
            pod
        };
        let of = |service: &str, pods: &Value| {
            let mut slice = slice(service, 5, pods);
            slice["metadata"]["labels"]["kubernetes.io/service-name"] = service.into();
            slice
        };
        let small = of("small", &json!([ending("a", "10.0.0.1", true), ending("b", "10.0.0.2", false)]));
        let large = of("large", &json!([ending("c", "10.0.0.3", true), pod("d", "10.0.0.4", Some(true))]));
        let slices = listed(&json!([small, large]));
        let engines: Vec<String> = urls(&slices, &config("")).into_iter().map(|(id, _)| id).collect();
        assert_eq!(engines, ["a", "d"]);
    }

    #[test]
    fn events_change_the_slices_and_the_version() {
        let mut slices = listed(&json!([slice("s", 5, &json!([pod("a", "10.0.0.1", None)]))]));
        let mut apply = |kind: &str, object: &Value| {
            let event = json!({"type": kind, "object": object}).to_string();
            let effect = slices.apply(event.as_bytes());
            (effect, slices.version().to_owned(), urls(&slices, &config("")).len())
        };
        let two = json!([pod("b", "10.0.0.2", None), pod("c", "10.0.0.3", None)]);
        assert_eq!(apply("ADDED", &slice("t", 8, &two)), (Ok(Effect::Changed), "8".to_owned(), 3));
        assert_eq!(apply("MODIFIED", &slice("s", 9, &json!([]))), (Ok(Effect::Changed), "9".to_owned(), 2));
        let bookmark = json!({"kind": "EndpointSlice", "metadata": {"resourceVersion": "12"}});
        assert_eq!(apply("BOOKMARK", &bookmark), (Ok(Effect::None), "12".to_owned(), 2));
        assert_eq!(apply("DELETED", &slice("t", 13, &two)), (Ok(Effect::Changed), "13".to_owned(), 0));
        assert_eq!(apply("ERROR", &json!({"kind": "Status", "code": 410})).0, Ok(Effect::Expired));
        let (refused, ..) = apply("ERROR", &json!({"kind": "Status", "code": 500, "message": "etcd is away"}));
        assert!(refused.unwrap_err().contains("etcd is away"));
        assert!(apply("MOVED", &json!({})).0.unwrap_err().contains("'MOVED'"));
        assert!(apply("ADDED", &json!({})).0.unwrap_err().contains("missing field `metadata`"));
    }
}
