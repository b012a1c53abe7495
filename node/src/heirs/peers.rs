//! Asks the nodes of the cluster for their records about an heir.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use weft_transport::{CallError, RefusalCode};
use weft_types::{ContractId, NodeSpec, control_message, methods};

use super::record::HeirRecord;
use crate::other_nodes::OtherNodes;

/// Interval for checking whether this node has joined the roster.
const JOINED_PAUSE: Duration = Duration::from_millis(50);

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns the node's record about the heir of a contract. For other nodes.
    pub AskHeir = 72, "heir": HeirRequest => HeirRecord;
}

/// Request of [`AskHeir`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeirRequest {
    /// The contract.
    pub contract: ContractId,
    /// A digest whose claim the node records first, unless it has another one, or nobody inherits.
    pub claim: Option<String>,
}

control_message!(HeirRequest, HeirRecord);

/// The cluster of this node.
#[derive(Debug)]
pub(crate) struct HeirPeers(pub(crate) Arc<OtherNodes>);

impl HeirPeers {
    /// All nodes in the order of their names, once this one is among them: of two nodes that claim at the same time, at
    /// least one then asks the other.
    pub(super) async fn nodes(&self, until: Instant) -> Result<Vec<NodeSpec>, String> {
        while Instant::now() < until {
            let roster = self.0.metadata.roster(until - Instant::now()).await.map_err(|error| error.to_string())?;
            if roster.nodes.contains_key(&self.0.me) {
                return Ok(roster.nodes.into_values().collect());
            }
            sleep(JOINED_PAUSE).await;
        }
        Err("this node has not joined the cluster".to_owned())
    }

    /// The record of a node. One of an earlier release names no heirs, and may have blocks of any contract.
    pub(super) async fn ask(
        &self,
        node: &NodeSpec,
        request: &HeirRequest,
        until: Instant,
    ) -> Result<HeirRecord, String> {
        match self.0.call::<AskHeir>(node, request, until - Instant::now()).await {
            Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::UnknownMethod => {
                Ok(HeirRecord::Unclaimed)
            }
            answer => answer.map_err(|error| format!("node {}: {error}", node.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn a_request_keeps_its_bytes() {
        let request = HeirRequest { contract: serde_json::from_str(r#""7""#).unwrap(), claim: Some("a".into()) };
        assert_eq!(encode(&request), [7, 1, 1, b'a']);
    }
}
