//! Sends entries to a member, also if that takes longer than a heartbeat.
//!
//! openraft 0.9 drops an append after one heartbeat, and then sends the same entries again. A member behind a slow link or on
//! a throttled core would never get them. So after a failure, entries travel in a call of their own, a *delivery*, and
//! openraft's appends go on without them. These keep the member from starting an election, and the first one after the
//! delivery confirms it.
//!
//! openraft only gets the response to a message of the same append: it renews the leader's lease from that time.

use std::time::Duration;

use openraft::AnyError;
use openraft::error::{NetworkError, RPCError, RaftError};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::network::Peer;
use super::wire::{AppendEntries, AppendMessage, AppendReply};
use super::{LogId, MemberNode, Types};

/// Timeout of a delivery. The largest then needs 1.7 Mbit/s, as a snapshot does.
const DELIVERY_WITHIN: Duration = Duration::from_secs(10);

type Request = AppendEntriesRequest<Types>;
pub(super) type AppendResult = Result<AppendEntriesResponse<u64>, RPCError<u64, MemberNode, RaftError<u64>>>;

/// How entries get to a member. openraft may drop an append at any await, so this is set before each.
#[derive(Debug, Default)]
pub(super) enum Delivery {
    /// They are part of openraft's appends.
    #[default]
    Unneeded,
    /// The last ones did not arrive in time. A delivery begins once the member responds.
    Needed,
    /// Its task returns the last entry, if the member has stored all.
    Running(AbortOnDropHandle<Option<LogId>>),
    /// The member has stored the entries up to this one.
    Done(LogId),
}

/// Sends one of openraft's appends.
pub(super) async fn send(peer: &mut Peer, request: Request, option: &RPCOption) -> AppendResult {
    if request.entries.is_empty() {
        return ask(peer, request, option).await;
    }
    match peer.delivery {
        Delivery::Unneeded => {
            peer.delivery = Delivery::Needed;
            let response = ask(peer, request, option).await?;
            peer.delivery = Delivery::Unneeded;
            Ok(response)
        }
        Delivery::Done(last) if request.entries.iter().any(|entry| entry.log_id == last) => {
            confirm(peer, &request, last, option).await
        }
        Delivery::Needed | Delivery::Running(_) | Delivery::Done(_) => deliver(peer, request, option).await,
    }
}

/// Sends a heartbeat, and waits for the delivery of the entries for the rest of the append's time.
async fn deliver(peer: &mut Peer, request: Request, option: &RPCOption) -> AppendResult {
    let until = Instant::now() + option.soft_ttl();
    let previous = request.prev_log_id;
    let response = ask(peer, heartbeat(&request, previous), option).await?;
    if !response.is_success() {
        return Ok(response);
    }
    if !matches!(peer.delivery, Delivery::Running(_)) {
        peer.delivery = begin(peer, request);
    }
    if let Delivery::Running(task) = &mut peer.delivery
        && let Ok(ended) = timeout_at(until, task).await
    {
        peer.delivery = ended.ok().flatten().map_or(Delivery::Needed, Delivery::Done);
    }
    match previous {
        Some(_) => Ok(AppendEntriesResponse::PartialSuccess(previous)),
        // openraft takes no success of an empty log.
        None => Err(failure("the first entries are on their way").into()),
    }
}

fn begin(peer: &Peer, request: Request) -> Delivery {
    let last = request.entries.last().map(|entry| entry.log_id);
    let call = peer.call_detached::<AppendEntries>(message(peer, request), DELIVERY_WITHIN);
    let task = tokio::spawn(async move {
        let is_stored = matches!(call.await, Ok(AppendReply::Success));
        last.filter(|_| is_stored)
    });
    Delivery::Running(AbortOnDropHandle::new(task))
}

/// Asks whether the member has the entries up to `last`.
async fn confirm(peer: &mut Peer, request: &Request, last: LogId, option: &RPCOption) -> AppendResult {
    let response = ask(peer, heartbeat(request, Some(last)), option).await?;
    peer.delivery = Delivery::Unneeded;
    match response {
        AppendEntriesResponse::Success => Ok(AppendEntriesResponse::PartialSuccess(Some(last))),
        // openraft would take it for a conflict before the entries.
        AppendEntriesResponse::Conflict => Err(failure("the member lacks entries that it had stored").into()),
        other => Ok(other),
    }
}

fn heartbeat(request: &Request, previous: Option<LogId>) -> Request {
    Request { vote: request.vote, prev_log_id: previous, leader_commit: request.leader_commit, entries: Vec::new() }
}

fn message(peer: &Peer, request: Request) -> AppendMessage {
    AppendMessage { to: peer.disk, group: peer.group(), request }
}

async fn ask(peer: &Peer, request: Request, option: &RPCOption) -> AppendResult {
    peer.ask::<AppendEntries, _>(&message(peer, request), RPCTypes::AppendEntries, option).await.map(Into::into)
}

fn failure(reason: &str) -> NetworkError {
    NetworkError::new(&AnyError::error(reason))
}
