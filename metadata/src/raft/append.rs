//! Sends entries to a member, also if that takes longer than a heartbeat.
//!
//! An append has the time of one heartbeat, so that a lost one is soon repeated. A member behind a slow link or on a
//! throttled core would never get its entries in that time. So after a failure, the member is first asked without
//! entries. If it answers, they follow in a call with more time, a *delivery*. Meanwhile, openraft's heartbeats keep the
//! member from starting an election.

use std::time::Duration;

use openraft::errors::{NetworkError, RPCError};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::network::Peer;
use super::wire::{AppendEntries, AppendMessage, AppendReply};
use super::{LogId, Types};

/// Timeout of a delivery. The largest then needs 1.7 Mbit/s, as a snapshot does.
const DELIVERY_WITHIN: Duration = Duration::from_secs(10);

type Request = AppendEntriesRequest<Types>;
pub(super) type Sent = Result<AppendResult<Types>, RPCError<Types>>;

/// Sends one of openraft's appends.
pub(super) async fn send(peer: &mut Peer, request: Request, option: &RPCOption) -> Sent {
    if request.entries.is_empty() {
        return ask(peer, request, option).await;
    }
    let sent = match peer.needs_delivery {
        true => deliver(peer, request, option).await,
        false => ask(peer, request, option).await,
    };
    peer.needs_delivery = sent.is_err();
    sent
}

/// Sends a heartbeat, and the entries if the member accepts it.
async fn deliver(peer: &Peer, request: Request, option: &RPCOption) -> Sent {
    let heartbeat = Request { entries: Vec::new(), ..request };
    if let Err(refused) = ask(peer, heartbeat, option).await? {
        return Ok(Err(refused));
    }
    let span = Span::of(&request);
    let reply = peer.call_slowly::<AppendEntries>(&message(peer, request), DELIVERY_WITHIN).await;
    span.result(reply.map_err(|error| NetworkError::new(&error))?)
}

async fn ask(peer: &Peer, request: Request, option: &RPCOption) -> Sent {
    let span = Span::of(&request);
    span.result(peer.ask::<AppendEntries>(&message(peer, request), RPCTypes::AppendEntries, option).await?)
}

fn message(peer: &Peer, request: Request) -> AppendMessage {
    AppendMessage { to: peer.disk, group: peer.group(), request }
}

/// The part of the log that a request is about. A reply does not repeat it.
#[derive(Clone, Copy)]
struct Span {
    previous: Option<LogId>,
    last: Option<LogId>,
}

impl Span {
    fn of(request: &Request) -> Self {
        let previous = request.prev_log_id;
        Self { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }

    fn result(self, reply: AppendReply) -> Sent {
        match (reply, self.previous) {
            (AppendReply::Success, _) => Ok(Ok(self.last)),
            (AppendReply::PartialSuccess(upto), _) => Ok(Ok(upto.map(Into::into))),
            (AppendReply::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
            (AppendReply::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (AppendReply::Conflict, None) => Err(NetworkError::from_string("a conflict before the first entry").into()),
        }
    }
}
