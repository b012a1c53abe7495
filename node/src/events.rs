//! Engines whose KV-cache events this node follows, to know what they hold in device memory.
//!
//! ```text
//!   engine PUB ──► follow ──► DeviceHeld ──► Reporter ──► directory: the endpoint's device
//! ```
//! An attached engine is followed for as long as it is attached, under its model key. An engine
//! without a connector is listed by the node for as long as it publishes events.

mod unattached;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::Registry;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use weft_event_feed::{InvalidAddress, Progress, Publisher, SentPrompts, follow};
use weft_types::{EndpointId, ModelKey};

pub(crate) use self::unattached::list;
use crate::config::EngineConfig;
use crate::report::{DeviceHeld, ReporterHandle};

/// Longest wait for an attached engine's first message, which its client sends at once.
const INTRODUCED_WAIT: Duration = Duration::from_secs(1);

/// The engines in the configuration cannot be followed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EventsFault {
    /// The address of an engine is not valid.
    #[error("engines: {0}")]
    Address(#[from] InvalidAddress),
    /// An endpoint is configured twice.
    #[error("engines: endpoint {0} is listed twice: give each engine its own name")]
    Twice(EndpointId),
}

/// The engines of the configuration, by endpoint.
#[derive(Debug, Default)]
pub(crate) struct Events {
    engines: BTreeMap<EndpointId, Engine>,
}

#[derive(Debug)]
struct Engine {
    publisher: Publisher,
    progress: Arc<Progress>,
    /// Held while the engine is followed, so that a new attachment is followed only after the previous one has ended.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Events {
    /// Checks the addresses of the engines. Follows none of them yet.
    pub(crate) fn new(configured: &[EngineConfig]) -> Result<Self, EventsFault> {
        let mut engines = BTreeMap::new();
        for config in configured {
            let publisher = Publisher { address: config.kv_events.clone(), replay: config.replay.clone() };
            publisher.check()?;
            let progress = Arc::default();
            let turn = Arc::default();
            if engines.insert(config.endpoint.clone(), Engine { publisher, progress, turn }).is_some() {
                return Err(EventsFault::Twice(config.endpoint.clone()));
            }
        }
        Ok(Self { engines })
    }

    /// Adds `weft_node_kv_events_*`, if any engines are configured.
    pub(crate) fn register(&self, registry: &Registry) {
        if self.engines.is_empty() {
            return;
        }
        let engines = self.engines.iter().map(|(id, engine)| (id.clone(), Arc::clone(&engine.progress)));
        let engines: Vec<_> = engines.collect();
        weft_event_feed::register(registry, "weft_node", move || engines.clone());
    }

    /// Follows an engine until the guard is dropped; `None` if its events are not configured. `key` changes with the
    /// engine's weights. It is not read before `introduced`, or replayed events would be hashed with the wrong revision.
    pub(crate) fn follow(
        &self,
        endpoint: &EndpointId,
        key: watch::Receiver<ModelKey>,
        introduced: Option<CancellationToken>,
        device: &Arc<Mutex<DeviceHeld>>,
        reporter: Option<ReporterHandle>,
        stop: &CancellationToken,
    ) -> Option<DropGuard> {
        let Engine { publisher, progress, turn } = self.engines.get(endpoint)?;
        let publisher = publisher.clone();
        let progress = Arc::clone(progress);
        let turn = Arc::clone(turn);
        let device = Arc::clone(device);
        let stop = stop.child_token();
        let guard = stop.clone().drop_guard();
        tokio::spawn(async move {
            let _turn = turn.lock().await;
            if let Some(introduced) = introduced {
                _ = tokio::time::timeout(INTRODUCED_WAIT, introduced.cancelled()).await;
            }
            let changed = move |changes: &[_]| {
                device.lock().follow(changes);
                if let Some(reporter) = &reporter {
                    reporter.changed();
                }
            };
            // A node does not see the prompts.
            let sent = SentPrompts::default();
            follow(&publisher, key, &sent, &progress, changed, &stop).await;
        });
        Some(guard)
    }

    fn progress(&self, endpoint: &EndpointId) -> Option<&Arc<Progress>> {
        self.engines.get(endpoint).map(|engine| &engine.progress)
    }
}
