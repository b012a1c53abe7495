//! The steps of a leadership transfer: methods 5 and 6, and their effect on Raft. openraft's own transfer needs messages
//! that released members do not know.
//!
//! ```text
//!  leader of term T ── StepAside(T, successor) ──► the other voters: their vote becomes (T+1, successor), which is not
//!       │                                          committed, so that the leader's lease no longer applies
//!       ├── the same step on itself: it no longer leads
//!       └── TakeOver(T) ──► successor: starts an election of term T+1, for which the voters already have its vote
//! ```
//! Raft allows each of these steps at any time: a member may always adopt a higher vote, and a voter may always start
//! an election. A lost message therefore costs an ordinary election, and nothing else.
//!
//! A successor that has just started may already be a candidate of term T+1, refused by members that still had contact
//! with the leader. It gets the message all the same, and starts the next election, which the others grant.

use openraft::raft::VoteRequest;
use serde::{Deserialize, Serialize};
use weft_transport::{Peer, Refusal, RefusalCode, Routes};
use weft_types::{Role, control_message, methods};

use super::mirror::VoteMirror;
use super::serve::{check_sender, failed};
use super::{DiskId, Raft, Vote, log_id};
use crate::group_binding::GroupBinding;

methods! {
    /// Tells a voter to adopt the successor's future vote.
    pub(crate) StepAside = 5, "raft_step_aside": TransferMessage => TransferReply;
    /// Tells the successor to start an election.
    pub(crate) TakeOver = 6, "raft_take_over": TransferMessage => TransferReply;
}

/// Sent by the leader; `vote` is its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct TransferMessage {
    pub(crate) to: DiskId,
    pub(crate) vote: VoteMirror,
    pub(crate) successor: u64,
}

/// The step was made.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferReply;

control_message!(TransferMessage, TransferReply);

/// Adds methods 5 and 6.
pub(crate) fn routes(routes: Routes, raft: &Raft, binding: &GroupBinding) -> Routes {
    let aside = raft.clone();
    let over = raft.clone();
    let [to_go, to_come] = std::array::from_fn(|_| binding.clone());
    routes
        .rpc::<StepAside, _, _>(&[Role::Metadata], move |peer, message| {
            let raft = aside.clone();
            let binding = to_go.clone();
            async move {
                let vote = check(&raft, &peer, message, &binding).await?;
                step_aside(&raft, vote, message.successor).await.map_err(failed)?;
                Ok(TransferReply)
            }
        })
        .rpc::<TakeOver, _, _>(&[Role::Metadata], move |peer, message| {
            let raft = over.clone();
            let binding = to_come.clone();
            async move {
                check(&raft, &peer, message, &binding).await?;
                raft.trigger().elect(false).await.map_err(failed)?;
                Ok(TransferReply)
            }
        })
}

/// Raises a member's vote to the one that the successor will request.
pub(crate) async fn step_aside(raft: &Raft, vote: Vote, successor: u64) -> Result<(), String> {
    raise_vote(raft, vote, Vote::new(vote.leader_id.term + 1, successor)).await
}

/// Raises a member's vote to `to`, unless it is higher already, or a leader other than that of `from` has a lease.
///
/// The member asks itself for that vote, in the name of a candidate with the longest possible log. Nobody counts the
/// answer: when the real candidate asks, its log is compared as always.
pub(super) async fn raise_vote(raft: &Raft, from: Vote, to: Vote) -> Result<(), String> {
    let longest = log_id(u64::MAX, u64::MAX, u64::MAX);
    let request = VoteRequest { vote: to, last_log_id: Some(longest), leadership_transfer_from: Some(from) };
    raft.vote(request).await.map(drop).map_err(|error| error.to_string())
}

/// Checks that the sender is the leader that this member follows, or followed until the same successor became a
/// candidate.
async fn check(raft: &Raft, peer: &Peer, message: TransferMessage, binding: &GroupBinding) -> Result<Vote, Refusal> {
    let vote: Vote = message.vote.into();
    check_sender(peer, &vote)?;
    binding.check_disk(message.to)?;
    let mine = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(failed)?;
    if may_transfer(&vote, &mine, message.successor) {
        return Ok(vote);
    }
    Err(Refusal::new(RefusalCode::Failed, format!("handed over by the leader of {vote}, but {mine} holds here")))
}

fn may_transfer(leader: &Vote, mine: &Vote, successor: u64) -> bool {
    let next = mine.leader_id.term.checked_sub(1) == Some(leader.leader_id.term);
    leader.committed && (leader == mine || (next && mine.leader_id.node_id == successor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_is_accepted_if_the_successor_is_a_candidate_already_but_not_if_another_is() {
        let leader = Vote::new_committed(4, 1);
        let may = |mine| may_transfer(&leader, &mine, 2);
        assert!(may(leader));
        assert!(may(Vote::new(5, 2)), "the successor is a candidate already");
        assert!(!may(Vote::new(5, 3)), "another member is a candidate");
        assert!(!may(Vote::new(6, 2)), "a later term has begun");
        assert!(!may_transfer(&Vote::new(4, 1), &Vote::new(4, 1), 2), "the sender is not a leader");
    }
}
