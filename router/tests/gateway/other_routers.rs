//! Two routers in front of the same engines, connected over QUIC.

use std::any::Any;

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_metadata_client::MetadataClient;
use weft_service::certs::Ca;
use weft_types::{EndpointSpec, HolderGrant, Role};

use crate::cluster::{CHAT, COMPLETIONS, Cluster, chat, text};
use crate::engine::Engine;
use crate::metadata::{DEADLINE, free, identity, join, member, node, put, spec, store};

/// Two routers, and two engines of the same node.
struct Shared {
    routers: [Cluster; 2],
    engines: [Engine; 2],
    node: (MetadataClient, HolderGrant),
    _kept: (TempDir, Box<dyn Any>),
}

impl Shared {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ca = Ca::init(folder.path(), "test").unwrap();
        let (metadata, addr) = member(folder.path(), &ca).await;
        let fabrics = [free(), free()];
        let router = async |number: usize| {
            let name = format!("router-{number}");
            Cluster::of_metadata(|config| {
                config.name = name.parse().unwrap();
                config.metadata = vec![addr].into();
                config.fabric = fabrics[number];
                config.routers = fabrics.iter().map(ToString::to_string).collect();
                config.identity = Some(identity(folder.path(), &ca, Role::Router, &name));
            })
            .await
        };
        let routers = [router(0).await, router(1).await];
        let engines = [Engine::start().await, Engine::start().await];
        let n1 = node(folder.path(), &ca, "n1", addr);
        let holder = join(&n1, "n1").await;
        put(&n1, "e1", &engines[0], "n1").await;
        put(&n1, "e2", &engines[1], "n1").await;
        for router in &routers {
            router.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
            router.metric("weft_router_other_routers 1").await;
        }
        Self { routers, engines, node: (n1, holder), _kept: (folder, Box::new(metadata)) }
    }

    /// Sends a request to each router, the second one once it knows of the first. Returns whether both came to the same
    /// engine. `text`: the prompt of both.
    async fn gather(&mut self, text: &str) -> bool {
        let Self { routers, engines: [e1, e2], .. } = self;
        let first = routers[0].posting(CHAT, &chat(text, true));
        let (taken, same, other) = tokio::select! {
            asked = e1.asked() => (asked, e1, e2),
            asked = e2.asked() => (asked, e2, e1),
        };
        routers[1].metric("weft_router_others_in_flight_requests 1").await;
        let second = routers[1].posting(CHAT, &chat(text, true));
        let (asked, is_same) = tokio::select! {
            asked = other.asked() => (asked, false),
            asked = same.asked() => (asked, true),
        };
        asked.answer_json("{}");
        taken.answer_json("{}");
        for answering in [first, second] {
            crate::cluster::text(answering.await.unwrap()).await;
        }
        routers[1].metric("weft_router_others_in_flight_requests 0").await;
        routers[0].metric("weft_router_others_in_flight_requests 0").await;
        is_same
    }
}

/// Without the other router's report, the second router would pick either engine. A single wrong pick is allowed: reports
/// are forgotten after a second, for which this process may be suspended. Eleven correct picks are no coincidence.
const ROUNDS: u32 = 12;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_prefers_engines_where_the_other_has_nothing_in_flight() {
    let mut shared = Shared::start().await;
    let mut same = 0;
    for _ in 0..ROUNDS {
        same += u32::from(shared.gather("hello").await);
    }
    assert!(same <= 1, "{same} of {ROUNDS}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_document_that_the_other_router_has_sent_is_not_computed_by_a_second_engine() {
    let mut shared = Shared::start().await;
    let mut same = 0;
    for number in 0..ROUNDS {
        same += u32::from(shared.gather(&format!("{number} ").repeat(5000)).await);
    }
    assert!(same >= ROUNDS - 1, "{same} of {ROUNDS}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_router_reports_just_the_prompts_that_one_has_handed_over() {
    let Shared { routers, engines: [e1, e2], node: (node, holder), .. } = &mut Shared::start().await;
    let mut computes = Engine::start().await;
    let url = format!("{}#prefill", computes.url());
    node.put_endpoint(&EndpointSpec { url, ..spec("p", &computes, "n1") }, DEADLINE).await.unwrap();
    routers[0].metric("weft_router_endpoints{state=\"healthy\"} 3").await;
    // A prompt is only handed over by an engine that has other requests.
    let mut busy = Vec::new();
    let mut asked = async || {
        tokio::select! {
            asked = e1.asked() => asked,
            asked = e2.asked() => asked,
        }
    };
    for number in 0..4 {
        busy.push((routers[0].posting(CHAT, &chat(&number.to_string(), true)), asked().await));
    }
    let prompt: Vec<u32> = (300..3301).collect();
    let answering = routers[0].posting(COMPLETIONS, &json!({"model": "sim-8b", "prompt": prompt}).to_string());
    let _computing = computes.asked().await;
    store(node, holder, &prompt, 46).await;
    busy.push((answering, asked().await));
    let (answering, asked): (Vec<_>, Vec<_>) = busy.into_iter().unzip();
    for asked in asked {
        asked.answer_json("{}");
    }
    for answering in answering {
        text(answering.await.unwrap()).await;
    }
    routers[0].metric("weft_router_in_flight_requests 0").await;
    for router in routers.iter() {
        let findings: Value = serde_json::from_str(&router.admin("/report/findings").await).unwrap();
        let requests = |member: &str| -> u64 {
            let rows = findings[member].as_object().unwrap().values().flat_map(|it| it["rows"].as_array().unwrap());
            rows.map(|row| row[1]["requests"].as_u64().unwrap()).sum()
        };
        assert_eq!([requests("routers"), requests("handed_over")], [5, 1], "{findings}");
    }
}
