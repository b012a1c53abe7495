//! Typed calls to the metadata group.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use weft_index::{Digests, Report, ReportAck};
use weft_metadata_proto::v1::{
    Allowance, AllowanceRequest, AuditRequest, AuditResponse, BackupPiece, BackupRequest, ChangeMembersRequest,
    DigestsRequest, HolderDigests, HolderMatch, JoinRequest, Joined, KeepAliveRequest, LastCopiesRequest,
    LeasesRequest, LeasesResponse, LeaveRequest, LocateRequest, LocateResponse, LookupRequest, LookupResponse,
    MembersChange, NewMember, OperateRequest, PutEndpointRequest, RemoveEndpointRequest, ReplaceRequest, Reply,
    ReportRequest, RevokedRequest, RevokedResponse, RosterRequest, StatusRequest, StatusResponse, TenantsRequest,
    TenantsResponse, TransferLeaderRequest, WatchScope, method,
};
use weft_transport::{CallError, Fabric, RefusalCode, Subscription, Target};
use weft_types::rpc::Method;
use weft_types::{
    ByteSize, EndpointId, EndpointSpec, HolderGrant, Incarnation, IndexKey, MemberId, NodeId, NodeSpec, Operated,
    OperatorAction, RequestId, Role, Roster,
};

use crate::attempts::{ATTEMPT_MAX, Attempts, Jitter};
use crate::group::Group;
use crate::name_lookup::NameLookup;
use crate::{Follower, FollowerMetrics, MetadataError};

/// Time for which a member that did not answer is skipped while others answer: about the length of an election. An
/// attempt to reach it would take half a second, in which the others may elect a leader.
const SILENT_FOR: Duration = Duration::from_secs(1);

/// Client of the metadata group. Cheap to clone; clones share the known members and leader.
///
/// Every call takes a deadline, after which it returns an error.
#[derive(Clone, Debug)]
pub struct MetadataClient {
    pub(crate) fabric: Fabric,
    pub(crate) group: Arc<Mutex<Group>>,
    pub(crate) jitter: Jitter,
    names: Option<NameLookup>,
    /// File in which followers save their state.
    pub(crate) saved: Option<PathBuf>,
}

impl MetadataClient {
    /// Maximum number of blocks in one call of [`MetadataClient::last_copies`].
    pub const LAST_COPIES_MAX: usize = LastCopiesRequest::BLOCKS_MAX;

    /// Creates a client. `members` are the fabric addresses of some members; the others are learnt from them.
    ///
    /// # Panics
    /// If `members` is empty.
    #[must_use]
    pub fn new(fabric: Fabric, members: Vec<SocketAddr>) -> Self {
        let group = Arc::new(Mutex::new(Group::new(members, rand::random())));
        Self { fabric, group, jitter: Jitter::new(rand::random()), names: None, saved: None }
    }

    /// Like [`MetadataClient::new`], but calls the first of `members` first, and the others only if it fails.
    ///
    /// # Panics
    /// If `members` is empty.
    #[must_use]
    pub fn in_order(fabric: Fabric, members: Vec<SocketAddr>) -> Self {
        let group = Arc::new(Mutex::new(Group::new(members, 0)));
        Self { fabric, group, jitter: Jitter::new(rand::random()), names: None, saved: None }
    }

    /// Takes the client's random choices from `seed`: the first member to call, and the jitter of pauses.
    #[must_use]
    pub fn with_seed(self, seed: u64) -> Self {
        let group = Arc::new(Mutex::new(Group::new(self.members(), seed)));
        Self { group, jitter: Jitter::new(seed), ..self }
    }

    /// Sets a function that looks up the members' addresses again. It is called every few seconds while no member
    /// answers, on its own thread, so it may block on DNS.
    #[must_use]
    pub fn with_lookup(self, look_up: impl Fn() -> Vec<SocketAddr> + Send + Sync + 'static) -> Self {
        Self { names: Some(NameLookup::new(look_up)), ..self }
    }

    /// Sets a file in which a follower saves nodes, engines and tenants. If no member answers at first, the next one
    /// starts with these.
    #[must_use]
    pub fn with_saved(self, file: PathBuf) -> Self {
        Self { saved: Some(file), ..self }
    }

    /// The fabric over which it calls.
    #[must_use]
    pub fn fabric(&self) -> &Fabric {
        &self.fabric
    }

    /// Addresses of the members known so far.
    #[must_use]
    pub fn members(&self) -> Vec<SocketAddr> {
        self.group.lock().members().to_vec()
    }

    /// Joins the roster, or joins it again. Every call grants new holder numbers, and reports under them are numbered
    /// from 1.
    ///
    /// # Errors
    /// No leader answered in time, or the directory refused.
    pub async fn join(&self, node: &NodeSpec, deadline: Duration) -> Result<Joined, MetadataError> {
        let request = JoinRequest { node: node.clone() };
        self.write::<method::Join, _>(&request, deadline).await
    }

    /// Renews the liveness lease. `false`: the node has expired or has another incarnation; join again.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn keep_alive(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        deadline: Duration,
    ) -> Result<bool, MetadataError> {
        let request = KeepAliveRequest { node: node.clone(), incarnation };
        self.write::<method::KeepAlive, _>(&request, deadline).await
    }

    /// Removes a node that shuts down. Its holders disappear from all lookups at once. The node must be at this
    /// client's address.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn leave(
        &self,
        node: &NodeId,
        incarnation: Incarnation,
        deadline: Duration,
    ) -> Result<(), MetadataError> {
        let fabric = self.fabric.local_addr();
        let request = LeaveRequest { node: node.clone(), incarnation, fabric };
        self.write::<method::Leave, _>(&request, deadline).await
    }

    /// Adds or updates an endpoint. Every call grants new numbers to its device holders, in order of rank.
    ///
    /// # Errors
    /// No leader answered in time, the directory refused, or a contract conflicts with the agreed one.
    pub async fn put_endpoint(
        &self,
        endpoint: &EndpointSpec,
        deadline: Duration,
    ) -> Result<Vec<HolderGrant>, MetadataError> {
        let request = PutEndpointRequest { endpoint: endpoint.clone() };
        self.write::<method::PutEndpoint, _>(&request, deadline).await
    }

    /// Removes an endpoint, unless it has a later incarnation or has moved to another node.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn remove_endpoint(
        &self,
        endpoint: &EndpointId,
        incarnation: Incarnation,
        deadline: Duration,
    ) -> Result<(), MetadataError> {
        let request = RemoveEndpointRequest { endpoint: endpoint.clone(), incarnation };
        self.write::<method::RemoveEndpoint, _>(&request, deadline).await
    }

    /// Removes an engine replica that is lost with its node. For routers.
    ///
    /// # Errors
    /// No leader answered in time, or a node reports for the engine.
    pub async fn forget_endpoint(
        &self,
        endpoint: &EndpointId,
        incarnation: Incarnation,
        deadline: Duration,
    ) -> Result<(), MetadataError> {
        let request = RemoveEndpointRequest { endpoint: endpoint.clone(), incarnation };
        self.write::<method::ForgetEndpoint, _>(&request, deadline).await
    }

    /// Sends reports to the leader. Returns one ack per report, in order, after they are committed. After an error,
    /// send the same reports again.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn report(&self, reports: &[Report], deadline: Duration) -> Result<Vec<ReportAck>, MetadataError> {
        let request = ReportRequest { reports: reports.to_vec() };
        self.write::<method::Report, _>(&request, deadline).await
    }

    /// Compares the blocks that a holder has with those that the directory lists for it. `None`: the grant is no longer
    /// current; join (or put the endpoint) again.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn digests(
        &self,
        grant: &HolderGrant,
        held: &Digests,
        deadline: Duration,
    ) -> Result<Option<HolderDigests>, MetadataError> {
        let holder = grant.holder;
        let generation = grant.generation;
        let request = DigestsRequest { holder, generation, blocks: held.blocks(), groups: held.groups() };
        self.write::<method::Digests, _>(&request, deadline).await
    }

    /// Tells the leader how many blocks a node holds, and learns how many it may list. `None`: the leader is of an earlier
    /// release.
    ///
    /// # Errors
    /// No leader answered in time.
    pub async fn allowance(
        &self,
        request: &AllowanceRequest,
        deadline: Duration,
    ) -> Result<Option<Allowance>, MetadataError> {
        match self.write::<method::Allowance, _>(request, deadline).await {
            Err(MetadataError::Refused(_)) => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Finds the leading blocks of a span by holder, and the nodes that may have more than they list. A member of an
    /// earlier release names none of these.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn locate(&self, request: &LocateRequest, deadline: Duration) -> Result<LocateResponse, MetadataError> {
        let began = Instant::now();
        match self.read::<method::Locate>(request, deadline).await {
            Err(MetadataError::Refused(_)) => {
                let found = self.lookup_as_of(&request.span, deadline.saturating_sub(began.elapsed())).await?;
                Ok(LocateResponse { matches: found.matches, leads: Vec::new() })
            }
            answer => answer,
        }
    }

    /// Finds the leading blocks by holder, longest match first, in any member's applied state.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn lookup(
        &self,
        prefix: &[IndexKey],
        deadline: Duration,
    ) -> Result<Vec<(HolderGrant, u32)>, MetadataError> {
        let response = self.lookup_as_of(prefix, deadline).await?;
        Ok(response.matches.into_iter().map(|HolderMatch { grant, blocks }| (grant, blocks)).collect())
    }

    /// Like [`MetadataClient::lookup`], with the log index that the answering member had applied.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn lookup_as_of(&self, prefix: &[IndexKey], deadline: Duration) -> Result<LookupResponse, MetadataError> {
        let request = LookupRequest { prefix: prefix.to_vec() };
        self.read::<method::Lookup>(&request, deadline).await
    }

    /// Finds the blocks of a node that no other node holds, in memory or on disk, in any member's applied state.
    /// Returns their positions in `blocks`, which may have at most [`MetadataClient::LAST_COPIES_MAX`] entries.
    ///
    /// # Errors
    /// No member answered in time, or there are too many blocks.
    pub async fn last_copies(
        &self,
        node: &NodeId,
        blocks: &[IndexKey],
        deadline: Duration,
    ) -> Result<Vec<u32>, MetadataError> {
        let request = LastCopiesRequest { node: node.clone(), blocks: blocks.to_vec() };
        Ok(self.read::<method::LastCopies>(&request, deadline).await?.positions)
    }

    /// Reads the nodes, endpoints, holders and contracts from any member's applied state.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn roster(&self, deadline: Duration) -> Result<Roster, MetadataError> {
        Ok(self.read::<method::Roster>(&RosterRequest, deadline).await?.roster)
    }

    /// Opens a connection to one member, unless there is one: to learn soon whether it runs.
    ///
    /// # Errors
    /// It cannot be connected to in time, or one side refused the other.
    pub async fn connect(&self, member: SocketAddr, within: Duration) -> Result<(), MetadataError> {
        self.fabric.connect(&target(member), within).await.map_err(|error| no_answer(member, within, error))
    }

    /// Reads the status of one member. The client also learns the members listed in it.
    ///
    /// # Errors
    /// It did not answer in time.
    pub async fn status(&self, member: SocketAddr, deadline: Duration) -> Result<StatusResponse, MetadataError> {
        let request = StatusRequest;
        let answer = self.fabric.call::<method::Status>(&target(member), &request, deadline).await;
        let status = answer.map_err(|error| no_answer(member, deadline, error))?;
        let mut group = self.group.lock();
        for member in &status.members {
            group.learn(member.addr);
        }
        drop(group);
        Ok(status)
    }

    /// Adds, removes or replaces a member of the group. Repeat the call while the new member catches up.
    ///
    /// # Errors
    /// No leader answered in time, or it refused.
    pub async fn change_members(
        &self,
        add: Option<NewMember>,
        remove: Option<MemberId>,
        force: bool,
        deadline: Duration,
    ) -> Result<MembersChange, MetadataError> {
        let request = ChangeMembersRequest { add, remove, force };
        self.write::<method::ChangeMembers, _>(&request, deadline).await
    }

    /// Starts a backup of the applied state of `member`. The subscription returns the bytes of a snapshot file, in
    /// order.
    ///
    /// # Errors
    /// The member did not answer in time, or refused.
    pub async fn backup(
        &self,
        member: SocketAddr,
        deadline: Duration,
    ) -> Result<Subscription<BackupPiece>, MetadataError> {
        let request = BackupRequest;
        let begun = self.fabric.subscribe::<method::Backup>(&target(member), &request, deadline).await;
        begun.map_err(|error| no_answer(member, deadline, error))
    }

    /// Transfers leadership to `to`, or to the member that has most of the log. Returns the new leader.
    ///
    /// # Errors
    /// No leader answered in time, or the transfer failed.
    pub async fn transfer_leader(&self, to: Option<MemberId>, deadline: Duration) -> Result<MemberId, MetadataError> {
        let request = TransferLeaderRequest { to };
        // A single attempt without a timeout of its own: a transfer completes even if the call times out, and a retry
        // would make the new leader transfer again. A dead member does not use up the deadline, since its connection
        // ends earlier.
        self.write_with::<method::TransferLeader, _>(&request, deadline, None).await
    }

    /// Follows the directory in the background until the follower and its clones are dropped. If `bytes` is given, the
    /// local index never takes more: the blocks matched least recently are evicted first. Must be called inside a tokio
    /// runtime.
    #[must_use]
    pub fn follow(&self, bytes: Option<ByteSize>, metrics: FollowerMetrics) -> Follower {
        Follower::start(self.clone(), WatchScope::Directory, None, bytes, metrics)
    }

    /// Like [`MetadataClient::follow`], but only with the blocks of these models, given by name or alias: the blocks of
    /// engines that serve them, and of nodes at which such engines are or were.
    #[must_use]
    pub fn follow_models(
        &self,
        models: BTreeSet<String>,
        bytes: Option<ByteSize>,
        metrics: FollowerMetrics,
    ) -> Follower {
        Follower::start(self.clone(), WatchScope::Directory, Some(models), bytes, metrics)
    }

    /// Follows only tenants, sharing groups, leases and the deny list, which is what a node needs. The follower's index
    /// and roster stay empty.
    #[must_use]
    pub fn follow_accounts(&self, metrics: FollowerMetrics) -> Follower {
        Follower::start(self.clone(), WatchScope::Accounts, None, None, metrics)
    }

    /// Makes a change as an operator. It is executed once, even if the request has to be retried.
    ///
    /// # Errors
    /// No leader answered in time, or the directory refused.
    pub async fn operate(&self, action: OperatorAction, deadline: Duration) -> Result<Operated, MetadataError> {
        self.operate_as(RequestId::new(rand::random()), action, deadline).await
    }

    /// Like [`Self::operate`], with a request number chosen by the caller. A request with a number that was used before
    /// is not executed again.
    ///
    /// # Errors
    /// As [`Self::operate`].
    pub async fn operate_as(
        &self,
        request: RequestId,
        action: OperatorAction,
        deadline: Duration,
    ) -> Result<Operated, MetadataError> {
        let request = OperateRequest { request, action };
        self.write::<method::Operate, _>(&request, deadline).await
    }

    /// Replaces a tenant or a sharing group as an operator. `old` is the put that would produce the value that was
    /// read, or `None` if there was none; `new` is the put that replaces it. It is executed once, even if the request
    /// has to be retried.
    ///
    /// # Errors
    /// No leader answered in time, or the directory refused, for example because the value has changed since it was
    /// read.
    pub async fn replace(
        &self,
        old: Option<OperatorAction>,
        new: OperatorAction,
        deadline: Duration,
    ) -> Result<Operated, MetadataError> {
        let request = ReplaceRequest { request: RequestId::new(rand::random()), old, new };
        self.write::<method::Replace, _>(&request, deadline).await
    }

    /// Reads tenants and sharing groups, without their secrets, from any member's applied state.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn tenants(&self, deadline: Duration) -> Result<TenantsResponse, MetadataError> {
        self.read::<method::Tenants>(&TenantsRequest, deadline).await
    }

    /// Reads leases, without their blocks, from any member's applied state.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn leases(&self, deadline: Duration) -> Result<LeasesResponse, MetadataError> {
        self.read::<method::Leases>(&LeasesRequest, deadline).await
    }

    /// Reads the `last` newest entries of the audit trail from any member's applied state.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn audit(&self, last: u32, deadline: Duration) -> Result<AuditResponse, MetadataError> {
        self.read::<method::Audit>(&AuditRequest { last }, deadline).await
    }

    /// Reads the deny list from any member's applied state.
    ///
    /// # Errors
    /// No member answered in time.
    pub async fn revoked(&self, deadline: Duration) -> Result<RevokedResponse, MetadataError> {
        self.read::<method::Revoked>(&RevokedRequest, deadline).await
    }

    /// Sends a request to the supposed leader, and then to other members, until one answers as the leader.
    async fn write<M, T>(&self, request: &M::Request, deadline: Duration) -> Result<T, MetadataError>
    where
        M: Method<Response = Reply<T>>,
    {
        self.write_with::<M, T>(request, deadline, Some(ATTEMPT_MAX)).await
    }

    /// Like [`Self::write`], with a timeout of `longest` per attempt; `None`: only the deadline applies.
    async fn write_with<M, T>(
        &self,
        request: &M::Request,
        deadline: Duration,
        longest: Option<Duration>,
    ) -> Result<T, MetadataError>
    where
        M: Method<Response = Reply<T>>,
    {
        let mut attempts = Attempts::new(deadline, longest, &self.jitter);
        let mut member = self.group.lock().writer();
        let (mut failed, mut hinted): (Option<(SocketAddr, Instant)>, _) = (None, false);
        let mut last = None;
        while let Some(limit) = attempts.next() {
            match self.fabric.call::<M>(&target(member), request, limit).await {
                Ok(Reply::Done(answer)) => {
                    self.group.lock().leads(member);
                    return Ok(answer);
                }
                Ok(Reply::Refused(reason)) => return Err(MetadataError::Refused(reason)),
                Ok(Reply::Conflict(conflict)) => return Err(conflict.into()),
                Ok(Reply::NotLeader { leader }) => {
                    // Keep an earlier error: a member that did not answer may be the leader.
                    last.get_or_insert_with(|| format!("{member} is not the leader"));
                    // A member that just failed to answer is not asked again at once, even if others name it as the
                    // leader.
                    let silent = failed.filter(|(_, at)| at.elapsed() < SILENT_FOR).map(|(silent, _)| silent);
                    let hint = leader.filter(|leader| *leader != member && silent != Some(*leader));
                    member = self.group.lock().redirected(member, hint, silent);
                    // The first hint is followed at once; members that name each other are not asked in a tight loop.
                    if hint.is_some() && !std::mem::replace(&mut hinted, true) {
                        continue;
                    }
                }
                Err(error) => {
                    // An overloaded member is not silent: it may be the leader, and accept the next attempt.
                    if !is_overload(&error) {
                        failed = Some((member, Instant::now()));
                    }
                    note_failure(&mut last, error, limit)?;
                    member = self.failed(member);
                }
            }
            attempts.pause().await;
            hinted = false;
        }
        Err(self.unavailable(deadline, last))
    }

    /// Returns the member to try after one that did not answer. If all have failed, looks up their names again.
    pub(crate) fn failed(&self, member: SocketAddr) -> SocketAddr {
        let mut group = self.group.lock();
        let next = group.failed(member);
        let lost = group.is_lost();
        drop(group);
        if let Some(names) = self.names.as_ref().filter(|_| lost) {
            names.look_up(&self.group);
        }
        next
    }

    /// Sends a request to the member that answered last, then to the others in turn.
    async fn read<M: Method>(&self, request: &M::Request, deadline: Duration) -> Result<M::Response, MetadataError> {
        let mut attempts = Attempts::new(deadline, Some(ATTEMPT_MAX), &self.jitter);
        let mut member = self.group.lock().reader();
        let mut last = None;
        while let Some(limit) = attempts.next() {
            match self.fabric.call::<M>(&target(member), request, limit).await {
                Ok(answer) => {
                    self.group.lock().served_read(member);
                    return Ok(answer);
                }
                Err(error) => note_failure(&mut last, error, limit)?,
            }
            member = self.failed(member);
            attempts.pause().await;
        }
        Err(self.unavailable(deadline, last))
    }

    fn unavailable(&self, after: Duration, last: Option<String>) -> MetadataError {
        let last = last.unwrap_or_else(|| "the deadline had passed".to_owned());
        MetadataError::Unavailable { members: self.members(), after, last }
    }
}

/// Call target of a member whose id is not known.
pub(crate) fn target(member: SocketAddr) -> Target {
    Target { addr: member, role: Role::Metadata, name: None }
}

/// Converts the error of a call to one particular member.
fn no_answer(member: SocketAddr, after: Duration, error: CallError) -> MetadataError {
    // There is no other member that may accept the certificate.
    if matches!(error, CallError::Connect { refused: true, .. }) {
        return MetadataError::Refused(error.to_string());
    }
    match retriable(error) {
        Ok(last) => MetadataError::Unavailable { members: vec![member], after, last },
        Err(refused) => refused,
    }
}

fn is_overload(error: &CallError) -> bool {
    matches!(error, CallError::Refused { refusal, .. } if refusal.code == RefusalCode::Overloaded)
}

/// Records an error for the final message, or returns it if no other attempt can succeed. If the deadline left this
/// attempt less than half of the usual time, its timeout says less than an earlier error, which is kept instead.
fn note_failure(last: &mut Option<String>, error: CallError, limit: Duration) -> Result<(), MetadataError> {
    let cut_short = limit < ATTEMPT_MAX / 2 && matches!(error, CallError::Deadline { .. });
    let said = retriable(error)?;
    if !cut_short || last.is_none() {
        *last = Some(said);
    }
    Ok(())
}

/// Describes the error if another attempt may succeed; otherwise returns the final error.
fn retriable(error: CallError) -> Result<String, MetadataError> {
    match &error {
        CallError::Refused { refusal, .. } => match refusal.code {
            RefusalCode::Forbidden | RefusalCode::UnknownMethod | RefusalCode::BadRequest => {
                Err(MetadataError::Refused(error.to_string()))
            }
            _ => Ok(error.to_string()),
        },
        CallError::TooLong { .. } => Err(MetadataError::Refused(error.to_string())),
        _ => Ok(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_attempt_does_not_hide_the_error_before_it() {
        let silent = |last: &mut Option<String>, after| {
            let addr = SocketAddr::from(([10, 0, 0, 1], 7400));
            note_failure(last, CallError::Deadline { addr, method: "join", after }, after).unwrap();
        };
        let mut last = None;
        let short = Duration::from_millis(1);
        silent(&mut last, short);
        assert!(last.as_ref().is_some_and(|last| last.contains("no answer")), "{last:?}");
        last = Some("it is not the leader".to_owned());
        silent(&mut last, short);
        assert_eq!(last.as_deref(), Some("it is not the leader"));
        // An attempt with almost the full timeout.
        silent(&mut last, ATTEMPT_MAX - short);
        assert!(last.as_ref().is_some_and(|last| last.contains("no answer")), "a full attempt counts: {last:?}");
    }
}
