//! Two routers in front of the same engines send an equal share of requests to each engine. A single router would
//! prefer the four engines that have the common beginning of its prompts, and some of these would also be preferred by
//! the other one.
//!
//! A router learns of the other's requests a tenth of a second late. `router/policy/tests/fleet/two_routers.rs` shows
//! what that costs when engines are nearly full.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_cluster_tests::{Running, await_that, begin, get, metric, post, subnet};

use crate::the_report_agrees_with_engines::ask;

const ENGINES: u64 = 8;
/// Number of rounds. In each, there are as many requests in flight as engines.
const ROUNDS: u64 = 4;
/// Number of clients of both routers together. There are twice as many as engines, so an engine that is not picked
/// becomes idle and falls behind.
const CLIENTS: u64 = 16;
/// Number of requests that each client sends, one after the other.
const REQUESTS: u64 = 15;
const MODEL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../weft/assets/sim-8b");

/// Running engines, and two routers that know each other. Dropping it ends them.
struct Shared {
    engines: Vec<String>,
    routers: [String; 2],
    _running: Vec<Running>,
    _folder: TempDir,
    _turn: MutexGuard<'static, ()>,
}

/// Makes the tests take turns, since they use the same addresses.
static TURN: Mutex<()> = Mutex::new(());

impl Shared {
    /// Starts engines that compute `tokens_per_s` prompt tokens per second. The routers assume `believed` at first.
    fn start(tokens_per_s: u32, believed: f64) -> Self {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let folder = tempfile::tempdir().unwrap();
        let subnet = subnet();
        let engines: Vec<String> = (1..=ENGINES).map(|number| format!("{subnet}.{}:8000", 40 + number)).collect();
        let mut running = Vec::new();
        let mut endpoints = String::new();
        for (number, addr) in engines.iter().enumerate() {
            let name = format!("engine-{number}");
            let pace = format!("pace.prefill_tokens_per_s = {tokens_per_s}");
            let config = format!("endpoint = '{name}'\naddr = '{addr}'\nmodel_folder = '{MODEL}'\n{pace}\n");
            running.push(Running::role("engine-sim", folder.path(), &name, &config).unwrap());
            endpoints += &format!("[[endpoints]]\nid = '{name}'\nurl = 'http://{addr}'\nmodels = ['sim-8b']\n");
        }
        for addr in &engines {
            let serves = || get(&format!("http://{addr}/health")).is_ok_and(|(status, _)| status == 200);
            await_that("an engine serves", || Ok(serves().then_some(()))).unwrap();
        }
        let routers = [31, 32].map(|host| format!("{subnet}.{host}"));
        for (number, host) in routers.iter().enumerate() {
            let config = format!(
                "http = '{host}:8080'\nadmin = '{host}:7421'\nrouters = ['{}:7421', '{}:7421']\n\
                 priors.prefill_tokens_per_second = {believed:?}\n{endpoints}",
                routers[0], routers[1]
            );
            running.push(Running::role("router", folder.path(), &format!("router-{number}"), &config).unwrap());
        }
        for router in &routers {
            let others = || metric(&format!("http://{router}:7421/metrics"), "weft_router_other_routers");
            await_that("the routers have found each other", || Ok((others() == 1).then_some(()))).unwrap();
        }
        Self { engines, routers, _running: running, _folder: folder, _turn: turn }
    }

    /// Sum of these vLLM metrics for each engine.
    fn count(&self, names: &[&str]) -> Vec<u64> {
        let of = |engine: &String| -> u64 {
            let series = names.iter().map(|name| format!("vllm:{name}{{model_name=\"sim-8b\"}}"));
            series.map(|series| metric(&format!("http://{engine}/metrics"), &series)).sum()
        };
        self.engines.iter().map(of).collect()
    }

    /// Waits until all engines together have this many requests, and returns the number for each.
    fn have(&self, requests: u64) -> Vec<u64> {
        await_that("the engines have the requests", || {
            let had = self.count(&["num_requests_running", "num_requests_waiting"]);
            Ok((had.iter().sum::<u64>() == requests).then_some(had))
        })
        .unwrap()
    }
}

/// Waits until a router knows that the other has this many requests.
fn await_known(router: &str, requests: u64) {
    let metrics = format!("http://{router}:7421/metrics");
    let is_known = || metric(&metrics, "weft_router_others_in_flight_requests") == requests;
    await_that("a router hears of the other's requests", || Ok(is_known().then_some(()))).unwrap();
}

/// Whether no engine had more than 1.3 times the mean.
fn is_even(had: &[u64]) -> bool {
    let all: u64 = had.iter().sum();
    had.iter().all(|one| 10 * ENGINES * one <= 13 * all)
}

/// Each request is sent once both routers know of the previous one, and no prompt is done before the end of its round.
#[test]
fn no_engine_gets_more_than_its_share_of_two_routers() {
    let shared = Shared::start(1, 10.0);
    let routers = &shared.routers;
    let common = "Be brief. ".repeat(200);
    let mut sent = vec![0; shared.engines.len()];
    for round in 0..ROUNDS {
        let mut asked = Vec::new();
        for number in 0..ENGINES {
            let [here, there] = if number % 2 == 0 { [0, 1] } else { [1, 0] };
            let prompt = common.clone() + &format!("{round}.{number} ").repeat(1000);
            let body = json!({"model": "sim-8b", "prompt": prompt});
            asked.push(begin(&format!("{}:8080", routers[here]), "/v1/completions", &body).unwrap());
            await_known(&routers[there], number / 2 + 1);
        }
        for (sent, had) in sent.iter_mut().zip(shared.have(ENGINES)) {
            *sent += had;
        }
        drop(asked);
        for router in routers {
            await_known(router, 0);
        }
        shared.have(0);
    }
    assert!(is_even(&sent), "{sent:?}");
}

/// Clients only wait for their own requests, each of which keeps an engine busy for a quarter of a second.
#[test]
fn no_engine_gets_more_than_its_share_of_a_load_at_both() {
    let shared = Shared::start(4000, 4000.0);
    thread::scope(|clients| {
        for client in 0..CLIENTS {
            let router = &shared.routers[usize::from(client % 2 == 0)];
            clients.spawn(move || {
                for number in 0..REQUESTS {
                    // All prompts have the same length, and no common beginning.
                    let prompt = vec![1000 + client * REQUESTS + number; 1000];
                    let body = json!({"model": "sim-8b", "prompt": prompt, "max_tokens": 1});
                    let (status, answer) = post(&format!("http://{router}:8080/v1/completions"), &body).unwrap();
                    assert_eq!(status, 200, "{answer}");
                }
            });
        }
    });
    let had = shared.count(&["time_to_first_token_seconds_count"]);
    assert_eq!(had.iter().sum::<u64>(), CLIENTS * REQUESTS);
    assert!(is_even(&had), "{had:?}");
}

#[test]
fn each_reports_the_requests_of_both_and_a_prefix_that_changes_between_them() {
    let shared = Shared::start(100_000, 100_000.0);
    let mut conversations = 0;
    let report =
        |router| serde_json::from_str::<Value>(&get(&format!("http://{router}:7421/report")).unwrap().1).unwrap();
    await_that("a change is seen", || {
        for (turn, router) in (2..).zip(&shared.routers) {
            ask(&format!("http://{router}:8080"), "clock", conversations, turn);
            // Routers tell each other of their turns each second.
            thread::sleep(Duration::from_millis(1500));
        }
        conversations += 1;
        Ok((report(&shared.routers[0])["breaks"][0]["change"] == "system_prompt").then_some(()))
    })
    .unwrap();
    for report in shared.routers.iter().map(report) {
        assert_eq!([&report["routers"], &report["total"]["requests"]], [2, 2 * conversations], "{report}");
        assert!(report["verdict"].as_str().unwrap().starts_with("There are no nodes"), "{report}");
    }
}
