//! An engine that is served without a socket: its requests are encoded in advance.

use std::future::ready;
use std::sync::OnceLock;

use prometheus::Registry;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use weft_attach::{CommitSlot, Release, SlotRef, SocketPolicy};
use weft_types::{BlockHash, ByteSize, Checksum, Incarnation, Owner};

use super::*;
use crate::accounting::Accounting;
use crate::descriptions::Descriptions;
use crate::events::Events;
use crate::fixtures::{arenas, contract};
use crate::healing::Healing;
use crate::heirs::Heirs;
use crate::known_contracts::KnownContracts;
use crate::metrics::{Metrics, Operations};
use crate::notices::Notices;
use crate::quarantine::Quarantine;
use crate::session::Refusals;
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// A node without metadata.
fn node() -> Arc<Shared> {
    let tasks = Tasks::default();
    let metrics = Metrics::register(&Registry::new());
    let tiers = Tiers { arenas: arenas(2), disk: None, objects: None };
    let state_dir = std::path::Path::new("/nowhere");
    let contracts = KnownContracts::open(state_dir);
    Arc::new(Shared {
        descriptions: Arc::new(Descriptions::within(0)),
        heirs: Heirs::open(state_dir, Arc::clone(&contracts), tiers.clone(), None),
        healing: Healing::start(state_dir, Notices::open(state_dir), tiers.clone(), None, &tasks),
        conversations: Arc::default(),
        accounting: Accounting::new(
            "node".parse().unwrap(),
            tiers.clone(),
            Arc::default(),
            ByteSize::default(),
            &Registry::new(),
        ),
        node: "node".parse().unwrap(),
        incarnation: Incarnation::new(1),
        returned_by: OnceLock::new(),
        policy: SocketPolicy::default(),
        tiers,
        quarantine: Quarantine::new(metrics.quarantined_slots.clone(), tasks.clone()),
        fetcher: crate::fixtures::fetcher(),
        reporter: None,
        engines: Arc::default(),
        contracts,
        refusals: Refusals::default(),
        events: Events::new(&[]).unwrap(),
        metrics,
        draining: CancellationToken::new(),
        stop: tasks.stop,
    })
}

fn engine(shared: &Shared) -> Engine {
    let arena = shared.tiers.arenas.attach(&contract(4096), &[]).unwrap();
    let identity = SessionIdentity::new(1, "e".parse().unwrap(), arena.contract(), false);
    Engine::new(arena, PartId(0), Arc::default(), identity, 0)
}

fn encode(requests: impl IntoIterator<Item = ToNode>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (request, call) in requests.into_iter().zip(1..) {
        request.frame(call).write(&mut bytes);
    }
    bytes
}

/// Serves a request. Returns the answer, if there is one.
async fn ask(shared: &Arc<Shared>, engine: &Engine, request: ToNode) -> Option<ToEngine> {
    let request = encode([request]);
    let (answers, mut outgoing) = mpsc::channel(1);
    engine.serve(shared, &mut FrameReader::new(&request[..]), &answers).await.unwrap_err();
    drop(answers);
    let answer = outgoing.recv().await?;
    ToEngine::decode(answer.kind, &answer.message).unwrap()
}

/// Reserves a slot for each block.
async fn reserve(shared: &Arc<Shared>, engine: &Engine, blocks: &[BlockHash]) -> Vec<SlotRef> {
    let request = ToNode::Reserve(Reserve { blocks: blocks.to_vec(), owner: Owner::NOBODY });
    let answer = ask(shared, engine, request).await;
    let Some(ToEngine::Reserved(Reserved { blocks })) = answer else { panic!("{answer:?}") };
    let slot = |block: &ReservedBlock| match block {
        ReservedBlock::Slot(slot) => *slot,
        other => panic!("{other:?}"),
    };
    blocks.iter().map(slot).collect()
}

#[tokio::test]
async fn an_engine_that_reads_no_answers_has_a_bounded_number_pending() {
    const ANSWERS: usize = 10 * LATE_ANSWERS_MAX;
    let shared = node();
    let engine = engine(&shared);
    let tasks_of_node = Handle::current().metrics().num_alive_tasks();
    let (answers, mut outgoing) = mpsc::channel(1);
    let asking = async {
        for _ in 0..ANSWERS {
            engine.answer_later(ready(ToEngine::Committed(Committed { blocks: 1 })), 1, &answers).await;
        }
    };
    let reading = async {
        for _ in 0..ANSWERS {
            outgoing.recv().await.unwrap();
            assert!(Handle::current().metrics().num_alive_tasks() <= tasks_of_node + LATE_ANSWERS_MAX);
        }
    };
    tokio::join!(asking, reading);
}

#[tokio::test]
async fn slots_held_by_an_engine_are_recorded_in_the_region() {
    let shared = node();
    let engine = engine(&shared);
    shared.tiers.arenas.ready(engine.arena()).await;
    let given_out = || engine.arena().region().given_out().map(|(_, times)| times).collect::<Vec<_>>();
    let ask = async |request: ToNode| ask(&shared, &engine, request).await;
    let owner = Owner::NOBODY;
    let blocks = [1, 2].map(|byte| BlockHash::from_bytes([byte; 32]));

    let reserved = reserve(&shared, &engine, &blocks).await;
    let [written, given_up] = reserved[..] else { panic!("{reserved:?}") };
    assert_eq!(given_out(), [1, 1]);

    let slots = [(written, Some(Checksum::from_u64(1))), (given_up, None)];
    let slots = slots.map(|(slot, checksum)| CommitSlot { slot, checksum }).to_vec();
    ask(ToNode::Commit(Commit { slots })).await.unwrap();
    assert!(given_out().is_empty());

    for _ in 0..2 {
        ask(ToNode::Load(Load { blocks: vec![blocks[0]], deadline_us: 0, owner })).await.unwrap();
    }
    assert_eq!(given_out(), [2]);
    ask(ToNode::Release(Release { slots: vec![written] })).await;
    assert_eq!(given_out(), [1]);
}

#[tokio::test(start_paused = true)]
async fn stores_are_timed_from_reservation_to_commit_and_aborted_ones_are_not() {
    let shared = node();
    let engine = engine(&shared);
    shared.tiers.arenas.ready(engine.arena()).await;
    let blocks = [1, 2].map(|byte| BlockHash::from_bytes([byte; 32]));
    let reserved = reserve(&shared, &engine, &blocks).await;
    for (slot, checksum) in reserved.into_iter().zip([Some(Checksum::from_u64(1)), None]) {
        sleep(Duration::from_secs(3)).await;
        ask(&shared, &engine, ToNode::Commit(Commit { slots: vec![CommitSlot { slot, checksum }] })).await.unwrap();
    }
    let loaded = &shared.metrics.loaded_bytes;
    let Operations { host_load, host_store, .. } = &shared.metrics.operations;
    assert_eq!((host_store.get_sample_count(), host_store.get_sample_sum()), (1, 3.0));

    ask(&shared, &engine, ToNode::Load(Load { blocks: blocks.to_vec(), deadline_us: 0, owner: Owner::NOBODY })).await;
    assert_eq!((host_load.get_sample_count(), loaded.host.get(), loaded.none.get()), (1, 4096, 4096));
}
