//! Registered engines beside Kubernetes Services.

use http::StatusCode;
use serde_json::{Value, json};

use crate::cluster::{CHAT, Cluster, chat, until};
use crate::engine::Engine;
use crate::kubernetes::{Api, event, list, slice};
use crate::prefix::{asked, prompt};

async fn is_served(cluster: &Cluster) -> bool {
    let state: Value = serde_json::from_str(&cluster.admin("/state").await).unwrap();
    state["models"] != json!([])
}

#[tokio::test]
async fn an_engine_outside_the_service_of_its_model_gets_no_requests_even_if_that_has_no_pod() {
    let mut api = Api::start().await;
    let mut trial = Engine::start().await;
    let mut production = Engine::start().await;
    let cluster = Cluster::of_roster(&[&trial, &production], |config| config.kubernetes = vec![api.config("")]).await;
    cluster.directory.store("e0:0/device", &prompt().1, 8);
    let request = chat(&prompt().0, false);
    api.listed().await.answer_json(&list(7, &[slice("production", 5, &production, true)]));
    let watch = api.watched("7").await;
    until(async || asked(&cluster, &mut [&mut trial, &mut production], CHAT, &request).await.0 == "e1").await;

    watch.send(&event("DELETED", &slice("production", 8, &production, true))).await;
    until(async || !is_served(&cluster).await).await;
    assert_eq!(cluster.post(CHAT, &request).await.status(), StatusCode::SERVICE_UNAVAILABLE);

    watch.send(&event("ADDED", &slice("trial", 9, &trial, true))).await;
    until(async || is_served(&cluster).await).await;
    assert_eq!(asked(&cluster, &mut [&mut trial, &mut production], CHAT, &request).await.0, "e0");
}

#[tokio::test]
async fn the_service_of_another_model_leaves_registered_engines_their_requests() {
    let mut api = Api::start().await;
    let mut registered = Engine::start().await;
    let other = Engine::start().await;
    let cluster =
        Cluster::of_roster(&[&registered], |config| config.kubernetes = vec![api.config("models = ['other']")]).await;
    api.listed().await.answer_json(&list(7, &[slice("other", 5, &other, true)]));
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
    assert_eq!(asked(&cluster, &mut [&mut registered], CHAT, &chat(&prompt().0, false)).await.0, "e0");
}

#[tokio::test]
async fn pods_with_weft_count_as_unattached_unless_they_may_be_ranks_of_an_attached_engine() {
    let mut api = Api::start().await;
    let leader = Engine::start().await;
    let cluster = Cluster::of_roster(&[&leader], |config| config.kubernetes = vec![api.config("")]).await;
    let with_weft = |name: &str, version, ip: &str| {
        let mut pod = slice(name, version, &leader, true);
        pod["endpoints"][0]["addresses"] = json!([ip]);
        pod["ports"] = Value::Null;
        pod
    };
    api.listed().await.answer_json(&list(7, &[with_weft("worker", 5, "127.0.0.2")]));
    let watch = api.watched("7").await;
    cluster.metric("weft_router_unattached_pods 1").await;
    watch.send(&event("ADDED", &with_weft("leader", 8, "127.0.0.1"))).await;
    cluster.metric("weft_router_unattached_pods 0").await;

    let mut serving = with_weft("worker", 9, "127.0.0.2");
    serving["metadata"]["name"] = "of-another-service".into();
    serving["ports"] = json!([{"name": "http", "port": leader.addr.port()}]);
    watch.send(&event("ADDED", &serving)).await;
    cluster.metric("weft_router_unattached_pods 1").await;
}
