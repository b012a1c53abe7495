//! A member that refuses a candidate because of its shorter log starts an election itself at once.
//!
//! Under load, the followers of a leader that dies rarely have the same log. If the follower with the shorter log
//! starts its election first, openraft refuses it, and the other follower waits for its own timeout. By then the first
//! follower's vote has a higher term, or the same term and a higher id, so the other one is refused too, and the group
//! has no leader for 2 to 4 seconds.
//!
//! A member that leads, or still has contact with the leader, does nothing: a candidate that was cut off or restarted
//! must not depose a live leader.

use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::{Instant, ServerState};
use tracing::{info, warn};

use super::transfer::raise_vote;
use super::{Raft, Types};

/// Starts an election if `answer` refused `request` because of its shorter log, and the leader's lease has expired.
pub(super) async fn call_if_ahead(
    raft: &Raft,
    request: VoteRequest<Types>,
    answer: &VoteResponse<Types>,
    leader_lease: Duration,
) {
    if !has_less(&request, answer) {
        return;
    }
    // openraft does not renew a leader's own lease.
    if raft.metrics().borrow_watched().state == ServerState::Leader {
        return;
    }
    let silence = raft.with_raft_state(|state| state.vote_last_modified().map(|heard| heard.elapsed())).await;
    if matches!(silence, Ok(Some(silence)) if answer.vote.committed && silence <= leader_lease) {
        return;
    }
    // The election is one term above the candidate's: within a term, the higher id wins whatever the logs.
    let standing = async {
        raise_vote(raft, answer.vote, request.vote).await?;
        raft.trigger().elect(false).await.map_err(|error| error.to_string())
    };
    match standing.await {
        Ok(()) => {
            info!(
                candidate = request.vote.leader_id.node_id,
                "a candidate has a shorter log: this member stands for election, too"
            )
        }
        Err(error) => warn!(%error, "this member cannot stand for election"),
    }
}

/// Whether the candidate was refused because of its shorter log, although its vote is higher than the one known here.
fn has_less(request: &VoteRequest<Types>, answer: &VoteResponse<Types>) -> bool {
    !answer.vote_granted && request.vote > answer.vote && answer.last_log_id > request.last_log_id
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Vote, log_id};

    #[test]
    fn only_a_candidate_in_a_higher_term_with_a_shorter_log_causes_an_election() {
        let request = |term, index| VoteRequest::new(Vote::new(term, 2), Some(log_id(1, 1, index)));
        let refused = |term, index| VoteResponse::new(Vote::new_committed(term, 1), Some(log_id(1, 1, index)), false);
        assert!(has_less(&request(2, 5), &refused(1, 6)));
        assert!(!has_less(&request(2, 6), &refused(1, 6)), "its log is not shorter: refused because of the lease");
        assert!(!has_less(&request(1, 5), &refused(2, 6)), "its term is outdated");
        let granted = VoteResponse::new(Vote::new(2, 2), Some(log_id(1, 1, 5)), true);
        assert!(!has_less(&request(2, 5), &granted));
    }
}
