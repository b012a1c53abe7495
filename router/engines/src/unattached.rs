//! Finds pods that were given weft, and whose engine has not registered. A Service without ports lists the pods with weft.
//!
//! Not each of them has an engine of its own: it may be a further rank of another's. So a pod counts only if it is known to
//! serve, or if no pod of its Service has registered.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_types::EndpointId;

use crate::discovery::Found;
use crate::engines::Engine;

/// The names of such pods, if they are ready.
pub(crate) fn pods<'a>(sources: &[&'a Found], engines: &BTreeMap<EndpointId, Engine>) -> Vec<&'a EndpointId> {
    let addresses = |is_registered: bool| -> BTreeSet<IpAddr> {
        let chosen = engines.values().filter(|engine| engine.endpoint.is_registered == is_registered);
        chosen.filter_map(Engine::address).map(|at| at.ip()).collect()
    };
    let registered = addresses(true);
    let serving = addresses(false);
    let mut unattached = Vec::new();
    for source in sources {
        let with_weft = || source.pods.iter().filter(|pod| pod.ports.is_empty());
        // A pod is listed once for each of its addresses.
        let attached: BTreeSet<_> =
            with_weft().filter(|pod| registered.contains(&pod.ip)).map(|pod| &pod.name).collect();
        let suspects = with_weft().filter(|pod| pod.is_ready && (attached.is_empty() || serving.contains(&pod.ip)));
        let suspects: BTreeSet<_> = suspects.map(|pod| &pod.name).collect();
        unattached.extend(suspects.difference(&attached).copied());
    }
    unattached
}
