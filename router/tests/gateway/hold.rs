//! While all engines are full, requests wait in the router.

use std::time::Duration;

use http::{HeaderValue, Response, StatusCode};
use hyper::body::Incoming;
use serde_json::json;
use tokio::select;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use weft_router::Config;

use crate::cluster::{COMPLETIONS, Cluster, endpoint, soon, sum, until};
use crate::engine::{Asked, Engine, MEMORY_TOKENS, Streaming};

const WAITING: &str = "weft_router_admission_waiting_requests{model=\"sim-8b\"}";
const TOKEN: &str = "data: {\"choices\":[{\"text\":\"a\"}]}\n\n";
/// Duration of the engines' steps.
const STEP: Duration = Duration::from_millis(20);
/// Requests that an engine runs at least, when it takes in no more.
const PLACES: usize = 4;
/// Requests after which no more are sent, if none is held.
const REQUESTS_MAX: usize = 50;

/// Two full engines, and a request that the router holds.
struct Full {
    cluster: Cluster,
    engines: [Engine; 2],
    /// What runs at each engine, and what waits there.
    running: [Vec<Streaming>; 2],
    queued: [Vec<Asked>; 2],
    clients: Vec<JoinHandle<Response<Incoming>>>,
}

fn prompt(first: u32, priority: i32) -> String {
    let tokens: Vec<_> = (first..first + 200).collect();
    json!({"model": "sim-8b", "prompt": tokens, "stream": true, "priority": priority}).to_string()
}

impl Full {
    async fn start() -> Self {
        let full = Self::with(|_| {}).await;
        assert!(full.clients.len() < REQUESTS_MAX, "all requests go to the engines");
        full
    }

    /// Engines without any requests yet.
    async fn idle(change: impl FnOnce(&mut Config)) -> Self {
        let engines = [Engine::start().await, Engine::start().await];
        let cluster = Cluster::of_roster(&engines.each_ref(), |config| {
            // No request goes on only because its time is over.
            config.limits.first_byte_within = Duration::from_secs(3600);
            change(config);
        })
        .await;
        Self { cluster, engines, running: [vec![], vec![]], queued: [vec![], vec![]], clients: vec![] }
    }

    async fn with(change: impl FnOnce(&mut Config)) -> Self {
        let mut full = Self::idle(change).await;
        while full.running.iter().any(|running| running.len() < PLACES) {
            let (engine, asked) = full.send().await.unwrap();
            let answer = asked.stream("text/event-stream");
            answer.send(TOKEN).await;
            full.running[engine].push(answer);
        }
        full.steps(18).await;
        while full.clients.len() < REQUESTS_MAX
            && let Some((engine, asked)) = full.send().await
        {
            full.queued[engine].push(asked);
            full.steps(3).await;
        }
        full
    }

    async fn steps(&self, count: usize) {
        for _ in 0..count {
            sleep(STEP).await;
            for answer in self.running.iter().flatten() {
                answer.send(TOKEN).await;
            }
        }
    }

    /// Sends a new prompt. Returns the engine that gets it; `None`: it is held.
    async fn send(&mut self) -> Option<(usize, Asked)> {
        self.send_this(&prompt(self.clients.len() as u32, 0)).await
    }

    async fn send_this(&mut self, body: &str) -> Option<(usize, Asked)> {
        let waiting = async || sum(&self.cluster.admin("/metrics").await, WAITING).unwrap_or(0.0);
        let before = waiting().await;
        self.clients.push(self.cluster.posting(COMPLETIONS, body));
        let [one, other] = &mut self.engines;
        select! {
            asked = one.asked() => Some((0, asked)),
            asked = other.asked() => Some((1, asked)),
            () = until(async || waiting().await > before) => None,
        }
    }

    /// Ends all requests of an engine.
    fn empty(&mut self, engine: usize) {
        self.running[engine].clear();
        self.queued[engine].drain(..).for_each(|asked| asked.answer_json("{}"));
    }

    /// The endpoint that answers the last request, which `asked` has to be.
    async fn answered(&mut self, asked: Asked) -> String {
        asked.answer_json("{}");
        endpoint(&soon(self.clients.pop().unwrap()).await.unwrap())
    }
}

#[tokio::test]
async fn a_request_goes_to_the_engine_that_has_room_first() {
    for engine in [0, 1] {
        let mut full = Full::start().await;
        full.empty(engine);
        let asked = full.engines[engine].asked().await;
        assert_eq!(full.answered(asked).await, format!("e{engine}"));
        full.cluster.metric(&format!("{WAITING} 0")).await;
    }
}

#[tokio::test]
async fn an_engine_that_joins_gets_requests_that_came_before_it() {
    let mut full = Full::start().await;
    let mut new = Engine::start().await;
    full.cluster.directory.put("e2", "n2", &new.url());
    assert_eq!(full.answered(new.asked().await).await, "e2");
}

#[tokio::test]
async fn a_request_counts_as_cached_where_it_is_when_it_goes() {
    let mut full = Full::start().await;
    let first = full.clients.len() as u32 - 1;
    full.cluster.directory.store("e1:0/device", &(first..first + 200).collect::<Vec<_>>(), 2);
    full.empty(1);
    full.engines[1].asked().await.answer_json("{}");
    let answer = soon(full.clients.pop().unwrap()).await.unwrap();
    assert!(full.cluster.matched(&answer).await > 0);
}

#[tokio::test]
async fn a_client_that_gives_up_does_not_hold_up_the_next() {
    let mut full = Full::start().await;
    assert!(full.send().await.is_none());
    full.clients.remove(full.clients.len() - 2).abort();
    full.cluster.metric(&format!("{WAITING} 1")).await;
    full.empty(0);
    let asked = full.engines[0].asked().await;
    assert_eq!(full.answered(asked).await, "e0");
}

#[tokio::test]
async fn a_request_is_not_held_beyond_its_deadline() {
    let full = Full::start().await;
    let mut request = full.cluster.request(COMPLETIONS, &prompt(100, 0));
    request.headers_mut().insert("x-weft-deadline-ms", HeaderValue::from_static("300"));
    let answer = full.cluster.sending(request).await.unwrap();
    assert_eq!(answer.status(), StatusCode::TOO_MANY_REQUESTS);
}

#[tokio::test]
async fn a_request_with_a_priority_for_the_engines_is_not_held() {
    let mut full = Full::start().await;
    let _urgent = full.cluster.posting(COMPLETIONS, &prompt(100, -1));
    let [one, other] = &mut full.engines;
    let asked = select! { asked = one.asked() => asked, asked = other.asked() => asked };
    assert!(String::from_utf8_lossy(&asked.body).contains("\"priority\":-1"));
    assert_eq!(sum(&full.cluster.admin("/metrics").await, WAITING), Some(1.0), "it has passed the one that is held");
}

#[tokio::test]
async fn a_request_keeps_its_engines_if_an_alias_has_the_name_of_its_model() {
    let mut full = Full::with(|config| {
        config.models.clear();
        config.aliases = [("sim-8b".to_owned(), [("sim-8b".to_owned(), 1)].into())].into();
    })
    .await;
    let mut new = Engine::start().await;
    full.cluster.directory.put("e2", "n2", &new.url());
    assert_eq!(full.answered(new.asked().await).await, "e2");
}

#[tokio::test]
async fn the_operator_may_have_all_requests_wait_at_the_engines() {
    let full = Full::with(|config| config.admission.hold = false).await;
    assert_eq!(full.clients.len(), REQUESTS_MAX);
}

#[tokio::test]
async fn a_new_prompt_waits_before_the_memory_is_full_if_contexts_are_lost() {
    let mut full = Full::idle(|config| config.admission.reserve_within = Duration::from_secs(3600)).await;
    until(async || full.cluster.admin("/state").await.matches(&MEMORY_TOKENS.to_string()).count() >= 2).await;
    let system: Vec<_> = (0..200).collect();
    let context = |token: u32| {
        let tokens = [system.clone(), vec![token; MEMORY_TOKENS as usize / 10]].concat();
        json!({"model": "sim-8b", "prompt": tokens}).to_string()
    };
    // The index never lists more than this, so the rest is lost each time.
    for device in ["e0:0/device", "e1:0/device"] {
        full.cluster.directory.store(device, &system, 2);
    }
    for token in 1..=12 {
        let (engine, asked) = full.send_this(&context(token)).await.unwrap();
        full.queued[engine].push(asked);
    }
    for _ in 0..2 {
        let (_, asked) = full.send_this(&context(0)).await.unwrap();
        full.answered(asked).await;
    }
    assert!(full.send_this(&context(13)).await.is_none(), "three fifths of the memory are in use");

    let mut hurried = full.cluster.request(COMPLETIONS, &context(14));
    hurried.headers_mut().insert("x-weft-deadline-ms", HeaderValue::from_static("2000"));
    let hurried = full.cluster.sending(hurried);
    let [one, other] = &mut full.engines;
    select! { asked = one.asked() => asked, asked = other.asked() => asked }.answer_json("{}");
    assert_eq!(soon(hurried).await.unwrap().status(), StatusCode::OK, "the reserve is no reason to refuse it");

    full.empty(1);
    let asked = full.engines[1].asked().await;
    assert_eq!(full.answered(asked).await, "e1");
}
