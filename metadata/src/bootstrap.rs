//! Bootstrap: a member with an empty data directory asks the other configured members about the group. Only if all of
//! them answer and are new too does the member with the lowest id form a group.
//!
//! ```text
//!  every configured member answers, none has a group ──► the lowest id forms one with all members
//!  some member has a group, and expects this directory ─► wait for the leader
//!  some member has a group without this member ─────────► wait to be added, or add itself (`follow_members`)
//!  some member has a group, and expects another directory of this id
//!                       ─► this member lost its votes and log: log an error, and wait to be removed and added
//!  no member has a group, and some have voted for one ──► log whose directories must be emptied
//! ```
//! A member that does not answer is assumed to have a group: otherwise a member that lost its disk while the others are
//! down would form a second one. For the same reason no group is formed if a member has voted, even if none has a log:
//! the candidate may come back, or may have lost its directory. The members then log what an operator has to do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use parking_lot::Mutex;
use tracing::{error, info};
use weft_transport::Fabric;

use crate::configured_members::ConfiguredMembers;
use crate::group_binding::GroupBinding;
use crate::join::Join;
use crate::raft::hello::{Hello, HelloReply, HelloRequest, LocalState, local_state};
use crate::raft::network::target;
use crate::raft::{DiskId, MemberNode, Raft};

/// Pause between two rounds of questions, which is also the longest delay of a first start once the last member is up.
const PAUSE: Duration = Duration::from_millis(100);

/// The same pause for a member that has a log. It can be longer, since only operators wait for the result.
const PAUSE_WITH_LOG: Duration = Duration::from_secs(1);

/// Timeout of each question to another member.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Reason why this member does not take part in a group yet. Clones share the state.
#[derive(Clone, Debug)]
pub(crate) struct WaitingForGroup(Arc<Mutex<Option<Reason>>>);

#[derive(PartialEq, Eq, Debug)]
struct Reason {
    text: String,
    /// Whether a group exists that does not include this member.
    left_out: bool,
}

/// Task that brings a member into a group.
pub(crate) struct Bootstrap {
    pub(crate) me: u64,
    pub(crate) binding: GroupBinding,
    /// All configured members, including this one.
    pub(crate) members: ConfiguredMembers,
    pub(crate) fabric: Fabric,
    pub(crate) raft: Raft,
    pub(crate) waiting: WaitingForGroup,
    /// Adds this member to a group that lacks it; `None` if only operators do.
    pub(crate) join: Option<Join>,
}

/// Conclusion from the answers of the other members.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Finding {
    /// All members answered, and none has a group. Holds the ids of their data directories.
    New(BTreeMap<u64, DiskId>),
    /// All members answered, and none has a group, but these have voted.
    Voted(BTreeSet<u64>),
    /// These members did not answer, and none of the others has a group.
    Silent(Vec<u64>),
    /// There is a group, and it lists this member with this data directory.
    Expected,
    /// There is a group, and it does not list this member.
    Unknown,
    /// There is a group, and it lists this member with another data directory, which was lost.
    Lost(DiskId),
}

impl WaitingForGroup {
    /// Initial state of a member that was just started: it does not know yet whether the group still includes it.
    pub(crate) fn begin() -> Self {
        let text = "just started: asking the other members about the group".to_owned();
        Self(Arc::new(Mutex::new(Some(Reason { text, left_out: false }))))
    }

    /// Why this member does not take part; `None` if it does.
    pub(crate) fn reason(&self) -> Option<String> {
        self.0.lock().as_ref().map(|reason| reason.text.clone())
    }

    /// Like [`WaitingForGroup::reason`], but only if a group exists that does not include this member.
    pub(crate) fn left_out(&self) -> Option<String> {
        self.0.lock().as_ref().filter(|reason| reason.left_out).map(|reason| reason.text.clone())
    }

    /// Sets the reason; returns whether it has changed.
    fn set(&self, reason: Option<Reason>) -> bool {
        let mut current = self.0.lock();
        let new = *current != reason;
        *current = reason;
        new
    }
}

impl Bootstrap {
    /// Runs until this member is stopped. First brings it into a group, until it has a log of its own or from the
    /// leader, then checks that the group still includes it.
    pub(crate) async fn run(self) {
        let mut before = None;
        while let Ok(LocalState { formed: false, voted }) = local_state(&self.raft).await {
            let mut finding = find(self.binding.disk(), &self.ask().await);
            if voted {
                finding = finding.with_own_vote(self.me);
            }
            // A member that has just voted may get the log a moment later, so this must be found twice in a row.
            let stays = before.replace(finding.clone()).as_ref() == Some(&finding);
            if (stays || !matches!(finding, Finding::Voted(_)))
                && let Err(reason) = self.act(&finding).await
            {
                error!(reason, "cannot form the group");
            }
            tokio::time::sleep(PAUSE).await;
        }
        self.watch_membership().await;
    }

    /// Adds this member to the group, and returns once it has a vote.
    async fn add_itself(&self, join: &Join) {
        while let Some(text) = join.step().await {
            if self.waiting.set(Some(Reason { text: text.clone(), left_out: true })) {
                info!("{text}");
            }
            tokio::time::sleep(PAUSE_WITH_LOG).await;
        }
        self.waiting.set(None);
    }

    fn votes(&self) -> bool {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().any(|id| id == self.me)
    }

    /// A removed member is not notified of its removal, so it asks the others: once at the start, and whenever it may
    /// have been removed.
    async fn watch_membership(&self) {
        let mut belongs = false;
        // This member may have been removed while it was stopped, or stopped before it had a vote. A removal while it runs
        // is an operator's decision.
        let mut join = self.join.as_ref();
        loop {
            if !belongs || join.is_some() || self.may_be_left_out() {
                let answers = self.ask().await;
                let finding = find(self.binding.disk(), &answers);
                let is_learner = finding == Finding::Expected && !self.votes();
                // Only the leader's word counts: a member that was removed before this one still lists it.
                let leader = self.raft.metrics().borrow_watched().current_leader;
                let of_leader = leader.and_then(|leader| *answers.get(&leader)?);
                if self.leads() || self.votes() && of_leader.is_some_and(|one| one.yours == Some(self.binding.disk())) {
                    join = None;
                }
                if let Some(join) = join.take_if(|_| is_learner || finding == Finding::Unknown) {
                    self.add_itself(join).await;
                    continue;
                }
                let unknown = join.is_some() || self.waiting.left_out().is_some();
                belongs = self.leads() || !finding.leaves_out(unknown);
                if belongs {
                    self.waiting.set(None);
                } else if !matches!(finding, Finding::Silent(_)) {
                    self.report(&finding);
                }
            }
            tokio::time::sleep(PAUSE_WITH_LOG).await;
        }
    }

    /// Whether this member may have been removed: it knows no leader, or it is a learner, which keeps reporting the
    /// last leader until another one contacts it.
    fn may_be_left_out(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.current_leader.is_none() || metrics.state == ServerState::Learner
    }

    /// Whether this member leads. A leader ignores what others say: after a recovery, members of the old group may
    /// still know a group without it.
    fn leads(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    async fn act(&self, finding: &Finding) -> Result<(), String> {
        match finding {
            Finding::New(disks) if self.members.all().keys().next() == Some(&self.me) => return self.form(disks).await,
            Finding::Unknown => match &self.join {
                Some(join) => self.add_itself(join).await,
                None => self.report(finding),
            },
            _ => self.report(finding),
        }
        Ok(())
    }

    /// Records why this member does not take part, and logs the reason if it has changed.
    fn report(&self, finding: &Finding) {
        let reason = match finding {
            Finding::New(_) => "there is no group yet: waiting for the member with the lowest id to form it".to_owned(),
            Finding::Voted(voted) => format!(
                "no member has a log, but members {voted:?} have voted: the member that formed the group has lost its \
                 data directory, or has not contacted them yet. If this persists and the group never served requests, \
                 stop members {voted:?}, empty their data directories, which contain only that vote, and start them \
                 again"
            ),
            Finding::Silent(silent) => format!(
                "there is no group yet, and members {silent:?} do not answer: the first start requires all configured \
                 members, so that a member that lost its disk cannot form a second group"
            ),
            Finding::Expected => "waiting for the group's leader".to_owned(),
            Finding::Unknown => format!(
                "the group does not list this member: if it was removed, stop it; otherwise add it with `weft metadata \
                 add {} {}`",
                self.me,
                self.own_addr()
            ),
            Finding::Lost(before) => {
                let me = self.me;
                format!(
                    "the group expects member {me} with the data directory {before}, but this one is {}: the member \
                     cannot take part without its previous log and votes. Restore the directory, or remove the member \
                     and add it again: `weft metadata remove {me}`, then `weft metadata add {me} {}`",
                    self.binding.disk(),
                    self.own_addr()
                )
            }
        };
        let current = Reason { text: reason.clone(), left_out: finding.leaves_out(false) };
        match (self.waiting.set(Some(current)), finding) {
            (true, Finding::Lost(_)) => error!("{reason}"),
            (true, _) => info!("{reason}"),
            (false, _) => {}
        }
    }

    /// Address of this member, for the commands in log messages.
    fn own_addr(&self) -> String {
        self.members.addr(self.me).map_or_else(|| "<address>".to_owned(), |addr| addr.to_string())
    }

    async fn ask(&self) -> BTreeMap<u64, Option<HelloReply>> {
        let others = self.members.all().into_iter().filter(|(id, _)| *id != self.me);
        let mut asking = tokio::task::JoinSet::new();
        for (id, addr) in others {
            let fabric = self.fabric.clone();
            // A member without an address counts as silent.
            let answer =
                async move { fabric.call::<Hello>(&target(id, addr?), &HelloRequest, ANSWER_WITHIN).await.ok() };
            asking.spawn(async move { (id, answer.await) });
        }
        // `join_all` panics if a task does. Skipping its member instead would hide that the member did not answer.
        asking.join_all().await.into_iter().collect()
    }

    async fn form(&self, disks: &BTreeMap<u64, DiskId>) -> Result<(), String> {
        let mut nodes = BTreeMap::new();
        for (id, addr) in self.members.all() {
            // All others have answered, so only this member's own name can be unknown. That is logged already.
            let Some(addr) = addr else { return Ok(()) };
            let disk = if id == self.me { Some(self.binding.disk()) } else { disks.get(&id).copied() };
            if let Some(disk) = disk {
                nodes.insert(id, MemberNode { addr, disk });
            }
        }
        self.binding.create_group().await?;
        info!(?nodes, "forming a group");
        match self.raft.initialize(nodes).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Finding {
    /// Adds this member's own vote to the finding.
    fn with_own_vote(self, me: u64) -> Self {
        match self {
            Self::New(_) => Self::Voted(BTreeSet::from([me])),
            Self::Voted(others) => Self::Voted(others.into_iter().chain([me]).collect()),
            other => other,
        }
    }

    /// Whether a group exists that does not include this member. If members do not answer, the previous state `known`
    /// is kept.
    fn leaves_out(&self, known: bool) -> bool {
        match self {
            Self::Unknown | Self::Lost(_) => true,
            Self::Silent(_) => known,
            Self::New(_) | Self::Voted(_) | Self::Expected => false,
        }
    }
}

fn find(disk: DiskId, answers: &BTreeMap<u64, Option<HelloReply>>) -> Finding {
    let formed = answers.values().flatten().filter(|answer| answer.formed);
    // A member that does not list us may be behind, so any member that does takes precedence.
    let mut expects = formed.clone().filter_map(|answer| answer.yours);
    if let Some(expected) = expects.next() {
        let any = expected == disk || expects.any(|other| other == disk);
        return if any { Finding::Expected } else { Finding::Lost(expected) };
    }
    if formed.count() > 0 {
        return Finding::Unknown;
    }
    let silent: Vec<u64> = answers.iter().filter(|(_, answer)| answer.is_none()).map(|(id, _)| *id).collect();
    if !silent.is_empty() {
        return Finding::Silent(silent);
    }
    let voted: BTreeSet<u64> =
        answers.iter().filter(|(_, answer)| answer.is_some_and(|answer| answer.voted)).map(|(id, _)| *id).collect();
    if !voted.is_empty() {
        return Finding::Voted(voted);
    }
    Finding::New(answers.iter().filter_map(|(id, answer)| Some((*id, answer.as_ref()?.disk))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::RaftGroupId;

    #[test]
    fn a_group_is_formed_only_if_all_members_answer_and_are_new() {
        let new = |disk| {
            Some(HelloReply { disk: DiskId(disk), group: None, formed: false, voted: false, yours: None, level: 1 })
        };
        let of = |yours| {
            Some(HelloReply {
                disk: DiskId(9),
                group: Some(RaftGroupId(5)),
                formed: true,
                voted: true,
                yours,
                level: 1,
            })
        };
        let found = |two, three| find(DiskId(1), &BTreeMap::from([(2, two), (3, three)]));
        assert_eq!(found(new(2), new(3)), Finding::New(BTreeMap::from([(2, DiskId(2)), (3, DiskId(3))])));
        assert_eq!(found(new(2), None), Finding::Silent(vec![3]));
        assert_eq!(found(None, None), Finding::Silent(vec![2, 3]));
        assert_eq!(found(of(Some(DiskId(1))), None), Finding::Expected);
        assert_eq!(found(of(None), None), Finding::Unknown);
        assert_eq!(found(of(Some(DiskId(7))), new(3)), Finding::Lost(DiskId(7)));
        assert_eq!(found(of(Some(DiskId(7))), of(Some(DiskId(1)))), Finding::Expected, "member 2 is behind");
        let alone = find(DiskId(1), &BTreeMap::new());
        assert_eq!(alone, Finding::New(BTreeMap::new()), "a group of one");
    }

    #[test]
    fn a_removed_member_stays_left_out_until_it_is_expected_again() {
        let left_out = |finding: Finding| [false, true].map(|known| finding.leaves_out(known));
        assert_eq!(left_out(Finding::Unknown), [true, true]);
        assert_eq!(left_out(Finding::Silent(vec![2, 3])), [false, true]);
        assert_eq!(left_out(Finding::Expected), [false, false]);
    }

    #[test]
    fn no_group_is_formed_if_a_member_has_voted() {
        let answer =
            |voted| Some(HelloReply { disk: DiskId(2), group: None, formed: false, voted, yours: None, level: 1 });
        let found = |two, three| find(DiskId(1), &BTreeMap::from([(2, two), (3, three)]));
        assert_eq!(found(answer(true), answer(false)), Finding::Voted([2].into()));
        assert_eq!(found(answer(true), answer(false)).with_own_vote(1), Finding::Voted([1, 2].into()));
        assert_eq!(found(answer(false), answer(false)).with_own_vote(1), Finding::Voted([1].into()));
        assert_eq!(found(answer(true), None), Finding::Silent(vec![3]), "member 3 may have the group's log");
    }
}
