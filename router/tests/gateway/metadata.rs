//! A router that follows a real metadata member over QUIC.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;
use std::time::Duration;

use tokio::sync::mpsc;
use weft_index::{Change, Report, ReportAck, ReportForm};
use weft_metadata::Metadata;
use weft_metadata_client::MetadataClient;
use weft_router::{BindError, Config, Router};
use weft_service::certs::Ca;
use weft_service::config::IdentityFiles;
use weft_service::telemetry::Telemetry;
use weft_service::testing::own_ip;
use weft_transport::{Fabric, Identity, Metrics, Profile, Routes};
use weft_types::{
    ApiKey, BlockHasher, ByteSize, EndpointSpec, HolderGrant, Incarnation, MemberId, ModelKey, NodeSpec, Operated,
    OperatorAction, Prefetch, PrefetchRequest, Role, TenantId, TenantSettings, Tier,
};

use crate::cluster::{CHAT, Cluster, chat, contract, endpoint, soon, until};
use crate::engine::Engine;
use crate::prefix::{asked, is, prompt};

pub(crate) const DEADLINE: Duration = Duration::from_secs(20);
/// An address at which nothing listens.
const NOWHERE: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9));

pub(crate) fn identity(folder: &Path, ca: &Ca, role: Role, name: &str) -> IdentityFiles {
    let files = ca.issue_to(folder, role.as_str(), name, 1).unwrap();
    IdentityFiles { cert: files.cert, key: files.key, ca: Ca::files(folder).0 }
}

/// An address to be bound later. Its host is not used by anybody else, so no other test can take the port before that.
pub(crate) fn free() -> SocketAddr {
    UdpSocket::bind((own_ip(), 0)).unwrap().local_addr().unwrap()
}

pub(crate) async fn member(folder: &Path, ca: &Ca) -> (Metadata, SocketAddr) {
    let addr = free();
    let id = MemberId::new(1);
    let identity = identity(folder, ca, Role::Metadata, "1");
    let mut config = weft_metadata::Config::new(id, BTreeMap::from([(id, addr)]), folder.join("data"), identity);
    config.fabric = addr;
    config.admin = "127.0.0.1:0".parse().unwrap();
    config.node_lease = 10 * DEADLINE;
    (Metadata::bind(config, &Telemetry::for_tests()).await.unwrap(), addr)
}

/// A router that follows this member.
pub(crate) async fn router(folder: &Path, ca: &Ca, name: &str, member: SocketAddr) -> Cluster {
    Cluster::of_metadata(|config| follow(config, folder, ca, name, member)).await
}

/// Configures a router to follow this member.
fn follow(config: &mut Config, folder: &Path, ca: &Ca, name: &str, member: SocketAddr) {
    config.name = name.parse().unwrap();
    config.metadata = vec![member].into();
    config.fabric = "127.0.0.1:0".parse().unwrap();
    config.identity = Some(identity(folder, ca, Role::Router, name));
}

/// A metadata client with the identity of a node.
pub(crate) fn node(folder: &Path, ca: &Ca, name: &str, member: SocketAddr) -> MetadataClient {
    client(folder, ca, Role::Node, name, member)
}

fn client(folder: &Path, ca: &Ca, role: Role, name: &str, member: SocketAddr) -> MetadataClient {
    MetadataClient::new(fabric(folder, ca, role, name), vec![member])
}

pub(crate) fn fabric(folder: &Path, ca: &Ca, role: Role, name: &str) -> Fabric {
    let pem = identity(folder, ca, role, name).read().unwrap();
    let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
    let metrics = Metrics::register(&prometheus::Registry::new());
    Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap()
}

/// Registers a node with a host tier.
pub(crate) async fn join(node: &MetadataClient, name: &str) -> HolderGrant {
    join_with(node, name, Tier::Host, NOWHERE).await
}

pub(crate) async fn join_with(node: &MetadataClient, name: &str, tier: Tier, fabric: SocketAddr) -> HolderGrant {
    let spec = NodeSpec {
        id: name.parse().unwrap(),
        incarnation: Incarnation::new(1),
        fabric,
        bulk: NOWHERE,
        capacity: BTreeMap::from([(tier, ByteSize::from_mib(1))]),
        labels: BTreeMap::new(),
    };
    node.join(&spec, DEADLINE).await.unwrap().grants.remove(0)
}

pub(crate) async fn put(node: &MetadataClient, name: &str, engine: &Engine, on: &str) {
    node.put_endpoint(&spec(name, engine, on), DEADLINE).await.unwrap();
}

pub(crate) fn spec(name: &str, engine: &Engine, on: &str) -> EndpointSpec {
    let mut contract = contract();
    contract.parts = vec![weft_types::Part { bytes: 64, ranks: vec![0] }];
    EndpointSpec {
        id: name.parse().unwrap(),
        incarnation: Incarnation::new(1),
        url: engine.url(),
        node: Some(on.parse().unwrap()),
        ranks: 1,
        contracts: vec![contract],
    }
}

/// Has a node report that it stored the first blocks of a prompt.
pub(crate) async fn store(node: &MetadataClient, holder: &HolderGrant, tokens: &[u32], blocks: usize) {
    store_under(&contract().model_key, node, holder, tokens, blocks).await;
}

async fn store_under(key: &ModelKey, node: &MetadataClient, holder: &HolderGrant, tokens: &[u32], blocks: usize) {
    let hashes = BlockHasher::new(key).prefix(tokens);
    let report = Report {
        holder: holder.holder,
        generation: holder.generation,
        incarnation: holder.incarnation,
        number: 1,
        form: ReportForm::default(),
        changes: hashes.iter().take(blocks).map(|hash| Change::Stored(hash.index_key())).collect(),
    };
    assert_eq!(node.report(&[report], DEADLINE).await.unwrap(), [ReportAck::Applied { number: 1 }]);
}

/// The engine's cache is not reported, so what it was sent before would only be a guess.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_hinted_to_prefetch_what_it_has_on_disk_only() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (_metadata, addr) = member(folder.path(), &ca).await;
    let mut engine = Engine::start().await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let n1 = node(folder.path(), &ca, "n1", addr);
    let disk = join_with(&n1, "n1", Tier::Disk, NOWHERE).await;
    put(&n1, "e1", &engine, "n1").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let (content, tokens) = prompt();
    store(&n1, &disk, &tokens, 8).await;
    cluster.metric("weft_follower_blocks 8").await;
    assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &chat(&content, false)).await, is("e1", 512));
    cluster.metric("weft_router_matched_tokens_total{source=\"local\"} 512").await;
    cluster.metric("weft_router_prefetch_hints_total{outcome=\"failed\"} 1").await;
}

/// A node `n1` that only receives hints.
fn hinted(folder: &Path, ca: &Ca) -> (Fabric, mpsc::Receiver<PrefetchRequest>) {
    let (sender, hints) = mpsc::channel(8);
    let listening = fabric(folder, ca, Role::Node, "n1");
    listening.serve(Routes::new().rpc::<Prefetch, _, _>(&[Role::Router], move |_, hint| {
        sender.try_send(hint).unwrap();
        std::future::ready(Ok(()))
    }));
    (listening, hints)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocks_are_looked_up_by_the_revision_that_the_engines_weights_have_now() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (_metadata, addr) = member(folder.path(), &ca).await;
    let mut engine = Engine::start().await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let (listening, mut hints) = hinted(folder.path(), &ca);
    let [n1, n2] = ["n1", "n2"].map(|name| node(folder.path(), &ca, name, addr));
    let here = join_with(&n1, "n1", Tier::Host, listening.local_addr()).await;
    let there = join(&n2, "n2").await;
    let mut spec = spec("e1", &engine, "n1");
    spec.revise("second");
    n1.put_endpoint(&spec, DEADLINE).await.unwrap();
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let (content, tokens) = prompt();
    // Its own node still has blocks from before.
    store(&n1, &here, &tokens, 8).await;
    let second = ModelKey { revision: "second".to_owned(), ..contract().model_key };
    store_under(&second, &n2, &there, &tokens, 4).await;
    cluster.metric("weft_follower_blocks 12").await;
    assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &chat(&content, false)).await, is("e1", 256));
    let hint = soon(hints.recv()).await.unwrap();
    assert_eq!((hint.contract, hint.blocks.len()), (contract().id(), 4), "the node knows the first contract");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_whose_connector_is_off_is_served_without_blocks_of_its_node() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (_metadata, addr) = member(folder.path(), &ca).await;
    let mut engine = Engine::start().await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let n1 = node(folder.path(), &ca, "n1", addr);
    let here = join(&n1, "n1").await;
    let mut spec = spec("e1", &engine, "n1");
    spec.contracts = vec![weft_types::Contract::off(contract().aliases)];
    n1.put_endpoint(&spec, DEADLINE).await.unwrap();
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let (content, tokens) = prompt();
    store_under(&spec.contracts[0].model_key, &n1, &here, &tokens, 8).await;
    cluster.metric("weft_follower_blocks 8").await;
    assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &chat(&content, false)).await, is("e1", 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefetch_hint_names_the_peer_that_has_the_blocks() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (_metadata, addr) = member(folder.path(), &ca).await;
    let mut engine = Engine::start().await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let (listening, mut hints) = hinted(folder.path(), &ca);
    let [n1, n2] = ["n1", "n2"].map(|name| node(folder.path(), &ca, name, addr));
    join_with(&n1, "n1", Tier::Host, listening.local_addr()).await;
    let there = join(&n2, "n2").await;
    put(&n1, "e1", &engine, "n1").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let (content, tokens) = prompt();
    store(&n2, &there, &tokens, 8).await;
    cluster.metric("weft_follower_blocks 8").await;
    assert_eq!(asked(&cluster, &mut [&mut engine], CHAT, &chat(&content, false)).await, is("e1", 512));
    let hint = soon(hints.recv()).await.unwrap();
    assert_eq!((hint.blocks.len(), hint.peers), (8, vec![("n2".parse().unwrap(), NOWHERE)]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_and_prefixes_come_from_metadata() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (metadata, addr) = member(folder.path(), &ca).await;
    let mut e1 = Engine::start().await;
    let mut e2 = Engine::start().await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;

    let [n1, n2] = ["n1", "n2"].map(|name| node(folder.path(), &ca, name, addr));
    let host = join(&n1, "n1").await;
    join(&n2, "n2").await;
    put(&n1, "e1", &e1, "n1").await;
    put(&n2, "e2", &e2, "n2").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 2").await;

    let (content, tokens) = prompt();
    store(&n1, &host, &tokens, 4).await;
    cluster.metric("weft_follower_blocks 4").await;
    let mut engines = [&mut e1, &mut e2];
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e1", 256));

    // Without metadata, routing continues with the last known state. The engine does not report its cache, so it is
    // assumed to have what it was sent.
    soon(metadata.drain(Duration::from_secs(5))).await;
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e1", 512));
    let answering = cluster.posting(CHAT, &chat(&content, false));
    e1.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
    soon(cluster.router.drain(Duration::from_secs(5))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_come_and_go_with_metadatas_tenants() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let engine = Engine::start().await;
    // Metadata has not answered yet. So an unknown key may be valid, or no key may be needed.
    let nowhere = UdpSocket::bind("127.0.0.1:0").unwrap();
    let cluster = router(folder.path(), &ca, "router-0", nowhere.local_addr().unwrap()).await;
    assert_eq!(cluster.get("/v1/models").await.status(), 503);
    assert_eq!(models(&cluster, &ApiKey::new("ci".parse().unwrap(), [1; 32])).await, 503);
    assert_eq!(cluster.admin("/started").await, "not ready: no metadata member has answered yet\n");

    let (_metadata, addr) = member(folder.path(), &ca).await;
    let cluster = router(folder.path(), &ca, "router-1", addr).await;
    let n1 = node(folder.path(), &ca, "n1", addr);
    join(&n1, "n1").await;
    put(&n1, "e1", &engine, "n1").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    until(async || cluster.get("/v1/models").await.status() == 200).await;

    let operator = client(folder.path(), &ca, Role::Admin, "operator", addr);
    let (tenant, key): (TenantId, _) = ("acme".parse().unwrap(), ApiKey::new("ci".parse().unwrap(), [1; 32]));
    let settings = TenantSettings::default();
    let add = OperatorAction::PutTenant { tenant: tenant.clone(), settings, unsalted: false };
    operator.operate(add, DEADLINE).await.unwrap();
    until(async || cluster.get("/v1/models").await.status() == 401).await;
    let add = OperatorAction::AddKey { tenant: tenant.clone(), key: key.id().clone(), hash: key.hash() };
    operator.operate(add, DEADLINE).await.unwrap();
    until(async || models(&cluster, &key).await == 200).await;
    let Operated::Salt(Some(salt)) =
        operator.operate(OperatorAction::ReadSalt { tenant: tenant.clone() }, DEADLINE).await.unwrap()
    else {
        panic!("a tenant has a salt")
    };
    let mut engine = engine;
    let mut request = cluster.request(CHAT, &chat("hello", false));
    authorize(&mut request, &key);
    let answering = cluster.sending(request);
    let asked = engine.asked().await;
    assert!(String::from_utf8_lossy(&asked.body).contains(&salt.reveal()));
    asked.answer_json("{}");
    assert_eq!(answering.await.unwrap().status(), 200);

    let remove = OperatorAction::RemoveKey { tenant, key: key.id().clone() };
    operator.operate(remove, DEADLINE).await.unwrap();
    until(async || models(&cluster, &key).await == 401).await;
    assert_eq!(cluster.get("/v1/models").await.status(), 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_router_that_starts_while_metadata_is_down_serves_with_what_it_saved() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (metadata, addr) = member(folder.path(), &ca).await;
    let mut engine = Engine::start().await;
    let state = folder.path().join("state");
    std::fs::write(&state, "not a folder").unwrap();
    let start = async || {
        Cluster::of_metadata(|config| {
            follow(config, folder.path(), &ca, "router-1", addr);
            config.state_dir = Some(state.clone());
        })
        .await
    };
    let cluster = start().await;
    until(async || cluster.admin("/state").await.contains("state_dir: ")).await;
    std::fs::remove_file(&state).unwrap();
    until(async || !cluster.admin("/state").await.contains("state_dir: ")).await;
    let operator = client(folder.path(), &ca, Role::Admin, "operator", addr);
    let key = add_tenant(&operator, "acme", 100).await;
    let n1 = node(folder.path(), &ca, "n1", addr);
    join(&n1, "n1").await;
    put(&n1, "e1", &engine, "n1").await;
    // What came before the engine is saved, too, once the engine is.
    let file = state.join("metadata-test");
    let url = engine.url();
    until(async || {
        let saved = std::fs::read(&file).unwrap_or_default();
        saved.windows(url.len()).any(|part| part == url.as_bytes())
    })
    .await;
    soon(metadata.drain(Duration::from_secs(5))).await;
    soon(cluster.router.drain(Duration::from_secs(5))).await;

    let cluster = start().await;
    until(async || models(&cluster, &key).await == 200).await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    assert_eq!(cluster.admin("/started").await, "started\n");
    assert_eq!(cluster.get("/v1/models").await.status(), 401);
    let mut request = cluster.request(CHAT, &chat("hello", false));
    authorize(&mut request, &key);
    let answering = cluster.sending(request);
    engine.asked().await.answer_json("{}");
    assert_eq!(endpoint(&answering.await.unwrap()), "e1");
}

/// With equal weights, the light tenant's second request would go before the heavy one's second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenants_have_their_turns_by_their_weights_in_metadata() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (_metadata, addr) = member(folder.path(), &ca).await;
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_metadata(|config| {
        follow(config, folder.path(), &ca, "router-1", addr);
        config.admission.passing = 1;
    })
    .await;
    let n1 = node(folder.path(), &ca, "n1", addr);
    join(&n1, "n1").await;
    put(&n1, "e1", &engine, "n1").await;
    cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
    let operator = client(folder.path(), &ca, Role::Admin, "operator", addr);
    let [light, heavy] = [add_tenant(&operator, "light", 100).await, add_tenant(&operator, "heavy", 400).await];
    for key in [&light, &heavy] {
        until(async || models(&cluster, key).await == 200).await;
    }

    let mut answering = Vec::new();
    for (waiting, key) in [&light, &light, &heavy, &heavy, &heavy].into_iter().enumerate() {
        let mut request = cluster.request(CHAT, &chat(&key.id().to_string(), false));
        authorize(&mut request, key);
        answering.push(cluster.sending(request));
        cluster.metric(&format!("weft_router_admission_waiting_requests{{model=\"sim-8b\"}} {waiting}")).await;
    }
    for tenant in ["light", "heavy", "heavy", "heavy", "light"] {
        let asked = engine.asked().await;
        assert!(String::from_utf8_lossy(&asked.body).contains(tenant), "{tenant} is next");
        asked.answer_json("{}");
    }
    for answer in answering {
        assert_eq!(soon(answer).await.unwrap().status(), 200);
    }
}

/// Adds a tenant of this weight, with an API key of the same name.
async fn add_tenant(operator: &MetadataClient, name: &str, weight: u16) -> ApiKey {
    let (tenant, key): (TenantId, _) = (name.parse().unwrap(), ApiKey::new(name.parse().unwrap(), [1; 32]));
    let settings = TenantSettings { weight, ..TenantSettings::default() };
    let add = OperatorAction::PutTenant { tenant: tenant.clone(), settings, unsalted: false };
    operator.operate(add, DEADLINE).await.unwrap();
    let add = OperatorAction::AddKey { tenant, key: key.id().clone(), hash: key.hash() };
    operator.operate(add, DEADLINE).await.unwrap();
    key
}

fn authorize<B>(request: &mut http::Request<B>, key: &ApiKey) {
    request.headers_mut().insert("authorization", format!("Bearer {}", key.reveal()).parse().unwrap());
}

/// Status of an answer to a caller with this key.
async fn models(cluster: &Cluster, key: &ApiKey) -> u16 {
    let mut request = cluster.request("/v1/models", "");
    *request.method_mut() = http::Method::GET;
    authorize(&mut request, key);
    soon(cluster.client.request(request)).await.unwrap().status().as_u16()
}

#[tokio::test]
async fn metadata_without_an_identity_is_refused() {
    let config = Config { metadata: vec!["127.0.0.1:7400".parse().unwrap()].into(), ..Config::default() };
    let error = Router::bind(config, &Telemetry::for_tests()).await.unwrap_err();
    assert!(matches!(error, BindError::NoIdentity), "{error}");
}
