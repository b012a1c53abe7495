//! Chats that do not fit into the caches, and engines that do not share.

use std::thread;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, await_that, get};

use super::{Client, RouterAlone, action, assert_comes_true, await_healthy, number, said, text};

const CHATS: usize = 32;
const USERS: usize = 4;
const DEVICE_TOKENS: u32 = 1280;
/// For 4,096 tokens at each of two nodes. With the devices, that is half of what the chats take.
const MEMORY_MIB: f64 = 2.0;

/// Turns of chats in a random order, which is the same each time.
fn chats(url: &str) -> Client {
    let chats_of = |user| {
        let mut client = Client::new(url, "chat");
        let mut chats = vec![Vec::new(); CHATS / USERS];
        for request in 0..3 * chats.len() {
            let messages = &mut chats[number((user, request)) % (CHATS / USERS)];
            messages.push(said("user", text((user, request), if messages.is_empty() { 700 } else { 20 })));
            let response = client.ask(&json!({"messages": messages}));
            messages.push(response);
        }
        client
    };
    let mut all = Client::new(url, "chat");
    thread::scope(|scope| {
        let users: Vec<_> = (0..USERS).map(|user| scope.spawn(move || chats_of(user))).collect();
        for client in users.into_iter().map(|user| user.join().unwrap()) {
            all.requests += client.requests;
            all.computed += client.computed;
        }
    });
    all
}

/// Its engines are so slow that nodes would rather load blocks.
fn start(memory_mib: f64, more: &[&str]) -> Cluster {
    let sizes = [format!("--device-tokens={DEVICE_TOKENS}"), format!("--host-memory={memory_mib}MiB")];
    Cluster::start(&[&["--kv-bytes=512", "--prefill=1000", &sizes[0], &sizes[1]], more].concat()).unwrap()
}

/// Tokens that a node had and brought too late do not count as computed: their number depends on the load of this machine.
fn run(cluster: &Cluster) -> (Client, Value) {
    let mut client = chats(&cluster.router());
    let report = client.report(&cluster.router_admin());
    eprintln!("{}\n{}", report["total"], report["curves"]);
    let late = report["total"]["reasons"].as_array().unwrap().iter().find(|reason| reason["name"] == "too_slow");
    client.computed -= late.unwrap()["tokens"].as_u64().unwrap();
    (client, report)
}

/// The size that follows these words in an action's fix.
fn size_after<'a>(action: &'a Value, words: &str) -> &'a str {
    let (_, rest) = action["fix"].as_str().unwrap().split_once(words).unwrap();
    rest.split([' ', ',']).next().unwrap()
}

#[test]
fn more_memory_or_drives() {
    let (before, report) = run(&start(MEMORY_MIB, &[]));
    let [memory, drives] = ["memory", "drives"].map(|kind| action(&report, kind));
    let added: f64 = size_after(memory, "add ").strip_suffix("MiB").unwrap().parse().unwrap();
    assert_comes_true(memory, &before, &run(&start(MEMORY_MIB + added, &[])).0);
    assert_comes_true(drives, &before, &run(&start(MEMORY_MIB, &["--disk", size_after(drives, "add ")])).0);
}

#[test]
fn a_larger_budget_of_writes() {
    let run_with = |budget: &str| {
        let mut cluster = start(MEMORY_MIB, &["--disk=32MiB"]);
        for node in ["node-1", "node-2"] {
            cluster.reconfigure(node, &format!("disk.write_budget = '{budget}'")).unwrap();
        }
        await_attached(&cluster, 1);
        await_attached(&cluster, 2);
        await_healthy(&cluster.router_admin(), 4);
        run(&cluster)
    };
    let (before, report) = run_with("512KiB");
    assert_eq!(*action(&report, "drives"), Value::Null, "larger drives would not be written either");
    let budget = action(&report, "write_budget");
    assert_comes_true(budget, &before, &run_with(size_after(budget, "`disk.write_budget` to ")).0);
}

#[test]
fn nodes() {
    let router = RouterAlone::start(4, DEVICE_TOKENS);
    let before = chats(&router.url);
    let report = before.report(&router.admin);
    assert_comes_true(action(&report, "nodes"), &before, &run(&start(64.0, &[])).0);
}

#[test]
fn the_same_identity() {
    let run_with = |revision: &str| {
        let mut cluster = start(64.0, &[]);
        let key = "model = 'sim-8b', adapter = '', salt = '', layout = 'sim:u8:L1:H1:D1:tp1', block_tokens = 64";
        // The two that are left have the same node, so no fetch from a peer is late.
        for engine in ["engine-2", "engine-4"] {
            cluster.kill_and_wait(engine).unwrap();
        }
        cluster.reconfigure("engine-3", &format!("model_key = {{ revision = '{revision}', {key} }}")).unwrap();
        await_attached(&cluster, 1);
        cluster.reconfigure("router-1", "policy = 'round-robin'").unwrap();
        await_healthy(&cluster.router_admin(), 2);
        let (client, report) = run(&cluster);
        let at_nodes = cluster.operator(&["report", &format!("--node={}.21:7411", cluster.subnet())]).unwrap();
        (client, report, action(&at_nodes, "not_shared")["tokens"].clone())
    };
    let [(before, report, apart), (after, _, equal)] = ["sim-2", "sim-1"].map(run_with);
    assert_comes_true(action(&report, "not_shared"), &before, &after);
    assert_eq!([apart, equal], [json!(0), Value::Null], "nodes alone name it, without a gain");
}

/// Waits until a node has its two engines again.
fn await_attached(cluster: &Cluster, node: u8) {
    let are_attached = || {
        let Ok((200, state)) = get(&format!("http://{}.{}:7411/state", cluster.subnet(), 20 + node)) else {
            return Ok(None);
        };
        let state: Value = serde_json::from_str(&state)?;
        Ok((state["engines"].as_array().map(Vec::len) == Some(2)).then_some(()))
    };
    await_that("engines are attached", are_attached).unwrap();
}
