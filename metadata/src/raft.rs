//! The types that openraft is instantiated with: an entry has the bytes of one command, and applying it returns one
//! outcome.
//!
//! openraft's types are private to this crate: clients use `weft-metadata-proto`.

mod append;
mod early_election;
#[cfg(test)]
mod golden_test;
pub(crate) mod hello;
pub(crate) mod mirror;
pub(crate) mod network;
mod outgoing;
pub(crate) mod serve;
pub(crate) mod transfer;
pub(crate) mod wire;

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use openraft::type_config::alias;
use weft_metadata_state::Outcome;

use crate::machine::Machine;
use crate::machine::snapshot::SnapshotFile;

openraft::declare_raft_types!(
    /// Types of the metadata group.
    pub(crate) Types:
        D = CommandBytes,
        R = Reply,
        Node = MemberNode,
        AsyncRuntime = crate::runtime::Runtime,
);

pub(crate) type Raft = openraft::Raft<Types, Machine>;
pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, MemberNode>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type Snapshot = alias::SnapshotOf<Types, SnapshotFile>;
pub(crate) type RaftMetrics = openraft::RaftMetrics<Types>;

/// The head of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SnapshotMeta {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) last_membership: StoredMembership,
    /// Tells apart files of the same state, which openraft does not.
    pub(crate) snapshot_id: String,
}

/// Data about a member in the group's membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct MemberNode {
    /// Fabric address.
    pub(crate) addr: SocketAddr,
    /// Data directory with the member's vote and log. A member that comes back with another directory has lost them,
    /// and is not accepted under its old id.
    pub(crate) disk: DiskId,
}

/// Permanent id of a data directory, generated at random when it is first used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct DiskId(pub(crate) u64);

impl DiskId {
    /// Generates a new id.
    pub(crate) fn draw() -> Self {
        Self(crate::runtime::random())
    }
}

/// Permanent id of a group, generated at random when the group is formed or recovered from an old state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct RaftGroupId(pub(crate) u64);

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for RaftGroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A member that cannot be reached.
impl Default for MemberNode {
    fn default() -> Self {
        Self { addr: (Ipv4Addr::UNSPECIFIED, 0).into(), disk: DiskId::default() }
    }
}

/// An encoded [`weft_metadata_state::Command`]: encoded once by the leader, decoded once by each member's `apply`, and
/// cheap to clone in between.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CommandBytes(pub(crate) Bytes);

/// Outcome of applying an entry; `None` for openraft's own entries (blank, membership).
#[derive(Clone, Debug)]
pub(crate) struct Reply(pub(crate) Option<Outcome>);

impl fmt::Debug for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CommandBytes({} bytes)", self.0.len())
    }
}

/// Creates a log id from its parts.
pub(crate) fn log_id(term: u64, leader: u64, index: u64) -> LogId {
    LogId::new(alias::CommittedLeaderIdOf::<Types> { term, node_id: leader }, index)
}
