//! The cluster keeps one copy of what has moved, in memory and on drives.

use std::time::Duration;

use weft_node::Node;
use weft_node_client::LoadSource;
use weft_service::telemetry::Telemetry;
use weft_types::ByteSize;

use crate::disk::{load, settle, with_disk};
use crate::fleet::Fleet;
use crate::metadata::{disk, host};
use crate::world::{eventually, metric, prefix, store};

#[tokio::test]
async fn a_chat_that_has_moved_on_makes_room_at_each_earlier_host() {
    let fleet = Fleet::new();
    let chat = prefix(0..200);
    let mut hosts = Vec::new();
    for number in 0..3 {
        let telemetry = Telemetry::for_tests();
        let mut config = fleet.config(number);
        config.host_memory = ByteSize::from_mib(2);
        let node = Node::bind(config, &telemetry).await.unwrap();
        hosts.push((fleet.engine(number, &format!("e{number}")).await, telemetry, node));
        store(&hosts[number].0, &prefix(1000..1312)).await;
    }
    store(&hosts[0].0, &chat).await;
    fleet.believes(&host("n0"), &chat, |_| true).await;
    load(&hosts[1].0, &chat, LoadSource::Peer).await;
    fleet.believes(&host("n1"), &chat, |_| true).await;
    // Both use it now, and only one of them will send it.
    load(&hosts[0].0, &chat, LoadSource::Host).await;
    load(&hosts[2].0, &chat, LoadSource::Peer).await;

    for (engine, telemetry, _) in &hosts[..2] {
        // Until a host has heard of the fetch, its older blocks make room.
        for block in prefix(2000..2300) {
            store(engine, &[block]).await;
            if metric(telemetry, "weft_node_dropped_copies_total", "") == 0.0 {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        assert_eq!(metric(telemetry, "weft_node_dropped_copies_total", ""), 200.0);
    }
    store(&hosts[2].0, &prefix(2000..2300)).await;
    load(&hosts[2].0, &chat, LoadSource::Host).await;
}

#[tokio::test]
async fn a_drive_does_not_write_what_that_of_a_peer_has() {
    let fleet = Fleet::new();
    let telemetry = [Telemetry::for_tests(), Telemetry::for_tests()];
    let mut nodes = Vec::new();
    for (number, telemetry) in telemetry.iter().enumerate() {
        let mut config = fleet.config(number);
        with_disk(fleet.path(number).join("disk"))(&mut config);
        nodes.push(Node::bind(config, telemetry).await.unwrap());
        eventually(async || (metric(telemetry, "weft_node_disk_phase", "open") == 1.0).then_some(())).await;
    }
    let engines = [fleet.engine(0, "e0").await, fleet.engine(1, "e1").await];
    let blocks = prefix(0..100);
    settle(&engines[0], &telemetry[0], &blocks[..60]).await;
    store(&engines[0], &blocks[60..]).await;
    fleet.believes(&host("n0"), &blocks, |_| true).await;
    fleet.believes(&disk("n0"), &blocks, |at| at < 60).await;

    load(&engines[1], &blocks, LoadSource::Peer).await;
    fleet.believes(&disk("n1"), &blocks, |at| at >= 60).await;
    eventually(async || (metric(&telemetry[1], "weft_node_demotions_total", "at_peer") == 60.0).then_some(())).await;
}
