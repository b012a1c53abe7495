//! Engines behind a Kubernetes Service. The test acts as the API server.

use http::StatusCode;
use serde_json::{Value, json};
use weft_router::KubernetesConfig;

use crate::cluster::{CHAT, Cluster, chat, chunk, endpoint, text, until};
use crate::engine::{Asked, Engine, Streaming};
use crate::kv_events::Publisher;
use crate::prefix::{asked, is, prompt};
use crate::tls::Authority;

const SLICES: &str =
    "/apis/discovery.k8s.io/v1/namespaces/prod/endpointslices?labelSelector=kubernetes%2Eio%2Fservice%2Dname%3Dengines";

/// An API server, with the service account that it accepts.
pub(crate) struct Api {
    server: Engine,
    account: Authority,
}

impl Api {
    pub(crate) async fn start() -> Self {
        let account = Authority::new();
        std::fs::write(account.path("token"), "secret\n").unwrap();
        std::fs::write(account.path("namespace"), "prod").unwrap();
        Self { server: Engine::start_tls(account.server(None)).await, account }
    }

    pub(crate) fn config(&self, more: &str) -> KubernetesConfig {
        let selector = "selector = 'kubernetes.io/service-name=engines'";
        let mut config: KubernetesConfig = toml::from_str(&format!("{selector}\n{more}")).unwrap();
        config.server = self.server.url().replace("http://", "https://");
        config.account = self.account.path("");
        config
    }

    /// A router that discovers its engines through this API server.
    async fn cluster(&self) -> Cluster {
        Cluster::of(&[], |config| config.kubernetes = vec![self.config("models = ['sim-8b']")]).await
    }

    /// The next request, which must be for a list.
    pub(crate) async fn listed(&mut self) -> Asked {
        let asked = self.server.asked().await;
        assert_eq!(asked.uri, SLICES);
        assert_eq!(asked.headers["authorization"], "Bearer secret");
        asked
    }

    /// The next request, which must be for the changes since a version.
    pub(crate) async fn watched(&mut self, since: &str) -> Streaming {
        let asked = self.server.asked().await;
        let query = "&watch=true&allowWatchBookmarks=true&timeoutSeconds=60&resourceVersion=";
        assert_eq!(asked.uri.to_string(), format!("{SLICES}{query}{since}"));
        asked.stream("application/json")
    }
}

pub(crate) fn slice(name: &str, version: u32, engine: &Engine, ready: bool) -> Value {
    json!({
        "metadata": {"name": format!("engines-{name}"), "namespace": "prod", "resourceVersion": version.to_string()},
        "addressType": "IPv4",
        "endpoints": [{
            "addresses": [engine.addr.ip()],
            "conditions": {"ready": ready, "serving": true, "terminating": !ready},
            "targetRef": {"kind": "Pod", "namespace": "prod", "name": name},
        }],
        "ports": [{"name": "http", "protocol": "TCP", "port": engine.addr.port()}],
    })
}

pub(crate) fn list(version: u32, items: &[Value]) -> String {
    json!({"kind": "EndpointSliceList", "metadata": {"resourceVersion": version.to_string()}, "items": items})
        .to_string()
}

pub(crate) fn event(kind: &str, object: &Value) -> String {
    format!("{}\n", json!({"type": kind, "object": object}))
}

#[tokio::test]
async fn engines_come_and_go_with_their_pods_and_no_answer_breaks() {
    let mut api = Api::start().await;
    let mut old = Engine::start().await;
    let mut new = Engine::start().await;
    let cluster = api.cluster().await;
    api.listed().await.answer_json(&list(7, &[slice("old", 5, &old, true)]));
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let answering = cluster.posting(CHAT, &chat("hello", true));
    let stream = old.asked().await.stream("text/event-stream");
    stream.send("data: 1\n\n").await;
    let mut answer = answering.await.unwrap();
    assert_eq!((endpoint(&answer).as_str(), chunk(&mut answer).await.as_str()), ("old", "data: 1\n\n"));

    let watch = api.watched("7").await;
    let added = event("ADDED", &slice("new", 8, &new, true));
    watch.send(&added[..40]).await;
    watch.send(&added[40..]).await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
    watch.send(&event("MODIFIED", &slice("old", 9, &old, false))).await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    for _ in 0..3 {
        let answering = cluster.posting(CHAT, &chat("hello", false));
        new.asked().await.answer_json("{}");
        assert_eq!(endpoint(&answering.await.unwrap()), "new");
    }
    stream.send("data: [DONE]\n\n").await;
    drop(stream);
    assert_eq!(text(answer).await, "data: [DONE]\n\n");
}

#[tokio::test]
async fn a_router_has_started_when_it_has_received_a_list_even_an_empty_one() {
    let mut api = Api::start().await;
    let cluster = api.cluster().await;
    api.listed().await.answer(StatusCode::FORBIDDEN, "application/json", "{}");
    let again = api.listed().await;
    let started = cluster.admin("/started").await;
    assert!(started.starts_with("not ready: still waiting for the list of engines"), "{started}");
    again.answer_json(&list(7, &[]));
    until(async || cluster.admin("/started").await == "started\n").await;
}

/// This happens with the pods of a StatefulSet.
#[tokio::test]
async fn an_engine_that_takes_the_name_of_another_does_not_have_its_cache() {
    let mut api = Api::start().await;
    let mut old = Engine::start().await;
    let mut new = Engine::start().await;
    let cluster = api.cluster().await;
    api.listed().await.answer_json(&list(7, &[slice("pod-0", 5, &old, true)]));
    let watch = api.watched("7").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let (content, _) = prompt();
    for matched in [0, 512] {
        assert_eq!(asked(&cluster, &mut [&mut old], CHAT, &chat(&content, false)).await, is("pod-0", matched));
    }
    watch.send(&event("MODIFIED", &slice("pod-0", 8, &new, true))).await;
    until(async || cluster.admin("/state").await.contains(&new.url())).await;
    assert_eq!(asked(&cluster, &mut [&mut new], CHAT, &chat(&content, false)).await, is("pod-0", 0));
}

#[tokio::test]
async fn a_watch_continues_from_the_last_version_or_begins_with_a_new_list() {
    let mut api = Api::start().await;
    let one = Engine::start().await;
    let two = Engine::start().await;
    let cluster = api.cluster().await;
    api.listed().await.answer(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", "etcd is away");
    api.listed().await.answer_json(&list(7, &[slice("one", 5, &one, true)]));
    let watch = api.watched("7").await;
    watch.send(&event("BOOKMARK", &json!({"metadata": {"resourceVersion": "12"}}))).await;
    drop(watch);
    let watch = api.watched("12").await;
    watch.send(&event("ERROR", &json!({"kind": "Status", "code": 410, "reason": "Expired"}))).await;
    api.listed().await.answer_json(&list(20, &[slice("one", 5, &one, true), slice("two", 19, &two, true)]));
    let watch = api.watched("20").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
    watch.die().await;
    api.listed().await.answer(StatusCode::FORBIDDEN, "application/json", "{}");
    // A repeated request shows that the router has received the answer. Whatever happens to the API server, healthy
    // engines stay.
    let _asked = api.listed().await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
}

#[tokio::test]
async fn the_published_cache_of_a_pod_counts_while_the_pod_exists() {
    let mut api = Api::start().await;
    let mut e0 = Engine::start().await;
    let mut pod = Engine::start().await;
    let (mut publisher, address) = Publisher::bind().await;
    let port = address.rsplit(':').next().unwrap();
    let kubernetes = vec![api.config(&format!("models = ['sim-8b']\nkv_events = {{ port = {port} }}"))];
    let cluster = Cluster::of(&[&e0], |config| config.kubernetes = kubernetes).await;
    let (content, tokens) = prompt();
    api.listed().await.answer_json(&list(7, &[slice("pod", 5, &pod, true)]));
    let watch = api.watched("7").await;
    publisher.publish_to(&cluster, "pod", &tokens).await;
    let mut engines = [&mut e0, &mut pod];
    for _ in 0..4 {
        assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("pod", 512));
    }
    watch.send(&event("DELETED", &slice("pod", 8, engines[1], true))).await;
    until(async || !cluster.admin("/metrics").await.contains("endpoint=\"pod\"")).await;
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat("hello", false)).await.0, "e0");
    watch.send(&event("ADDED", &slice("heir", 9, engines[1], true))).await;
    publisher.publish_to(&cluster, "heir", &tokens).await;
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("heir", 512));
}
