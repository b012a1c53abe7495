//! Changes the group while everything else continues: members are added, removed and replaced by command, a member
//! loses its disk and comes back as a new one, and leadership is handed over.
//!
//! There is one change at a time, as with a single operator. It is requested until it is done, whichever member leads
//! in the meantime.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::task::AbortHandle;
use tokio::time::sleep;
use weft_metadata::testing::{Disk, Member};
use weft_metadata_client::MetadataClient;
use weft_metadata_proto::v1::{MembersChange, NewMember};
use weft_types::MemberId;

use super::{CHANGED_WITHIN, GroupPlace, World, eventually};

/// Deadline of a request, and pause between two requests.
const DEADLINE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(300);

/// Fewest voters of a group: with fewer, it would not survive the faults.
const VOTERS_MIN: usize = 3;

/// Client that changes the group, and the remaining steps of a change.
#[derive(Debug)]
pub(super) struct Membership {
    client: MetadataClient,
    steps: VecDeque<Step>,
    /// The running request for the first step. The flag is set once it is done.
    asking: Option<(Arc<AtomicBool>, AbortHandle)>,
}

/// One step of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The member starts with an empty disk, whatever data it had.
    Begin(u64),
    /// The group is asked to add a member, to remove one, or both.
    Ask { add: Option<u64>, remove: Option<u64> },
    /// The member is stopped, and its disk is wiped.
    End(u64),
}

impl Membership {
    pub(super) fn new(client: MetadataClient) -> Self {
        Self { client, steps: VecDeque::new(), asking: None }
    }

    /// Describes the remaining steps.
    pub(super) fn left(&self) -> String {
        format!("the group was not changed within {CHANGED_WITHIN:?}: {:?}", self.steps)
    }

    /// Whether no steps are left.
    pub(super) fn is_done(&self) -> bool {
        self.steps.is_empty()
    }
}

impl World {
    /// Starts a change of the group, unless one is in progress or the group has not formed yet.
    pub(crate) fn change_group(&mut self) {
        if !self.membership.is_done() || !self.has_formed() {
            return;
        }
        let placed = |place| self.machines.iter().filter(move |(_, machine)| machine.place == place).map(|(id, _)| *id);
        let (members, spare): (Vec<u64>, Vec<u64>) =
            (placed(GroupPlace::In).collect(), placed(GroupPlace::Out).collect());
        let member = *members.choose(&mut self.random).expect("a group has members");
        let ask = |add, remove| Step::Ask { add, remove };
        let steps = match (self.random.random_range(0..4), spare.first().copied()) {
            (0, Some(new)) => vec![Step::Begin(new), ask(Some(new), None)],
            (1, Some(new)) => vec![Step::Begin(new), ask(Some(new), Some(member)), Step::End(member)],
            (2, _) if members.len() > VOTERS_MIN => vec![ask(None, Some(member)), Step::End(member)],
            _ => vec![Step::Begin(member), ask(None, Some(member)), ask(Some(member), None)],
        };
        self.event_log.note(format_args!("the group is to change: {steps:?}"));
        self.membership.steps = steps.into();
    }

    /// Continues the current change.
    pub(crate) async fn advance(&mut self) {
        while let Some(step) = self.membership.steps.front().copied() {
            match step {
                Step::Begin(id) => {
                    self.crash_member(id).await;
                    let machine = self.machines.get_mut(&id).expect("a member");
                    (machine.disk, machine.place) = (Disk::default(), GroupPlace::In);
                    self.start_member(id).await;
                }
                Step::Ask { add, remove } => match &self.membership.asking {
                    None => return self.membership.asking = Some(self.ask(add, remove)),
                    Some((done, _)) if !done.load(Ordering::Relaxed) => return,
                    Some(_) => self.membership.asking = None,
                },
                Step::End(id) => {
                    self.stop_member(id).await;
                    let machine = self.machines.get_mut(&id).expect("a member");
                    (machine.disk, machine.place) = (Disk::default(), GroupPlace::Out);
                }
            }
            self.event_log.note(format_args!("done: {step:?}"));
            self.membership.steps.pop_front();
        }
    }

    /// Crashes the leader during a change, and does not request the change again. Returns whether the next leader found
    /// an incomplete change. [`World::ends_changes`] tells whether that change is completed.
    pub(crate) async fn abandon_change(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let placed = |place| self.machines.iter().filter(move |(_, machine)| machine.place == place).map(|(id, _)| *id);
        let replaced = placed(GroupPlace::In).find(|id| *id != leader);
        let (Some(new), Some(replaced)) = (placed(GroupPlace::Out).next(), replaced) else { return false };
        self.membership.steps = [Step::Begin(new), Step::Ask { add: Some(new), remove: Some(replaced) }].into();
        self.advance().await;
        let changing = |world: &Self| {
            let alive = world
                .machines
                .iter()
                .filter(|(id, _)| **id != leader)
                .filter_map(|(_, machine)| machine.alive.as_ref());
            alive.filter(|(member, _)| member.is_changing()).count() > 1
        };
        if !eventually(CHANGED_WITHIN, Duration::from_millis(1), || changing(self)).await {
            return false;
        }
        if let Some((_, asking)) = self.membership.asking.take() {
            asking.abort();
        }
        self.membership.steps.clear();
        self.event_log.note(format_args!("leader {leader} dies in the midst of a change"));
        self.crash_member(leader).await;
        changing(self)
    }

    /// Whether all voters eventually know of no incomplete change. Members without a vote may never learn that the
    /// change has ended.
    pub(crate) async fn ends_changes(&self) -> bool {
        let alive = |id: &u64| self.machines[id].alive.as_ref().map(|(member, _)| member);
        let ended = || {
            let Some(leader) = self.leader().as_ref().and_then(alive) else { return false };
            !leader.is_changing() && !leader.voters().iter().filter_map(alive).any(Member::is_changing)
        };
        eventually(CHANGED_WITHIN, Duration::from_millis(50), ended).await
    }

    /// A leader that is cut off from the other members adds a new member, which follows it, and is deposed before the
    /// change is committed. Returns whether it came to that. [`World::changes_group`] tells whether the next leader
    /// adds the member.
    pub(crate) async fn strand_newcomer(&mut self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(new) = self.machines.iter().find(|(_, machine)| machine.place == GroupPlace::Out).map(|(id, _)| *id)
        else {
            return false;
        };
        let others: Vec<_> = self.member_ids().into_iter().filter(|id| *id != leader).collect();
        self.membership.steps = [Step::Begin(new), Step::Ask { add: Some(new), remove: None }].into();
        for other in &others {
            self.faults.cut(self.machines[&leader].addr, self.machines[other].addr);
            self.faults.cut(self.machines[other].addr, self.machines[&leader].addr);
        }
        self.event_log
            .note(format_args!("{others:?} hear nothing of leader {leader}, which is to take in member {new}"));
        self.advance().await;
        let standing = |world: &Self, id: &u64| world.machines[id].alive.as_ref().map(|(member, _)| member.standing());
        let followed = || standing(self, &new).is_some_and(|standing| standing.applied > 0);
        if !eventually(CHANGED_WITHIN, Duration::from_millis(1), followed).await {
            return false;
        }
        let deposed = || others.iter().filter_map(|id| standing(self, id)).any(|standing| standing.leads);
        if !eventually(CHANGED_WITHIN, Duration::from_millis(20), deposed).await {
            return false;
        }
        let listed = |id: &u64| self.machines[id].alive.as_ref().is_some_and(|(member, _)| member.lists(new));
        let came_to_nothing = !others.iter().any(listed);
        self.faults.heal();
        came_to_nothing
    }

    /// Whether the requested change is completed.
    pub(crate) async fn changes_group(&self) -> bool {
        let done = || self.membership.asking.as_ref().is_none_or(|(done, _)| done.load(Ordering::Relaxed));
        eventually(CHANGED_WITHIN, Duration::from_millis(50), done).await
    }

    /// Requests a transfer of leadership to a random member, or to any suitable one.
    pub(crate) fn hand_over(&mut self) {
        let to = match self.random.random_bool(0.5) {
            true => self.member_ids().choose(&mut self.random).copied().map(MemberId::new),
            false => None,
        };
        let client = self.membership.client.clone();
        let event_log = self.event_log.clone();
        event_log.note(format_args!("leadership is to go to {to:?}"));
        tokio::spawn(async move {
            match client.transfer_leader(to, DEADLINE).await {
                Ok(leader) => event_log.note(format_args!("leadership was handed over to {leader}")),
                Err(error) => event_log.note(format_args!("leadership was not handed over: {error}")),
            }
        });
    }

    fn ask(&self, add: Option<u64>, remove: Option<u64>) -> (Arc<AtomicBool>, AbortHandle) {
        let add = add.map(|id| NewMember { id: MemberId::new(id), addr: self.machines[&id].addr, voter: true });
        let remove = remove.map(MemberId::new);
        let client = self.membership.client.clone();
        let event_log = self.event_log.clone();
        let done = Arc::new(AtomicBool::new(false));
        let is_done = Arc::clone(&done);
        let asking = tokio::spawn(async move {
            loop {
                match client.change_members(add, remove, false, DEADLINE).await {
                    Ok(MembersChange::Done { .. }) => return is_done.store(true, Ordering::Relaxed),
                    Ok(change) => event_log.note(format_args!("the group changes: {change:?}")),
                    Err(error) => event_log.note(format_args!("the group does not change yet: {error}")),
                }
                sleep(PAUSE).await;
            }
        });
        (done, asking.abort_handle())
    }
}
