//! Copies of openraft's types for disk and wire. They are separate types, so that a new version of openraft does not
//! change these formats.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{DiskId, LogId, MemberNode, Membership, StoredMembership, Vote, log_id};

/// Copy of a [`LogId`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LogIdMirror {
    term: u64,
    leader: u64,
    index: u64,
}

/// Copy of a [`Vote`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct VoteMirror {
    term: u64,
    member: u64,
    committed: bool,
}

/// Copy of a [`Membership`]: one set of voters, or two in a joint configuration, and the nodes of all members.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MembershipMirror {
    voters: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, MemberMirror>,
}

/// Copy of a [`MemberNode`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct MemberMirror {
    addr: SocketAddr,
    disk: u64,
}

/// Copy of a [`StoredMembership`]: a membership with the id of its log entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct StoredMembershipMirror {
    at: Option<LogIdMirror>,
    membership: MembershipMirror,
}

impl From<LogId> for LogIdMirror {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
    }
}

impl From<LogIdMirror> for LogId {
    fn from(id: LogIdMirror) -> Self {
        log_id(id.term, id.leader, id.index)
    }
}

impl From<Vote> for VoteMirror {
    fn from(vote: Vote) -> Self {
        Self { term: vote.leader_id.term, member: vote.leader_id.node_id, committed: vote.committed }
    }
}

impl From<VoteMirror> for Vote {
    fn from(vote: VoteMirror) -> Self {
        if vote.committed { Self::new_committed(vote.term, vote.member) } else { Self::new(vote.term, vote.member) }
    }
}

impl From<&Membership> for MembershipMirror {
    fn from(membership: &Membership) -> Self {
        let mut members = BTreeMap::new();
        for (member, node) in membership.nodes() {
            members.insert(*member, MemberMirror { addr: node.addr, disk: node.disk.0 });
        }
        Self { voters: membership.get_joint_config().clone(), members }
    }
}

impl From<MembershipMirror> for Membership {
    fn from(membership: MembershipMirror) -> Self {
        let mut nodes = BTreeMap::new();
        for (member, mirror) in membership.members {
            nodes.insert(member, MemberNode { addr: mirror.addr, disk: DiskId(mirror.disk) });
        }
        // No member writes a voter without a node.
        for voter in membership.voters.iter().flatten() {
            nodes.entry(*voter).or_default();
        }
        Self::new(membership.voters, nodes).expect("each voter has a node")
    }
}

impl From<&StoredMembership> for StoredMembershipMirror {
    fn from(stored: &StoredMembership) -> Self {
        Self { at: stored.log_id().map(Into::into), membership: stored.membership().into() }
    }
}

impl From<StoredMembershipMirror> for StoredMembership {
    fn from(stored: StoredMembershipMirror) -> Self {
        Self::new(stored.at.map(Into::into), stored.membership.into())
    }
}
