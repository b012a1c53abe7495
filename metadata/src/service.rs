//! The metadata service on the fabric: its methods, and who may call them.
//!
//! | method | roles | restrictions |
//! |---|---|---|
//! | `Join`, `KeepAlive`, `Leave` | node | only for itself: its certificate's name is the node's |
//! | `PutEndpoint`, `RemoveEndpoint` | node | only endpoints attached to it |
//! | `ForgetEndpoint` | router | only endpoints that no node reports for |
//! | `Report` | node | only holders of its tiers and of endpoints attached to it |
//! | `Digests` | node | as for `Report` |
//! | `Allowance` | node | only for itself |
//! | `Locate` | node | any member answers |
//! | `Lookup`, `Roster` | node, router, admin | any member answers, from its applied state |
//! | `LastCopies` | node | only for itself; any member answers |
//! | `Watch` | router; node for accounts only | any member; salts and key hashes go to routers only |
//! | `Status` | router, admin | any member |
//! | `Tenants`, `Leases`, `Audit`, `Revoked` | admin | any member; without secrets |
//! | `Operate`, `Replace` | admin | through the log, under the name in the certificate |
//! | `Backup` | admin | any member; recorded in the audit trail |
//! | `ChangeMembers`, `TransferLeader` | admin | recorded in the audit trail |
//!
//! If only the leader can serve a method, other members answer with the leader's address.

pub(crate) mod absent_nodes;
pub(crate) mod allowances;
pub(crate) mod backup;
mod leads;
pub(crate) mod liveness;
pub(crate) mod maintenance;
mod operate;
pub(crate) mod reports;
pub(crate) mod status;
pub(crate) mod watch;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tracing::info;
use weft_index::{IndexReader, Match, Report, ReportAck};
use weft_metadata_proto::v1::{
    Allowance, AllowanceRequest, ChangeMembersRequest, DigestsRequest, HolderDigests, HolderMatch, JoinRequest, Joined,
    KeepAliveRequest, LastCopiesRequest, LastCopiesResponse, LeaveRequest, LocateRequest, LocateResponse,
    LookupRequest, LookupResponse, MembersChange, PutEndpointRequest, RemoveEndpointRequest, Reply, ReportRequest,
    RosterRequest, RosterResponse, StatusRequest, StatusResponse, TransferLeaderRequest, method,
};
use weft_metadata_state::{Command, Outcome};
use weft_transport::{Peer, Refusal, RefusalCode, Routes};
use weft_types::{EndpointId, Generation, HolderGrant, HolderId, HolderKey, LogTime, MemberId, NodeId, Role, Roster};

use self::allowances::Allowances;
use self::leads::leads;
use self::liveness::Liveness;
use self::operate::requester;
use self::reports::{ReportBatcher, ReportError};
use self::watch::Watches;
use crate::group::{Group, ProposeError};
use crate::log::LogStore;
use crate::membership_changes::MembershipChanges;
use crate::metrics::Metrics;

/// Time after which a subscription is ended if the subscriber does not read the next item.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Maximum number of commands, except reports, that may wait for the log at a time: a few for each node in the roster.
pub(crate) const PROPOSALS_MAX: usize = 2048;

const NODES: &[Role] = &[Role::Node];
const ROUTERS: &[Role] = &[Role::Router];
const WATCHERS: &[Role] = &[Role::Router, Role::Node];
const READERS: &[Role] = &[Role::Node, Role::Router, Role::Admin];
const OPERATORS: &[Role] = &[Role::Admin];
/// A member may only add itself, see [`Service::change_members`].
const MEMBER_CHANGERS: &[Role] = &[Role::Admin, Role::Metadata];
/// Roles that may read the status; a router shows it on its console.
const STATUS_READERS: &[Role] = &[Role::Admin, Role::Router];

/// State shared by the handlers.
#[derive(Debug)]
pub(crate) struct Service {
    pub(crate) group: Group,
    pub(crate) log: LogStore,
    pub(crate) liveness: Arc<Liveness>,
    pub(crate) reports: ReportBatcher,
    pub(crate) allowances: Mutex<Allowances>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) members: MembershipChanges,
    /// Whether members may add themselves.
    pub(crate) follow_members: bool,
    /// Permits for commands; see [`PROPOSALS_MAX`].
    pub(crate) proposals: Semaphore,
    pub(crate) metrics: Metrics,
}

/// Result of a handler.
type HandlerResult<T> = Result<T, Refusal>;

impl Service {
    /// Adds the methods of the service.
    pub(crate) fn routes(self: Arc<Self>, routes: Routes) -> Routes {
        macro_rules! rpc {
            ($routes:expr, $method:ident, $roles:expr, $handler:ident) => {{
                let service = self.clone();
                $routes.rpc::<method::$method, _, _>($roles, move |peer, request| {
                    let service = service.clone();
                    async move { service.$handler(&peer, request).await }
                })
            }};
        }
        let routes = rpc!(routes, Join, NODES, join);
        let routes = rpc!(routes, KeepAlive, NODES, keep_alive);
        let routes = rpc!(routes, Leave, NODES, leave);
        let routes = rpc!(routes, PutEndpoint, NODES, put_endpoint);
        let routes = rpc!(routes, RemoveEndpoint, NODES, remove_endpoint);
        let routes = rpc!(routes, ForgetEndpoint, ROUTERS, forget_endpoint);
        let routes = rpc!(routes, Report, NODES, report);
        let routes = rpc!(routes, Digests, NODES, digests);
        let routes = rpc!(routes, Lookup, READERS, lookup);
        let routes = rpc!(routes, Allowance, NODES, allowance);
        let routes = rpc!(routes, Locate, NODES, locate);
        let routes = rpc!(routes, LastCopies, NODES, last_copies);
        let routes = rpc!(routes, Roster, READERS, roster);
        let routes = rpc!(routes, Status, STATUS_READERS, status);
        let routes = rpc!(routes, ChangeMembers, MEMBER_CHANGERS, change_members);
        let routes = rpc!(routes, TransferLeader, OPERATORS, transfer_leader);
        let routes = rpc!(routes, Operate, OPERATORS, operate);
        let routes = rpc!(routes, Replace, OPERATORS, replace);
        let routes = rpc!(routes, Tenants, OPERATORS, tenants);
        let routes = rpc!(routes, Leases, OPERATORS, leases);
        let routes = rpc!(routes, Audit, OPERATORS, audit);
        let routes = rpc!(routes, Revoked, OPERATORS, revoked);
        let watches = self.watches.clone();
        routes.subscription::<method::Watch, _, _>(WATCHERS, move |peer, request, publisher| {
            let watches = watches.clone();
            async move { watches.serve(peer, request, publisher).await }
        })
    }

    async fn join(&self, peer: &Peer, request: JoinRequest) -> HandlerResult<Reply<Joined>> {
        let node = request.node;
        check_self(peer, &node.id)?;
        if let Some(reason) = self.lives_elsewhere(&node.id, node.fabric) {
            return Ok(Reply::Refused(reason));
        }
        let id = node.id.clone();
        let incarnation = node.incarnation;
        let outcome = self.propose(|at| Command::Join { at, node }).await?;
        let reply = reply(outcome, |outcome| Some(Joined { grants: granted(outcome)?, lease: self.liveness.term() }))?;
        if let (Reply::Done(_), Some(leadership)) = (&reply, self.group.leadership()) {
            self.liveness.renew(leadership, &id, incarnation, Instant::now());
        }
        Ok(reply)
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn keep_alive(&self, peer: &Peer, request: KeepAliveRequest) -> HandlerResult<Reply<bool>> {
        check_self(peer, &request.node)?;
        let Some(leadership) = self.group.leadership() else {
            return Ok(Reply::NotLeader { leader: self.group.leader_addr() });
        };
        let roster = &self.group.machine.read_view().roster;
        let known = roster.nodes.get(&request.node).is_some_and(|node| node.incarnation == request.incarnation);
        if known {
            self.liveness.renew(leadership, &request.node, request.incarnation, Instant::now());
        }
        Ok(Reply::Done(known))
    }

    async fn leave(&self, peer: &Peer, request: LeaveRequest) -> HandlerResult<Reply<()>> {
        let LeaveRequest { node, incarnation, fabric } = request;
        check_self(peer, &node)?;
        if self.lives_elsewhere(&node, fabric).is_some() {
            // This node was never admitted, so there is nothing to remove.
            return Ok(Reply::Done(()));
        }
        reply(self.propose(|at| Command::Leave { at, node, incarnation }).await?, done)
    }

    async fn put_endpoint(&self, peer: &Peer, request: PutEndpointRequest) -> HandlerResult<Reply<Vec<HolderGrant>>> {
        let endpoint = request.endpoint;
        if endpoint.node.as_ref().is_none_or(|node| node.name() != &peer.name) {
            let attached = endpoint.node.as_ref().map_or("no node".to_owned(), ToString::to_string);
            let message =
                format!("endpoint {} is attached to {attached}: node {} may not change it", endpoint.id, peer.name);
            return Err(Refusal::new(RefusalCode::Forbidden, message));
        }
        reply(self.propose(|at| Command::PutEndpoint { at, endpoint }).await?, granted)
    }

    async fn remove_endpoint(&self, peer: &Peer, request: RemoveEndpointRequest) -> HandlerResult<Reply<()>> {
        let RemoveEndpointRequest { endpoint, incarnation, .. } = request;
        if self.group.leadership().is_none() {
            return Ok(Reply::NotLeader { leader: self.group.leader_addr() });
        }
        if !self.is_attached(peer, &endpoint) {
            // The command that attaches the endpoint may still be in flight: wait for it by proposing a command that
            // changes nothing.
            if let Err(error) = self.propose(|at| Command::Sweep { at, budget: 0 }).await? {
                return reply(Err(error), done);
            }
        }
        if !self.is_attached(peer, &endpoint) {
            // A node that was cut off may not know yet that its engine has moved to another node. There is nothing to
            // remove then.
            return Ok(Reply::Done(()));
        }
        reply(self.propose(|at| Command::RemoveEndpoint { at, endpoint, incarnation }).await?, done)
    }

    async fn forget_endpoint(&self, peer: &Peer, request: RemoveEndpointRequest) -> HandlerResult<Reply<()>> {
        let RemoveEndpointRequest { endpoint, incarnation, .. } = request;
        if self.group.leadership().is_none() {
            return Ok(Reply::NotLeader { leader: self.group.leader_addr() });
        }
        let roster = self.group.machine.read_view().roster.clone();
        // Another router may have been first, and the engine may have started again since.
        if roster.endpoints.get(&endpoint).is_none_or(|spec| spec.incarnation != incarnation || spec.node.is_none()) {
            return Ok(Reply::Done(()));
        }
        info!(%endpoint, by = %peer.name, "a router has found an endpoint lost");
        reply(self.propose(|at| Command::ForgetEndpoint { at, endpoint }).await?, done)
    }

    async fn report(&self, peer: &Peer, request: ReportRequest) -> HandlerResult<Reply<Vec<ReportAck>>> {
        if self.group.leadership().is_none() {
            return Ok(Reply::NotLeader { leader: self.group.leader_addr() });
        }
        let holders = request.reports.iter().map(|report| (report.holder, report.generation));
        let granted = self.check_holders(peer, holders)?;
        let reports =
            request.reports.into_iter().zip(&granted).filter_map(|(report, granted)| granted.then_some(report));
        let reports: Vec<Report> = reports.collect();
        let acks = if reports.is_empty() { Ok(Vec::new()) } else { self.reports.report(reports).await };
        match acks {
            Ok(acks) => {
                let mut acks = acks.into_iter();
                let ack = |granted| if granted { acks.next().expect("an ack each") } else { ReportAck::Fenced };
                Ok(Reply::Done(granted.into_iter().map(ack).collect()))
            }
            Err(ReportError::Propose(error)) => reply(Err(error), |_| None),
            Err(error @ ReportError::TooLong { .. }) => Err(Refusal::new(RefusalCode::BadRequest, error.to_string())),
            Err(error @ ReportError::Overloaded) => {
                self.metrics.reports_overloaded.inc();
                Err(Refusal::new(RefusalCode::Overloaded, error.to_string()))
            }
        }
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn digests(&self, peer: &Peer, request: DigestsRequest) -> HandlerResult<Reply<Option<HolderDigests>>> {
        let DigestsRequest { holder, generation, groups, .. } = request;
        if self.group.leadership().is_none() {
            return Ok(Reply::NotLeader { leader: self.group.leader_addr() });
        }
        self.check_holders(peer, std::iter::once((holder, generation)))?;
        let state = self.group.machine.state();
        let listed = state.directory.digests(holder, generation);
        Ok(Reply::Done(listed.map(|(number, listed)| HolderDigests::compare(number, listed, &groups))))
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn lookup(&self, _peer: &Peer, request: LookupRequest) -> HandlerResult<LookupResponse> {
        check_informed(&self.group)?;
        let _timed = self.metrics.lookup_seconds.start_timer();
        let (found, view) = self.group.machine.lookup(&request.prefix);
        Ok(LookupResponse { applied: view.index, matches: with_grants(&found, &view.roster) })
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn locate(&self, peer: &Peer, request: LocateRequest) -> HandlerResult<LocateResponse> {
        check_informed(&self.group)?;
        let _timed = self.metrics.lookup_seconds.start_timer();
        let LocateRequest { before, span } = request;
        let find = |index: &IndexReader| (index.estimate(&span), index.sightings(&before, &span));
        let ((found, sightings), view) = self.group.machine.read_index(find);
        let leads = leads(&view.roster, &peer.name, &found, &sightings, before.len());
        Ok(LocateResponse { matches: with_grants(&found, &view.roster), leads })
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn allowance(&self, peer: &Peer, request: AllowanceRequest) -> HandlerResult<Reply<Allowance>> {
        check_self(peer, &request.node)?;
        if self.group.leadership().is_none() {
            return Ok(Reply::NotLeader { leader: self.group.leader_addr() });
        }
        let mut allowances = self.allowances.lock();
        let now = Instant::now();
        if allowances.are_outdated(now) {
            allowances.count(&self.group.machine.state().directory, now);
        }
        Ok(Reply::Done(allowances.answer(request)))
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn last_copies(&self, peer: &Peer, request: LastCopiesRequest) -> HandlerResult<LastCopiesResponse> {
        check_informed(&self.group)?;
        let LastCopiesRequest { node, blocks, .. } = request;
        check_self(peer, &node)?;
        if blocks.len() > LastCopiesRequest::BLOCKS_MAX {
            let message = format!("{} blocks: at most {} in one request", blocks.len(), LastCopiesRequest::BLOCKS_MAX);
            return Err(Refusal::new(RefusalCode::BadRequest, message));
        }
        let mut applied = self.group.machine.read_view().index;
        let mut positions = Vec::new();
        for (position, block) in (0..).zip(blocks) {
            let (found, view) = self.group.machine.lookup(&[block]);
            applied = applied.min(view.index);
            let mut holders = found.iter().filter_map(|found| view.roster.holders.get(&found.holder));
            if !holders.any(|grant| matches!(&grant.key, HolderKey::Node { node: holder, .. } if *holder != node)) {
                positions.push(position);
            }
        }
        Ok(LastCopiesResponse { applied, positions })
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn roster(&self, _peer: &Peer, _request: RosterRequest) -> HandlerResult<RosterResponse> {
        check_informed(&self.group)?;
        let view = self.group.machine.read_view();
        Ok(RosterResponse { applied: view.index, roster: Roster::clone(&view.roster) })
    }

    #[expect(clippy::unused_async, reason = "handlers have one shape")]
    async fn status(&self, _peer: &Peer, _request: StatusRequest) -> HandlerResult<StatusResponse> {
        Ok(status::status(&self.group, &self.log))
    }

    async fn change_members(&self, peer: &Peer, request: ChangeMembersRequest) -> HandlerResult<Reply<MembersChange>> {
        if peer.role == Role::Metadata && !(self.follow_members && adds_only(peer, &request)) {
            let message = format!(
                "member {} may only add itself, and only to a group whose members have `follow_members` set",
                peer.name
            );
            return Err(Refusal::new(RefusalCode::Forbidden, message));
        }
        info!(by = %requester(peer), add = ?request.add, remove = ?request.remove, force = request.force,
            "received a request to change the members");
        Ok(self.members.change(requester(peer), request).await)
    }

    async fn transfer_leader(&self, peer: &Peer, request: TransferLeaderRequest) -> HandlerResult<Reply<MemberId>> {
        info!(operator = %peer.name, to = ?request.to, "received a request to transfer leadership");
        Ok(self.members.transfer(requester(peer), request.to.map(MemberId::get)).await)
    }

    async fn propose(&self, command: impl FnOnce(LogTime) -> Command) -> HandlerResult<Result<Outcome, ProposeError>> {
        let Ok(_room) = self.proposals.try_acquire() else {
            let message = format!("too many commands are queued for the log ({PROPOSALS_MAX}): try again later");
            return Err(Refusal::new(RefusalCode::Overloaded, message));
        };
        Ok(self.group.propose(command).await)
    }

    /// Returns the reason if a node may not join because one of the same name is alive at another address: the two
    /// would keep taking the name from each other. A node that died may come back at any address once its lease has
    /// expired. Only the leader knows which nodes are alive, so this cannot be decided when the command is applied.
    fn lives_elsewhere(&self, id: &NodeId, fabric: SocketAddr) -> Option<String> {
        let view = self.group.machine.read_view();
        let known = view.roster.nodes.get(id).filter(|known| known.fabric != fabric)?;
        self.liveness.left(self.group.leadership()?, id, Instant::now()).map(|_| {
            format!(
                "node {id} joins from {fabric}, but is alive at {}: is another process using its name and a copy of \
                 its `state_dir`? Give each process its own name, certificate and `state_dir`. If the node has only \
                 moved, it can join soon, without any action",
                known.fabric,
            )
        })
    }

    /// Whether the endpoint is attached to the peer.
    fn is_attached(&self, peer: &Peer, endpoint: &EndpointId) -> bool {
        let view = self.group.machine.read_view();
        let known = view.roster.endpoints.get(endpoint);
        known.and_then(|known| known.node.as_ref()).is_some_and(|node| node.name() == &peer.name)
    }

    /// Checks that the holders belong to the peer, and returns for each whether its generation is current. Reports of
    /// other generations must not enter the log: the peer may not know yet that its holder was retired, and the number
    /// may since belong to another node.
    fn check_holders(
        &self,
        peer: &Peer,
        holders: impl Iterator<Item = (HolderId, Generation)>,
    ) -> Result<Vec<bool>, Refusal> {
        let roster = &self.group.machine.read_view().roster;
        let mut are_current = Vec::new();
        for (holder, generation) in holders {
            let grant = roster.holders.get(&holder).filter(|grant| grant.generation == generation);
            are_current.push(grant.is_some());
            let Some(grant) = grant else { continue };
            let node = match &grant.key {
                HolderKey::Node { node, .. } => Some(node),
                HolderKey::Device { endpoint, .. } => {
                    roster.endpoints.get(endpoint).and_then(|endpoint| endpoint.node.as_ref())
                }
            };
            if node.is_none_or(|node| node.name() != &peer.name) {
                let message =
                    format!("holder {} is {}: node {} may not report for it", grant.holder, grant.key, peer.name);
                return Err(Refusal::new(RefusalCode::Forbidden, message));
            }
        }
        Ok(are_current)
    }
}

/// Refuses to serve reads from a member without current state: a member that is new or lost its disk would report an
/// empty cluster, and a removed one would return outdated state.
fn check_informed(group: &Group) -> Result<(), Refusal> {
    let message = if group.machine.read_view().index == 0 {
        let why = group.waiting.reason().unwrap_or_else(|| "it has received nothing from the leader".to_owned());
        format!("this member has no state yet: {why}")
    } else if let Some(why) = group.waiting.left_out() {
        format!("this member's state is outdated: {why}")
    } else {
        return Ok(());
    };
    Err(Refusal::new(RefusalCode::Failed, message))
}

fn with_grants(matches: &[Match], roster: &Roster) -> Vec<HolderMatch> {
    let with_grant =
        |found: &Match| Some(HolderMatch { grant: roster.holders.get(&found.holder)?.clone(), blocks: found.blocks });
    matches.iter().filter_map(with_grant).collect()
}

fn check_self(peer: &Peer, node: &NodeId) -> Result<(), Refusal> {
    if node.name() == &peer.name {
        return Ok(());
    }
    let message = format!("a request for node {node}, but the caller's certificate is for {}", peer.name);
    Err(Refusal::new(RefusalCode::Forbidden, message))
}

/// Whether a member asks for nothing but itself to be added.
fn adds_only(peer: &Peer, request: &ChangeMembersRequest) -> bool {
    let itself = request.add.is_some_and(|new| new.id.to_string() == peer.name.as_str());
    itself && request.remove.is_none() && !request.force
}

fn granted(outcome: Outcome) -> Option<Vec<HolderGrant>> {
    match outcome {
        Outcome::Granted(grants) => Some(grants),
        _ => None,
    }
}

fn done(outcome: Outcome) -> Option<()> {
    matches!(outcome, Outcome::Done).then_some(())
}

/// Converts an outcome to a reply. `expected` extracts the result of the method.
fn reply<T>(
    outcome: Result<Outcome, ProposeError>,
    expected: impl Fn(Outcome) -> Option<T>,
) -> HandlerResult<Reply<T>> {
    match outcome {
        Ok(Outcome::Refused(reason)) => Ok(Reply::Refused(reason)),
        Ok(Outcome::Conflict(conflict)) => Ok(Reply::Conflict(conflict)),
        Ok(outcome) => Ok(Reply::Done(expected(outcome).expect("each command has one kind of outcome"))),
        Err(ProposeError::NotLeader { leader }) => Ok(Reply::NotLeader { leader }),
        Err(error) => Err(Refusal::new(RefusalCode::Failed, error.to_string())),
    }
}
