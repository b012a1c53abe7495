//! Members of the cluster: nodes, endpoints, and the holder numbers granted to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::{ByteSize, Contract, EndpointId, Generation, HolderId, HolderKey, Incarnation, ModelKey, NodeId, Tier};

/// A node daemon, as it announces itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeSpec {
    /// Name; the same as in its certificate.
    pub id: NodeId,
    /// Boot counter of the daemon.
    pub incarnation: Incarnation,
    /// Fabric address (RPC).
    pub fabric: SocketAddr,
    /// Bulk address (block streams).
    pub bulk: SocketAddr,
    /// Tiers it offers, with their capacity.
    pub capacity: BTreeMap<Tier, ByteSize>,
    /// Labels set by the operator.
    pub labels: BTreeMap<String, String>,
}

/// An engine replica, as its node (or its operator) announces it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EndpointSpec {
    /// Name, given to the engine's connector by configuration.
    pub id: EndpointId,
    /// Boot counter of the engine: a restart empties its device tier.
    pub incarnation: Incarnation,
    /// Base URL of its OpenAI API, without a trailing slash.
    pub url: String,
    /// The node whose tiers it loads from; `None` for an engine without weft.
    pub node: Option<NodeId>,
    /// Data-parallel ranks, at least 1.
    pub ranks: u16,
    /// Contracts it serves. If the engine's weights have changed since it attached, the contract that it attached with
    /// comes after one with the present revision ([`EndpointSpec::attached`]).
    pub contracts: Vec<Contract>,
}

impl EndpointSpec {
    /// The contracts that the engine attached with, each with the model key under which it stores and looks up blocks
    /// now. These keys have another revision if its weights have changed since.
    #[must_use]
    pub fn attached(&self) -> Vec<(&Contract, &ModelKey)> {
        let mut attached: Vec<(&Contract, &ModelKey)> = Vec::new();
        for contract in &self.contracts {
            match attached.last_mut().filter(|(before, _)| before.model_key.is_revision_of(&contract.model_key)) {
                Some(revised) => revised.0 = contract,
                None => attached.push((contract, &contract.model_key)),
            }
        }
        attached
    }

    /// Sets the revision of the weights that the engine has now.
    pub fn revise(&mut self, revision: &str) {
        let attached: Vec<Contract> = self.attached().into_iter().map(|(contract, _)| contract.clone()).collect();
        self.contracts = Vec::with_capacity(2 * attached.len());
        for contract in attached {
            let model_key = ModelKey { revision: revision.to_owned(), ..contract.model_key.clone() };
            if model_key != contract.model_key {
                self.contracts.push(Contract { model_key, ..contract.clone() });
            }
            self.contracts.push(contract);
        }
    }
}

/// A holder number that the directory handed out.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HolderGrant {
    /// What the number identifies.
    pub key: HolderKey,
    /// The number.
    pub holder: HolderId,
    /// Generation of the number, which may be reused.
    pub generation: Generation,
    /// Boot counter of the holder when the number was granted.
    pub incarnation: Incarnation,
}

/// Contents of the directory, except for the blocks.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Roster {
    /// Node daemons, by name.
    pub nodes: BTreeMap<NodeId, NodeSpec>,
    /// Engine replicas, by name.
    pub endpoints: BTreeMap<EndpointId, EndpointSpec>,
    /// Current holders, by number.
    pub holders: BTreeMap<HolderId, HolderGrant>,
    /// Agreed contracts.
    pub contracts: Vec<Contract>,
}

impl Roster {
    /// Endpoints that a node has registered, and that none reports for now. Their engines may serve on while the node is
    /// down, or be lost with its host.
    #[must_use]
    pub fn orphans(&self) -> BTreeSet<&EndpointId> {
        let mut orphans: BTreeSet<_> =
            self.endpoints.values().filter(|one| one.node.is_some()).map(|one| &one.id).collect();
        for grant in self.holders.values() {
            if let HolderKey::Device { endpoint, .. } = &grant.key {
                orphans.remove(endpoint);
            }
        }
        orphans
    }

    /// The model keys under which engines that attached with this contract store and look up blocks now: the contract's
    /// own, and one for each revision of weights that have changed since. None if the contract is only that of a
    /// revision. If its engines have stopped, blocks are left under its own.
    #[must_use]
    pub fn keys_of<'a>(&'a self, contract: &'a Contract) -> BTreeSet<&'a ModelKey> {
        let is_listed = |engine: &EndpointSpec| engine.contracts.iter().any(|one| one.model_key == contract.model_key);
        if !self.endpoints.values().any(is_listed) {
            return BTreeSet::from([&contract.model_key]);
        }
        let attached = self.endpoints.values().flat_map(EndpointSpec::attached);
        attached.filter(|(with, _)| with.model_key == contract.model_key).map(|(_, key)| key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_contract_is_listed_with_the_revision_that_the_weights_have_now() {
        let contract = |model: &str, revision: &str| {
            let model_key = ModelKey { model: model.into(), revision: revision.into(), ..ModelKey::default() };
            Contract::of_one_rank(model_key, 1)
        };
        let id = "e1".parse().unwrap();
        let incarnation = Incarnation::new(1);
        let url = String::new();
        let contracts = vec![contract("m", "first"), contract("draft", "first")];
        let mut engine = EndpointSpec { id, incarnation, url, node: None, ranks: 1, contracts };
        for (revision, listed) in [("second", 4), ("third", 4), ("first", 2)] {
            engine.revise(revision);
            assert_eq!(engine.contracts.len(), listed);
            let models = ["m", "draft"].map(|model| (contract(model, "first"), contract(model, revision).model_key));
            let attached: Vec<_> =
                engine.attached().into_iter().map(|(with, now)| (with.clone(), now.clone())).collect();
            assert_eq!(attached, models);
        }
        engine.revise("second");
        let id = engine.id.clone();
        let first = contract("m", "first");
        let roster = Roster { endpoints: BTreeMap::from([(id, engine)]), ..Roster::default() };
        let second = contract("m", "second");
        assert_eq!(roster.keys_of(&first), BTreeSet::from([&second.model_key]));
        assert!(roster.keys_of(&second).is_empty(), "no engine has attached with it");
        let stopped = contract("stopped", "first");
        assert_eq!(roster.keys_of(&stopped), BTreeSet::from([&stopped.model_key]));
    }
}
