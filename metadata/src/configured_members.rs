//! The members in the configuration, with their addresses. A member whose name is unknown still counts as configured: no
//! group is formed without it, and it is not removed as unlisted. Its name is looked up until it is found.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::{info, warn};
use weft_service::address::Address;

use crate::config::Config;

/// Pause between two lookups of a name that is unknown: a member that has just been created waits that long.
const LOOK_UP_EVERY: Duration = Duration::from_secs(2);

/// All configured members, including this one. Clones share what is found later.
#[derive(Clone, Debug)]
pub(crate) struct ConfiguredMembers {
    members: Arc<Mutex<BTreeMap<u64, Address>>>,
    /// This member's fabric address, from which the others are reached.
    own: SocketAddr,
}

impl ConfiguredMembers {
    pub(crate) fn new(config: &Config) -> Self {
        let members = config.members.iter().map(|(id, address)| (id.get(), address.clone())).collect();
        Self { members: Arc::new(Mutex::new(members)), own: config.fabric }
    }

    /// Every member, with its address if its name has one.
    pub(crate) fn all(&self) -> BTreeMap<u64, Option<SocketAddr>> {
        self.members.lock().iter().map(|(id, address)| (*id, address.reached_from(self.own))).collect()
    }

    pub(crate) fn addr(&self, id: u64) -> Option<SocketAddr> {
        self.members.lock().get(&id)?.reached_from(self.own)
    }

    pub(crate) fn lists(&self, id: u64) -> bool {
        self.members.lock().contains_key(&id)
    }

    /// Looks up the names that are unknown, and returns once all are found.
    pub(crate) async fn look_up_unknown(self) {
        for (member, address) in self.unknown() {
            warn!(member, name = address.text(), "cannot look up the name of a member: trying again until it is found");
        }
        while !self.unknown().is_empty() {
            tokio::time::sleep(LOOK_UP_EVERY).await;
            for (member, address) in self.unknown() {
                let Ok(address) = tokio::task::spawn_blocking(move || address.look_up()).await else { return };
                if let Some(addr) = address.reached_from(self.own) {
                    info!(member, name = address.text(), %addr, "found the address of a member");
                    self.members.lock().insert(member, address);
                }
            }
        }
    }

    fn unknown(&self) -> BTreeMap<u64, Address> {
        let mut members = self.members.lock().clone();
        members.retain(|_, address| address.reached_from(self.own).is_none());
        members
    }
}
