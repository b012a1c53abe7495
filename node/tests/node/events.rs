//! Engines that publish their KV-cache events: the blocks on their devices are listed, whether they attach or not.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use weft_node::{EngineConfig, Node, ServesConfig};
use weft_service::telemetry::Telemetry;
use weft_service::testing::own_ip;
use weft_types::{BlockHash, BlockHasher, BlockSize, Contract, ModelKey};
use zeromq::{PubSocket, RouterSocket, Socket, SocketRecv, SocketSend, ZmqMessage};

use crate::fleet::Fleet;
use crate::metadata::device;
use crate::world::{self, DEADLINE, contract, metric};

/// An engine that publishes and replays events like vLLM.
struct Engine {
    socket: PubSocket,
    address: String,
    replay: String,
    published: Arc<Mutex<Vec<Bytes>>>,
    replaying: JoinHandle<()>,
}

impl Drop for Engine {
    fn drop(&mut self) {
        self.replaying.abort();
    }
}

fn frames(first: &[Bytes], number: u64, payload: Bytes) -> ZmqMessage {
    let batch = [Bytes::from_static(b"kv@e0"), Bytes::copy_from_slice(&number.to_be_bytes()), payload];
    ZmqMessage::try_from(first.iter().cloned().chain(batch).collect::<Vec<_>>()).unwrap()
}

impl Engine {
    async fn start(address: &str) -> Self {
        let published = Arc::<Mutex<Vec<Bytes>>>::default();
        let mut socket = PubSocket::new();
        let mut router = RouterSocket::new();
        // After a restart, a process that another test is just starting may hold the port for a moment.
        let bound = world::eventually(async || socket.bind(address).await.ok()).await;
        let address = bound.to_string();
        let replay = router.bind("tcp://127.0.0.1:0").await.unwrap().to_string();
        let kept = Arc::clone(&published);
        let replaying = tokio::spawn(async move {
            while let Ok(request) = router.recv().await {
                let from = u64::from_be_bytes(request.get(2).unwrap().as_ref().try_into().unwrap());
                let batches = kept.lock().unwrap().clone();
                let to = [request.get(0).unwrap().clone(), Bytes::new()];
                for (number, payload) in (0..).zip(batches).filter(|(number, _)| *number >= from) {
                    router.send(frames(&to, number, payload)).await.unwrap();
                }
                router.send(frames(&to, u64::MAX, Bytes::new())).await.unwrap();
            }
        });
        Self { socket, address, replay, published, replaying }
    }

    async fn publish(&mut self, event: Value) {
        let payload = Bytes::from(rmp_serde::to_vec_named(&json!([0.5, [event], 0])).unwrap());
        let number = {
            let mut published = self.published.lock().unwrap();
            published.push(payload.clone());
            published.len() as u64 - 1
        };
        self.socket.send(frames(&[], number, payload)).await.unwrap();
    }

    fn config(&self, serves: Option<ServesConfig>) -> EngineConfig {
        EngineConfig {
            endpoint: "e0".parse().unwrap(),
            kv_events: self.address.clone(),
            replay: Some(self.replay.clone()),
            serves,
        }
    }
}

/// The first blocks of one prompt, of 32 tokens in the engine and 64 in weft.
fn stored(blocks: u32) -> Value {
    json!({
        "type": "BlockStored", "block_hashes": (0..2 * blocks).collect::<Vec<_>>(), "parent_block_hash": null,
        "token_ids": tokens(blocks), "block_size": 32, "medium": "GPU",
    })
}

fn tokens(blocks: u32) -> Vec<u32> {
    (0..64 * blocks).collect()
}

fn blocks_under(key: &ModelKey, count: u32) -> Vec<BlockHash> {
    BlockHasher::new(key).prefix(&tokens(count))
}

#[tokio::test]
async fn what_an_attached_engine_publishes_is_on_its_device() {
    let fleet = Fleet::new();
    let telemetry = Telemetry::for_tests();
    // No other test takes its port while it restarts.
    let mut publisher = Engine::start(&format!("tcp://{}:0", own_ip())).await;
    let mut config = fleet.config(0);
    config.engines = vec![publisher.config(None)];
    let node = Node::bind(config, &telemetry).await.unwrap();
    publisher.publish(stored(4)).await;
    let first = fleet.engine(0, "e0").await;
    // Reports of the engine itself are ignored, since its events already cover the device.
    let blocks = blocks_under(&contract("model").model_key, 4);
    first.device_changed(&world::prefix(0..1), &[]);
    fleet.believes(&device("e0"), &blocks, |_| true).await;
    fleet.believes(&device("e0"), &world::prefix(0..1), |_| false).await;
    assert_eq!(metric(&telemetry, "weft_node_kv_events_blocks", "e0"), 4.0);
    assert!(metric(&telemetry, "weft_node_kv_events_lag_seconds", "e0") > 0.0, "it was published in 1970");
    let batches = metric(&telemetry, "weft_node_kv_events_batches_total", "e0");
    assert_eq!(batches, 1.0, "a count is the same however often it is asked for");

    publisher.publish(json!({"type": "BlockRemoved", "block_hashes": [5], "medium": "GPU"})).await;
    fleet.believes(&device("e0"), &blocks, |block| block != 2).await;
    publisher.publish(json!({"type": "AllBlocksCleared"})).await;
    fleet.believes(&device("e0"), &blocks, |_| false).await;

    publisher.publish(stored(2)).await;
    fleet.believes(&device("e0"), &blocks[..2], |_| true).await;

    // Once the engine has detached, its blocks are no longer listed. When it attaches again, all blocks that it has
    // published and not removed are listed again.
    drop(first);
    world::eventually(async || fleet.group.roster().endpoints.is_empty().then_some(())).await;
    let _second = fleet.engine(0, "e0").await;
    fleet.believes(&device("e0"), &blocks[..2], |_| true).await;

    // The publisher restarts, as after a crash that the node did not notice.
    let address = publisher.address.clone();
    drop(publisher);
    fleet.believes(&device("e0"), &blocks[..2], |_| false).await;
    let mut publisher = Engine::start(&address).await;
    world::eventually(async || {
        publisher.publish(stored(1)).await;
        fleet.group.holds(&device("e0"), &blocks[..1])[0].then_some(())
    })
    .await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn an_engine_is_listed_with_the_revision_that_its_weights_have_now() {
    let fleet = Fleet::new();
    let mut publisher = Engine::start("tcp://127.0.0.1:0").await;
    let mut config = fleet.config(0);
    config.engines = vec![publisher.config(None)];
    let node = Node::bind(config, &Telemetry::for_tests()).await.unwrap();
    let engine = fleet.engine(0, "e0").await;
    publisher.publish(stored(2)).await;
    let first = contract("model").model_key;
    fleet.believes(&device("e0"), &blocks_under(&first, 2), |_| true).await;

    engine.revise("second");
    let second = ModelKey { revision: "second".to_owned(), ..first.clone() };
    let listed = || {
        let roster = fleet.group.roster();
        let attached = roster.endpoints.values().next()?.attached();
        attached.first().map(|(contract, now)| (contract.model_key.clone(), (*now).clone()))
    };
    world::eventually(async || (listed() == Some((first.clone(), second.clone()))).then_some(())).await;
    publisher.publish(json!({"type": "AllBlocksCleared"})).await;
    publisher.publish(stored(2)).await;
    fleet.believes(&device("e0"), &blocks_under(&second, 2), |_| true).await;
    fleet.believes(&device("e0"), &blocks_under(&first, 2), |_| false).await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_restarted_node_hashes_replayed_events_with_the_engines_identity() {
    let fleet = Fleet::new();
    let mut publisher = Engine::start("tcp://127.0.0.1:0").await;
    let node = fleet.node(0).await;
    let _engine = fleet.host(0).identified("e0", None, world::identity("a")).await;
    publisher.publish(stored(2)).await;
    node.drain(DEADLINE).await;
    let mut config = fleet.config(0);
    config.engines = vec![publisher.config(None)];
    let _node = Node::bind(config, &Telemetry::for_tests()).await.unwrap();
    let key = ModelKey { revision: "a".to_owned(), ..contract("model").model_key };
    fleet.believes(&device("e0"), &blocks_under(&key, 2), |_| true).await;
}

#[tokio::test]
async fn an_engine_without_a_connector_is_listed_while_it_publishes() {
    let fleet = Fleet::new();
    let mut publisher = Engine::start("tcp://127.0.0.1:0").await;
    let mut config = fleet.config(0);
    let serves = ServesConfig {
        url: "http://e0:8000".to_owned(),
        model: "plain".to_owned(),
        aliases: vec!["alias".to_owned()],
        block_tokens: BlockSize::DEFAULT,
    };
    config.engines = vec![publisher.config(Some(serves))];
    let node = Node::bind(config, &Telemetry::for_tests()).await.unwrap();
    publisher.publish(stored(4)).await;
    let endpoint = "e0".parse().unwrap();
    let listed = world::eventually(async || fleet.group.roster().endpoints.get(&endpoint).cloned()).await;
    let Contract { model_key, aliases, .. } = &listed.contracts[0];
    assert_eq!((listed.url.as_str(), model_key.model.as_str()), ("http://e0:8000", "plain"));
    assert_eq!(listed.node.as_ref(), Some(node.id()));
    assert_eq!(*aliases, ["plain", "alias"], "an alias is what requests may name");
    fleet.believes(&device("e0"), &blocks_under(model_key, 4), |_| true).await;

    drop(publisher);
    world::eventually(async || fleet.group.roster().endpoints.is_empty().then_some(())).await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn invalid_engine_settings_are_refused_at_start() {
    let host = world::Host::new();
    let engine = |kv_events: &str| EngineConfig {
        endpoint: "e0".parse().unwrap(),
        kv_events: kv_events.to_owned(),
        replay: None,
        serves: None,
    };
    for (engines, expected) in [
        (vec![engine("10.0.0.7:5557")], "expected tcp://HOST:PORT"),
        (vec![engine("tcp://10.0.0.7:5557"), engine("tcp://10.0.0.7:5558")], "endpoint e0 is listed twice"),
    ] {
        let config = host.config(|config| config.engines = engines);
        let error = Node::bind(config, &Telemetry::for_tests()).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
