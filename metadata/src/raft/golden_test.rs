//! The bytes of the messages between members, methods 1 to 7, field by field. Members of neighbouring releases must
//! understand them: new fields are added at the end, and are `codec::appended`.

use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use weft_types::rpc::{Message, Method};
use weft_types::{Requester, Role};

use super::hello::{Hello, HelloReply, HelloRequest};
use super::transfer::{StepAside, TakeOver, TransferMessage, TransferReply};
use super::wire::{self, AppendEntries, AppendMessage, AppendReply, InstallSnapshot, SnapshotMessage, SnapshotReply};
use super::wire::{VoteMessage, VoteReply};
use super::{DiskId, LogId, MemberNode, Membership, RaftGroupId, SnapshotMeta, StoredMembership, Vote, log_id};
use crate::notes::{Note, NoteReply, NoteRequest};

const TO: DiskId = DiskId(77);
const GROUP: RaftGroupId = RaftGroupId(78);

fn leader() -> Vote {
    Vote::new_committed(2, 1)
}

fn candidate() -> Vote {
    Vote::new(3, 2)
}

fn last() -> LogId {
    log_id(2, 1, 9)
}

/// Bytes on the left, meaning on the right.
fn check<M: Message>(message: &M, fields: &[(&[u8], &str)]) {
    let golden: Vec<u8> = fields.iter().flat_map(|(bytes, _)| bytes.iter().copied()).collect();
    assert_eq!(message.encode(), golden);
    assert_eq!(M::decode(&golden).unwrap().encode(), golden);
}

#[test]
fn method_numbers() {
    let raft = [AppendEntries::ID, wire::Vote::ID, InstallSnapshot::ID];
    assert_eq!((raft, [Hello::ID, StepAside::ID, TakeOver::ID, Note::ID]), ([1, 2, 3], [4, 5, 6, 7]));
}

#[test]
fn append_entries() {
    let vote = leader();
    let prev_log_id = Some(last());
    let request = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
    let fields: &[(&[u8], &str)] = &[
        (&[11, 0, 0, 0], "bytes of the head"),
        (&[77, 78], "to this disk, in this group"),
        (&[2, 1, 1], "vote: term 2, member 1, committed"),
        (&[1, 2, 1, 9], "the entry before: term 2, leader 1, index 9"),
        (&[0, 0], "nothing committed, no entries"),
    ];
    check(&AppendMessage { to: TO, group: GROUP, request }, fields);
    check(&AppendReply::Success, &[(&[0], "success")]);
    check(&AppendReply::PartialSuccess(Some(last().into())), &[(&[1, 1, 2, 1, 9], "up to index 9")]);
    check(&AppendReply::Conflict, &[(&[2], "conflict")]);
    check(&AppendReply::HigherVote(candidate().into()), &[(&[3, 3, 2, 0], "a higher vote: term 3, member 2")]);
}

#[test]
fn vote() {
    let request = VoteRequest::new(candidate(), Some(last()));
    let fields: &[(&[u8], &str)] = &[
        (&[77, 78], "to this disk, in this group"),
        (&[3, 2, 0], "vote: term 3, member 2, not committed"),
        (&[1, 2, 1, 9], "its last entry"),
    ];
    check(&VoteMessage::new(TO, GROUP, &request), fields);
    let fields: &[(&[u8], &str)] =
        &[(&[3, 2, 0], "vote"), (&[1], "granted"), (&[1, 2, 1, 9], "the voter's last entry")];
    check(&VoteReply::from(VoteResponse::new(candidate(), Some(last()), true)), fields);
}

#[test]
fn install_snapshot() {
    let node = MemberNode { addr: "127.0.0.1:7400".parse().unwrap(), disk: TO };
    let membership = Membership::new(vec![[1].into()], std::collections::BTreeMap::from([(1, node)])).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(last()),
        last_membership: StoredMembership::new(Some(last()), membership),
        snapshot_id: "s".to_owned(),
    };
    let fields: &[(&[u8], &str)] = &[
        (&[31, 0, 0, 0], "bytes of the head"),
        (&[77, 78], "to this disk, in this group"),
        (&[2, 1, 1], "vote: term 2, member 1, committed"),
        (&[1, 2, 1, 9], "its last entry"),
        (&[1, 2, 1, 9], "the entry of its membership"),
        (&[1, 1, 1], "one set of one voter, 1"),
        (&[1, 1, 0, 127, 0, 0, 1, 251, 0xe8, 0x1c, 77], "one member, 1: IPv4, port 7400, disk"),
        (&[1, b's'], "name"),
        (&[3, 2], "3 bytes in all, these from 2 on"),
        (&[5], "data"),
    ];
    check(&SnapshotMessage { to: TO, group: GROUP, vote: leader(), meta, bytes: 3, offset: 2, data: vec![5] }, fields);
    check(&SnapshotReply::Next(9), &[(&[0, 9], "continue at 9")]);
    check(&SnapshotReply::Done(candidate().into()), &[(&[1, 3, 2, 0], "done, or a higher vote")]);
}

#[test]
fn hello() {
    check(&HelloRequest, &[]);
    let known =
        HelloReply { disk: TO, group: Some(GROUP), formed: true, voted: true, yours: Some(DiskId(79)), level: 1 };
    let fields: &[(&[u8], &str)] = &[
        (&[77, 1, 78], "its disk and group"),
        (&[1, 1], "has a log, has voted"),
        (&[1, 79], "the disk expected of the caller"),
        (&[1], "level of commands"),
    ];
    check(&known, fields);
    let fresh = HelloReply { disk: TO, group: None, formed: false, voted: false, yours: None, level: 1 };
    check(&fresh, &[(&[77, 0, 0, 0, 0, 1], "only its disk")]);
}

#[test]
fn handover() {
    let fields: &[(&[u8], &str)] =
        &[(&[77], "to this disk"), (&[2, 1, 1], "vote: term 2, member 1, committed"), (&[3], "successor")];
    check(&TransferMessage { to: TO, vote: leader().into(), successor: 3 }, fields);
    check(&TransferReply, &[]);
}

#[test]
fn note() {
    let by = Requester { role: Role::Admin, name: "ann".parse().unwrap() };
    let fields: &[(&[u8], &str)] =
        &[(&[3], "an operator"), (&[3, b'a', b'n', b'n'], "name"), (&[2, b'h', b'm'], "what, in words")];
    check(&NoteRequest { by, what: "hm".to_owned() }, fields);
    check(&NoteReply, &[]);
}
