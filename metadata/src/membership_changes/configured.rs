//! What the leader does by itself, from the list of members in its configuration. It updates the address of members that
//! have moved: Kubernetes assigns new ones when the Services of members are recreated. With `follow_members`, it also
//! removes members that the list lacks, such as those that a smaller StatefulSet no longer runs.
//!
//! The leader's list may be older than that of a member that has just joined. So only members that are gone are removed;
//! one that comes back adds itself again (see [`crate::join`]).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::{debug, info};
use weft_types::{Requester, Role};

use super::{Changed, MembershipChanges, Refused, one_at_a_time};
use crate::configured_members::ConfiguredMembers;

/// Interval of the checks.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Members that are not configured and do not answer, with the time of the first question.
type Silent = BTreeMap<u64, Instant>;

impl MembershipChanges {
    /// Compares the group with the configured members while this member leads. Members that are not configured are
    /// removed after `remove_after` without an answer, if given. Never returns.
    pub(crate) async fn follow_configured(self, configured: ConfiguredMembers, remove_after: Option<Duration>) {
        let mut silent = Silent::new();
        loop {
            sleep(LOOK_EVERY).await;
            for (id, addr) in configured.all() {
                let Some(addr) = addr else { continue };
                let members = self.clone();
                let followed = one_at_a_time(&self.changing, async move { members.follow(id, addr).await }).await;
                if let Ok(Err(Refused::Because(reason))) = followed {
                    debug!(member = id, reason, "cannot update the address of a member that has moved");
                }
            }
            if let Some(after) = remove_after {
                self.remove_gone(&configured, &mut silent, after).await;
            }
        }
    }

    async fn follow(&self, id: u64, configured: SocketAddr) -> Result<(), Refused> {
        let metrics = self.group.metrics();
        let known = metrics.membership_config.membership().get_node(&id);
        let Some(known) = known.filter(|known| known.addr != configured && self.group.leadership().is_some()) else {
            return Ok(());
        };
        // The configuration may be outdated: a member that answers at the address known to the group has not moved.
        if self.hello(id, known.addr).await.is_ok() || self.hello(id, configured).await?.disk != known.disk {
            return Ok(());
        }
        self.update_addr(id, configured, known).await
    }

    /// Removes one member that is not configured and has been silent for `after`.
    async fn remove_gone(&self, configured: &ConfiguredMembers, silent: &mut Silent, after: Duration) {
        self.update_silent(configured, silent).await;
        let gone = silent.iter().find(|(_, since)| since.elapsed() >= after);
        let Some((&id, _)) = gone else { return };
        let members = self.clone();
        match one_at_a_time(&self.changing, async move { members.remove_unlisted(id, after).await }).await {
            Ok(Ok(_)) => {
                silent.remove(&id);
            }
            Ok(Err(Refused::Because(reason))) => debug!(member = id, reason, "cannot remove a member that is gone"),
            Ok(Err(Refused::NotLeader | Refused::Silent(_))) | Err(_) => {}
        }
    }

    /// Asks the members that are not configured. A new leader starts to count anew.
    async fn update_silent(&self, configured: &ConfiguredMembers, silent: &mut Silent) {
        if self.group.leadership().is_none() {
            silent.clear();
            return;
        }
        let metrics = self.group.metrics();
        let known: BTreeMap<u64, SocketAddr> =
            metrics.membership_config.membership().nodes().map(|(id, node)| (*id, node.addr)).collect();
        silent.retain(|id, _| known.contains_key(id));
        for (id, addr) in known.into_iter().filter(|(id, _)| *id != self.group.me && !configured.lists(*id)) {
            if self.hello(id, addr).await.is_ok() {
                silent.remove(&id);
            } else {
                silent.entry(id).or_insert_with(Instant::now);
            }
        }
    }

    async fn remove_unlisted(&self, id: u64, after: Duration) -> Changed {
        info!(member = id, "removing a member that is not configured and has been silent for {after:?}");
        let name = self.group.me.to_string().parse().map_err(|_| Refused::NotLeader)?;
        self.remove(&Requester { role: Role::Metadata, name }, id, false).await
    }
}
