//! Sends a snapshot to a member, piece by piece, from the offset that the member requests. An interrupted transfer is
//! resumed, even by another leader, if the snapshot is the same.

use std::time::Duration;

use openraft::StorageError;
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::SnapshotResponse;
use openraft::type_config::TypeConfigExt;
use tracing::{info, warn};
use weft_transport::{CallError, RefusalCode};

use super::network::Peer;
use super::wire::{InstallSnapshot, SNAPSHOT_CHUNK_BYTES, SnapshotMessage, SnapshotReply};
use super::{Snapshot, Types, Vote};
use crate::machine::snapshot::OnDisk;
use crate::runtime::blocking;

/// Number of consecutive failures after which the transfer returns an error. openraft then starts again, with
/// the newest snapshot at that time.
const FAILURES_MAX: u32 = 5;

/// Pause after a failure, multiplied by the number of consecutive failures: time to re-establish a lost connection.
const PAUSE: Duration = Duration::from_millis(50);

/// Pause after the member refused a piece as forbidden, for example because it lost its disk and waits for an operator.
const FORBIDDEN_PAUSE: Duration = Duration::from_secs(2);

/// Timeout of a piece that the member only has to write to disk. A lost answer costs this much time.
const PIECE_WITHIN: Duration = Duration::from_secs(5);

/// Number of snapshot bytes that a member loads per second at the very least. It loads the snapshot before it answers
/// the last piece.
const READ_IN_BYTES: u64 = 32 << 20;

pub(crate) type SendError = StreamingError<Types>;

/// State of sending snapshots to a member. openraft retries forever, so only changes of this state are logged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Sending {
    #[default]
    Well,
    /// The last piece got no answer.
    Unanswered,
    /// The last piece was refused.
    Refused,
}

impl Sending {
    /// Sets the state; returns whether it has changed.
    fn becomes(&mut self, now: Self) -> bool {
        std::mem::replace(self, now) != now
    }
}

/// Sends a whole snapshot, unless `cancel` resolves first.
pub(crate) async fn send(
    peer: &mut Peer,
    vote: Vote,
    snapshot: Snapshot,
    cancel: impl Future<Output = ReplicationClosed>,
) -> Result<SnapshotResponse<Types>, SendError> {
    tokio::select! {
        biased;
        closed = cancel => Err(closed.into()),
        sent = send_all(peer, vote, snapshot) => sent,
    }
}

async fn send_all(peer: &mut Peer, vote: Vote, snapshot: Snapshot) -> Result<SnapshotResponse<Types>, SendError> {
    let unreadable = |error: std::io::Error| SendError::from(storage_error(&error));
    let OnDisk { meta, file } = snapshot.snapshot.on_disk;
    let bytes = file.len().map_err(unreadable)?;
    if peer.sending == Sending::Well {
        info!(to = peer.id, snapshot = meta.snapshot_id, bytes, "sending a snapshot");
    }
    // An empty piece queries how much the member has.
    let mut offset = 0;
    let mut data = Vec::new();
    let mut failures = 0;
    loop {
        let last = !data.is_empty() && offset + data.len() as u64 == bytes;
        let option = RPCOption::new(answer_within(bytes, last));
        let to = peer.disk;
        let group = peer.group();
        let message = SnapshotMessage { to, group, vote, meta: meta.clone(), bytes, offset, data };
        match peer.call::<InstallSnapshot>(&message, &option).await {
            Ok(SnapshotReply::Done(vote)) => {
                if peer.sending.becomes(Sending::Well) {
                    info!(to = peer.id, snapshot = meta.snapshot_id, bytes, "the member accepts snapshots again");
                }
                return Ok(SnapshotResponse { vote: vote.into() });
            }
            Ok(SnapshotReply::Next(next)) if next <= bytes => {
                failures = 0;
                offset = next;
            }
            Ok(SnapshotReply::Next(next)) => {
                let reason = format!("member {} wants byte {next} of a snapshot of {bytes}", peer.id);
                return Err(NetworkError::from_string(reason).into());
            }
            Err(error) => {
                failures += 1;
                let (now, pause) = after(&error, failures);
                if peer.sending.becomes(now) {
                    warn!(to = peer.id, offset, bytes, "cannot send a part of a snapshot: {error}");
                }
                tokio::time::sleep(pause).await;
                if failures == FAILURES_MAX {
                    return Err(NetworkError::new(&error).into());
                }
            }
        }
        let file = file.clone();
        let len = (bytes - offset).min(SNAPSHOT_CHUNK_BYTES as u64);
        let reading = blocking(move || {
            let mut piece = vec![0; usize::try_from(len).map_err(std::io::Error::other)?];
            file.read_at(offset, &mut piece)?;
            Ok(piece)
        });
        data = reading.await.map_err(std::io::Error::other).flatten().map_err(unreadable)?;
    }
}

/// The state after a failed piece, and the pause before the next attempt.
fn after(error: &CallError, failures: u32) -> (Sending, Duration) {
    match error {
        CallError::Refused { refusal, .. } if refusal.code == RefusalCode::Forbidden => {
            (Sending::Refused, FORBIDDEN_PAUSE)
        }
        CallError::Refused { .. } => (Sending::Refused, PAUSE * failures),
        _ => (Sending::Unanswered, PAUSE * failures),
    }
}

/// Timeout of a piece of a snapshot of `bytes` bytes.
fn answer_within(bytes: u64, last: bool) -> Duration {
    PIECE_WITHIN + Duration::from_secs(if last { bytes / READ_IN_BYTES } else { 0 })
}

fn storage_error(error: &std::io::Error) -> StorageError<Types> {
    StorageError::read_snapshot(None, Types::err_from_error(error))
}

#[cfg(test)]
mod tests {
    use weft_transport::Refusal;

    use super::*;

    #[test]
    fn a_member_that_lost_its_disk_is_logged_once_and_retried_less_often() {
        let addr = "127.0.0.1:7400".parse().unwrap();
        let dead = CallError::Broken { addr, reason: "reset".to_owned() };
        let refusal = Refusal::new(RefusalCode::Forbidden, "meant for another data directory");
        let lost = CallError::Refused { addr, method: "install_snapshot", refusal };
        let mut sending = Sending::default();
        let logged = [&dead, &dead, &lost, &lost].map(|error| sending.becomes(after(error, 1).0));
        assert_eq!(logged, [true, false, true, false]);
        assert!(sending.becomes(Sending::Well), "the failures are over");
        assert!(after(&lost, 1).1 > after(&dead, FAILURES_MAX).1);
    }
}
