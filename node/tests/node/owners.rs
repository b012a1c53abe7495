//! Nodes of two clusters on one host: each keeps its own places, and neither takes the other's.

use std::path::PathBuf;

use weft_node::{BindError, Config, DiskConfig, Node};
use weft_node_client::{LoadSource, NodeClient};
use weft_service::exit::{self, Fault};
use weft_service::telemetry::Telemetry;
use weft_service::testing::in_time;
use weft_types::ByteSize;

use crate::fleet::Fleet;
use crate::world::{DEADLINE, attach_config, prefix, store};

/// The configuration of the fleet's first node, with a disk tier.
fn config(fleet: &Fleet) -> Config {
    let mut config = fleet.config(0);
    let path = fleet.path(0).join("disk");
    let size = ByteSize::from_mib(16);
    config.disk = Some(DiskConfig::new(path, size));
    config
}

async fn start(config: Config) -> Result<Node, BindError> {
    Node::bind(config, &Telemetry::for_tests()).await
}

/// Takes a place from one configuration into another.
type Take = fn(from: &Config, into: &mut Config);

const PLACES: [(&str, Take); 3] = [
    ("state_dir", |from, into| into.state_dir.clone_from(&from.state_dir)),
    ("socket", |from, into| into.socket.clone_from(&from.socket)),
    ("disk.path", |from, into| into.disk.clone_from(&from.disk)),
];

/// Starts a node of the second cluster, with each place of the first in turn.
async fn is_refused(first: &Fleet, second: &Fleet) {
    for (setting, take) in PLACES {
        let mut asked = config(second);
        take(&config(first), &mut asked);
        // A daemon that waits for the other to end does so for 90 s.
        let error = in_time("it to be refused", start(asked)).await.unwrap_err();
        assert_eq!(error.exit_code(), exit::CONFIG, "{error}");
        let error = error.to_string();
        let named = [first, second].map(|fleet| format!("cluster 'test' with metadata at {}", fleet.group.addr));
        assert!(named.iter().all(|cluster| error.contains(cluster)), "{error}");
        assert!(error.contains(&format!("another {setting}")), "{error}");
    }
}

#[tokio::test]
async fn a_node_does_not_take_the_places_of_another_cluster() {
    let first = Fleet::new();
    let second = Fleet::new();
    let node = start(config(&first)).await.unwrap();
    is_refused(&first, &second).await;
    node.drain(DEADLINE).await;
    // While the first restarts.
    is_refused(&first, &second).await;
    start(config(&first)).await.unwrap().drain(DEADLINE).await;
}

#[tokio::test]
async fn two_clusters_share_a_host() {
    let fleets = [Fleet::new(), Fleet::new()];
    let mut configs = fleets.each_ref().map(config);
    // The sockets may be in the same folder.
    configs[1].socket = configs[0].socket.with_file_name("second.sock");
    let sockets: [PathBuf; 2] = configs.each_ref().map(|config| config.socket.clone());
    let [first, second] = configs.clone().map(start);
    let nodes = [first.await.unwrap(), second.await.unwrap()];
    let attach = async |socket| NodeClient::attach(attach_config(socket, "engine")).await.unwrap();
    let engines = [attach(&sockets[0]).await, attach(&sockets[1]).await];
    assert_eq!(store(&engines[0], &prefix(0..50)).await.stored, 50);
    assert_eq!(engines[1].load(&prefix(0..50), DEADLINE).await.len(), 0, "they share no blocks");
    let [one, two] = nodes;
    one.drain(DEADLINE).await;
    let again = start(configs[0].clone()).await.unwrap();
    let loaded = in_time("the engine to return", async {
        loop {
            let loaded = engines[0].load(&prefix(0..50), DEADLINE).await;
            if loaded.len() == 50 {
                break loaded;
            }
            drop(loaded);
            tokio::task::yield_now().await;
        }
    });
    assert!(loaded.await.iter().all(|block| block.source() == LoadSource::Host), "its memory went to its own node");
    again.drain(DEADLINE).await;
    two.drain(DEADLINE).await;
}

#[tokio::test]
async fn places_without_an_owner_belong_to_the_first_node_that_uses_them() {
    let first = Fleet::new();
    let second = Fleet::new();
    start(config(&first)).await.unwrap().drain(DEADLINE).await;
    let old = config(&first);
    let mut adopting = config(&second);
    // As the release before left them.
    let disk = old.disk.clone().unwrap().path;
    for file in [old.state_dir.join("cluster"), disk[0].join("cluster"), old.socket.with_extension("sock.cluster")] {
        std::fs::remove_file(file).unwrap();
    }
    for (_, take) in &PLACES {
        take(&old, &mut adopting);
    }
    start(adopting).await.unwrap().drain(DEADLINE).await;
    let error = start(old).await.unwrap_err().to_string();
    assert!(error.contains(&format!("metadata at {}, and this node", second.group.addr)), "{error}");
}
