//! What the admin port of a node shows.

use std::sync::Arc;

use serde_json::{Value, json};
use weft_service::admin::Hooks;

use crate::session::Shared;
use crate::{inspect, limits};

/// Hooks for the readiness probe and the state page.
pub(super) fn hooks(shared: &Arc<Shared>) -> Hooks {
    let ready = Arc::clone(shared);
    let state = Arc::clone(shared);
    Hooks {
        ready: Arc::new(move || match ready.draining.is_cancelled() {
            true => Err("draining".to_owned()),
            false => Ok(()),
        }),
        state: Arc::new(move || self::state(&state)),
    }
}

/// The node and its state, as `weft node inspect` shows it.
fn state(shared: &Shared) -> Value {
    let tiers = &shared.tiers;
    let mut state = json!(inspect::inspect(tiers, &shared.fetcher));
    for (name, value) in [
        ("role", json!("node")),
        ("name", json!(shared.node)),
        ("incarnation", json!(shared.incarnation)),
        ("standalone", json!(shared.reporter.is_none())),
        ("draining", json!(shared.draining.is_cancelled())),
        ("memory_bytes", json!(tiers.arenas.budget().total().bytes())),
        ("disk_index_bytes", json!(tiers.disk.as_ref().map(|disk| disk.held().index_bytes))),
        ("shortfalls", json!(limits::shortfalls(tiers).all)),
        ("engines", shared.engines.state()),
        ("differences", json!(shared.engines.identities().differences())),
        ("mismatches", json!(shared.engines.mismatches())),
        ("faults", json!(shared.healing.faults().engines)),
        ("quarantined", json!(shared.quarantine.len())),
    ] {
        state[name] = value;
    }
    state
}
