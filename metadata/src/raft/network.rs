//! The client side of the Raft RPCs, over the fabric's pooled connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{Backoff, RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};
use weft_transport::{CallError, Fabric, Target};
use weft_types::rpc::Method;
use weft_types::{Name, Role};

use super::append::{self, Sent};
use super::outgoing::{self, Sending};
use super::wire::{self, VoteMessage};
use super::{DiskId, MemberNode, RaftGroupId, Snapshot, Types};
use crate::configured_members::ConfiguredMembers;
use crate::group_binding::GroupBinding;
use crate::machine::snapshot::SnapshotFile;

/// Pause before an unreachable peer is contacted again. It is shorter than an election timeout, so that the leader
/// contacts a member that came back before the member starts an election.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(150);

/// Time without an answer after which an outage of a peer is logged: longer than a restart, or than stopping a whole
/// group takes.
const LOG_OUTAGE_AFTER: Duration = Duration::from_secs(2);

/// Time without an answer after which each call opens a new connection: longer than two lost appends. This way the
/// leader reaches a restarted member before the member starts an election.
const REDIAL_AFTER: Duration = Duration::from_millis(350);

/// Failures further apart than this belong to separate outages, since a follower makes no calls in between. Longer than
/// a piece of a snapshot may take.
const SEPARATE_OUTAGES_AFTER: Duration = Duration::from_secs(10);

/// Call target of a member, which must prove its id by its certificate.
pub(crate) fn target(id: u64, addr: SocketAddr) -> Target {
    let name: Name = id.to_string().parse().expect("digits are a name");
    Target { addr, role: Role::Metadata, name: Some(name) }
}

/// Factory of clients for peers.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    me: u64,
    binding: GroupBinding,
    fabric: Fabric,
    reachability_by_peer: BTreeMap<u64, Arc<Reachability>>,
    /// Configured addresses of the members.
    seeds: ConfiguredMembers,
}

/// Client of one peer.
#[derive(Debug)]
pub(crate) struct Peer {
    me: u64,
    pub(super) id: u64,
    /// Data directory of the peer in the group's membership.
    pub(super) disk: DiskId,
    binding: GroupBinding,
    fabric: Fabric,
    target: Target,
    /// Configured address of the peer, if it differs from the one in the membership. After a move, only one of the two
    /// is right.
    other: Option<Target>,
    reachability: Arc<Reachability>,
    /// State of sending a snapshot to the peer. openraft uses the same client for all attempts.
    pub(super) sending: Sending,
    /// Whether the last entries did not arrive in time; see [`append`].
    pub(super) needs_delivery: bool,
}

/// Whether a peer can be reached, and at which address. Shared by all clients of the peer, since openraft has one for
/// entries, one for heartbeats, and a new one for each vote and snapshot.
#[derive(Debug, Default)]
struct Reachability {
    /// Set while the peer does not answer. A long outage is logged once, and its end too.
    outage: Mutex<Option<Outage>>,
    /// Whether calls go to the configured address instead of the one in the membership.
    elsewhere: AtomicBool,
}

/// A call in flight. If it is dropped without an answer, the next call goes to the other address.
struct CallAttempt<'a> {
    reachability: &'a Reachability,
    /// Whether this call goes to the configured address.
    elsewhere: bool,
    answered: bool,
}

impl Drop for CallAttempt<'_> {
    fn drop(&mut self) {
        if !self.answered {
            // If several calls fail at one address, only the first one switches.
            let from = self.elsewhere;
            let to = !self.elsewhere;
            let _ = self.reachability.elsewhere.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Outage {
    since: Instant,
    /// Time of the last failure.
    until: Instant,
    logged: bool,
}

impl Network {
    pub(crate) fn new(me: u64, binding: GroupBinding, fabric: Fabric, seeds: ConfiguredMembers) -> Self {
        Self { me, binding, fabric, reachability_by_peer: BTreeMap::new(), seeds }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, id: u64, node: &MemberNode) -> Peer {
        let configured = self.seeds.addr(id).filter(|addr| *addr != node.addr).map(|addr| target(id, addr));
        let reachability = self.reachability_by_peer.entry(id).or_default().clone();
        Peer {
            me: self.me,
            id,
            disk: node.disk,
            binding: self.binding.clone(),
            fabric: self.fabric.clone(),
            target: target(id, node.addr),
            other: configured,
            reachability,
            sending: Sending::default(),
            needs_delivery: false,
        }
    }
}

impl Peer {
    /// The group that this member belongs to. A member that makes calls has a log, and so belongs to one.
    pub(super) fn group(&self) -> RaftGroupId {
        self.binding.group().unwrap_or_default()
    }

    /// Calls the peer at the address where it answered last. If it does not answer, the next call goes to its other
    /// address. Its certificate proves its identity at either one.
    pub(super) async fn call<M: Method>(
        &self,
        request: &M::Request,
        option: &RPCOption,
    ) -> Result<M::Response, CallError> {
        let elsewhere = self.reachability.elsewhere.load(Ordering::Relaxed);
        let target = self.target(elsewhere);
        // Without another address, the attempt must not switch, so it counts as answered.
        let mut call = CallAttempt { reachability: &self.reachability, elsewhere, answered: self.other.is_none() };
        let answer = self.fabric.call::<M>(target, request, option.hard_ttl()).await;
        let failure = answer.as_ref().err().filter(unanswered);
        call.answered |= failure.is_none();
        if self.reachability.record(self.id, failure, Instant::now()) > REDIAL_AFTER {
            self.fabric.redial(target);
        }
        answer
    }

    /// A call that may take long, at the address where the peer answered last. Its failure is no outage.
    pub(super) async fn call_slowly<M: Method>(
        &self,
        request: &M::Request,
        within: Duration,
    ) -> Result<M::Response, CallError> {
        let target = self.target(self.reachability.elsewhere.load(Ordering::Relaxed));
        self.fabric.call::<M>(target, request, within).await
    }

    fn target(&self, elsewhere: bool) -> &Target {
        self.other.as_ref().filter(|_| elsewhere).unwrap_or(&self.target)
    }

    pub(super) async fn ask<M: Method>(
        &self,
        request: &M::Request,
        kind: RPCTypes,
        option: &RPCOption,
    ) -> Result<M::Response, RPCError<Types>> {
        self.call::<M>(request, option).await.map_err(|error| match error {
            CallError::Connect { .. } => Unreachable::new(&error).into(),
            CallError::Deadline { after, .. } => {
                Timeout { action: kind, id: self.me, target: self.id, timeout: after }.into()
            }
            error => NetworkError::new(&error).into(),
        })
    }
}

/// Whether the peer did not answer; a refusal is an answer.
fn unanswered(error: &&CallError) -> bool {
    matches!(error, CallError::Connect { .. } | CallError::Broken { .. } | CallError::Deadline { .. })
}

impl Reachability {
    /// Records the result of a call: `failure` is set if it was not answered. Returns the duration of the current
    /// outage.
    fn record(&self, peer: u64, failure: Option<&CallError>, now: Instant) -> Duration {
        let mut outage = self.outage.lock();
        match failure {
            None => {
                if let Some(Outage { since, until, logged: true }) = outage.take() {
                    info!(peer, after = ?(until - since), "a member of the group answers again");
                }
                Duration::ZERO
            }
            Some(error) => {
                outage.take_if(|outage| now - outage.until > SEPARATE_OUTAGES_AFTER);
                let outage = outage.get_or_insert(Outage { since: now, until: now, logged: false });
                outage.until = now;
                if !outage.logged && now - outage.since >= LOG_OUTAGE_AFTER {
                    outage.logged = true;
                    warn!(peer, since = ?(now - outage.since), "a member of the group does not answer: {error}");
                }
                now - outage.since
            }
        }
    }
}

// Without `pre_vote` and `transfer_leader`, for which released members have no message.
impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(&mut self, request: AppendEntriesRequest<Types>, option: RPCOption) -> Sent {
        append::send(self, request, &option).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = VoteMessage::new(self.disk, self.group(), &request);
        self.ask::<wire::Vote>(&message, RPCTypes::Vote, &option).await.map(Into::into)
    }

    async fn full_snapshot(
        &mut self,
        vote: super::Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        outgoing::send(self, vote, snapshot, cancel).await
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(UNREACHABLE_PAUSE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_outage_is_logged_once_and_a_short_one_is_not() {
        let peer = Reachability::default();
        let start = Instant::now();
        let error = CallError::Broken { addr: "127.0.0.1:7400".parse().unwrap(), reason: "reset".to_owned() };
        let logged_after = |failure, millis| {
            peer.record(2, failure, start + Duration::from_millis(millis));
            peer.outage.lock().map(|outage| outage.logged)
        };
        assert_eq!(logged_after(Some(&error), 0), Some(false));
        assert_eq!(logged_after(Some(&error), 1900), Some(false));
        assert_eq!(logged_after(None, 1950), None, "an answer ends the outage");
        assert_eq!(logged_after(Some(&error), 2000), Some(false), "the next failure starts a new outage");
        assert_eq!(logged_after(Some(&error), 4000), Some(true));
        assert_eq!(logged_after(None, 5000), None);
        assert_eq!([6000, 9000].map(|at| logged_after(Some(&error), at)), [Some(false), Some(true)]);
        assert_eq!(logged_after(Some(&error), 60_000), Some(false), "without calls in between, this is another outage");
    }
}
