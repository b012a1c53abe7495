//! Starts the tiers of a node.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use weft_store::MemoryBudget;
use weft_store::disk::Placement;
use weft_types::ByteSize;

use super::indexes::Indexes;
use super::{Basis, BindError};
use crate::admission;
use crate::arenas::{Arenas, scrub, tick};
use crate::clear::DriveGate;
use crate::collectors::{DiskWork, ObjectHoldings};
use crate::config::Config;
use crate::disk::{self, Demotes, Intake, Owners, Wakeup};
use crate::metrics::ObjectMetrics;
use crate::object::{self, Objects};
use crate::tiers::Tiers;

/// Host memory that the Redis port leaves to engines.
pub(super) fn for_engines(config: &Config) -> ByteSize {
    let of_resp = config.resp.as_ref().map_or(0, |resp| resp.memory.bytes());
    ByteSize::from_bytes(config.host_memory.bytes().saturating_sub(of_resp))
}

/// Starts the tiers. A disk tier whose file system hangs is used once that answers.
pub(super) async fn start(basis: &Basis<'_>, indexes: Indexes, gate: &mut DriveGate) -> Result<Tiers, BindError> {
    let Basis { config, keys, owner, telemetry, metrics, changed, tasks } = *basis;
    let wakeup = Arc::new(Wakeup::new(config.disk.as_ref().map_or(0, |disk| disk.path.len())));
    let arenas = make_arenas(config, changed, &wakeup);
    tasks.spawn(tick(Arc::clone(&arenas)));
    if config.scrub_per_second.bytes() > 0 {
        tasks.spawn(scrub(Arc::clone(&arenas), config.scrub_per_second));
    }
    let objects = start_objects(basis, indexes.object).await?;
    let disk = match &config.disk {
        None => None,
        Some(disk) => {
            let demotes = Demotes {
                arenas: Arc::clone(&arenas),
                intake: Mutex::new(Intake {
                    admission: admission::rule(disk.admission, disk.size),
                    placement: Placement::new(disk.path.len(), disk.drives_per_prompt.get()),
                    memories: disk.size.bytes() / config.host_memory.bytes(),
                    metrics: metrics.demotions.clone(),
                }),
                metrics: metrics.demotions.clone(),
                seconds: metrics.operations.disk_write.clone(),
                objects: objects.clone(),
            };
            let changed = Arc::clone(changed);
            let changed = Arc::new(move || changed.notify_one());
            let owners = Owners { node: config.name.clone(), cluster: owner.clone(), keys: keys.cloned() };
            let mut prepare = |folder: &Path| gate.hold(folder);
            let disk = disk::start(
                (disk, &config.state_dir, &mut prepare),
                owners,
                indexes.disk,
                wakeup,
                demotes,
                changed,
                tasks,
            )
            .await?;
            DiskWork::register(Arc::clone(&disk), &telemetry.registry);
            Some(disk)
        }
    };
    if let Some(objects) = &objects {
        tasks.spawn(Arc::clone(objects).collect(Arc::clone(&arenas), disk.clone()));
    }
    Ok(Tiers { arenas, disk, objects })
}

fn make_arenas(config: &Config, changed: &Arc<Notify>, wakeup: &Arc<Wakeup>) -> Arc<Arenas> {
    let changed = Arc::clone(changed);
    let wakeup = Arc::clone(wakeup);
    let has_disk = config.disk.is_some();
    let contract_memory = config.contract_memory.unwrap_or_else(|| for_engines(config));
    let notify = move || {
        changed.notify_one();
        if has_disk {
            wakeup.wake();
        }
    };
    let offering = has_disk || config.object.is_some();
    Arenas::new(MemoryBudget::new(config.host_memory), contract_memory, Arc::new(notify), offering)
}

async fn start_objects(basis: &Basis<'_>, index_memory: u64) -> Result<Option<Arc<Objects>>, BindError> {
    let Basis { config, keys, telemetry, metrics, tasks, .. } = *basis;
    let Some(object) = &config.object else { return Ok(None) };
    object.check()?;
    object.make_folder().await?;
    let counted = ObjectMetrics::register(&telemetry.registry);
    let seconds = metrics.operations.object_write.clone();
    let objects = object::start(object, index_memory, keys.cloned(), config.breaker_pause, counted, seconds, tasks)?;
    ObjectHoldings::register(Arc::clone(&objects), &telemetry.registry);
    Ok(Some(objects))
}
