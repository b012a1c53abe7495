//! The query that members send each other outside of Raft, method 4: is there a group already, and what is your data
//! directory?

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use serde::{Deserialize, Serialize};
use weft_metadata_state::Command;
use weft_transport::{Refusal, RefusalCode, Routes};
use weft_types::{Role, control_message, methods};

use super::{DiskId, Raft, RaftGroupId, Types};
use crate::group_binding::GroupBinding;

methods! {
    /// Queries the state of a member.
    pub(crate) Hello = 4, "raft_hello": HelloRequest => HelloReply;
}

/// Empty: the caller is identified by its certificate.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HelloRequest;

/// State of the member that answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HelloReply {
    /// Its data directory.
    pub(crate) disk: DiskId,
    /// The group that its data directory belongs to.
    pub(crate) group: Option<RaftGroupId>,
    /// Whether it has a log, which means that there is or was a group.
    pub(crate) formed: bool,
    /// Whether it has voted, was about to, or has a log. If it has voted but has no log, the group that it voted for
    /// never contacted it again.
    pub(crate) voted: bool,
    /// Data directory that the group expects of the caller, as far as this member knows; `None`: the caller is no
    /// member.
    pub(crate) yours: Option<DiskId>,
    /// Its [`Command::LEVEL`].
    pub(crate) level: u32,
}

control_message!(HelloRequest, HelloReply);

/// Whether a member has a log and has voted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LocalState {
    pub(crate) formed: bool,
    pub(crate) voted: bool,
}

/// State of this member. A log that it has just received may not be in the metrics yet; `voted` is true in this case
/// too.
pub(crate) async fn local_state(raft: &Raft) -> Result<LocalState, Fatal<Types>> {
    let formed = raft.metrics().borrow_watched().last_log_index.is_some();
    Ok(LocalState { formed, voted: formed || raft.is_initialized().await? })
}

/// Adds method 4.
pub(crate) fn routes(routes: Routes, raft: &Raft, binding: &GroupBinding) -> Routes {
    let raft = raft.clone();
    let binding = binding.clone();
    routes.rpc::<Hello, _, _>(&[Role::Metadata], move |peer, _| {
        let raft = raft.clone();
        let binding = binding.clone();
        async move {
            let state = local_state(&raft).await;
            let LocalState { formed, voted } =
                state.map_err(|error| Refusal::new(RefusalCode::Failed, error.to_string()))?;
            let caller = peer.name.as_str().parse::<u64>().ok();
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let node = caller.and_then(|id| metrics.membership_config.membership().get_node(&id));
            let disk = binding.disk();
            let group = binding.group();
            let voted = voted || group.is_some();
            let yours = node.map(|node| node.disk);
            Ok(HelloReply { disk, group, formed, voted, yours, level: Command::LEVEL })
        }
    })
}
