//! Leadership transfer: the leader pauses new commands, waits until its successor has the whole log, and has it elected
//! at once. Commands that arrive meanwhile wait, and are then sent to the new leader.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::info;
use weft_transport::{CallError, Fabric};
use weft_types::Requester;

use crate::group::{Group, ProposeError};
use crate::notes::note;
use crate::raft::hello::{Hello, HelloRequest};
use crate::raft::network::target;
use crate::raft::transfer::{StepAside, TakeOver, TransferMessage, step_aside};
use crate::raft::{MemberNode, RaftMetrics};

/// Time limit for the successor to catch up, and again to become the leader. Waiting longer would cost more than an
/// ordinary election.
const WITHIN: Duration = Duration::from_secs(2);

/// Timeout of a request to another member: enough for a few syncs of a busy disk.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Why leadership was not transferred.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error("this member is not the leader")]
    NotLeader,
    #[error("member {0} is not a voter of the group: add it, or choose another")]
    NoVoter(u64),
    #[error("no other member can become the leader: there is no other voter that answers")]
    Nobody,
    #[error("member {0} does not answer: start it, or choose another")]
    Silent(u64),
    #[error("member {successor} did not catch up with the log within {WITHIN:?}, so leadership was not transferred")]
    Behind { successor: u64 },
    #[error(
        "member {successor} could not be reached, or did not become the leader within {WITHIN:?}; an election \
         determines the next leader"
    )]
    NotTaken { successor: u64 },
    #[error("{0}")]
    Stopped(String),
}

impl From<ProposeError> for TransferError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { .. } => Self::NotLeader,
            other => Self::Stopped(other.to_string()),
        }
    }
}

/// Transfers leadership to `to`, or to the voter that has most of the log, and returns the new leader. `by` is the
/// operator who requested it, if any.
pub(crate) async fn transfer_leader(
    group: &Group,
    fabric: &Fabric,
    to: Option<u64>,
    by: Option<&Requester>,
) -> Result<u64, TransferError> {
    if group.leadership().is_none() {
        return Err(TransferError::NotLeader);
    }
    if to == Some(group.me) {
        return Ok(group.me);
    }
    let began = Instant::now();
    let live = answering(fabric, &group.metrics(), others(&group.metrics(), group.me, to)?).await;
    let to = match by {
        None => to,
        Some(by) => {
            let successor = choose(&group.metrics(), &live, to)?;
            note(group, by, format!("hand leadership to member {successor}")).await?;
            Some(successor)
        }
    };
    // New commands wait until this guard is dropped.
    let closed = group.gate.write().await;
    let successor = choose(&group.metrics(), &live, to)?;
    caught_up(group, successor).await?;

    let metrics = group.metrics();
    make_way(fabric, &metrics, &live, successor).await?;
    step_aside(&group.raft, metrics.vote, successor).await.map_err(TransferError::Stopped)?;
    let node = voter(&metrics, successor)?;
    let message = TransferMessage { to: node.disk, vote: metrics.vote.into(), successor };
    if let Err(error) = fabric.call::<TakeOver>(&target(successor, node.addr), &message, ANSWER_WITHIN).await {
        info!(successor, "the next leader did not confirm the transfer: {error}");
        // If only the answer is late or lost, the successor is about to lead.
        if !matches!(error, CallError::Deadline { .. } | CallError::Broken { .. }) {
            return Err(TransferError::NotTaken { successor });
        }
    }
    let leader = next_leader(group, metrics.current_term).await;
    drop(closed);
    // Another member may have been elected; that is an error if an operator requested the transfer.
    let leader =
        leader.filter(|leader| by.is_none() || *leader == successor).ok_or(TransferError::NotTaken { successor })?;
    info!(leader, took = ?began.elapsed(), "transferred leadership");
    Ok(leader)
}

/// Asks the other live voters to step aside. Dead ones are skipped, since commands are waiting.
async fn make_way(
    fabric: &Fabric,
    metrics: &RaftMetrics,
    live: &BTreeSet<u64>,
    successor: u64,
) -> Result<(), TransferError> {
    let mut asides = JoinSet::new();
    for id in live.iter().copied().filter(|id| *id != successor) {
        let fabric = fabric.clone();
        let node = voter(metrics, id)?;
        let message = TransferMessage { to: node.disk, vote: metrics.vote.into(), successor };
        asides.spawn(async move { fabric.call::<StepAside>(&target(id, node.addr), &message, ANSWER_WITHIN).await });
    }
    while let Some(aside) = asides.join_next().await {
        if let Ok(Err(error)) = aside {
            // The member is stopping too, or cut off. Its vote may not be needed; if it is, an election finds the next
            // leader.
            info!("a member did not step aside for the next leader: {error}");
        }
    }
    Ok(())
}

fn voter(metrics: &RaftMetrics, id: u64) -> Result<MemberNode, TransferError> {
    metrics.membership_config.membership().get_node(&id).copied().ok_or(TransferError::NoVoter(id))
}

/// Waits for a leader in a later term. `None`: there was none in time, or it is this member again.
async fn next_leader(group: &Group, term: u64) -> Option<u64> {
    let mut metrics = group.raft.metrics();
    let leads = metrics.wait_until(|metrics| metrics.current_term > term && metrics.current_leader.is_some());
    match tokio::time::timeout(WITHIN, leads).await {
        Ok(Ok(metrics)) => metrics.current_leader.filter(|leader| *leader != group.me),
        _ => None,
    }
}

/// All other voters; an error if `to` is not one of them.
fn others(metrics: &RaftMetrics, me: u64, to: Option<u64>) -> Result<Vec<u64>, TransferError> {
    let voters = metrics.membership_config.membership().voter_ids();
    let others: Vec<u64> = voters.filter(|voter| *voter != me).collect();
    match to {
        Some(to) if !others.contains(&to) => Err(TransferError::NoVoter(to)),
        _ => Ok(others),
    }
}

/// The voters that answer. Replication progress does not show this: in an idle group, a dead voter has the whole log
/// too.
async fn answering(fabric: &Fabric, metrics: &RaftMetrics, voters: Vec<u64>) -> BTreeSet<u64> {
    let mut asking = JoinSet::new();
    for id in voters {
        let Some(node) = metrics.membership_config.membership().get_node(&id).copied() else { continue };
        let fabric = fabric.clone();
        asking.spawn(async move {
            let answer = fabric.call::<Hello>(&target(id, node.addr), &HelloRequest, ANSWER_WITHIN).await;
            answer.is_ok_and(|hello| hello.disk == node.disk).then_some(id)
        });
    }
    asking.join_all().await.into_iter().flatten().collect()
}

/// Chooses `to`, or else the live voter that has most of the log; on a tie, the one with the lower id.
fn choose(metrics: &RaftMetrics, live: &BTreeSet<u64>, to: Option<u64>) -> Result<u64, TransferError> {
    if let Some(to) = to {
        return live.get(&to).copied().ok_or(TransferError::Silent(to));
    }
    let progress = metrics.replication.as_ref().ok_or(TransferError::NotLeader)?;
    let matched = |voter: &u64| progress.get(voter).copied().flatten().map(|id| id.index);
    let known = live.iter().copied().rev().filter(|voter| matched(voter).is_some());
    known.max_by_key(matched).ok_or(TransferError::Nobody)
}

/// Whether a member has all entries that this one, the leader, has.
fn has_whole_log(metrics: &RaftMetrics, member: u64) -> bool {
    let matched = metrics.replication.as_ref().and_then(|progress| progress.get(&member).copied().flatten());
    matched.map(|id| id.index) == metrics.last_log_index
}

/// Waits until the successor has the whole log.
async fn caught_up(group: &Group, successor: u64) -> Result<(), TransferError> {
    let there = async {
        let mut metrics = group.raft.metrics();
        // Commands submitted before the gate was closed may not be in the log yet. Raft answers this request after
        // them, so the next metrics include them.
        let asking = group.raft.with_raft_state(move |_| {
            drop(metrics.borrow_and_update());
            metrics
        });
        let mut metrics = asking.await.ok()?;
        metrics.changed().await.ok()?;
        metrics.wait_until(|metrics| has_whole_log(metrics, successor)).await.ok().map(drop)
    };
    match tokio::time::timeout(WITHIN, there).await {
        Ok(Some(())) => Ok(()),
        Ok(None) => Err(TransferError::Stopped("Raft has stopped".to_owned())),
        Err(_) => Err(TransferError::Behind { successor }),
    }
}
