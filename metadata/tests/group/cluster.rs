//! Test harness: a group of members, and callers of every role.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::panic::Location;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::runtime::Runtime;
use weft_index::{Change, Report, ReportAck, ReportForm};
use weft_metadata::{Config, Metadata};
use weft_metadata_proto::v1::{
    JoinRequest, Joined, LeaveRequest, LookupRequest, LookupResponse, PutEndpointRequest, Reply, ReportRequest,
    StatusRequest, StatusResponse, method,
};
use weft_service::certs::Ca;
use weft_service::config::IdentityFiles;
use weft_service::telemetry::Telemetry;
use weft_service::testing::own_ip;
pub(crate) use weft_service::testing::{PATIENCE, in_time};
use weft_transport::{CallError, Fabric, Identity, Metrics, Profile, Target};
use weft_types::rpc::Method;
use weft_types::{
    ByteSize, Contract, EndpointSpec, HolderGrant, Incarnation, IndexKey, MemberId, ModelKey, NodeSpec, Role, Tier,
};

/// Timeout of a call before the next member is tried, since a dead member does not answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Polling interval for conditions without an event to wait for.
const PAUSE: Duration = Duration::from_millis(20);

/// For tests that need a stable leader: leadership survives even if the whole process is suspended for three seconds.
pub(crate) fn steady(config: &mut Config) {
    config.raft.election_min = Duration::from_secs(3);
    config.raft.election_max = Duration::from_secs(4);
}

/// A group under test.
pub(crate) struct Cluster {
    folder: TempDir,
    ca: Ca,
    /// Members 1 to 3 are configured from the start; the others can be added later.
    addrs: BTreeMap<MemberId, SocketAddr>,
    running: BTreeMap<u64, Running>,
    alive: Alive,
    adjust: fn(&mut Config),
}

/// Running members, shared with callers.
type Alive = Arc<Mutex<BTreeSet<u64>>>;

struct Running {
    runtime: Runtime,
    metadata: Metadata,
    telemetry: Telemetry,
}

/// A process that calls the group.
#[derive(Clone)]
pub(crate) struct Caller {
    fabric: Fabric,
    addrs: BTreeMap<MemberId, SocketAddr>,
    alive: Alive,
    /// The member that last answered as the leader.
    leader: Arc<AtomicU64>,
}

impl Cluster {
    /// Starts three members. When this returns, each of them knows the group's leader and answers lookups.
    pub(crate) async fn start(adjust: fn(&mut Config)) -> Self {
        let mut cluster = Self::prepare(adjust);
        for member in 1..=3 {
            cluster.run(member).await;
        }
        // A majority is enough for a leader, so the third member may be behind.
        for member in 1..=3 {
            cluster.wait_until(member, |cluster| cluster.metric(member, "weft_metadata_applied_index") > 0.0).await;
        }
        cluster
    }

    /// Starts three members, and a node that joins. Returns the node's grant too.
    pub(crate) async fn with_node(adjust: fn(&mut Config)) -> (Self, Caller, HolderGrant) {
        let cluster = Self::start(adjust).await;
        let node = cluster.caller(Role::Node, "n1");
        let grant = node.join("n1", 1).await;
        (cluster, node, grant)
    }

    /// Configures three members without starting them.
    pub(crate) fn prepare(adjust: fn(&mut Config)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ca = Ca::init(folder.path(), "test").unwrap();
        // No other test takes a port there while its member is down.
        let ip = own_ip();
        // All sockets are held at the same time, so that the ports differ, and then closed for the members to bind.
        let sockets: Vec<UdpSocket> = (0..7).map(|_| UdpSocket::bind((ip, 0)).unwrap()).collect();
        let addrs = sockets.iter().map(|socket| socket.local_addr().unwrap());
        let addrs = (1..).map(MemberId::new).zip(addrs).collect();
        Self { folder, ca, addrs, running: BTreeMap::new(), alive: Alive::default(), adjust }
    }

    pub(crate) fn data(&self, member: u64) -> PathBuf {
        self.folder.path().join(format!("data-{member}"))
    }

    pub(crate) fn addr(&self, member: u64) -> SocketAddr {
        self.addrs[&MemberId::new(member)]
    }

    /// Changes the address of one of members 1 to 3, which must be down, to that of member 5, 6 or 7. Running members
    /// are not notified.
    pub(crate) fn relocate(&mut self, member: u64) {
        let addr = self.addr(member + 4);
        self.addrs.insert(MemberId::new(member), addr);
    }

    /// Id of a member's data directory, from its `member` file.
    pub(crate) fn disk(&self, member: u64) -> u64 {
        self.owner(member, 2)
    }

    /// Id of the group that a member belongs to, from its `member` file.
    pub(crate) fn group(&self, member: u64) -> u64 {
        self.owner(member, 3)
    }

    fn owner(&self, member: u64, word: usize) -> u64 {
        let owner = std::fs::read_to_string(self.data(member).join("member")).unwrap();
        u64::from_str_radix(owner.split_whitespace().nth(word).unwrap(), 16).unwrap()
    }

    /// Waits until the answer of a member's admin port to `/ready` contains this text.
    #[track_caller]
    pub(crate) fn wait_until_ready_says(&self, member: u64, reason: &str) -> impl Future<Output = ()> {
        let addr = self.running[&member].metadata.admin_addr();
        in_time(format!("member {member} to say: {reason}"), async move {
            while !ready(addr).await.contains(reason) {
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    fn identity(&self, role: Role, name: &str) -> IdentityFiles {
        let files = self.ca.issue_to(self.folder.path(), role.as_str(), name, 1).unwrap();
        IdentityFiles { cert: files.cert, key: files.key, ca: Ca::files(self.folder.path()).0 }
    }

    pub(crate) fn config(&self, member: u64) -> Config {
        let id = MemberId::new(member);
        let identity = self.identity(Role::Metadata, &member.to_string());
        let mut members = self.addrs.clone();
        members.retain(|other, _| other.get() <= 3 || *other == id);
        let mut config = Config::new(id, members, self.data(member), identity);
        config.fabric = self.addrs[&id];
        config.admin = "127.0.0.1:0".parse().unwrap();
        config.wal.segment = ByteSize::from_mib(1);
        // Tests share a machine with builds: a leader that is not scheduled for half a second must keep its leadership.
        config.raft.heartbeat = Duration::from_millis(150);
        config.raft.election_min = Duration::from_millis(600);
        config.raft.election_max = Duration::from_millis(1200);
        // Most tests do not send keep-alives, so their nodes must not expire.
        config.node_lease = 10 * PATIENCE;
        (self.adjust)(&mut config);
        config
    }

    /// Starts a member on its own runtime.
    pub(crate) async fn run(&mut self, member: u64) {
        self.run_with(self.config(member)).await;
    }

    pub(crate) async fn run_with(&mut self, config: Config) {
        let member = config.member.get();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let telemetry = Telemetry::for_tests();
        let for_member = telemetry.clone();
        let binding = runtime.spawn(async move { Metadata::bind(config, &for_member).await });
        let metadata = binding.await.unwrap().unwrap_or_else(|error| panic!("member {member}: {error}"));
        self.running.insert(member, Running { runtime, metadata, telemetry });
        self.alive.lock().insert(member);
    }

    /// Kills a member by shutting down its runtime without stopping its tasks first.
    pub(crate) async fn kill(&mut self, member: u64) {
        self.alive.lock().remove(&member);
        let Running { runtime, metadata, .. } = self.running.remove(&member).unwrap();
        tokio::task::spawn_blocking(move || {
            runtime.shutdown_timeout(PATIENCE);
            drop(metadata);
        })
        .await
        .unwrap();
    }

    /// Stops a member as an operator would.
    pub(crate) async fn drain(&mut self, member: u64) {
        self.alive.lock().remove(&member);
        let Running { runtime, metadata, .. } = self.running.remove(&member).unwrap();
        runtime.spawn(metadata.drain(Duration::from_secs(10))).await.unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(PATIENCE)).await.unwrap();
    }

    /// Value of a metric of a member, summed over labels.
    pub(crate) fn metric(&self, member: u64, name: &str) -> f64 {
        let families = self.running[&member].telemetry.registry.gather();
        let family = families.iter().find(|family| family.name() == name).unwrap_or_else(|| panic!("no metric {name}"));
        family.get_metric().iter().map(|metric| metric.get_counter().get_value() + metric.get_gauge().get_value()).sum()
    }

    /// Waits until a condition holds for a running member.
    #[track_caller]
    pub(crate) fn wait_until(&self, member: u64, reached: impl Fn(&Self) -> bool) -> impl Future<Output = ()> {
        in_time(format!("the condition to hold for member {member}"), async move {
            while !reached(self) {
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    /// Value of a counter's series with this label.
    pub(crate) fn labelled(&self, member: u64, name: &str, label: &str) -> f64 {
        let families = self.running[&member].telemetry.registry.gather();
        let family = families.iter().find(|family| family.name() == name).unwrap_or_else(|| panic!("no metric {name}"));
        let named = |metric: &&prometheus::proto::Metric| metric.get_label().iter().any(|pair| pair.value() == label);
        family.get_metric().iter().filter(named).map(|metric| metric.get_counter().get_value()).sum()
    }

    pub(crate) fn caller(&self, role: Role, name: &str) -> Caller {
        self.caller_with_certificate(role, name).0
    }

    /// A caller, and its certificate in PEM.
    pub(crate) fn caller_with_certificate(&self, role: Role, name: &str) -> (Caller, String) {
        let pem = self.identity(role, name).read().unwrap();
        let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
        let metrics = Metrics::register(&prometheus::Registry::new());
        let fabric = Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap();
        let addrs = self.addrs.clone();
        let alive = self.alive.clone();
        let leader = Arc::new(AtomicU64::new(1));
        (Caller { fabric, addrs, alive, leader }, pem.cert)
    }

    /// Waits for a leader that a majority follows.
    #[track_caller]
    pub(crate) fn leader(&self) -> impl Future<Output = u64> {
        in_time("a leader", async move {
            let admin = self.caller(Role::Admin, "observer");
            loop {
                for member in self.running.keys() {
                    if let Ok(status) = admin.attempt::<method::Status>(*member, &StatusRequest).await
                        && let Some(leader) = status.leader.filter(|leader| self.running.contains_key(&leader.get()))
                        && leader.get() == *member
                    {
                        return *member;
                    }
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    /// A running member that does not lead.
    #[track_caller]
    pub(crate) fn follower(&self) -> impl Future<Output = u64> {
        let leader = self.leader();
        async move {
            let leader = leader.await;
            *self.running.keys().find(|member| **member != leader).unwrap()
        }
    }
}

/// The response of an admin port to `/ready`, including the headers.
async fn ready(addr: SocketAddr) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(addr).await.unwrap();
    stream.write_all(b"GET /ready HTTP/1.1\r\nHost: member\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for (_, running) in std::mem::take(&mut self.running) {
            running.runtime.shutdown_background();
        }
    }
}

impl Caller {
    pub(crate) fn target(&self, member: u64) -> Target {
        let name = Some(member.to_string().parse().unwrap());
        Target { addr: self.addrs[&MemberId::new(member)], role: Role::Metadata, name }
    }

    pub(crate) fn fabric(&self) -> &Fabric {
        &self.fabric
    }

    /// Calls a running member once.
    pub(crate) async fn call<M: Method>(&self, member: u64, request: &M::Request) -> Result<M::Response, CallError> {
        self.fabric.call::<M>(&self.target(member), request, PATIENCE).await
    }

    /// Calls a member that may be down, with a short timeout. The caller is expected to retry.
    async fn attempt<M: Method>(&self, member: u64, request: &M::Request) -> Result<M::Response, CallError> {
        self.fabric.call::<M>(&self.target(member), request, ANSWER_WITHIN).await
    }

    /// Calls one member after another until one answers as the leader. Panics if it refuses.
    #[track_caller]
    pub(crate) fn ask<M: Method<Response = Reply<T>>, T>(&self, request: &M::Request) -> impl Future<Output = T> {
        let line = Location::caller();
        let answer = self.answer::<M, T>(request);
        async move { answer.await.unwrap_or_else(|reason| panic!("{line}: {}: refused: {reason}", M::NAME)) }
    }

    /// Like [`Caller::ask`], but returns the reason if the leader refuses.
    #[track_caller]
    pub(crate) fn answer<M: Method<Response = Reply<T>>, T>(
        &self,
        request: &M::Request,
    ) -> impl Future<Output = Result<T, String>> {
        in_time(format!("a leader that answers {}", M::NAME), async move {
            let mut member = self.leader.load(Ordering::Relaxed);
            loop {
                match self.attempt::<M>(member, request).await {
                    Ok(Reply::Done(answer)) => {
                        self.leader.store(member, Ordering::Relaxed);
                        return Ok(answer);
                    }
                    Ok(Reply::Refused(reason)) => return Err(reason),
                    Ok(Reply::Conflict(conflict)) => return Err(conflict.to_string()),
                    Ok(Reply::NotLeader { .. }) | Err(_) => member = self.next(member),
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    /// The next running member after `member`, in a circle.
    fn next(&self, member: u64) -> u64 {
        let alive = self.alive.lock();
        alive.range(member + 1..).next().or(alive.first()).copied().unwrap_or(member)
    }

    pub(crate) async fn status(&self, member: u64) -> Result<StatusResponse, CallError> {
        self.call::<method::Status>(member, &StatusRequest).await
    }

    /// Joins as a node with a host tier, and returns the grant of that tier.
    pub(crate) async fn join(&self, name: &str, incarnation: u64) -> HolderGrant {
        let request = JoinRequest { node: node(name, incarnation) };
        let Joined { mut grants, .. } = self.ask::<method::Join, _>(&request).await;
        assert_eq!(grants.len(), 1, "one tier, one grant");
        grants.remove(0)
    }

    /// Leaves as the node that joined by [`Caller::join`].
    pub(crate) async fn leave(&self, name: &str, incarnation: u64) {
        let NodeSpec { id, incarnation, fabric, .. } = node(name, incarnation);
        self.ask::<method::Leave, ()>(&LeaveRequest { node: id, incarnation, fabric }).await;
    }

    /// Adds an engine at a node, which serves this model.
    pub(crate) async fn put_endpoint(&self, id: &str, node: &str, model: &str) -> Vec<HolderGrant> {
        let model_key = ModelKey { model: model.into(), ..ModelKey::default() };
        let endpoint = EndpointSpec {
            id: id.parse().unwrap(),
            incarnation: Incarnation::new(1),
            url: format!("http://{id}"),
            node: Some(node.parse().unwrap()),
            ranks: 1,
            contracts: vec![Contract::of_one_rank(model_key, 4096)],
        };
        self.ask::<method::PutEndpoint, _>(&PutEndpointRequest { endpoint }).await
    }

    pub(crate) async fn report(&self, reports: Vec<Report>) -> Vec<ReportAck> {
        self.ask::<method::Report, _>(&ReportRequest { reports }).await
    }

    /// Reports to the leader without retries, which would affect acks and counters.
    pub(crate) async fn report_once(&self, leader: u64, reports: Vec<Report>) -> Vec<ReportAck> {
        match self.call::<method::Report>(leader, &ReportRequest { reports }).await.unwrap() {
            Reply::Done(acks) => acks,
            other => panic!("acks expected, got {other:?}"),
        }
    }

    /// Sends reports with these numbers, one after another.
    pub(crate) async fn store(&self, grant: &HolderGrant, numbers: RangeInclusive<u64>) {
        for number in numbers {
            assert_eq!(self.report(vec![stored(grant, number)]).await, [ReportAck::Applied { number }]);
        }
    }

    pub(crate) async fn lookup(&self, member: u64, prefix: &[IndexKey]) -> LookupResponse {
        let request = LookupRequest { prefix: prefix.to_vec() };
        self.call::<method::Lookup>(member, &request).await.unwrap()
    }

    /// Waits until a member has applied that one holder has all of `prefix`.
    #[track_caller]
    pub(crate) fn wait_for(&self, member: u64, prefix: &[IndexKey]) -> impl Future<Output = ()> {
        in_time(format!("member {member} to have all {} blocks", prefix.len()), async move {
            loop {
                let request = LookupRequest { prefix: prefix.to_vec() };
                if let Ok(found) = self.attempt::<method::Lookup>(member, &request).await
                    && found.matches.first().is_some_and(|first| first.blocks as usize == prefix.len())
                {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }
}

pub(crate) fn node(name: &str, incarnation: u64) -> NodeSpec {
    NodeSpec {
        id: name.parse().unwrap(),
        incarnation: Incarnation::new(incarnation),
        fabric: "127.0.0.1:7410".parse().unwrap(),
        bulk: "127.0.0.1:7412".parse().unwrap(),
        capacity: BTreeMap::from([(Tier::Host, ByteSize::from_mib(64))]),
        labels: BTreeMap::new(),
    }
}

/// Key of a block, by number.
pub(crate) fn key(number: u64) -> IndexKey {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&number.wrapping_mul(0x9E37_79B9_7F4A_7C15).to_le_bytes());
    bytes[8..].copy_from_slice(&number.to_le_bytes());
    IndexKey::from_bytes(bytes)
}

/// Keys of blocks 1 to `count`.
pub(crate) fn keys(count: u64) -> Vec<IndexKey> {
    (1..=count).map(key).collect()
}

/// Report `number` of a holder, which says that it stored block `number`.
pub(crate) fn stored(grant: &HolderGrant, number: u64) -> Report {
    Report {
        holder: grant.holder,
        generation: grant.generation,
        incarnation: grant.incarnation,
        number,
        form: ReportForm::default(),
        changes: vec![Change::Stored(key(number))],
    }
}
