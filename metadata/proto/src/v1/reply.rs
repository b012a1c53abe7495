//! Answers of methods that only the leader can serve.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft_index::ReportAck;
use weft_types::{ContractConflict, HolderGrant, MemberId, Operated, control_message};

use super::{Allowance, HolderDigests, Joined, MembersChange};

/// Answer of a method that only the leader can serve.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Reply<T> {
    /// Committed and applied.
    Done(T),
    /// This member does not lead. Nothing was done.
    NotLeader {
        /// Fabric address of the leader, if this member knows it.
        leader: Option<SocketAddr>,
    },
    /// The directory refused the request; the text names the fault and the remedy. A retry will not help.
    Refused(String),
    /// A contract conflicts with the agreed one.
    Conflict(ContractConflict),
}

control_message!(
    Reply<Operated>,
    Reply<Joined>,
    Reply<bool>,
    Reply<()>,
    Reply<Vec<HolderGrant>>,
    Reply<Vec<ReportAck>>,
    Reply<Option<HolderDigests>>
);
control_message!(Reply<MembersChange>, Reply<MemberId>, Reply<Allowance>);
