//! A test environment: engines, a router in front of them, a directory that the test controls, and a client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use weft_index::{Change, Match, PrefixIndex};
use weft_router::{Config, EndpointConfig, HealthConfig, Limits, ModelConfig, Policy, Residency, Router};
use weft_service::telemetry::Telemetry;
use weft_service::testing::in_time;
use weft_types::{
    BlockHash, BlockHasher, Contract, EndpointId, EndpointSpec, Generation, HolderGrant, HolderId, HolderKey,
    Incarnation, IndexKey, ModelKey, NodeSpec, Roster, Tier,
};

use crate::engine::Engine;

pub(crate) const CHAT: &str = "/v1/chat/completions";
pub(crate) const COMPLETIONS: &str = "/v1/completions";

/// Awaits a future that must resolve soon. Otherwise, the test fails with the waiting line instead of hanging.
#[track_caller]
pub(crate) fn soon<T>(future: impl Future<Output = T>) -> impl Future<Output = T> {
    in_time("it", future)
}

/// Polls a condition until it holds, for state that has no notification.
#[track_caller]
pub(crate) fn until(mut holds: impl AsyncFnMut() -> bool) -> impl Future<Output = ()> {
    soon(async move {
        while !holds().await {
            tokio::task::yield_now().await;
        }
    })
}

/// A router on loopback, with its client and directory.
pub(crate) struct Cluster {
    pub(crate) router: Router,
    pub(crate) client: Client<HttpConnector, Full<Bytes>>,
    pub(crate) directory: Arc<Directory>,
}

impl Cluster {
    /// A router with these engines as static endpoints `e0`, `e1`, … of model `sim-8b`.
    pub(crate) async fn of(engines: &[&Engine], change: impl FnOnce(&mut Config)) -> Self {
        let endpoint = |(number, engine): (usize, &&Engine)| EndpointConfig {
            id: format!("e{number}").parse().unwrap(),
            url: engine.url(),
            models: vec!["sim-8b".to_owned()],
            cache_salt: true,
            key_file: None,
            kv_events: None,
        };
        let mut config = config();
        config.endpoints = engines.iter().enumerate().map(endpoint).collect();
        change(&mut config);
        Self::start(config, Arc::default()).await
    }

    /// A router with these engines as endpoints `e0`, `e1`, … of the roster, each on its own node: `n0`, `n1`, …
    pub(crate) async fn of_roster(engines: &[&Engine], change: impl FnOnce(&mut Config)) -> Self {
        let mut config = config();
        change(&mut config);
        Self::start(config, roster(engines)).await
    }

    /// As [`Cluster::of_roster`], with the tokenizer in this folder, which is still being loaded.
    pub(crate) async fn loading(engines: &[&Engine], folder: PathBuf) -> Self {
        let directory = roster(engines);
        let mut config = config();
        config.models[0].folder = Some(folder);
        Self::start_loading(config, directory).await
    }

    /// A router that gets its endpoints from metadata.
    pub(crate) async fn of_metadata(change: impl FnOnce(&mut Config)) -> Self {
        let mut config = config();
        change(&mut config);
        let mut router = Router::bind(config, &Telemetry::for_tests()).await.unwrap();
        soon(router.loaded()).await.unwrap();
        Self { router, client: client(), directory: Arc::default() }
    }

    async fn start(config: Config, directory: Arc<Directory>) -> Self {
        let mut cluster = Self::start_loading(config, directory).await;
        soon(cluster.router.loaded()).await.unwrap();
        cluster
    }

    /// A router that may still be loading its tokenizers.
    async fn start_loading(config: Config, directory: Arc<Directory>) -> Self {
        let residency: Arc<dyn Residency> = Arc::clone(&directory) as _;
        let router = Router::bind_with(config, &Telemetry::for_tests(), residency).await.unwrap();
        Self { router, client: client(), directory }
    }

    pub(crate) fn request(&self, path: &str, body: &str) -> Request<Full<Bytes>> {
        let uri = format!("http://{}{path}", self.router.http_addr());
        Request::post(uri).header("content-type", "application/json").body(Full::from(body.to_owned())).unwrap()
    }

    /// Sends a request. Resolves with the head of the answer.
    #[track_caller]
    pub(crate) fn post(&self, path: &str, body: &str) -> impl Future<Output = Response<Incoming>> {
        let answer = soon(self.client.request(self.request(path, body)));
        async move { answer.await.unwrap() }
    }

    /// Like [`Cluster::post`], but in a task, while the test continues.
    #[track_caller]
    pub(crate) fn posting(&self, path: &str, body: &str) -> tokio::task::JoinHandle<Response<Incoming>> {
        self.sending(self.request(path, body))
    }

    #[track_caller]
    pub(crate) fn sending(&self, request: Request<Full<Bytes>>) -> tokio::task::JoinHandle<Response<Incoming>> {
        let answer = soon(self.client.request(request));
        tokio::spawn(async move { answer.await.unwrap() })
    }

    pub(crate) async fn get(&self, path: &str) -> Response<Incoming> {
        let uri = format!("http://{}{path}", self.router.http_addr()).parse().unwrap();
        soon(self.client.get(uri)).await.unwrap()
    }

    /// Content of a page of the admin port.
    pub(crate) async fn admin(&self, path: &str) -> String {
        let uri = format!("http://{}{path}", self.router.admin_addr()).parse().unwrap();
        text(soon(self.client.get(uri)).await.unwrap()).await
    }

    /// Number of the prompt's tokens that the endpoint was expected to have cached.
    pub(crate) async fn matched(&self, answer: &Response<Incoming>) -> u64 {
        let id = answer.headers()["x-weft-request-id"].to_str().unwrap();
        let explained: Value = serde_json::from_str(&self.admin(&format!("/explain/{id}")).await).unwrap();
        explained["predicted"]["hit_tokens"].as_u64().unwrap()
    }

    /// Waits until a series has this value on the metrics page, as read by [`sum`].
    #[track_caller]
    pub(crate) fn metric(&self, line: &str) -> impl Future<Output = ()> {
        let (series, value) = line.rsplit_once(' ').unwrap();
        let value: f64 = value.parse().unwrap();
        until(async move || sum(&self.admin("/metrics").await, series) == Some(value))
    }
}

/// Sum of all series with this name and these labels, regardless of their other labels.
pub(crate) fn sum(metrics: &str, series: &str) -> Option<f64> {
    let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
    let labels: Vec<_> = labels.strip_suffix('}').unwrap().split(',').collect();
    let value = |line: &str| {
        let (there, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
        let is_one = (there.is_empty() || there.starts_with('{')) && labels.iter().all(|label| there.contains(label));
        is_one.then(|| value.parse::<f64>().unwrap())
    };
    metrics.lines().filter_map(value).reduce(|sum, value| sum + value)
}

/// A chat with one message.
pub(crate) fn chat(content: &str, stream: bool) -> String {
    serde_json::json!({"model": "sim-8b", "stream": stream, "messages": [{"role": "user", "content": content}]})
        .to_string()
}

/// Name of the endpoint that answered.
pub(crate) fn endpoint<B>(response: &Response<B>) -> String {
    response.headers()["x-weft-endpoint"].to_str().unwrap().to_owned()
}

/// The rest of an answer's body.
#[track_caller]
pub(crate) fn text(response: Response<Incoming>) -> impl Future<Output = String> {
    let body = soon(response.collect());
    async move { String::from_utf8(body.await.unwrap().to_bytes().to_vec()).unwrap() }
}

/// The next chunk of an answer's body.
pub(crate) async fn chunk(response: &mut Response<Incoming>) -> String {
    let frame = soon(response.body_mut().frame()).await.unwrap().unwrap();
    String::from_utf8(frame.into_data().unwrap().to_vec()).unwrap()
}

pub(crate) fn tokenizer() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../weft/assets/sim-8b")
}

fn client() -> Client<HttpConnector, Full<Bytes>> {
    Client::builder(TokioExecutor::new()).build_http()
}

fn config() -> Config {
    let anywhere = "127.0.0.1:0".parse().unwrap();
    let minute = Duration::from_secs(60);
    Config {
        http: anywhere,
        admin: anywhere,
        policy: Policy::Weft,
        models: vec![ModelConfig { name: "sim-8b".to_owned(), repository: None, folder: Some(tokenizer()) }],
        // The limit is high, so that engines do not count as gone if the test process is suspended for some seconds.
        health: HealthConfig { every: Duration::from_millis(20), within: minute, ..HealthConfig::default() },
        limits: Limits { first_byte_within: minute, connect_within: minute, ..Limits::default() },
        ..Config::default()
    }
}

/// A directory with these engines.
fn roster(engines: &[&Engine]) -> Arc<Directory> {
    let directory = Arc::<Directory>::default();
    for (number, engine) in engines.iter().enumerate() {
        directory.put(&format!("e{number}"), &format!("n{number}"), &engine.url());
    }
    directory
}

/// A directory with the same index as in metadata and its followers.
pub(crate) struct Directory {
    roster: watch::Sender<Arc<Roster>>,
    index: Mutex<PrefixIndex>,
}

impl Default for Directory {
    fn default() -> Self {
        Self { roster: watch::Sender::new(Arc::default()), index: Mutex::default() }
    }
}

impl Residency for Directory {
    fn lookup(&self, prefix: &[IndexKey]) -> (Vec<Match>, Arc<Roster>) {
        (self.index.lock().leading(prefix), Arc::clone(&self.roster.borrow()))
    }

    fn age(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn rosters(&self) -> watch::Receiver<Arc<Roster>> {
        self.roster.subscribe()
    }
}

impl Directory {
    /// Adds an endpoint with its device holder, and its node with a host holder.
    pub(crate) fn put(&self, endpoint: &str, node: &str, url: &str) {
        let id: EndpointId = endpoint.parse().unwrap();
        let device = HolderKey::Device { endpoint: id.clone(), rank: 0 };
        let host = HolderKey::Node { node: node.parse().unwrap(), tier: Tier::Host };
        let spec = EndpointSpec {
            id: id.clone(),
            incarnation: Incarnation::new(1),
            url: url.to_owned(),
            node: Some(node.parse().unwrap()),
            ranks: 1,
            contracts: vec![contract()],
        };
        let nowhere = SocketAddr::from(([127, 0, 0, 1], 0));
        let node = NodeSpec {
            id: node.parse().unwrap(),
            incarnation: Incarnation::new(1),
            fabric: nowhere,
            bulk: nowhere,
            capacity: BTreeMap::new(),
            labels: BTreeMap::new(),
        };
        self.change(|roster| {
            roster.nodes.insert(node.id.clone(), node);
            roster.endpoints.insert(id, spec);
            for key in [device, host] {
                let holder = HolderId::new(u32::try_from(roster.holders.len()).unwrap());
                let generation = Generation::new(1);
                let incarnation = Incarnation::new(1);
                roster.holders.insert(holder, HolderGrant { key, holder, generation, incarnation });
            }
        });
    }

    pub(crate) fn change(&self, change: impl FnOnce(&mut Roster)) {
        self.roster.send_modify(|roster| change(Arc::make_mut(roster)));
    }

    /// Lists the first blocks of a prompt for a holder, such as `e0:0/device` or `n1/host`.
    pub(crate) fn store(&self, holder: &str, tokens: &[u32], blocks: usize) {
        self.store_salted("", holder, tokens, blocks);
    }

    /// Like [`Directory::store`], under a tenant's salt.
    pub(crate) fn store_salted(&self, salt: &str, holder: &str, tokens: &[u32], blocks: usize) {
        let hashes = BlockHasher::new(&contract().model_key.with_salt(salt)).prefix(tokens);
        assert!(hashes.len() >= blocks, "the prompt has {} blocks only", hashes.len());
        self.store_blocks(holder, &hashes[..blocks]);
    }

    pub(crate) fn store_blocks(&self, holder: &str, hashes: &[BlockHash]) {
        let roster = Arc::clone(&self.roster.borrow());
        let grant = roster.holders.values().find(|grant| grant.key.to_string() == holder).unwrap();
        for hash in hashes {
            self.index.lock().apply(grant.holder, Change::Stored(hash.index_key()));
        }
    }
}

pub(crate) fn contract() -> Contract {
    let model_key = ModelKey { model: "sim-8b".into(), ..ModelKey::default() };
    Contract { model_key, aliases: vec!["sim-8b".into(), "sim-8b-latest".into()], ..Contract::default() }
}
