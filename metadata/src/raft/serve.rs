//! The server side of the Raft RPCs: checks the identity of the peer, and passes its request to openraft.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{AppendError, VoteRequest};
use weft_transport::{Peer, Refusal, RefusalCode, Routes};
use weft_types::Role;

use super::Vote as RaftVote;
use super::early_election::call_if_ahead;
use super::wire::{
    AppendEntries, AppendMessage, AppendReply, InstallSnapshot, SnapshotMessage, SnapshotReply, Vote, VoteMessage,
    VoteReply,
};
use crate::group::Group;
use crate::group_binding::GroupBinding;
use crate::machine::incoming::{Incoming, Piece, Taken};

const MEMBERS: &[Role] = &[Role::Metadata];

/// State shared by the handlers.
struct Serving {
    group: Group,
    binding: GroupBinding,
    incoming: Arc<Incoming>,
    /// Time after contact with the leader in which followers refuse candidates.
    leader_lease: Duration,
}

/// Adds methods 1 to 3.
pub(crate) fn routes(
    routes: Routes,
    group: &Group,
    binding: &GroupBinding,
    incoming: Incoming,
    leader_lease: Duration,
) -> Routes {
    let group = group.clone();
    let binding = binding.clone();
    let incoming = Arc::new(incoming);
    let serving = Arc::new(Serving { group, binding, incoming, leader_lease });
    let [append, vote, install] = std::array::from_fn(|_| Arc::clone(&serving));
    routes
        .rpc::<AppendEntries, _, _>(MEMBERS, move |peer, message| Arc::clone(&append).append(peer, message))
        .rpc::<Vote, _, _>(MEMBERS, move |peer, message| Arc::clone(&vote).vote(peer, message))
        .rpc::<InstallSnapshot, _, _>(MEMBERS, move |peer, message| Arc::clone(&install).install(peer, message))
}

impl Serving {
    async fn append(self: Arc<Self>, peer: Peer, message: AppendMessage) -> Result<AppendReply, Refusal> {
        check_sender(&peer, &message.request.vote)?;
        self.binding.check(message.to, message.group).await?;
        let answer = self.group.raft.append_entries(message.request).await.map_err(failed)?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            self.group.record_leader_contact();
        }
        Ok(answer.into())
    }

    async fn vote(self: Arc<Self>, peer: Peer, message: VoteMessage) -> Result<VoteReply, Refusal> {
        check_sender(&peer, &message.vote.into())?;
        self.binding.check(message.to, message.group).await?;
        let request = VoteRequest::from(message);
        let answer = self.group.raft.vote(request.clone()).await.map_err(failed)?;
        // Runs in its own task, because the candidate drops its call when it learns of a higher vote.
        let raft = self.group.raft.clone();
        let refused = answer.clone();
        let leader_lease = self.leader_lease;
        tokio::spawn(async move { call_if_ahead(&raft, request, &refused, leader_lease).await });
        Ok(answer.into())
    }

    async fn install(self: Arc<Self>, peer: Peer, message: SnapshotMessage) -> Result<SnapshotReply, Refusal> {
        check_sender(&peer, &message.vote)?;
        self.binding.check(message.to, message.group).await?;
        let mine = self.group.raft.with_raft_state(|state| *state.vote_ref()).await.map_err(failed)?;
        if message.vote < mine {
            return Ok(SnapshotReply::Done(mine.into()));
        }
        self.group.record_leader_contact();
        let SnapshotMessage { vote, meta, bytes, offset, data, .. } = message;
        match Arc::clone(&self.incoming).take(Piece { meta, bytes, offset, data }).await.map_err(failed)? {
            Taken::Next(offset) => Ok(SnapshotReply::Next(offset)),
            Taken::Whole(file) => {
                let response = self.group.raft.install_full_snapshot(vote, (*file).into()).await.map_err(failed)?;
                Ok(SnapshotReply::Done(response.vote.into()))
            }
        }
    }
}

/// Checks that the member id in the request's vote matches the sender's certificate.
pub(super) fn check_sender(peer: &Peer, vote: &RaftVote) -> Result<(), Refusal> {
    let claimed = vote.leader_id.node_id.to_string();
    if peer.name.as_str() == claimed {
        return Ok(());
    }
    let message = format!("a request for member {claimed}, but the caller's certificate is for {}", peer.name);
    Err(Refusal::new(RefusalCode::Forbidden, message))
}

pub(super) fn failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::new(RefusalCode::Failed, error.to_string())
}
