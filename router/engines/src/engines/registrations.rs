//! Whether the engines of the roster are still at their addresses. A registration outlives a lost host, and Kubernetes soon
//! gives the addresses of its pods to others.

use std::collections::{BTreeMap, BTreeSet};

use weft_types::{EndpointId, EndpointSpec, Roster};

use super::Engine;

/// Marks the engines whose address another one has, and adds a fault for each.
pub(super) fn check(roster: &Roster, engines: &mut BTreeMap<EndpointId, Engine>, faults: &mut BTreeSet<String>) {
    let orphans = roster.orphans();
    let reported = roster.endpoints.values().filter(|spec| !orphans.contains(&spec.id));
    let by_url: BTreeMap<_, _> = reported.map(|spec| (&spec.url, &spec.id)).collect();
    for spec @ EndpointSpec { id, url, .. } in roster.endpoints.values() {
        let Some(engine) = engines.get_mut(id) else { continue };
        engine.host.clone_from(&spec.node);
        engine.is_orphan = orphans.contains(id);
        if engine.is_orphan {
            engine.endpoint.require_listing();
        }
        let reason = match by_url.get(url).filter(|_| engine.is_orphan) {
            Some(other) => Some(format!("its node is gone, and {other} has registered {url}")),
            None => lists_others(engine, spec).then(|| format!("the engine at {url} lists other models")),
        };
        engine.endpoint.set_replaced(reason.is_some());
        faults.extend(reason.map(|reason| format!("endpoint {id} gets no requests: {reason}")));
    }
}

/// Whether whoever listens at an engine's address lists none of the models that the engine has registered.
fn lists_others(engine: &Engine, spec: &EndpointSpec) -> bool {
    // Without aliases, a contract only has the name that blocks are hashed under, which its engine need not list.
    let mut registered = spec.contracts.iter().flat_map(|contract| &contract.aliases).peekable();
    let is_listed = |name: &String| {
        engine
            .listed
            .iter()
            .any(|card| card.id == *name || card.parent.as_ref() == Some(name) || card.other_names.contains(name))
    };
    !engine.listed.is_empty() && registered.peek().is_some() && !registered.any(is_listed)
}
