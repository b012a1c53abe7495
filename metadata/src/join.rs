//! With `follow_members`, a member adds itself to a group that lacks it, as `weft metadata add` does for an operator: so a
//! larger StatefulSet is all that a larger group needs.

use std::time::Duration;

use tokio::task::JoinSet;
use weft_metadata_proto::v1::{ChangeMembersRequest, MembersChange, NewMember, Reply, method};
use weft_transport::{CallError, Fabric};
use weft_types::MemberId;

use crate::configured_members::ConfiguredMembers;
use crate::raft::network::target;

/// Timeout of a step. The leader completes it even if this member gives up.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Requests of a member that adds itself.
pub(crate) struct Join {
    me: u64,
    members: ConfiguredMembers,
    fabric: Fabric,
}

impl Join {
    /// Takes all configured members, including `me`.
    pub(crate) fn new(me: u64, members: ConfiguredMembers, fabric: Fabric) -> Self {
        Self { me, members, fabric }
    }

    /// Asks the leader for the next step. Returns what this member waits for; `None` once it has a vote.
    pub(crate) async fn step(&self) -> Option<String> {
        let mut others = self.members.all();
        let Some(addr) = others.remove(&self.me).flatten() else {
            return Some("joining the group: this member's name has no address yet".to_owned());
        };
        let add = Some(NewMember { id: MemberId::new(self.me), addr, voter: true });
        let request = ChangeMembersRequest { add, remove: None, force: false };
        let mut asking = JoinSet::new();
        for (id, addr) in others {
            let Some(addr) = addr else { continue };
            let fabric = self.fabric.clone();
            let target = target(id, addr);
            asking.spawn(async move { fabric.call::<method::ChangeMembers>(&target, &request, ANSWER_WITHIN).await });
        }
        let mut waits_for = "joining the group: no leader answers yet".to_owned();
        while let Some(answer) = asking.join_next().await {
            match answer {
                Ok(Ok(Reply::Done(MembersChange::Done { .. }))) => return None,
                Ok(Ok(Reply::Done(MembersChange::CatchingUp { behind }))) => {
                    waits_for = format!("joining the group: {behind} log entries behind");
                }
                Ok(Ok(Reply::Done(MembersChange::Silent { .. }))) => {
                    waits_for = "joining the group: the leader cannot reach this member yet".to_owned();
                }
                Ok(Ok(Reply::Refused(reason))) => waits_for = format!("the group does not admit this member: {reason}"),
                Ok(Err(CallError::Refused { refusal, .. })) => {
                    waits_for = format!("the group does not admit this member: {refusal}");
                }
                Ok(Ok(Reply::NotLeader { .. } | Reply::Conflict(_)) | Err(_)) | Err(_) => {}
            }
        }
        Some(waits_for)
    }
}
