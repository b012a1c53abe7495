//! The model keys under which a cluster may have blocks. Blocks are hashed with the revision of an engine's identity,
//! but nodes keep them under the contract that it attached with, so commands need both.

use std::time::Duration;

use futures_util::future::join_all;
use weft_node::{AskContracts, AskRevisions, ContractsRequest};
use weft_transport::CallError;
use weft_types::{Contract, ModelKey, NodeSpec, Roster};

use crate::cluster::{Cluster, target};

/// Longest wait for a node. Without its answer, only models that are served, or that other nodes know, are found.
pub(crate) const NODE_WITHIN: Duration = Duration::from_secs(1);

/// Contracts, and the model keys of their blocks.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// What `--model` selects from: contracts that engines attached with, and a copy for each other revision.
    pub(crate) contracts: Vec<Contract>,
    keys: Vec<(Contract, ModelKey)>,
}

impl Catalog {
    /// That of the engines that use weft now.
    pub(crate) fn of(roster: &Roster) -> Self {
        let mut catalog = Self::default();
        for contract in roster.contracts.iter().filter(|contract| !contract.is_off()) {
            for key in roster.keys_of(contract) {
                catalog.add(contract, key.revision.clone());
            }
        }
        catalog
    }

    /// Also with engines that have stopped, as nodes know them. Their blocks may still be there.
    pub(crate) async fn with_stopped(cluster: &Cluster, roster: &Roster) -> Self {
        let mut catalog = Self::of(roster);
        let known = join_all(roster.nodes.values().map(|node| revisions(cluster, node))).await;
        for (contract, mut revisions) in known.into_iter().flatten() {
            if revisions.is_empty() {
                revisions.push(contract.model_key.revision.clone());
            }
            for revision in revisions {
                catalog.add(&contract, revision);
            }
        }
        catalog
    }

    /// The model keys of the blocks of these contracts, each with the contract under which nodes keep them.
    pub(crate) fn keys(&self, selected: &[&Contract]) -> Vec<&(Contract, ModelKey)> {
        let is_selected = |key: &ModelKey| selected.iter().any(|contract| contract.model_key == *key);
        self.keys.iter().filter(|(attached, key)| is_selected(&attached.model_key) || is_selected(key)).collect()
    }

    fn add(&mut self, attached: &Contract, revision: String) {
        let key = ModelKey { revision, ..attached.model_key.clone() };
        for model_key in [&attached.model_key, &key] {
            if self.contracts.iter().all(|known| known.model_key != *model_key) {
                self.contracts.push(Contract { model_key: model_key.clone(), ..attached.clone() });
            }
        }
        if !self.keys.iter().any(|known| known.0.model_key == attached.model_key && known.1 == key) {
            self.keys.push((attached.clone(), key));
        }
    }
}

/// The contracts that a node knows, with the revisions of their blocks. One of an earlier release has only contracts.
async fn revisions(cluster: &Cluster, node: &NodeSpec) -> Vec<(Contract, Vec<String>)> {
    match cluster.fabric.call::<AskRevisions>(&target(node), &(), NODE_WITHIN).await {
        Ok(answer) => answer.contracts,
        Err(CallError::Refused { .. }) => {
            let answer = cluster.fabric.call::<AskContracts>(&target(node), &ContractsRequest {}, NODE_WITHIN).await;
            answer.into_iter().flat_map(|answer| answer.contracts).map(|contract| (contract, Vec::new())).collect()
        }
        Err(_) => Vec::new(),
    }
}
