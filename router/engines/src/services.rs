//! Where the router is given Kubernetes Services for a model, these decide who serves it.
//!
//! Every engine with weft's connector is in the roster, also one that only shares the cache, such as a trial of other weights
//! under the same name. It gets no requests for such a model, unless a source of the router lists it.

use std::collections::{BTreeMap, BTreeSet};

use weft_types::{EndpointId, Roster};

use crate::discovery::{Found, Pods};
use crate::engines::Engine;
use crate::models::{Models, names};

/// The models of Services, and the engines that do not serve them.
#[derive(Debug, Default)]
pub(crate) struct Services {
    models: BTreeSet<String>,
    /// Engines that only the roster has.
    outsiders: BTreeSet<EndpointId>,
}

impl Services {
    /// Follows the engines. `listed`: those that a source has found.
    ///
    /// A Service without pods does not show its model, and its requests must not go to an outsider then. So a model stays for as
    /// long as it is served or expected back (`before`), or an outsider has it.
    pub(crate) fn update(
        &mut self,
        sources: &[&Found],
        roster: &Roster,
        engines: &BTreeMap<EndpointId, Engine>,
        listed: &BTreeSet<EndpointId>,
        before: &Models,
    ) {
        let pods = Pods::new(sources.iter().flat_map(|found| &found.pods));
        let mut models: BTreeSet<_> = sources.iter().flat_map(|found| &found.service_models).cloned().collect();
        let mut of_outsiders = BTreeSet::new();
        self.outsiders.clear();
        for (id, engine) in engines {
            if engine.address().is_some_and(|at| pods.is_in_service(id, at)) {
                models.extend(models_of(roster, engine));
            } else if !listed.contains(id) {
                of_outsiders.extend(models_of(roster, engine));
                self.outsiders.insert(id.clone());
            }
        }
        self.models.retain(|name| {
            of_outsiders.contains(name) || before.get_served(name).is_some() || before.missed(Some(name)).is_some()
        });
        self.models.append(&mut models);
    }

    /// Whether an engine that has a model gets requests for it.
    pub(crate) fn admit(&self, engine: &EndpointId, model: &str) -> bool {
        !(self.models.contains(model) && self.outsiders.contains(engine))
    }
}

/// A registration for which no node vouches does not count: a pod with other models may have got its address.
fn models_of(roster: &Roster, engine: &Engine) -> Vec<String> {
    let registered = roster.endpoints.get(&engine.endpoint.id).filter(|_| !engine.is_orphan);
    let contracts = registered.into_iter().flat_map(|spec| &spec.contracts);
    let cards = engine.cards().into_iter().map(|card| card.id);
    contracts.flat_map(names).cloned().chain(cards).collect()
}
