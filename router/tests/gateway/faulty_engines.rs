//! A router whose node says that engines are at fault.

use std::time::Duration;

use tokio::sync::watch;
use weft_service::certs::Ca;
use weft_transport::Routes;
use weft_types::{AskFaultyEngines, FaultyEngines, Incarnation, Role, Tier};

use crate::cluster::{CHAT, chat};
use crate::engine::Engine;
use crate::metadata::{fabric, join_with, member, node, router, spec};
use crate::prefix::asked;

#[tokio::test]
async fn an_engine_at_fault_gets_requests_only_if_too_few_others_are_left() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (_metadata, addr) = member(folder.path(), &ca).await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let (verdicts, told) = watch::channel(FaultyEngines::default());
    let listening = fabric(folder.path(), &ca, Role::Node, "n1");
    let respond = move |_, ()| std::future::ready(Ok(told.borrow().clone()));
    listening.serve(Routes::new().rpc::<AskFaultyEngines, _, _>(&[Role::Router], respond));
    let n1 = node(folder.path(), &ca, "n1", addr);
    join_with(&n1, "n1", Tier::Host, listening.local_addr()).await;
    let mut engines = [Engine::start().await, Engine::start().await];
    let specs = [spec("e1", &engines[0], "n1"), spec("e2", &engines[1], "n1")];
    for spec in &specs {
        n1.put_endpoint(spec, Duration::from_secs(30)).await.unwrap();
    }
    let [first, second] = specs.map(|spec| (spec.id, spec.incarnation));
    let mut responder = async |number: u32| {
        let body = chat(&format!("question {number}"), false);
        asked(&cluster, &mut engines.each_mut(), CHAT, &body).await.0
    };

    let earlier_start = (second.0.clone(), Incarnation::new(0));
    verdicts.send_replace(FaultyEngines([first.clone(), earlier_start].into()));
    cluster.metric("weft_router_endpoints{state=\"faulty\"} 1").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    for number in 0..8 {
        assert_eq!(responder(number).await, "e2");
    }
    verdicts.send_replace(FaultyEngines([first, second].into()));
    cluster.metric("weft_router_endpoints{state=\"faulty\"} 2").await;
    responder(8).await;
    verdicts.send_replace(FaultyEngines::default());
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;
}
