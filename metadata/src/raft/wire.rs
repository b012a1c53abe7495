//! The three Raft RPCs on the fabric, methods 1 to 3, between members only. Each request has the id of the data
//! directory that it is meant for, according to the sender's membership: a member that came back with an empty
//! directory has lost its votes and entries, so it must neither vote nor follow under its old id. Each request also has
//! the id of the sender's group; a member accepts only requests of its own group.
//!
//! Entries are sent as log records, including their checksums, so that a follower writes exactly what the leader
//! encoded:
//!
//! ```text
//! append_entries     head length u32 │ head (codec) │ one record per entry, of batch 0
//! vote               codec
//! install_snapshot   head length u32 │ head (codec) │ bytes of the snapshot's file
//! ```

use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};
use weft_types::codec::{self, DecodeError};
use weft_types::rpc::Message;
use weft_types::{control_message, methods};

use super::mirror::{LogIdMirror, VoteMirror};
use super::{DiskId, LogId, RaftGroupId, Types};
use crate::log::record::{self, Parsed};
use crate::machine::snapshot::MetaMirror;
use crate::raft::SnapshotMeta;

/// Maximum size of an append request, with room to spare: replication sends up to 2 MiB, or a single entry if that is
/// larger.
const APPEND_BYTES_MAX: usize = 8 << 20;

/// Number of snapshot bytes in one message. At 1 GB/s a message takes a millisecond, so it does not delay heartbeats.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

// Method numbers 1 to 19 belong to Raft.
methods! {
    /// Replicates entries from the leader; also its heartbeat.
    pub(crate) AppendEntries = 1, "raft_append_entries": AppendMessage => AppendReply {
        const REQUEST_BYTES_MAX: usize = APPEND_BYTES_MAX;
    };
    /// Requests a vote for a candidate.
    pub(crate) Vote = 2, "raft_vote": VoteMessage => VoteReply;
    /// Sends a piece of the leader's snapshot.
    pub(crate) InstallSnapshot = 3, "raft_install_snapshot": SnapshotMessage => SnapshotReply;
}

/// An [`AppendEntriesRequest`] as a message.
#[derive(Debug)]
pub(crate) struct AppendMessage {
    pub(crate) to: DiskId,
    pub(crate) group: RaftGroupId,
    pub(crate) request: AppendEntriesRequest<Types>,
}

#[derive(Serialize, Deserialize)]
struct AppendHead {
    to: DiskId,
    group: RaftGroupId,
    vote: VoteMirror,
    previous: Option<LogIdMirror>,
    committed: Option<LogIdMirror>,
    entries: u32,
}

/// An [`AppendResult`] as a message. A member accepts all entries of a request or none, so it never sends
/// `PartialSuccess`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendReply {
    Success,
    PartialSuccess(Option<LogIdMirror>),
    Conflict,
    HigherVote(VoteMirror),
}

/// A [`VoteRequest`] as a message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteMessage {
    pub(crate) to: DiskId,
    pub(crate) group: RaftGroupId,
    pub(crate) vote: VoteMirror,
    pub(crate) last: Option<LogIdMirror>,
}

/// A [`VoteResponse`] as a message.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    vote: VoteMirror,
    granted: bool,
    last: Option<LogIdMirror>,
}

/// A piece of the leader's snapshot. An empty piece queries how much of the snapshot has arrived.
#[derive(Debug)]
pub(crate) struct SnapshotMessage {
    pub(crate) to: DiskId,
    pub(crate) group: RaftGroupId,
    pub(crate) vote: super::Vote,
    pub(crate) meta: SnapshotMeta,
    /// Size of the whole file in bytes.
    pub(crate) bytes: u64,
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct SnapshotHead {
    to: DiskId,
    group: RaftGroupId,
    vote: VoteMirror,
    meta: MetaMirror,
    bytes: u64,
    offset: u64,
}

/// Answer to a piece of a snapshot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// Continue at this offset.
    Next(u64),
    /// The last piece has arrived and the snapshot is installed, or the request was refused because of a higher vote.
    Done(VoteMirror),
}

control_message!(AppendReply, VoteMessage, VoteReply, SnapshotReply);

impl Message for AppendMessage {
    fn encode(&self) -> Vec<u8> {
        let Self { to, group, request } = self;
        let mut out = Vec::with_capacity(128 + request.entries.iter().map(record::entry_bytes).sum::<usize>());
        let head = AppendHead {
            to: *to,
            group: *group,
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            committed: request.leader_commit.map(Into::into),
            entries: u32::try_from(request.entries.len()).expect("openraft sends max_payload_entries at most"),
        };
        write_head(&mut out, &head);
        for entry in &request.entries {
            record::put_entry(&mut out, 0, entry);
        }
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (head, records) = read_head::<AppendHead>(bytes, "append_entries")?;
        // Copy the records once; all entries share the buffer.
        let records = Bytes::copy_from_slice(records);
        let mut entries = Vec::new();
        let mut offset = 0;
        let previous: Option<LogId> = head.previous.map(Into::into);
        let first = previous.map_or(0, |id| id.index + 1);
        for expected in (first..).take(head.entries as usize) {
            let (header, len) = match record::parse(&records[offset..]) {
                Parsed::Record { header, bytes } => (header, bytes),
                Parsed::Unwritten => return Err(malformed("append_entries", "fewer entries than announced")),
                Parsed::Bad { reason, .. } => return Err(malformed("append_entries", reason)),
            };
            // openraft does not check this, and a log with a gap would acknowledge entries that it lacks.
            if header.id.index != expected {
                return Err(malformed("append_entries", "an entry does not follow on the one before it"));
            }
            let record = records.slice(offset..offset + len);
            entries.push(record::entry(&header, &record).map_err(|reason| malformed("append_entries", &reason))?);
            offset += len;
        }
        match records.len() - offset {
            0 => Ok(Self {
                to: head.to,
                group: head.group,
                request: AppendEntriesRequest {
                    vote: head.vote.into(),
                    prev_log_id: previous,
                    entries,
                    leader_commit: head.committed.map(Into::into),
                },
            }),
            extra => Err(DecodeError::Trailing { extra, kind: "append_entries" }),
        }
    }
}

impl Message for SnapshotMessage {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(1024 + self.data.len());
        let Self { to, group, vote, meta, bytes, offset, data } = self;
        let vote = (*vote).into();
        let meta = meta.into();
        let head = SnapshotHead { to: *to, group: *group, vote, meta, bytes: *bytes, offset: *offset };
        write_head(&mut out, &head);
        out.extend_from_slice(data);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (head, data) = read_head::<SnapshotHead>(bytes, "install_snapshot")?;
        let SnapshotHead { to, group, vote, meta, bytes, offset } = head;
        Ok(Self { to, group, vote: vote.into(), meta: meta.into(), bytes, offset, data: data.to_vec() })
    }
}

fn write_head(out: &mut Vec<u8>, head: &impl Serialize) {
    let head = codec::encode(head);
    out.extend_from_slice(&u32::try_from(head.len()).expect("a head is small").to_le_bytes());
    out.extend_from_slice(&head);
}

fn read_head<'a, T: serde::de::DeserializeOwned>(
    bytes: &'a [u8],
    kind: &'static str,
) -> Result<(T, &'a [u8]), DecodeError> {
    let cut = || malformed(kind, "cut short");
    let (len, rest) = bytes.split_first_chunk().ok_or_else(cut)?;
    let (head, body) = rest.split_at_checked(u32::from_le_bytes(*len) as usize).ok_or_else(cut)?;
    Ok((codec::decode(head)?, body))
}

fn malformed(kind: &'static str, reason: &str) -> DecodeError {
    DecodeError::Malformed { kind, reason: reason.to_owned() }
}

impl From<AppendResult<Types>> for AppendReply {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl VoteMessage {
    pub(crate) fn new(to: DiskId, group: RaftGroupId, request: &VoteRequest<Types>) -> Self {
        Self { to, group, vote: request.vote.into(), last: request.last_log_id.map(Into::into) }
    }
}

impl From<VoteMessage> for VoteRequest<Types> {
    fn from(message: VoteMessage) -> Self {
        Self::new(message.vote.into(), message.last.map(Into::into))
    }
}

impl From<VoteResponse<Types>> for VoteReply {
    fn from(response: VoteResponse<Types>) -> Self {
        Self { vote: response.vote.into(), granted: response.vote_granted, last: response.last_log_id.map(Into::into) }
    }
}

impl From<VoteReply> for VoteResponse<Types> {
    fn from(reply: VoteReply) -> Self {
        let vote: super::Vote = reply.vote.into();
        Self::new(vote, reply.last.map(Into::into), reply.granted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{CommandBytes, Entry, log_id};
    use openraft::EntryPayload;

    fn request() -> AppendMessage {
        let entry = |index, payload| Entry { log_id: log_id(2, 1, index), payload };
        let request = AppendEntriesRequest {
            vote: super::super::Vote::new_committed(2, 1),
            prev_log_id: Some(log_id(1, 3, 6)),
            entries: vec![
                entry(7, EntryPayload::Blank),
                entry(8, EntryPayload::Normal(CommandBytes(Bytes::from_static(b"a command")))),
            ],
            leader_commit: None,
        };
        AppendMessage { to: DiskId(77), group: RaftGroupId(78), request }
    }

    #[test]
    fn an_append_reads_as_it_was_written() {
        let AppendMessage { to, group, request: got } = AppendMessage::decode(&request().encode()).unwrap();
        let sent = request().request;
        assert_eq!((to, group), (DiskId(77), RaftGroupId(78)));
        assert_eq!((got.vote, got.prev_log_id, got.leader_commit), (sent.vote, sent.prev_log_id, sent.leader_commit));
        let ids = |entries: &[Entry]| entries.iter().map(|entry| entry.log_id).collect::<Vec<_>>();
        assert_eq!(ids(&got.entries), ids(&sent.entries));
        let EntryPayload::Normal(command) = &got.entries[1].payload else { panic!("a command was sent") };
        assert_eq!(&command.0[..], b"a command");
    }

    #[test]
    fn an_append_with_a_hole_is_refused() {
        for missing in 0..2 {
            let mut holed = request();
            holed.request.entries.remove(missing);
            let read = AppendMessage::decode(&holed.encode());
            assert_eq!(read.is_err(), missing == 0, "without entry {}: {read:?}", 7 + missing);
        }
        let mut late = request();
        late.request.prev_log_id = None;
        assert!(AppendMessage::decode(&late.encode()).is_err(), "entry 7 is not the first of a log");
    }

    #[test]
    fn an_append_that_was_cut_or_changed_is_refused() {
        let bytes = request().encode();
        for len in 0..bytes.len() {
            assert!(AppendMessage::decode(&bytes[..len]).is_err(), "cut at {len}");
        }
        let head = 4 + bytes[0] as usize;
        for bit in head * 8..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(AppendMessage::decode(&changed).is_err(), "bit {bit}");
        }
    }
}
