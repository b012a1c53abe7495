//! Has requests avoid the engines that verification has found at fault: their own responses may be wrong, too.

use std::sync::Arc;
use std::time::Duration;

use rand::seq::IteratorRandom;
use tokio::time::sleep;
use tracing::warn;
use weft_prompts::nodes::Nodes;
use weft_types::{AskFaultyEngines, FaultyEngines, NodeId};

use crate::gateway::Gateway;

/// Time between two calls. Any node knows the verdicts of the whole cluster.
const ASK_EVERY: Duration = Duration::from_secs(2);

/// Runs until it is dropped. While no node responds, the last verdicts hold.
pub(crate) async fn follow(gateway: Arc<Gateway>, nodes: Nodes) {
    let mut faulty = FaultyEngines::default();
    // The same one while it responds, since nodes may differ for some seconds.
    let mut asked = None::<NodeId>;
    loop {
        sleep(ASK_EVERY).await;
        asked = asked.or_else(|| nodes.roster().nodes.keys().choose(&mut rand::rng()).cloned());
        if let Some(node) = &asked {
            match nodes.call_waiting::<AskFaultyEngines>(node, &(), Duration::ZERO).await {
                Ok(response) => faulty = response,
                Err(_) => asked = None,
            }
        }
        let roster = nodes.roster();
        for endpoint in gateway.endpoints() {
            let spec = roster.endpoints.get(&endpoint.id);
            let is_faulty = spec.is_some_and(|spec| faulty.0.contains(&(spec.id.clone(), spec.incarnation)));
            if endpoint.set_faulty(is_faulty) && is_faulty {
                warn!(endpoint = %endpoint.id, "an engine computes wrong KV: others are preferred. See `weft doctor`");
            }
        }
    }
}
