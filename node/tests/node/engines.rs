//! Engines on one node: what one stores, the other loads; and what happens when processes end.

use std::time::Duration;

use crate::world::{self, DEADLINE, Host, attach_config, bytes_of, contract, hash, metric, prefix, store};
use tokio::net::UnixStream;
use tokio::time::Instant;
use weft_attach::{FrameError, Hello, ToNode, VERSION, recv_with_descriptors, send_with_descriptors};
use weft_node::Node;
use weft_node_client::{AttachConfig, AttachError, LoadSource, NodeClient, report_off};
use weft_service::telemetry::Telemetry;
use weft_types::{ByteSize, Incarnation};

#[tokio::test]
async fn what_one_engine_stores_another_loads() {
    let host = Host::new();
    let node = host.node().await;
    let writer = host.engine("writer").await;
    let reader = host.engine("reader").await;
    let blocks = prefix(0..40);
    assert!(reader.load(&blocks, DEADLINE).await.is_empty(), "nothing is here yet");

    let stored = store(&writer, &blocks).await;
    assert_eq!((stored.stored, stored.present, stored.refused), (40, 0, 0));
    let loaded = reader.load(&prefix(0..50), DEADLINE).await;
    assert_eq!(loaded.len(), 40, "the leading run, and no more");
    for (block, expected) in loaded.iter().zip(&blocks) {
        assert_eq!((block.source(), block.bytes()), (LoadSource::Host, &bytes_of(expected)[..]));
    }
    assert!(reader.load(&prefix(1..50), DEADLINE).await.len() == 39, "a run may begin anywhere");
    assert!(reader.load(&[hash(999), blocks[0]], DEADLINE).await.is_empty(), "a hole at the front is a miss");

    let again = store(&writer, &prefix(0..41)).await;
    assert_eq!((again.stored, again.present), (1, 40));
    drop(loaded);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn what_two_processes_store_and_evict_at_once_is_read_as_it_was_written() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let config = host.config(|config| config.host_memory = ByteSize::from_mib(2));
    let node = Node::bind(config, &telemetry).await.unwrap();
    let mut engines = [(); 2].map(|()| host.process("engines::store_and_compare"));
    world::eventually(async || (metric(&telemetry, "weft_node_attached_engines", "") == 2.0).then_some(())).await;
    // This block starts both processes, now that both are attached.
    store(&host.engine("starter").await, &[hash(START)]).await;
    for engine in &mut engines {
        engine.succeeds().await;
    }
    assert!(metric(&telemetry, "weft_node_evicted_blocks_total", "") > 0.0);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn an_engine_without_weft_is_shown_as_long_as_it_lives() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = Node::bind(host.config(|_| {}), &telemetry).await.unwrap();
    let off = async |count: f64| {
        let shown = async || (metric(&telemetry, "weft_node_off_engines", "") == count).then_some(());
        world::eventually(shown).await;
    };
    let report = tokio::spawn(report_off(host.socket(), "e1".parse().unwrap(), "unknown version".to_owned(), None));
    off(1.0).await;
    report.abort();
    off(0.0).await;
    node.drain(DEADLINE).await;
}

/// Block that starts [`store_and_compare`].
const START: u32 = 9999;

/// Not a test, but each of the engine processes of the test above.
#[tokio::test]
#[ignore = "run as a process of its own by what_two_processes_store_and_evict_at_once_is_read_as_it_was_written"]
async fn store_and_compare() {
    let Some(socket) = std::env::var_os("WEFT_TEST_SOCKET") else { return };
    let name = format!("engine-{}", std::process::id());
    let engine = NodeClient::attach(attach_config(socket.as_ref(), &name)).await.unwrap();
    // Pinned, so that the other process finds it, too.
    let _start = world::eventually(async || engine.load(&[hash(START)], DEADLINE).await.pop()).await;
    // 16 chains of 64 blocks in turn: twice as many as there are slots.
    let chain = |round: u32| prefix(round % 16 * 64..(round % 16 + 1) * 64);
    let mut compared = 0;
    for round in 0..100 {
        store(&engine, &chain(round)).await;
        // Also loads a chain that is about to be evicted.
        for chain in [chain(round), chain(round + 9)] {
            for (block, expected) in engine.load(&chain, DEADLINE).await.iter().zip(&chain) {
                assert!(block.bytes() == bytes_of(expected), "round {round}: {expected} has other bytes");
                compared += 1;
            }
        }
    }
    assert!(compared > 0);
}

#[tokio::test]
async fn a_pinned_block_survives_pressure_and_the_front_of_a_chain_stays_longest() {
    let host = Host::new();
    let node = host.node_with(|config| config.host_memory = ByteSize::from_mib(2)).await;
    let engine = host.engine("engine").await;
    // 2 MiB of 4 KiB slots.
    const SLOTS: u32 = 512;
    store(&engine, &prefix(0..10)).await;
    let pinned = engine.load(&prefix(0..10), DEADLINE).await;
    assert_eq!(pinned.len(), 10);
    let others = prefix(1000..1000 + SLOTS);
    let stored = store(&engine, &others).await;
    assert_eq!(stored.stored, SLOTS as usize, "the chain evicts what is cold, at last its own front");
    for (block, expected) in pinned.iter().zip(prefix(0..10)) {
        assert_eq!(block.bytes(), bytes_of(&expected), "what is pinned is not evicted");
    }
    drop(pinned);

    let chain = prefix(0..10);
    while engine.load(&chain, DEADLINE).await.len() < chain.len() {
        store(&engine, &chain).await;
    }
    // Everything but the chain is colder: the next SLOTS - 5 blocks take five of its ten.
    let stored = store(&engine, &prefix(5000..5000 + SLOTS - 5)).await;
    assert_eq!(stored.stored, SLOTS as usize - 5);
    assert_eq!(engine.load(&chain, DEADLINE).await.len(), 5, "the chain lost its end, not its front");
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_store_that_finds_no_slot_is_refused_and_the_rest_of_the_chain_with_it() {
    let host = Host::new();
    let node = host.node_with(|config| config.host_memory = ByteSize::from_mib(2)).await;
    let engine = host.engine("engine").await;
    store(&engine, &prefix(0..512)).await;
    let pinned = engine.load(&prefix(0..512), DEADLINE).await;
    assert_eq!(pinned.len(), 512);
    let stored = store(&engine, &prefix(1000..1003)).await;
    assert_eq!((stored.stored, stored.refused), (0, 3));
    drop(pinned);
    let stored = world::eventually(async || {
        let stored = store(&engine, &prefix(1000..1003)).await;
        (stored.refused == 0).then_some(stored)
    })
    .await;
    assert_eq!(stored.stored + stored.present, 3, "released pins make room");
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_contract_that_disagrees_is_refused_with_both_sides() {
    let host = Host::new();
    let node = host.node().await;
    let first = host.engine("first").await;
    let mut config = attach_config(&host.socket(), "second");
    config.contract.parts[0].bytes = 77;
    let error = NodeClient::attach(config.clone()).await.unwrap_err();
    let AttachError::Refused { reason, .. } = error else { panic!("{error}") };
    assert!(reason.contains("bytes: 77") && reason.contains(&format!("bytes: {}", world::BLOCK_BYTES)), "{reason}");
    first.detach().await;
    // No engine with another contract is left.
    let _second = world::eventually(async || NodeClient::attach(config.clone()).await.ok()).await;
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn after_a_restart_an_engine_that_kept_memory_comes_before_a_new_one_with_another_contract() {
    let host = Host::new();
    let first = host.node().await;
    let engine = host.engine("engine").await;
    store(&engine, &prefix(0..4)).await;
    first.drain(DEADLINE).await;
    world::eventually(async || (!engine.is_attached()).then_some(())).await;
    let second = host.node().await;
    let mut config = attach_config(&host.socket(), "newcomer");
    config.contract.parts[0].bytes = 77;
    let error = NodeClient::attach(config).await.unwrap_err();
    assert!(matches!(error, AttachError::Refused { .. }), "{error}");
    world::eventually(async || engine.is_attached().then_some(())).await;
    assert_eq!(engine.load(&prefix(0..4), DEADLINE).await.len(), 4);
    second.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_second_contract_gets_half_of_the_memory_of_the_first_which_keeps_its_blocks() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = Node::bind(host.config(|_| {}), &telemetry).await.unwrap();
    let first = host.engine("first").await;
    let blocks = prefix(0..4);
    store(&first, &blocks).await;
    let held = first.load(&blocks, DEADLINE).await;
    let mut config = attach_config(&host.socket(), "second");
    config.contract = contract("another-model");
    let error = NodeClient::attach(config.clone()).await.unwrap_err().to_string();
    assert!(error.contains("memory is not free yet"), "{error}");
    assert_eq!(held.len(), 4);
    for (block, expected) in held.iter().zip(&blocks) {
        assert_eq!(block.bytes(), bytes_of(expected), "the memory is not used again while it is read");
    }
    drop(held);
    let second = world::eventually(async || NodeClient::attach(config.clone()).await.ok()).await;
    let engines = [first, second];
    have_half_each(&engines).await;
    assert_eq!(metric(&telemetry, "weft_node_divided_arenas_total", ""), 1.0);
    world::eventually(async || (engines[0].load(&blocks, DEADLINE).await.len() == 4).then_some(())).await;
    assert_eq!(store(&engines[1], &blocks).await.stored, 4);

    node.drain(DEADLINE).await;
    // Its metrics have the arenas, and the next daemon only takes over memory that no other has.
    drop(telemetry);
    world::eventually(async || engines.iter().all(|engine| !engine.is_attached()).then_some(())).await;
    let node = host.node().await;
    have_half_each(&engines).await;
    for engine in &engines {
        assert_eq!(engine.load(&blocks, DEADLINE).await.len(), 4, "the next daemon takes over both halves");
    }
    node.drain(DEADLINE).await;
}

/// Waits until each engine has half of 8 MiB, in slots of 4 KiB.
async fn have_half_each(engines: &[NodeClient]) {
    let has_half = |engine: &NodeClient| engine.region().is_some_and(|region| region.geometry().slots == 1024);
    world::eventually(async || engines.iter().all(has_half).then_some(())).await;
}

#[tokio::test]
async fn a_second_contract_waits_for_memory_that_is_too_little_to_be_divided() {
    let host = Host::new();
    let node = host.node_with(|config| config.host_memory = ByteSize::from_mib(2)).await;
    let first = host.engine("first").await;
    let mut config = attach_config(&host.socket(), "second");
    config.contract = contract("another-model");
    let error = NodeClient::attach(config.clone()).await.unwrap_err().to_string();
    assert!(error.contains("host memory required"), "{error}");
    first.detach().await;
    let second = world::eventually(async || NodeClient::attach(config.clone()).await.ok()).await;
    assert_eq!(store(&second, &prefix(0..3)).await.stored, 3);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_daemon_that_restarts_goes_on_with_the_memory_that_its_engine_kept() {
    let host = Host::new();
    let first = host.node().await;
    let engine = host.engine("engine").await;
    let blocks = prefix(0..4);
    store(&engine, &blocks).await;
    let held = engine.load(&blocks, DEADLINE).await;
    assert_eq!(first.incarnation(), Incarnation::new(1));
    first.drain(DEADLINE).await;
    world::eventually(async || (!engine.is_attached()).then_some(())).await;
    assert!(engine.load(&blocks, DEADLINE).await.is_empty());
    assert_eq!(store(&engine, &blocks).await.refused, 4);

    let second = host.node().await;
    assert_eq!(second.incarnation(), Incarnation::new(2));
    world::eventually(async || engine.is_attached().then_some(())).await;
    let again = engine.load(&blocks, DEADLINE).await;
    assert_eq!(again.len(), 4);
    let others = prefix(100..104);
    assert_eq!(store(&engine, &others).await.refused, 4, "blocks of the time before are still being read");
    for (block, expected) in held.iter().chain(&again).zip(blocks.iter().chain(&blocks)) {
        assert_eq!((block.source(), block.bytes()), (LoadSource::Host, &bytes_of(expected)[..]));
    }
    drop((held, again));
    world::eventually(async || (store(&engine, &others).await.refused == 0).then_some(())).await;
    assert_eq!(engine.load(&others, DEADLINE).await.len(), 4);
    second.drain(DEADLINE).await;
}

#[tokio::test]
async fn an_engine_that_says_hello_during_a_drain_is_disconnected_and_not_refused() {
    let host = Host::new();
    let node = host.node().await;
    let mut late = UnixStream::connect(host.socket()).await.unwrap();
    // Connections are accepted in order, so the node has accepted `late` once this engine is attached.
    let _engine = host.engine("engine").await;
    let going = tokio::spawn(node.drain(DEADLINE));
    world::eventually(async || UnixStream::connect(host.socket()).await.err()).await;
    let AttachConfig { endpoint, url, incarnation, contract, .. } = attach_config(&host.socket(), "late");
    let hello = Hello { version: VERSION, endpoint, incarnation, url, contract };
    send_with_descriptors(&mut late, &ToNode::Hello(Box::new(hello)).frame(1), &[]).await.unwrap();
    assert!(matches!(recv_with_descriptors(&mut late).await, Err(FrameError::Closed)));
    going.await.unwrap();
}

#[tokio::test]
async fn memory_of_another_size_is_given_back_and_not_taken_over() {
    let host = Host::new();
    let first = host.node().await;
    let engine = host.engine("engine").await;
    store(&engine, &prefix(0..4)).await;
    first.drain(DEADLINE).await;
    world::eventually(async || (!engine.is_attached()).then_some(())).await;
    let second = host.node_with(|config| config.host_memory = ByteSize::from_mib(4)).await;
    world::eventually(async || engine.is_attached().then_some(())).await;
    assert!(engine.load(&prefix(0..4), DEADLINE).await.is_empty());
    assert_eq!(store(&engine, &prefix(0..4)).await.stored, 4, "at once");
    second.drain(DEADLINE).await;
}

#[tokio::test]
async fn a_hung_daemon_costs_one_deadline_and_then_nothing() {
    let host = Host::new();
    // A daemon that completes the handshake, and then never answers.
    let node = host.node().await;
    let engine = NodeClient::attach({
        let mut config = attach_config(&host.proxy_that_hangs(), "engine");
        config.deadline = Duration::from_millis(50);
        config
    })
    .await
    .unwrap();
    assert!(engine.load(&prefix(0..4), Duration::from_millis(50)).await.is_empty());
    assert!(!engine.is_attached(), "the breaker is open");
    assert_eq!(store(&engine, &prefix(0..4)).await.refused, 4);
    node.drain(DEADLINE).await;
}

#[tokio::test]
async fn slots_that_a_killed_engine_had_reserved_come_back() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let config = host.config(|config| config.host_memory = ByteSize::from_mib(2));
    let node = Node::bind(config, &telemetry).await.unwrap();
    let engine = host.process("engines::reserve_and_hang");
    world::eventually(async || (metric(&telemetry, "weft_node_host_slots", "reserved") == 256.0).then_some(())).await;
    drop(engine);
    world::eventually(async || (metric(&telemetry, "weft_node_host_slots", "reserved") == 0.0).then_some(())).await;
    let other = host.engine("other").await;
    assert_eq!(store(&other, &prefix(0..512)).await.stored, 512, "every slot can be used again");
    node.drain(DEADLINE).await;
}

/// Not a test, but the engine process of the test above.
#[tokio::test]
#[ignore = "run as a process of its own by slots_that_a_killed_engine_had_reserved_come_back"]
async fn reserve_and_hang() {
    let Some(socket) = std::env::var_os("WEFT_TEST_SOCKET") else { return };
    let engine = NodeClient::attach(attach_config(socket.as_ref(), "victim")).await.unwrap();
    engine
        .store(&prefix(0..256), |_, _| {
            loop {
                std::thread::park();
            }
        })
        .await;
}

#[tokio::test]
async fn an_engine_without_a_connection_keeps_its_pins_for_as_long_as_it_lives() {
    let host = Host::new();
    let telemetry = Telemetry::for_tests();
    let node = Node::bind(host.config(|_| {}), &telemetry).await.unwrap();
    let engine = host.process("engines::read_without_a_connection");
    let pinned = || metric(&telemetry, "weft_node_host_slots", "pinned");
    world::eventually(async || (pinned() == 3.0).then_some(())).await;
    world::eventually(async || (metric(&telemetry, "weft_node_attached_engines", "") == 0.0).then_some(())).await;

    // From here on, the clock only advances while all tasks are idle.
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(pinned(), 3.0, "it could still be reading");
    let killed = Instant::now();
    drop(engine);
    world::eventually(async || (pinned() == 0.0).then_some(())).await;
    assert!(killed.elapsed() < Duration::from_secs(1), "the end of the process is noticed at once");
    tokio::time::resume();
    node.drain(DEADLINE).await;
}

/// Not a test, but the engine process of the test above.
#[tokio::test]
#[ignore = "run as a process of its own by an_engine_without_a_connection_keeps_its_pins_for_as_long_as_it_lives"]
async fn read_without_a_connection() {
    let Some(socket) = std::env::var_os("WEFT_TEST_SOCKET") else { return };
    let engine = NodeClient::attach(attach_config(socket.as_ref(), "reader")).await.unwrap();
    store(&engine, &prefix(0..3)).await;
    let _held = engine.load(&prefix(0..3), DEADLINE).await;
    drop(engine);
    std::future::pending::<()>().await;
}
