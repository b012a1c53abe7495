//! What this node says of itself for a report.

use weft_attach::one_line;
use weft_report::{Conditions, EngineModel, Problem, WriteLimit};
use weft_store::disk::Supply;
use weft_types::NodeId;

use crate::attached_engines::AttachedEngines;
use crate::disk::Disk;
use crate::limits::{self, Shortfall};
use crate::tiers::Tiers;

/// The conditions of a node with these tiers and engines.
pub(super) fn of(node: &NodeId, tiers: &Tiers, engines: &AttachedEngines) -> Conditions {
    let identities = engines.identities();
    let mut problems = Vec::new();
    for Shortfall { seen, remedy } in limits::without_budget(tiers) {
        problems.push(Problem { seen, remedy });
    }
    for (engine, reason) in engines.off() {
        let seen = format!("{engine} runs without weft: {}", one_line(&reason));
        problems.push(Problem { seen, remedy: "see the engine's log, and the versions in docs/engines.md".to_owned() });
    }
    for engine in identities.mismatches.keys() {
        let seen = format!("{engine} computes other KV than is stored");
        problems.push(Problem { seen, remedy: "`weft doctor` says which engine is at fault".to_owned() });
    }
    let engines = identities.engines.iter().map(|engine| EngineModel {
        names: engine.model_names().into_iter().cloned().collect(),
        identity: engine.sharing_key(),
    });
    Conditions {
        node: node.to_string(),
        writes: tiers.disk.as_deref().map(write_limit).unwrap_or_default(),
        engines: engines.collect(),
        problems,
    }
}

fn write_limit(Disk { wear, .. }: &Disk) -> WriteLimit {
    let bytes_per_day = wear.bytes_per_day();
    WriteLimit {
        bytes_per_day: bytes_per_day.unwrap_or(u64::MAX),
        is_set: wear.is_set,
        first_balance_days: wear.first_balance_days,
        is_spent: bytes_per_day.is_some() && wear.budget().supply() == Supply::Spent,
    }
}
