//! Checks routers: whether they are ready, the state of their engines, index and files, whether they know each other
//! and are of this release, and whether they tokenise prompts as engines do.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::join_all;
use serde::Deserialize;

use super::finding::{Finding, State};
use crate::http::get;

/// Part of a router's state.
#[derive(Debug, Deserialize)]
struct RouterState {
    version: String,
    /// Models whose prompts the router could look up if it had the tokenizer of their engines.
    without_tokenizer: Vec<String>,
    endpoints: Vec<Endpoint>,
    /// Problems of its files and settings. Older routers do not report any.
    #[serde(default)]
    faults: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Endpoint {
    name: String,
    /// State of the endpoint, in one word.
    state: String,
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// What one router answered.
struct RouterReport {
    state: RouterState,
    /// Why the router is not ready, if it is not.
    unready: Option<String>,
    mismatches: f64,
    index_age: Duration,
    /// Blocks for which its index had no room.
    evicted: f64,
    /// Number of other routers whose requests in flight it knows.
    others: usize,
}

/// Metric: prompts in which the engine counted other tokens than the router.
const MISMATCHES: &str = "weft_router_token_mismatches_total ";
/// Metric: seconds since the router last heard from the metadata group.
const INDEX_AGE: &str = "weft_router_index_age_seconds ";
/// Metric: blocks that were evicted from the index.
const EVICTED: &str = "weft_follower_evicted_blocks_total ";
/// Metric: other routers that answer this one.
const OTHERS: &str = "weft_router_other_routers ";
/// An older index is reported. 30 s is longer than an election or the change to another member takes.
const INDEX_AGE_MAX: Duration = Duration::from_secs(30);

/// Checks that need the answer of a router.
const OF_ANSWERS: [&str; 7] = [
    "ready routers",
    "router's engines",
    "router's index",
    "router's files",
    "other routers",
    "router versions",
    "router's tokens",
];

pub(super) async fn check(routers: &[SocketAddr]) -> Vec<Finding> {
    if routers.is_empty() {
        return vec![Finding::skipped("routers", "not checked: pass their admin addresses with --router")];
    }
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    for (router, answer) in routers.iter().zip(join_all(routers.iter().map(|router| ask(*router))).await) {
        match answer {
            Ok(answer) => answers.push((*router, answer)),
            Err(error) => silent.push(format!("{error:#}")),
        }
    }
    let reached = Finding::ok("routers", format!("{} answer", routers.len())).unless(
        State::Broken,
        &silent,
        "are the routers running? Is this their admin address (port 7421)?",
    );
    let others = match answers.is_empty() {
        true => OF_ANSWERS.map(|of| Finding::skipped(of, "no router answers")),
        false => of_answers(&answers),
    };
    std::iter::once(reached).chain(others).collect()
}

/// One finding for each of [`OF_ANSWERS`].
fn of_answers(answers: &[(SocketAddr, RouterReport)]) -> [Finding; OF_ANSWERS.len()] {
    let reported = |fault: &dyn Fn(SocketAddr, &RouterReport) -> Option<String>| -> Vec<String> {
        answers.iter().filter_map(|(router, answer)| fault(*router, answer)).collect()
    };
    let [of_ready, of_engines, of_index, of_files, of_others, of_versions, of_tokens] = OF_ANSWERS;

    let unready = reported(&|router, answer| Some(format!("{router} is {}", answer.unready.as_ref()?)));
    let ready = Finding::ok(of_ready, "all can serve requests").unless(
        State::Broken,
        &unready,
        "clients get 503. Check that engines are running, and that the router can reach the metadata members (UDP \
         7400). See docs/runbooks/WeftNoEngines.md",
    );

    let away = |(router, answer): &(SocketAddr, RouterReport)| -> Vec<String> {
        answer.state.endpoints.iter().filter_map(|endpoint| endpoint.away(*router)).collect()
    };
    let away: Vec<String> = answers.iter().flat_map(away).collect();
    let engines = match answers.iter().all(|(_, answer)| answer.state.endpoints.is_empty()) {
        true => Finding::skipped(of_engines, "none is known"),
        false => Finding::ok(of_engines, "all are healthy"),
    };
    let engines = engines.unless(
        State::Poor,
        &away,
        "for `out`, `failing`, `full` and `late`, see the logs of the router and the engine. `unheard`: the engine has \
         not listed its models; check its URL, and whether it needs an API key (`engine_key_file`). `paused`: an \
         operator has to resume it. `asleep`: wake the engine with `POST /wake_up`. `unready`: see its pod. \
         `replaced`: another engine has its address; check its URL. `faulty`: it computes wrong KV; test its devices",
    );

    let old = reported(&|router, RouterReport { index_age, .. }| {
        (*index_age > INDEX_AGE_MAX)
            .then(|| format!("{router} has had no update from the metadata group for {} s", index_age.as_secs()))
    });
    let full = reported(&|router, RouterReport { evicted, .. }| {
        (*evicted > 0.0).then(|| format!("{router} has had no room for {evicted} blocks since its start"))
    });
    let index = Finding::ok(of_index, "up to date").unless(
        State::Poor,
        &full,
        "raise the routers' `index_bytes`, or lower the members' `blocks_max`: see docs/sizing.md",
    );
    let index = index.unless(
        State::Poor,
        &old,
        "does a firewall block UDP 7400 from the router to the members? Until this is fixed, requests are routed by an \
         old index",
    );

    let faults = reported(&|router, RouterReport { state, .. }| {
        (!state.faults.is_empty()).then(|| format!("{router}: {}", state.faults.join("; ")))
    });
    let files = Finding::ok(of_files, "no problem found").unless(
        State::Poor,
        &faults,
        "correct the configuration: files are reloaded within seconds, other settings need a restart",
    );

    let versions = reported(&|router, RouterReport { state, .. }| {
        (state.version != VERSION).then(|| format!("{router} has release {}, this program {VERSION}", state.version))
    });
    let version = Finding::ok(of_versions, format!("routers have the release of this program, {VERSION}")).unless(
        State::Poor,
        &versions,
        "finish the upgrade: only consecutive releases are compatible",
    );

    let without = reported(&|router, RouterReport { state, .. }| {
        let models = state.without_tokenizer.join(", ");
        (!models.is_empty()).then(|| format!("{router} does not have the engines' tokenizer for {models}"))
    });
    let miscounted = reported(&|router, RouterReport { mismatches, .. }| {
        (*mismatches > 0.0)
            .then(|| format!("{router} and the engine counted different numbers of tokens in {mismatches} prompts"))
    });
    let remedy = match without.is_empty() {
        false => {
            "give the router the engine's tokenizer.json and chat template (`models`): until then, the model's \
             requests are routed by load"
        }
        true => {
            "does the engine use another template (`--chat-template`), or its own code for this model? See \
             docs/prompts.md"
        }
    };
    let parity = Finding::ok(of_tokens, "no difference from the engines' tokenizers found").unless(
        State::Poor,
        &[without, miscounted].concat(),
        remedy,
    );
    [ready, engines, index, files, other_routers(of_others, answers), version, parity]
}

/// Checks whether the routers know each other. Otherwise, each takes the engines that the others use for idle.
fn other_routers(of: &str, answers: &[(SocketAddr, RouterReport)]) -> Finding {
    let expected = answers.len() - 1;
    if expected == 0 {
        return Finding::skipped(of, "only one router answers");
    }
    let apart = answers.iter().filter(|(_, answer)| answer.others < expected);
    let apart: Vec<_> =
        apart.map(|(router, answer)| format!("{router} knows {} of {expected} other routers", answer.others)).collect();
    Finding::ok(of, "all know each other").unless(
        State::Poor,
        &apart,
        "if they serve the same engines, they can overload some of them. List all routers in `routers` of each one: \
         see docs/routing.md#multiple-routers. Can they reach each other at these addresses?",
    )
}

impl Endpoint {
    /// Why the router sends the endpoint no requests, or prefers others.
    fn away(&self, router: SocketAddr) -> Option<String> {
        (self.state != "healthy").then(|| format!("{} is {} at {router}", self.name, self.state))
    }
}

async fn ask(router: SocketAddr) -> anyhow::Result<RouterReport> {
    let (_, state) = get(&format!("http://{router}/state")).await?;
    let state = serde_json::from_str(&state)
        .with_context(|| format!("{router}: cannot read its state. Is it a router of this release?"))?;
    let (_, metrics) = get(&format!("http://{router}/metrics")).await?;
    let metric = |name: &str| metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<f64>().ok());
    let (status, ready) = get(&format!("http://{router}/ready")).await?;
    Ok(RouterReport {
        state,
        unready: (status != 200).then(|| ready.trim().to_owned()),
        mismatches: metric(MISMATCHES).unwrap_or_default(),
        evicted: metric(EVICTED).unwrap_or_default(),
        index_age: Duration::try_from_secs_f64(metric(INDEX_AGE).unwrap_or_default()).unwrap_or_default(),
        others: metric(OTHERS).unwrap_or_default() as usize,
    })
}

#[cfg(test)]
mod tests {
    use super::super::stub_server::stub_server;
    use super::*;

    /// A router without an available engine.
    async fn unready() -> SocketAddr {
        let state = serde_json::json!({
            "version": VERSION,
            "without_tokenizer": [],
            "endpoints": [
                { "name": "e1", "state": "out" },
                { "name": "e2", "state": "unheard" },
                { "name": "e3", "state": "healthy" },
            ],
            "faults": ["endpoints_file: a typo"],
        });
        stub_server(move |path| match path {
            "/ready" => (503, "not ready: nobody is there\n".to_owned()),
            "/metrics" => (200, format!("{INDEX_AGE}180.5\n")),
            _ => (200, state.to_string()),
        })
        .await
    }

    #[tokio::test]
    async fn a_router_that_is_not_ready_is_broken_with_the_reason() {
        let router = unready().await;
        let findings = check(&[router]).await;
        let seen: Vec<_> = findings.iter().map(|finding| (finding.state, finding.seen.as_str())).collect();
        let expected = [
            (State::Broken, format!("{router} is not ready: nobody is there")),
            (State::Poor, format!("e1 is out at {router}; e2 is unheard at {router}")),
            (State::Poor, format!("{router} has had no update from the metadata group for 180 s")),
            (State::Poor, format!("{router}: endpoints_file: a typo")),
        ];
        assert_eq!(seen[1..5], expected.each_ref().map(|(state, seen)| (*state, seen.as_str())), "{findings:?}");
    }

    #[tokio::test]
    async fn a_router_that_has_the_tokenizer_is_not_told_to_get_it() {
        let remedy = async |without: &[&str]| {
            // The state as an older router reports it, without `faults`.
            let state = serde_json::json!({ "version": VERSION, "without_tokenizer": without, "endpoints": [] });
            let router = stub_server(move |path| match path {
                "/metrics" => (200, format!("{MISMATCHES}3\n")),
                _ => (200, state.to_string()),
            });
            check(&[router.await]).await.pop().unwrap().remedy
        };
        assert!(remedy(&["m"]).await.contains("give the router the engine's tokenizer.json and"));
        assert!(remedy(&[]).await.contains("--chat-template"));
    }

    #[tokio::test]
    async fn routers_that_do_not_know_each_other_are_reported() {
        let router = async |others: usize| {
            let state = serde_json::json!({ "version": VERSION, "without_tokenizer": [], "endpoints": [] });
            let answer = move |path: &str| match path {
                "/metrics" => (200, format!("{OTHERS}{others}\n")),
                _ => (200, state.to_string()),
            };
            stub_server(answer).await
        };
        let found = async |routers: &[SocketAddr]| {
            let findings = check(routers).await;
            let finding = findings.into_iter().find(|finding| finding.of == "other routers").unwrap();
            (finding.state, finding.seen)
        };
        let first = router(1).await;
        let second = router(1).await;
        let alone = router(0).await;
        assert_eq!(found(&[first, second]).await.0, State::Good);
        let expected = format!("{alone} knows 0 of 1 other routers");
        assert_eq!(found(&[first, alone]).await, (State::Poor, expected));
        assert_eq!(found(&[alone]).await.0, State::Skipped);
    }

    #[tokio::test]
    async fn checks_of_silent_routers_are_skipped() {
        let findings = check(&["127.0.0.1:1".parse().unwrap()]).await;
        let states: Vec<_> = findings.iter().map(|finding| finding.state).collect();
        assert_eq!(states[0], State::Broken, "{findings:?}");
        assert_eq!(states[1..], [State::Skipped; OF_ANSWERS.len()], "{findings:?}");
    }
}
