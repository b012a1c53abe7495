//! The daemon is killed over and over while two engines store and load. The next one takes the memory over, and the
//! engines continue with it: every block that was acknowledged as stored is there, and no byte has changed.
//!
//! 16 times here; `make crash` does it hundreds of times (`WEFT_CRASH_ROUNDS`).

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use weft_node::DiskConfig;
use weft_node_client::{LoadSource, NodeClient};
use weft_types::{BlockHash, ByteSize};

use crate::world::{self, DEADLINE, Host, Process, attach_config, bytes_of, prefix, store};

const ROUNDS: usize = 16;

/// Number of blocks in a chain.
const CHAIN: u32 = 32;

/// Number of chains that fit into 16 MiB, in slots of 4 KiB.
const FIT: u32 = 4096 / CHAIN;

/// Number of chains that each engine stores and loads until a kill: a small part of what fits, so that only older
/// chains are evicted for them.
const WORK: u32 = 6;

fn chain(number: u32) -> Vec<BlockHash> {
    prefix(number * CHAIN..(number + 1) * CHAIN)
}

#[tokio::test]
async fn engines_go_on_with_all_that_they_stored_whenever_the_daemon_is_killed() {
    let rounds = std::env::var_os("WEFT_CRASH_ROUNDS");
    let rounds = rounds.map_or(ROUNDS, |rounds| rounds.to_str().unwrap().parse().unwrap());
    let host = Host::new();
    let daemon = || host.process("kills::serve");
    let mut running = daemon();
    let engines = [attach(&host, "one").await, attach(&host, "other").await];
    // The memory is full from the start, so that whatever is stored later evicts something else.
    for number in 0..FIT {
        assert_eq!(store(&engines[0], &chain(number)).await.refused, 0);
    }
    let mut next = FIT;
    let mut kept = 0;
    for round in 0..rounds {
        let steps = Semaphore::new(0);
        let (one, other, ()) = tokio::join!(
            work(&engines[0], next..next + WORK, &steps),
            work(&engines[1], next + WORK..next + 2 * WORK, &steps),
            kill(running, &steps),
        );
        next += 2 * WORK;
        attached(&engines, |count| count == 0).await;
        running = daemon();
        if rand::random_bool(0.25) {
            // This one dies while it takes the memory over, or just after.
            attached(&engines, |count| count > 0).await;
            drop(running);
            attached(&engines, |count| count == 0).await;
            running = daemon();
        }
        attached(&engines, |count| count == engines.len()).await;
        for number in [one, other].concat() {
            let here = compare(&engines[0], number).await;
            assert_eq!(here, CHAIN as usize, "round {round}: chain {number} was stored, and is not in memory");
            kept += 1;
        }
        // There is no room until both engines have released the slots that they had from the previous daemon.
        world::eventually(async || (store(&engines[1], &chain(next)).await.refused == 0).then_some(())).await;
        next += 1;
    }
    assert!(kept > 0, "no daemon lived long enough to store something");
}

async fn attach(host: &Host, name: &str) -> NodeClient {
    world::eventually(async || NodeClient::attach(attach_config(&host.socket(), name)).await.ok()).await
}

/// Waits until the number of attached engines is as expected.
async fn attached(engines: &[NodeClient], is_expected: impl Fn(usize) -> bool) {
    let count = || engines.iter().filter(|engine| engine.is_attached()).count();
    world::eventually(async || is_expected(count()).then_some(())).await;
}

/// Stores chains, and after each one loads a random chain that may still exist. Returns the acknowledged chains.
async fn work(engine: &NodeClient, chains: Range<u32>, steps: &Semaphore) -> Vec<u32> {
    let mut acknowledged = Vec::new();
    for number in chains {
        if store(engine, &chain(number)).await.stored == CHAIN as usize {
            acknowledged.push(number);
        }
        compare(engine, rand::random_range(number.saturating_sub(2 * FIT)..=number)).await;
        steps.add_permits(1);
    }
    acknowledged
}

/// Loads a chain, and compares every byte that arrives. Returns how many blocks were in host memory.
async fn compare(engine: &NodeClient, number: u32) -> usize {
    let blocks = chain(number);
    let loaded = engine.load(&blocks, DEADLINE).await;
    for (block, expected) in loaded.iter().zip(&blocks) {
        assert!(block.bytes() == bytes_of(expected), "chain {number}: {expected} has other bytes");
    }
    loaded.iter().filter(|block| block.source() == LoadSource::Host).count()
}

/// Kills the daemon at a random moment after a few steps of the engines.
async fn kill(daemon: Process, steps: &Semaphore) {
    drop(steps.acquire_many(rand::random_range(0..2 * WORK)).await);
    let moment = Duration::from_micros(rand::random_range(0..3000));
    let killed = spawn_blocking(move || {
        // This does not wait for anything, but makes each kill hit another point of the execution.
        std::thread::sleep(moment);
        drop(daemon);
    });
    killed.await.unwrap();
}

/// Not a test, but the daemon of the test above.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run as a process of its own by engines_go_on_with_all_that_they_stored_whenever_the_daemon_is_killed"]
async fn serve() {
    let Some(socket) = std::env::var_os("WEFT_TEST_SOCKET") else { return };
    let host = Host::of(Path::new(&socket));
    let disk = host.path().join("disk");
    let _node = host
        .node_with(|config| {
            config.host_memory = ByteSize::from_mib(16);
            config.disk = Some(DiskConfig::new(disk, ByteSize::from_mib(16)));
        })
        .await;
    std::future::pending::<()>().await;
}
