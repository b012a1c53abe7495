//! The simulated cluster in virtual time: members on disks that lose power, nodes and a router, on a faulty network.

mod membership;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::time::{sleep, timeout};
use weft_metadata::Config;
use weft_metadata::testing::{Disk, Member};
use weft_metadata_client::{Follower, FollowerMetrics, MetadataClient};
use weft_metadata_proto::v1::{LookupRequest, method};
use weft_service::config::IdentityFiles;
use weft_transport::memory::Network;
use weft_transport::{Fabric, Peer, Target};
use weft_types::{ByteSize, IndexKey, MemberId, Role};

use self::membership::Membership;
use crate::accounts::Accounts;
use crate::event_log::EventLog;
use crate::invariants::the_index_equals_the_holdings_once_quiet::Holdings;
use crate::invariants::{self, Invariants, Witness};
use crate::network_faults::{FaultRates, SeededFaults};
use crate::node::{Node, Surroundings};

/// Longest time until the cluster is quiet after all faults are mended, including elections, leases and retries.
const REST_WITHIN: Duration = Duration::from_secs(30);

/// Number of consecutive checks, one every 50 ms, in which nothing may be left to do. Longer than a lease, so that a
/// node that metadata has expired learns of it.
const QUIET_LOOKS: usize = 60;

/// Additional time for a change of the group: a member is removed and added again, with a snapshot.
const CHANGED_WITHIN: Duration = Duration::from_secs(30);

/// Members that may join the initial ones.
const SPARE_MEMBERS: u64 = 2;

/// Number of blocks in total, and of those in each prefix.
const BLOCKS: usize = 120;
const PREFIX_BLOCKS: usize = 6;

/// Number of operators, who make calls concurrently.
const OPERATORS: u8 = 3;

/// Guards that a test can switch off, to check that the simulation then fails.
#[derive(Clone, Copy, Debug)]
pub struct Guards {
    /// Disks keep all data that they reported as synced.
    pub disks_sync: bool,
    /// Nodes retransmit reports that were not acknowledged.
    pub retransmit: bool,
    /// Nodes compare their blocks with the directory, after a loss and on a timer.
    pub compare: bool,
}

impl Default for Guards {
    fn default() -> Self {
        Self { disks_sync: true, retransmit: true, compare: true }
    }
}

/// The machine of a member. Its address and disk remain when the member crashes.
#[derive(Debug)]
struct Machine {
    addr: SocketAddr,
    disk: Disk,
    place: GroupPlace,
    alive: Option<(Member, Witness)>,
}

/// Whether the member is part of the group, or about to be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum GroupPlace {
    In,
    Out,
}

/// A router, which only consists of a follower.
#[derive(Debug)]
struct Router {
    fabric: Fabric,
    follower: Follower,
}

/// All processes, with their disks and the network.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) random: ChaCha8Rng,
    pub(crate) event_log: Arc<EventLog>,
    pub(crate) faults: Arc<SeededFaults>,
    invariants: Arc<Invariants>,
    network: Network,
    machines: BTreeMap<u64, Machine>,
    /// Number of initial members.
    founders: u64,
    membership: Membership,
    pub(crate) nodes: Vec<Node>,
    accounts: Accounts,
    guards: Guards,
    router: Option<Router>,
    pub(crate) blocks: Vec<IndexKey>,
    prefixes: Vec<Vec<IndexKey>>,
    entries_a_snapshot: u64,
    /// Number of engines that have attached so far. Each gets a higher incarnation than all before it.
    pub(crate) engine_lives: u64,
}

fn addr(host: u8) -> SocketAddr {
    (Ipv4Addr::new(10, 0, 0, host), 7400).into()
}

fn peer(role: Role, name: &str) -> Peer {
    Peer { cluster: "sim".parse().expect("a name"), role, name: name.parse().expect("a name") }
}

impl World {
    pub(crate) async fn new(seed: u64, guards: Guards, event_log: Arc<EventLog>) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let rates = FaultRates {
            lost: [0.0, 0.01, 0.1][random.random_range(0..3)],
            doubled: [0.0, 0.05, 0.2][random.random_range(0..3)],
            straggling: [0.0, 0.02, 0.1][random.random_range(0..3)],
        };
        let members = [3, 3, 3, 5][random.random_range(0..4)];
        let nodes = random.random_range(2..5);
        let entries_a_snapshot = [40, 150, 100_000][random.random_range(0..3)];
        event_log.note(format_args!("seed {seed}: {members} members, {nodes} nodes, {rates:?}, {entries_a_snapshot}"));
        let faults = Arc::new(SeededFaults::new(random.random(), rates));
        let network = Network::new(faults.clone());
        let invariants = Arc::new(Invariants::new(event_log.clone()));
        let blocks: Vec<IndexKey> = (0..BLOCKS).map(|_| IndexKey::from_bytes(random.random())).collect();
        let prefixes = blocks.chunks(PREFIX_BLOCKS).map(<[IndexKey]>::to_vec).collect();
        let machine = |id: u64| {
            let place = if id <= members { GroupPlace::In } else { GroupPlace::Out };
            let addr = addr(u8::try_from(id).expect("few members"));
            (id, Machine { addr, disk: Disk::default(), place, alive: None })
        };
        let machines: BTreeMap<u64, Machine> = (1..=members + SPARE_MEMBERS).map(machine).collect();
        let surroundings = Surroundings {
            network: network.clone(),
            members: machines.values().map(|machine| machine.addr).collect(),
            event_log: event_log.clone(),
            invariants: invariants.clone(),
            guards,
        };
        let node = |number: u8| {
            let id = format!("node-{number}").parse().expect("a name");
            Node::new(id, addr(100 + number), surroundings.clone())
        };
        let nodes = (0..nodes).map(node).collect();
        let operator = |number: u8| {
            let peer = peer(Role::Admin, &format!("operator-{number}"));
            (peer.name.clone(), network.bind(addr(150 + number), peer))
        };
        let operators = (0..OPERATORS).map(operator).collect();
        let accounts = Accounts::new(operators, &surroundings.members, &mut random, &surroundings.event_log);
        let fabric = network.bind(addr(140), peer(Role::Admin, "group"));
        let client = MetadataClient::new(fabric, surroundings.members.clone()).with_seed(random.random());
        let mut world = Self {
            random,
            event_log,
            faults,
            invariants,
            network,
            machines,
            founders: members,
            membership: Membership::new(client),
            nodes,
            accounts,
            guards,
            router: None,
            blocks,
            prefixes,
            entries_a_snapshot,
            engine_lives: 0,
        };
        for id in world.member_ids() {
            world.start_member(id).await;
        }
        world.nodes.iter_mut().for_each(Node::start);
        world.start_router();
        world
    }

    /// Members that are in the group, or about to be.
    pub(crate) fn member_ids(&self) -> Vec<u64> {
        self.machines.iter().filter(|(_, machine)| machine.place == GroupPlace::In).map(|(id, _)| *id).collect()
    }

    /// Whether the member belongs to the group and is not running.
    pub(crate) fn may_start(&self, id: u64) -> bool {
        self.machines.get(&id).is_some_and(|machine| machine.place == GroupPlace::In && machine.alive.is_none())
    }

    /// Running members.
    pub(crate) fn members_up(&self) -> Vec<u64> {
        self.machines.iter().filter(|(_, machine)| machine.alive.is_some()).map(|(id, _)| *id).collect()
    }

    /// Whether the group has committed an entry.
    fn has_formed(&self) -> bool {
        self.machines
            .values()
            .filter_map(|machine| machine.alive.as_ref())
            .any(|(member, _)| member.standing().applied > 0)
    }

    /// The member that leads the latest term, as far as the members know.
    pub(crate) fn leader(&self) -> Option<u64> {
        let standing =
            |(id, machine): (&u64, &Machine)| machine.alive.as_ref().map(|(member, _)| (member.standing(), *id));
        let leads = self.machines.iter().filter_map(standing).filter(|(standing, _)| standing.leads);
        leads.max_by_key(|(standing, _)| standing.term).map(|(_, id)| id)
    }

    fn config(&self, id: u64) -> Config {
        // The configuration lists the initial members and the member itself, but none that joined later.
        let known = self.machines.iter().filter(|(other, _)| **other <= self.founders || **other == id);
        let members = known.map(|(id, machine)| (MemberId::new(*id), machine.addr)).collect();
        let identity = IdentityFiles { cert: "/".into(), key: "/".into(), ca: "/".into() };
        let mut config = Config::new(MemberId::new(id), members, "/".into(), identity);
        config.wal.segment = ByteSize::from_bytes(16 << 10);
        config.wal.memory = ByteSize::from_bytes(8 << 10);
        config.snapshot.entries = self.entries_a_snapshot;
        config.snapshot.keep = ByteSize::from_bytes(self.entries_a_snapshot * 32);
        config
    }

    /// Starts a member from its disk. It is a violation if the member refuses the disk.
    pub(crate) async fn start_member(&mut self, id: u64) {
        let config = self.config(id);
        let fabric = self.network.bind(self.machines[&id].addr, peer(Role::Metadata, &id.to_string()));
        let witness = Witness::new(id, self.invariants.clone());
        self.invariants.restarted(id);
        let machine = self.machines.get_mut(&id).expect("a member");
        match Member::start(&config, fabric, &machine.disk, witness.clone()).await {
            Ok(member) => machine.alive = Some((member, witness)),
            // A member usually notices that a disk has lost synced data.
            Err(error) if !self.guards.disks_sync => {
                self.event_log.note(format_args!("member {id} refuses its disk: {error}"));
            }
            Err(error) => {
                self.event_log.violated("a disk that lost power is recovered", format_args!("member {id}: {error}"));
            }
        }
    }

    /// Makes disks lie about syncs from now on, if that guard is off.
    pub(crate) fn start_disk_faults(&self) {
        if !self.guards.disks_sync {
            for machine in self.machines.values() {
                machine.disk.lie_about_syncs();
            }
        }
    }

    /// Cuts the power of a member, either during one of its next writes or after a short time.
    pub(crate) async fn crash_member(&mut self, id: u64) {
        let operations = self.random.random_range(0..8);
        let after = Duration::from_millis(self.random.random_range(0..30));
        let machine = self.machines.get_mut(&id).expect("a member");
        let Some((member, witness)) = machine.alive.take() else { return };
        machine.disk.cut_power_after(operations);
        sleep(after).await;
        self.network.cut_off(machine.addr);
        witness.leave();
        drop(member);
        machine.disk = machine.disk.after_crash(&mut self.random);
    }

    /// Stops a member gracefully, so that it loses no data.
    pub(crate) async fn stop_member(&mut self, id: u64) {
        let machine = self.machines.get_mut(&id).expect("a member");
        let Some((member, witness)) = machine.alive.take() else { return };
        member.stop().await;
        witness.leave();
    }

    pub(crate) fn start_router(&mut self) {
        let fabric = self.network.bind(addr(200), peer(Role::Router, "router"));
        let members = self.machines.values().map(|machine| machine.addr).collect();
        let client = MetadataClient::new(fabric.clone(), members).with_seed(self.random.random());
        let metrics = FollowerMetrics::register(&prometheus::Registry::new());
        self.router = Some(Router { fabric, follower: client.follow(None, metrics) });
    }

    /// Addresses of all processes.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        let members = self.machines.values().map(|machine| machine.addr);
        let nodes = self.nodes.iter().map(|node| node.addr);
        members.chain(nodes).chain(self.accounts.addrs()).chain([addr(200), addr(140)]).collect()
    }

    /// Has operators start calls.
    pub(crate) fn operate(&mut self) {
        for words in self.accounts.ask(&mut self.random) {
            self.event_log.note(words);
        }
    }

    /// Looks up a prefix at a random member.
    pub(crate) fn look_up(&mut self) {
        let at = self.random.random_range(0..self.nodes.len());
        let prefix = self.prefixes[self.random.random_range(0..self.prefixes.len())].clone();
        let member = self.random.random_range(0..self.machines.len());
        let member = *self.machines.keys().nth(member).expect("counted");
        let fabric = self.nodes[at].fabric().or_else(|| self.router.as_ref().map(|router| router.fabric.clone()));
        let Some(fabric) = fabric else { return };
        let target = Target { addr: self.machines[&member].addr, role: Role::Metadata, name: None };
        let invariants = self.invariants.clone();
        tokio::spawn(async move {
            let request = LookupRequest { prefix };
            // A lookup without an answer proves nothing.
            if let Ok(answer) = fabric.call::<method::Lookup>(&target, &request, Duration::from_millis(300)).await {
                let grants: Vec<_> = answer.matches.into_iter().map(|found| found.grant).collect();
                invariants.answered(answer.applied, &grants);
            }
        });
    }

    /// Lets time pass, and checks the members at intervals.
    pub(crate) async fn pass(&self, span: Duration) {
        let until = tokio::time::Instant::now() + span;
        while tokio::time::Instant::now() < until {
            sleep(Duration::from_millis(20)).await;
            for (id, machine) in &self.machines {
                if let Some((member, _)) = &machine.alive {
                    self.invariants.stands(*id, member.standing());
                }
            }
        }
    }

    /// Mends all faults, waits until the cluster is quiet, and checks the invariants.
    pub(crate) async fn settle_and_check(&mut self) {
        self.event_log.note("everything is mended");
        self.faults.heal();
        self.faults.set(FaultRates::NONE);
        for id in self.member_ids() {
            let machine = &self.machines[&id];
            let unwell = machine.alive.as_ref().is_some_and(|(member, _)| !member.standing().well);
            if unwell {
                self.crash_member(id).await;
            }
            if self.may_start(id) {
                self.start_member(id).await;
            }
        }
        let changed = tokio::time::Instant::now() + CHANGED_WITHIN;
        while !self.membership.is_done() {
            if tokio::time::Instant::now() > changed {
                return self.event_log.violated(
                    "the group answers once mended",
                    format_args!("{}; {}", self.membership.left(), self.unrest()),
                );
            }
            self.advance().await;
            sleep(Duration::from_millis(100)).await;
        }
        self.nodes.iter_mut().filter(|node| !node.is_up()).for_each(Node::start);
        if self.router.is_none() {
            self.start_router();
        }
        let mut quiet = 0;
        let rested = eventually(REST_WITHIN, Duration::from_millis(50), || {
            quiet = if self.is_quiet() { quiet + 1 } else { 0 };
            quiet > QUIET_LOOKS
        });
        let rested = rested.await;
        if !rested {
            self.event_log.violated("the group answers once mended", self.unrest());
            return;
        }
        self.check().await;
    }

    fn is_quiet(&self) -> bool {
        let Some(applied) = self.applied() else { return false };
        let followed = self.router.as_ref().is_some_and(|router| router.follower.log_index() == Some(applied));
        followed && self.nodes.iter().all(Node::is_quiet) && self.accounts.is_quiet() && self.swept()
    }

    /// The index that all members have applied, if it is the same for all.
    fn applied(&self) -> Option<u64> {
        self.leader()?;
        let members = self.machines.values().filter(|machine| machine.place == GroupPlace::In);
        let mut applied = members.map(|machine| Some(machine.alive.as_ref()?.0.standing().applied));
        let first = applied.next()??;
        applied.all(|applied| applied == Some(first)).then_some(first)
    }

    fn swept(&self) -> bool {
        let due = |machine: &Machine| {
            machine.alive.as_ref().is_none_or(|(member, _)| member.directory(|it, _| it.sweep_due()))
        };
        !self.machines.values().filter(|machine| machine.place == GroupPlace::In).any(due)
    }

    fn unrest(&self) -> String {
        let standings: Vec<_> = self
            .machines
            .iter()
            .map(|(id, machine)| (id, machine.alive.as_ref().map(|(member, _)| (member.standing(), member.voters()))))
            .collect();
        let nodes: Vec<_> = self.nodes.iter().filter(|node| !node.is_quiet()).map(|node| node.id.to_string()).collect();
        let followed = self.router.as_ref().map(|router| router.follower.log_index());
        format!(
            "after {REST_WITHIN:?}: {standings:?}, not quiet {nodes:?}, followed to {followed:?}, swept {}",
            self.swept()
        )
    }

    async fn check(&self) {
        use invariants::{
            accounts_are_linearisable, divergence_returns_to_zero_once_quiet, no_acknowledged_fact_is_lost,
            replicas_apply_the_same, the_audit_names_each_request_once, the_follower_equals_the_directory_once_quiet,
            the_group_is_as_it_was_changed, the_index_equals_the_holdings_once_quiet,
        };
        let placed = || self.machines.iter().filter(|(_, machine)| machine.place == GroupPlace::In);
        let members = || placed().filter_map(|(id, machine)| Some((*id, &machine.alive.as_ref()?.0)));
        replicas_apply_the_same::compare(members(), &self.event_log);
        let expected: BTreeSet<u64> = self.member_ids().into_iter().collect();
        self.accounts.record(|record| {
            accounts_are_linearisable::check(record, members(), &self.event_log);
            for (id, member) in members() {
                the_audit_names_each_request_once::check(id, member, record, &self.event_log);
            }
        });
        let mut held = Holdings::new();
        for node in &self.nodes {
            node.held(&mut held);
        }
        for (id, member) in members() {
            the_group_is_as_it_was_changed::check(id, member, &expected, &self.event_log);
            the_index_equals_the_holdings_once_quiet::check(id, member, &self.blocks, &held, &self.event_log);
            self.invariants.acknowledged(|acknowledged| acknowledged.check(id, member, &self.event_log));
            if let Some(router) = &self.router {
                let prefixes: Vec<_> =
                    self.prefixes.iter().cloned().chain(self.blocks.iter().map(|block| vec![*block])).collect();
                the_follower_equals_the_directory_once_quiet::check(
                    &router.follower,
                    member,
                    &prefixes,
                    &self.event_log,
                );
            }
        }
        for node in &self.nodes {
            divergence_returns_to_zero_once_quiet::check(node, &self.event_log);
            if let Err(how) = node.probe().await {
                self.event_log.violated(no_acknowledged_fact_is_lost::NAME, how);
            }
        }
    }
}

impl Drop for World {
    /// Breaks a reference cycle: the services of a member refer to the network, and the network refers to them until
    /// their address is cut off.
    fn drop(&mut self) {
        for addr in self.addrs() {
            self.network.cut_off(addr);
        }
    }
}

/// Polls `holds` every `pause` until it returns true, for at most `within`.
async fn eventually(within: Duration, pause: Duration, mut holds: impl FnMut() -> bool) -> bool {
    let waiting = async {
        while !holds() {
            sleep(pause).await;
        }
    };
    timeout(within, waiting).await.is_ok()
}
