//! Status of a member and its group, for `weft status` and the admin port's `/state` and `/ready`.

use std::collections::BTreeMap;

use openraft::ServerState;
use weft_metadata_proto::v1::{MemberState, MemberStatus, StatusResponse, TierStatus};
use weft_types::{MemberId, Tier};

use crate::group::Group;
use crate::log::LogStore;
use crate::raft::RaftMetrics;

/// Maximum number of log entries that a ready member may not have applied yet: about a second of a busy group.
const READY_LAG_MAX: u64 = 1_000;

/// Status of the member, its group and the directory, as known to this member.
pub(crate) fn status(group: &Group, log: &LogStore) -> StatusResponse {
    let raft = group.metrics();
    let state = group.machine.state();
    let roster = state.directory.roster();
    let accounts = state.directory.accounts();
    let mut tiers: BTreeMap<Tier, TierStatus> = BTreeMap::new();
    for grant in roster.holders.values() {
        let tier = tiers.entry(grant.key.tier()).or_default();
        tier.holders += 1;
        tier.blocks += state.directory.index().blocks_of(grant.holder);
    }
    let leader = group.leader();
    StatusResponse {
        member: MemberId::new(group.me),
        state: match (&raft.running_state, raft.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => MemberState::Stopped,
            (_, ServerState::Leader) if leader == Some(group.me) => MemberState::Leader,
            (_, ServerState::Follower) => MemberState::Follower,
            // In openraft, a leader that lost its majority stays in the leader state.
            (_, ServerState::Leader | ServerState::Candidate) => MemberState::Candidate,
            (_, ServerState::Learner) => MemberState::Learner,
        },
        leader: leader.map(MemberId::new),
        leader_addr: group.leader_addr(),
        term: raft.current_term,
        last_log: raft.last_log_index.unwrap_or(0),
        // openraft applies entries as soon as it knows that they are committed.
        committed: raft.last_applied.map_or(0, |id| id.index).max(state.index()),
        applied: state.index(),
        snapshot: raft.snapshot.map(|id| id.index),
        log_bytes: log.disk_bytes(),
        log_time: state.directory.log_time(),
        members: members(&raft),
        blocks: state.directory.index().len() as u64,
        refused_blocks: state.directory.refused_blocks(),
        tiers,
        nodes: u32::try_from(roster.nodes.len()).unwrap_or(u32::MAX),
        endpoints: u32::try_from(roster.endpoints.len()).unwrap_or(u32::MAX),
        by_holder: roster.holders.keys().map(|holder| (*holder, state.directory.index().blocks_of(*holder))).collect(),
        tenants: u32::try_from(accounts.tenants().all().len()).unwrap_or(u32::MAX),
        leases: u32::try_from(accounts.leases().all().len()).unwrap_or(u32::MAX),
        leased_blocks: accounts.leases().blocks(),
        blocks_max: state.directory.blocks_max() as u64,
    }
}

/// Members in the agreed membership.
pub(crate) fn members(raft: &RaftMetrics) -> Vec<MemberStatus> {
    let membership = raft.membership_config.membership();
    let mut members = Vec::new();
    for (id, node) in membership.nodes() {
        let voter = membership.voter_ids().any(|voter| voter == *id);
        members.push(MemberStatus { id: MemberId::new(*id), addr: node.addr, voter });
    }
    members
}

/// Whether this member can serve requests now; the error says why not.
pub(crate) fn ready(group: &Group) -> Result<(), String> {
    let raft = group.metrics();
    if let Err(fatal) = raft.running_state {
        return Err(format!("this member has stopped: {fatal}; restart it, and see its log for the cause"));
    }
    if let Some(reason) = group.waiting.reason() {
        return Err(reason);
    }
    if group.leader().is_none() {
        return Err(without_leader(group, raft.current_term));
    }
    let applied = raft.last_applied.map_or(0, |id| id.index);
    let lag = raft.last_log_index.unwrap_or(0).saturating_sub(applied);
    if lag > READY_LAG_MAX {
        return Err(format!("{lag} entries of the log are not applied yet"));
    }
    Ok(())
}

/// Explains that there is no leader, and what to do. A member that has moved has no contact with the others even if all
/// are up.
fn without_leader(group: &Group, term: u64) -> String {
    let me = group.me;
    let moved = group.addr(me).map_or_else(String::new, |agreed| {
        format!(
            ", or this member has moved from {agreed}, where the group expects it: run `weft metadata add {me} \
             <address>`"
        )
    });
    format!(
        "no leader is known in term {term}. If this lasts for more than a few seconds, there is no majority of voters \
         (see `weft metadata list`){moved}"
    )
}
