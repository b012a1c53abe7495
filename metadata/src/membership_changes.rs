//! Membership changes requested by operators. A new member joins as a learner, catches up, and then becomes a voter. A
//! member that replaces another does so in one step, so that the number of voters does not change in between.
//!
//! A member that does not answer may come back, so the group changes by itself only where the configuration says so: see
//! `configured`.

mod configured;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::sync::Mutex;
use tokio::task::JoinError;
use tracing::{debug, info};
use weft_metadata_proto::v1::{ChangeMembersRequest, MembersChange, NewMember, Reply};
use weft_metadata_state::Command;
use weft_transport::Fabric;
use weft_types::{MemberId, Requester};

use crate::group::{Group, ProposeError};
use crate::group_binding::GroupBinding;
use crate::leader_transfer::{TransferError, transfer_leader};
use crate::notes;
use crate::raft::hello::{Hello, HelloReply, HelloRequest};
use crate::raft::network::target;
use crate::raft::{MemberNode, RaftMetrics};
use crate::service::status;

/// Maximum number of entries that a learner may lack when it becomes a voter: about what a busy group writes while it
/// agrees on the change.
const BEHIND_MAX: u64 = 1_000;

/// Maximum time that a change waits to be committed.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Timeout of a request to another member, which must be shorter than the caller's own. A member that does not answer
/// is asked again with the next call.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);

/// Makes membership changes, one at a time.
#[derive(Clone, Debug)]
pub(crate) struct MembershipChanges {
    group: Group,
    fabric: Fabric,
    binding: GroupBinding,
    changing: Arc<Mutex<()>>,
}

/// Why a change was not made.
enum Refused {
    /// The change is invalid or would do harm; the text explains why.
    Because(String),
    /// This member does not lead, or no longer does.
    NotLeader,
    /// A member whose answer is needed does not answer yet.
    Silent(MemberId),
}

impl From<ProposeError> for Refused {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NotLeader,
            other => Self::Because(other.to_string()),
        }
    }
}

type Changed = Result<MembersChange, Refused>;

impl MembershipChanges {
    pub(crate) fn new(group: Group, fabric: Fabric, binding: GroupBinding) -> Self {
        Self { group, fabric, binding, changing: Arc::default() }
    }

    /// Makes the next steps of a change, as far as possible now, and records each in the audit trail first. Once
    /// started, the steps complete even if the caller gives up.
    pub(crate) async fn change(&self, by: Requester, request: ChangeMembersRequest) -> Reply<MembersChange> {
        let members = self.clone();
        match one_at_a_time(&self.changing, async move { members.advance(&by, request).await }).await {
            Ok(Ok(change)) => Reply::Done(change),
            Ok(Err(Refused::Because(reason))) => Reply::Refused(reason),
            Ok(Err(Refused::NotLeader)) => Reply::NotLeader { leader: self.other_leader() },
            Ok(Err(Refused::Silent(id))) => Reply::Done(MembersChange::Silent { id }),
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    /// Transfers leadership.
    pub(crate) async fn transfer(&self, by: Requester, to: Option<u64>) -> Reply<MemberId> {
        let group = self.group.clone();
        let fabric = self.fabric.clone();
        match one_at_a_time(&self.changing, async move { transfer_leader(&group, &fabric, to, Some(&by)).await }).await
        {
            Ok(Ok(leader)) => Reply::Done(MemberId::new(leader)),
            Ok(Err(TransferError::NotLeader)) => Reply::NotLeader { leader: self.other_leader() },
            Ok(Err(error)) => Reply::Refused(error.to_string()),
            Err(error) => Reply::Refused(error.to_string()),
        }
    }

    fn other_leader(&self) -> Option<SocketAddr> {
        self.group.leader().filter(|leader| *leader != self.group.me).and_then(|leader| self.group.addr(leader))
    }

    async fn advance(&self, by: &Requester, request: ChangeMembersRequest) -> Changed {
        if self.group.leadership().is_none() {
            return Err(Refused::NotLeader);
        }
        self.complete().await?;
        let remove = request.remove.map(MemberId::get);
        match request.add {
            Some(new) if remove == Some(new.id.get()) => {
                because("a member cannot replace itself: remove it first, then add it")
            }
            Some(new) => self.add(by, new, remove, request.force).await,
            None => match remove {
                Some(id) => self.remove(by, id, request.force).await,
                None => because("nothing to change: expected a member to add or to remove"),
            },
        }
    }

    /// Completes a change that an earlier leader began, in case no caller repeats it. Does nothing while another change
    /// is being made here.
    pub(crate) async fn complete_half_made(&self) {
        if !is_half_made(&self.group.metrics()) {
            return;
        }
        let Ok(_one) = self.changing.try_lock() else { return };
        if let Err(Refused::Because(reason)) = self.complete().await {
            debug!(reason, "cannot complete a membership change yet, retrying");
        }
    }

    /// Completes a change that an earlier leader began, since openraft leaves it in the joint configuration. Until then
    /// the group needs a majority of both the former and the new voters.
    async fn complete(&self) -> Result<(), Refused> {
        let metrics = self.group.metrics();
        let configs = metrics.membership_config.membership().get_joint_config();
        let [_former, .., voters] = &configs[..] else { return Ok(()) };
        info!(?voters, "completing an interrupted membership change");
        self.commit(ChangeMembers::ReplaceAllVoters(voters.clone()), true).await
    }

    /// Makes the next step of adding a member: it joins as a learner, and becomes a voter once it has caught up. In
    /// that step it also replaces `replaced`, if given.
    async fn add(&self, by: &Requester, new: NewMember, replaced: Option<u64>, force: bool) -> Changed {
        let id = new.id.get();
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        let Some(known) = membership.get_node(&id) else {
            self.add_learner(by, id, new).await?;
            return Ok(MembersChange::CatchingUp { behind: behind(&metrics, 0) });
        };
        self.recognise(by, id, new.addr, known).await?;
        let votes = membership.voter_ids().any(|voter| voter == id);
        let gone = replaced.is_none_or(|replaced| membership.get_node(&replaced).is_none());
        if !new.voter || (votes && gone) {
            return Ok(self.done());
        }
        if !votes && let Some(behind) = lacks(&metrics, id) {
            return Ok(MembersChange::CatchingUp { behind });
        }
        let Some(replaced) = replaced else {
            self.note(by, format!("give member {id} a vote")).await?;
            info!(member = id, "a member becomes a voter");
            self.commit(ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await?;
            return Ok(self.done());
        };
        self.step_down_for(replaced).await?;
        let then: BTreeSet<u64> = membership.voter_ids().filter(|voter| *voter != replaced).chain([id]).collect();
        self.check_majority(&then, force).await?;
        self.note(by, format!("put member {id} in the place of member {replaced}{}", forced(force))).await?;
        info!(member = id, replaced, "a member replaces another");
        self.commit(ChangeMembers::ReplaceAllVoters(then), false).await?;
        self.forget(replaced).await
    }

    /// Adds a new member as a learner.
    async fn add_learner(&self, by: &Requester, id: u64, new: NewMember) -> Result<(), Refused> {
        let node = self.check_new_member(id, new).await?;
        self.note(by, format!("add member {id} at {}", node.addr)).await?;
        info!(member = id, addr = %node.addr, disk = %node.disk, "adding a member as a learner");
        self.commit(ChangeMembers::AddNodes(BTreeMap::from([(id, node)])), true).await
    }

    /// Checks that the member at `addr` is the one that the group knows, and updates its address if it has moved.
    async fn recognise(&self, by: &Requester, id: u64, addr: SocketAddr, known: &MemberNode) -> Result<(), Refused> {
        let disk = self.hello(id, addr).await?.disk;
        if disk != known.disk {
            let known = known.disk;
            return because(format!(
                "member {id} at {addr} has the data directory {disk}, but the group expects {known}. If the member \
                 lost its directory, run `weft metadata remove {id}`, then `weft metadata add {id} {addr}`"
            ));
        }
        if known.addr == addr {
            return Ok(());
        }
        self.note(by, format!("look for member {id} at {addr}, no longer at {}", known.addr)).await?;
        self.update_addr(id, addr, known).await
    }

    async fn update_addr(&self, id: u64, addr: SocketAddr, known: &MemberNode) -> Result<(), Refused> {
        info!(member = id, from = %known.addr, to = %addr, "a member has moved");
        let moved = MemberNode { addr, disk: known.disk };
        self.commit(ChangeMembers::SetNodes(BTreeMap::from([(id, moved)])), true).await
    }

    async fn remove(&self, by: &Requester, id: u64, force: bool) -> Changed {
        let metrics = self.group.metrics();
        let membership = metrics.membership_config.membership();
        if membership.get_node(&id).is_none() {
            return Ok(self.done());
        }
        let then: BTreeSet<u64> = membership.voter_ids().filter(|voter| *voter != id).collect();
        let votes = membership.voter_ids().any(|voter| voter == id);
        if votes {
            if then.is_empty() {
                return because(format!("member {id} is the only voter: add another first"));
            }
            self.step_down_for(id).await?;
            self.check_majority(&then, force).await?;
        }
        self.note(by, format!("remove member {id}{}", forced(force))).await?;
        if votes {
            info!(member = id, "removing a member");
            self.commit(ChangeMembers::RemoveVoters(BTreeSet::from([id])), false).await?;
        }
        self.forget(id).await
    }

    /// If this member is the one to remove, transfers leadership first; the new leader then makes the change.
    async fn step_down_for(&self, id: u64) -> Result<(), Refused> {
        if id != self.group.me {
            return Ok(());
        }
        match transfer_leader(&self.group, &self.fabric, None, None).await {
            // If the successor is late, an election finds the next leader.
            Ok(_) | Err(TransferError::NotLeader | TransferError::NotTaken { .. }) => Err(Refused::NotLeader),
            Err(error) => because(format!("cannot remove the leader, since it cannot transfer leadership: {error}")),
        }
    }

    /// Removes a member that is no longer a voter.
    async fn forget(&self, id: u64) -> Changed {
        let listed = self.group.metrics().membership_config.membership().get_node(&id).is_some();
        if listed {
            self.commit(ChangeMembers::RemoveNodes(BTreeSet::from([id])), false).await?;
        }
        Ok(self.done())
    }

    /// Checks that a majority of the future voters answers.
    async fn check_majority(&self, voters: &BTreeSet<u64>, force: bool) -> Result<(), Refused> {
        if force {
            return Ok(());
        }
        let metrics = self.group.metrics();
        let nodes = voters
            .iter()
            .filter(|id| **id != self.group.me)
            .filter_map(|id| Some((*id, *metrics.membership_config.membership().get_node(id)?)));
        let mut asking = tokio::task::JoinSet::new();
        for (id, node) in nodes {
            let members = self.clone();
            // A member that lost its data directory answers, but cannot vote.
            asking.spawn(async move { members.hello(id, node.addr).await.is_ok_and(|hello| hello.disk == node.disk) });
        }
        let mut answer = usize::from(voters.contains(&self.group.me));
        while let Some(answered) = asking.join_next().await {
            answer += usize::from(answered.unwrap_or(false));
        }
        if answer > voters.len() / 2 {
            return Ok(());
        }
        because(format!(
            "only {answer} of the remaining voters {voters:?} answer with their known data directory, so the group \
             would have no majority. Start the others, add another member first, or pass --force"
        ))
    }

    /// Checks that a new member answers at its address, and belongs to this group or to none. Raft truncates entries of
    /// its log that the group does not have.
    async fn check_new_member(&self, id: u64, new: NewMember) -> Result<MemberNode, Refused> {
        let hello = self.hello(id, new.addr).await?;
        match (hello.group, self.binding.group().unwrap_or_default()) {
            (Some(theirs), ours) if ours != theirs => because(format!(
                "member {id} at {} belongs to another group, {theirs} instead of {ours}: move its data away, and start \
                 it with an empty data directory",
                new.addr
            )),
            _ if hello.level < Command::LEVEL => because(format!(
                "member {id} at {} is of an older release, which may not be able to read this group's log: upgrade it first",
                new.addr
            )),
            _ => Ok(MemberNode { addr: new.addr, disk: hello.disk }),
        }
    }

    async fn hello(&self, id: u64, addr: SocketAddr) -> Result<HelloReply, Refused> {
        let answer = self.fabric.call::<Hello>(&target(id, addr), &HelloRequest, ANSWER_WITHIN).await;
        answer.map_err(|error| {
            debug!(member = id, %addr, %error, "a member does not answer");
            Refused::Silent(MemberId::new(id))
        })
    }

    /// Records a step in the audit trail, right before it is made.
    async fn note(&self, by: &Requester, what: String) -> Result<(), Refused> {
        notes::submit(&self.group, by, what).await.map(drop).map_err(Refused::from)
    }

    async fn commit(&self, change: ChangeMembers<u64, MemberNode>, retain: bool) -> Result<(), Refused> {
        let changing = async {
            let written = self.group.raft.change_membership(change, retain).await?;
            // The next step reads the metrics, which may be published after the answer. An error means that Raft has
            // stopped.
            let is_shown = |metrics: &RaftMetrics| *metrics.membership_config.log_id() >= Some(written.log_id);
            let _ = self.group.raft.metrics().wait_until(is_shown).await;
            Ok(())
        };
        match tokio::time::timeout(COMMIT_WAIT_MAX, changing).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(_)
                | ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(ChangeMembershipError::UncommittedLeaderLog(_)),
            ))) => Err(Refused::NotLeader),
            Ok(Err(error)) => because(error.to_string()),
            Err(_) => because(format!("not committed within {COMMIT_WAIT_MAX:?}: the group has no majority")),
        }
    }

    fn done(&self) -> MembersChange {
        MembersChange::Done { members: status::members(&self.group.metrics()) }
    }
}

/// Makes a change once no other is in progress, and completes it even if the caller gives up. If the caller gives up
/// while waiting, nothing is changed.
async fn one_at_a_time<T: Send + 'static>(
    changing: &Arc<Mutex<()>>,
    change: impl Future<Output = T> + Send + 'static,
) -> Result<T, JoinError> {
    let one = Arc::clone(changing).lock_owned().await;
    let changed = tokio::spawn(async move {
        let _one = one;
        change.await
    });
    changed.await
}

/// Whether the group is in a joint configuration, with both the former and the new voters.
pub(crate) fn is_half_made(metrics: &RaftMetrics) -> bool {
    metrics.membership_config.membership().get_joint_config().len() > 1
}

/// Number of entries that a learner lacks; `None` if it has caught up enough to vote.
fn lacks(metrics: &RaftMetrics, id: u64) -> Option<u64> {
    let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&id).copied().flatten());
    let has = matched.map_or(0, |id| id.index);
    let lacks_snapshot = has < metrics.purged.map_or(0, |id| id.index);
    let behind = behind(metrics, has);
    (matched.is_none() || lacks_snapshot || behind > BEHIND_MAX).then_some(behind.max(1))
}

/// Number of entries that a member lacks if it has the log up to `has`. Entries covered by a snapshot do not count,
/// since indices may have gaps there.
fn behind(metrics: &RaftMetrics, has: u64) -> u64 {
    let kept = metrics.purged.map_or(0, |id| id.index);
    metrics.last_log_index.unwrap_or(0).saturating_sub(has.max(kept))
}

fn forced(force: bool) -> &'static str {
    if force { ", by force" } else { "" }
}

fn because<T>(reason: impl Into<String>) -> Result<T, Refused> {
    Err(Refused::Because(reason.into()))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_caller_that_gives_up_while_waiting_changes_nothing() {
        let changing = Arc::<Mutex<()>>::default();
        let changed = Arc::new(AtomicBool::new(false));
        let another = changing.lock().await;
        let change = {
            let changed = Arc::clone(&changed);
            async move { changed.store(true, Ordering::Relaxed) }
        };
        tokio::select! {
            biased;
            _ = one_at_a_time(&changing, change) => {}
            () = std::future::ready(()) => {}
        }
        drop(another);
        one_at_a_time(&changing, async {}).await.unwrap();
        assert!(!changed.load(Ordering::Relaxed));
    }
}
