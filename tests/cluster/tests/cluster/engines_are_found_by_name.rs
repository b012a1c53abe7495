//! Engines behind a DNS name: the router sends requests to the engines that the name currently resolves to, and no
//! request fails while these change: `make gateway`.
//!
//! The name is in an `/etc/hosts` that only the router sees, in its own mount namespace. So the router resolves it like
//! any other name.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, Running, await_that, get, post, weft};

struct Router {
    _process: Running,
    url: String,
    admin: String,
}

impl Router {
    fn start(cluster: &Cluster) -> Self {
        let folder = cluster.state();
        let subnet = cluster.subnet();
        let config = format!(
            "http = '{subnet}.32:8080'\nadmin = '{subnet}.32:7421'\n\
             [[dns]]\nname = 'sim'\nurl = 'http://engines.test:8000'\n"
        );
        fs::write(folder.join("found.toml"), config).unwrap();
        let mut router = Command::new("unshare");
        router
            .args(["--map-root-user", "--mount", "sh", "-c", "mount --bind \"$0\" /etc/hosts && exec \"$@\""])
            .arg(folder.join("hosts"))
            .arg(weft())
            .args(["router", "--config"])
            .arg(folder.join("found.toml"));
        Self {
            _process: Running::start(&mut router, folder.join("found.log")).unwrap(),
            url: format!("http://{subnet}.32:8080"),
            admin: format!("http://{subnet}.32:7421"),
        }
    }

    /// Waits until the router lists exactly these engines as healthy.
    fn knows(&self, engines: &[String]) {
        await_that("the router has found the engines", || {
            let Ok((_, state)) = get(&format!("{}/state", self.admin)) else { return Ok(None) };
            let state: Value = serde_json::from_str(&state)?;
            let healthy = state["endpoints"].as_array().into_iter().flatten().filter(|one| one["state"] == "healthy");
            let names: Vec<_> = healthy.filter_map(|one| one["name"].as_str()).collect();
            Ok((names == engines).then_some(()))
        })
        .unwrap();
    }
}

#[test]
#[ignore = "needs a mount namespace, which containers seldom allow: make gateway"]
fn no_request_fails_while_the_engines_of_a_name_change() {
    let cluster = Cluster::start(&[]).unwrap();
    let resolve_to = |engines: &[u8]| {
        let lines = engines.iter().map(|engine| format!("{}.{} engines.test\n", cluster.subnet(), 40 + engine));
        fs::write(cluster.state().join("hosts"), lines.collect::<String>()).unwrap();
        let mut names: Vec<_> =
            engines.iter().map(|engine| format!("sim-{}.{}", cluster.subnet(), 40 + engine)).collect();
        names.sort();
        names
    };
    let first = resolve_to(&[1, 2]);
    let router = Router::start(&cluster);
    router.knows(&first);
    let stop = AtomicBool::new(false);
    let answered = AtomicUsize::new(0);
    let asking = |client: usize| {
        let mut failed = Vec::new();
        for number in 0.. {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            let messages = json!([{"role": "user", "content": format!("question {number} of {client}")}]);
            let body = json!({"model": "sim-8b", "messages": messages, "max_tokens": 16});
            match post(&format!("{}/v1/chat/completions", router.url), &body) {
                Ok((200, _)) => _ = answered.fetch_add(1, Ordering::Relaxed),
                other => failed.push(format!("{other:?}")),
            }
        }
        failed
    };
    let failed = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..8).map(|client| scope.spawn(move || asking(client))).collect();
        for engines in [&[2, 3, 4][..], &[3], &[1, 2, 3, 4], &[4, 1]] {
            router.knows(&resolve_to(engines));
            let before = answered.load(Ordering::Relaxed);
            await_that("requests are answered", || Ok((answered.load(Ordering::Relaxed) > before + 20).then_some(())))
                .unwrap();
        }
        stop.store(true, Ordering::Relaxed);
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect::<Vec<_>>()
    });
    assert!(failed.is_empty(), "{} failed: {failed:?}", failed.len());
}
