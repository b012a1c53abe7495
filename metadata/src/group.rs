//! This member's handle of the Raft group: finds the leader, and proposes commands.

mod last_heard;
#[cfg(test)]
mod stuck_disk_test;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::type_config::alias::OneshotReceiverOf;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use prometheus::Histogram;
use tokio::sync::RwLock;
use tokio::time::Instant;
use weft_metadata_state::{Command, Outcome};
use weft_types::LogTime;

use self::last_heard::LastHeard;
use crate::bootstrap::WaitingForGroup;
use crate::machine::Machine;
use crate::raft::{CommandBytes, Raft, RaftMetrics, Types};

/// Maximum time that a proposer waits for its command to be committed. A leader that lost its majority never commits;
/// by this time every client has given up and asks another member.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(10);

/// Handle of the Raft group. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) me: u64,
    pub(crate) raft: Raft,
    pub(crate) machine: Machine,
    /// Why this member does not take part in the group yet.
    pub(crate) waiting: WaitingForGroup,
    /// Time without contact with a majority after which a leader may have been replaced. If openraft publishes no
    /// metrics for this long, its last metrics are not trusted either.
    quorum_silence_max: Duration,
    /// When openraft last published its metrics.
    raft_heard: LastHeard,
    /// When the leader last contacted this member.
    leader_heard: LastHeard,
    clock: Arc<Mutex<Clock>>,
    /// Read-locked by each command while it enters the log, and write-locked while leadership is transferred.
    pub(crate) gate: Arc<RwLock<()>>,
}

/// Why a command was not applied, or is not known to be applied.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum ProposeError {
    /// Another member leads, or none does. If this one led when the command came, the next leader may have it too.
    #[error("this member is not the leader")]
    NotLeader { leader: Option<SocketAddr> },
    /// It is unknown whether the command will be applied.
    #[error(
        "not committed within {COMMIT_WAIT_MAX:?}, since the group has no majority: it may still be committed later"
    )]
    NoMajority,
    /// It is unknown whether the command will be applied, since this member's log or state failed.
    #[error("this member has stopped: {0}")]
    Stopped(String),
}

/// A command in flight. Its position in the log is fixed.
#[derive(Debug)]
pub(crate) struct Proposed {
    result: OneshotReceiverOf<Types, ClientWriteResult<Types>>,
    since: Instant,
    commit_seconds: Histogram,
}

/// The leader's clock: the last applied time stamp plus the monotonic time since then. It stands still while this
/// member follows.
#[derive(Debug)]
struct Clock {
    term: u64,
    anchor: LogTime,
    since: Instant,
}

impl Group {
    pub(crate) fn new(
        me: u64,
        raft: Raft,
        machine: Machine,
        waiting: WaitingForGroup,
        quorum_silence_max: Duration,
    ) -> Self {
        let clock = Clock { term: 0, anchor: LogTime::ZERO, since: Instant::now() };
        let clock = Arc::new(Mutex::new(clock));
        let raft_heard = LastHeard::of(raft.clone(), quorum_silence_max / 3);
        let leader_heard = LastHeard::now();
        Self { me, raft, machine, waiting, quorum_silence_max, raft_heard, leader_heard, clock, gate: Arc::default() }
    }

    /// The latest metrics published by openraft.
    pub(crate) fn metrics(&self) -> RaftMetrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The term in which this member leads with the support of a majority; `None` if it does not. If it leads, it has
    /// applied an entry of this term, and so every entry that was acknowledged before.
    pub(crate) fn leadership(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Nobody acknowledges anything to the only voter.
        let is_alone = metrics.membership_config.voter_ids().eq([self.me]);
        let unacknowledged = if is_alone { Duration::ZERO } else { metrics.last_quorum_acked?.elapsed() };
        let silence = unacknowledged.max(self.raft_heard.age());
        let leads = metrics.state == ServerState::Leader && silence <= self.quorum_silence_max;
        (leads && self.machine.read_view().term == metrics.current_term).then_some(metrics.current_term)
    }

    /// Resolves once this member is a voter. A joining member has contact with the leader long before it has caught up.
    pub(crate) async fn votes(&self) {
        let votes = |metrics: &RaftMetrics| metrics.membership_config.voter_ids().any(|id| id == self.me);
        // An error means that Raft has stopped, since the member is closing.
        let _ = self.raft.metrics().wait_until(votes).await;
    }

    /// Records a message from the leader that this member follows.
    pub(crate) fn record_leader_contact(&self) {
        self.leader_heard.touch();
    }

    /// The current leader, as far as this member knows. `None` during an election, if this member leads but lost its
    /// majority, if its Raft hangs, or if the leader no longer contacts it.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leader = self.raft.metrics().borrow_watched().current_leader?;
        if leader == self.me {
            return self.leadership().and(Some(leader));
        }
        // After this time a voter has started an election. A member without a vote, such as a removed one, never does,
        // so its Raft would name the last leader forever.
        let called = self.leader_heard.age() <= 2 * self.quorum_silence_max;
        (called && self.raft_heard.age() <= self.quorum_silence_max).then_some(leader)
    }

    /// Address of the current leader.
    pub(crate) fn leader_addr(&self) -> Option<SocketAddr> {
        self.leader().and_then(|leader| self.addr(leader))
    }

    /// Address of a member in the agreed membership.
    pub(crate) fn addr(&self, member: u64) -> Option<SocketAddr> {
        self.raft.metrics().borrow_watched().membership_config.membership().get_node(&member).map(|node| node.addr)
    }

    /// Stamps and proposes a command, and waits until it is applied here.
    pub(crate) async fn propose(&self, command: impl FnOnce(LogTime) -> Command) -> Result<Outcome, ProposeError> {
        self.submit(command).await?.outcome().await
    }

    /// Stamps a command and appends it to the log. Commands submitted one after another are applied in that order.
    pub(crate) async fn submit(&self, command: impl FnOnce(LogTime) -> Command) -> Result<Proposed, ProposeError> {
        let _open = self.gate.read().await;
        let at = self.log_time();
        let since = Instant::now();
        let bytes = CommandBytes(command(at).encode().into());
        let (responder, result) = ProgressResponder::complete_only();
        self.raft.client_write_ff(bytes, Some(responder)).await.map_err(stopped)?;
        Ok(Proposed { result, since, commit_seconds: self.machine.metrics().commit_seconds.clone() })
    }

    /// Time stamp that a command would get now. Meaningful only while this member leads.
    pub(crate) fn log_time(&self) -> LogTime {
        let term = self.raft.metrics().borrow_watched().current_term;
        let applied = self.machine.read_view().log_time;
        self.clock.lock().stamp(term, applied, Instant::now())
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("me", &self.me).finish_non_exhaustive()
    }
}

impl Proposed {
    /// Waits until the command is applied, and returns its outcome.
    pub(crate) async fn outcome(self) -> Result<Outcome, ProposeError> {
        let Ok(result) = tokio::time::timeout(COMMIT_WAIT_MAX, self.result).await else {
            return Err(ProposeError::NoMajority);
        };
        match result {
            Ok(Ok(written)) => {
                self.commit_seconds.observe(self.since.elapsed().as_secs_f64());
                Ok(written.data.0.expect("a command gives an outcome"))
            }
            Ok(Err(ClientWriteError::ForwardToLeader(forward) | ClientWriteError::LogEntryDiscarded(forward))) => {
                Err(ProposeError::NotLeader { leader: forward.leader_node.map(|node| node.addr) })
            }
            Ok(Err(error)) => Err(ProposeError::Stopped(error.to_string())),
            Err(_) => Err(ProposeError::Stopped("it dropped the command".to_owned())),
        }
    }
}

impl Clock {
    fn stamp(&mut self, term: u64, applied: LogTime, now: Instant) -> LogTime {
        if self.term != term {
            *self = Self { term, anchor: applied, since: now };
        }
        self.anchor.after(now - self.since).max(applied)
    }
}

fn stopped(fatal: Fatal<Types>) -> ProposeError {
    ProposeError::Stopped(fatal.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_continues_from_the_last_applied_time_and_stops_while_others_lead() {
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        let time = |seconds: u64| LogTime::from_micros(seconds * 1_000_000);
        let mut clock = Clock { term: 0, anchor: LogTime::ZERO, since: start };
        assert_eq!(clock.stamp(1, time(100), after(50)), time(100), "a new leader starts at the last applied time");
        assert_eq!(clock.stamp(1, time(100), after(53)), time(103));
        assert_eq!(clock.stamp(1, time(104), after(53)), time(104), "never before the last applied time");
        assert_eq!(clock.stamp(2, time(105), after(99)), time(105), "the time between terms is not counted");
    }
}
