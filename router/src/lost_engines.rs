//! Has the engines of a lost host removed from the roster. Their node cannot do that, and only routers can tell them from
//! engines that serve on without their node: network policies may let nobody else reach an engine.
//!
//! After a mistake, the node registers its engine again when it is back.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{debug, info};
use weft_metadata_client::MetadataClient;
use weft_types::Roster;

use crate::gateway::Gateway;

/// Time between two looks at the roster.
const EVERY: Duration = Duration::from_secs(1);
/// Longest wait for the leader.
const WITHIN: Duration = Duration::from_secs(2);

/// Removes engines without a node once another has their address, or they have been out for `lost_after`. Runs until dropped.
pub(crate) async fn remove(
    gateway: Arc<Gateway>,
    metadata: MetadataClient,
    rosters: watch::Receiver<Arc<Roster>>,
    lost_after: Duration,
) {
    let mut out_since = BTreeMap::new();
    loop {
        sleep(EVERY).await;
        let roster = Arc::clone(&rosters.borrow());
        let models = gateway.models.load_full();
        let before = take(&mut out_since);
        let mut lost = Vec::new();
        for endpoint in roster.orphans().into_iter().filter_map(|id| models.endpoints().get(id)) {
            let since = endpoint.is_out().then(|| before.get(&endpoint.id).copied().unwrap_or_else(Instant::now));
            out_since.extend(since.map(|since| (endpoint.id.clone(), since)));
            if endpoint.is_replaced() || since.is_some_and(|since| since.elapsed() >= lost_after) {
                lost.push(&roster.endpoints[&endpoint.id]);
            }
        }
        for spec in lost {
            if let Err(error) = metadata.forget_endpoint(&spec.id, spec.incarnation, WITHIN).await {
                // Members before 0.2.0 refuse, and remove it after their `endpoint_grace`.
                debug!(endpoint = %spec.id, %error, "cannot remove a lost engine from the roster");
                break;
            }
            info!(endpoint = %spec.id, "an engine is lost with its node: removed it from the roster");
        }
    }
}
