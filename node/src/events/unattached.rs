//! Engines without a connector: the node lists them as endpoints while they publish.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::sync::watch;
use weft_types::{Contract, EndpointId, EndpointSpec, Incarnation, ModelKey};

use crate::config::{EngineConfig, ServesConfig};
use crate::report::{Attached, DeviceHeld, ReporterHandle, refused};
use crate::session::Shared;

/// Pause after metadata has refused an endpoint, which its operator has to fix.
const REFUSED_PAUSE: Duration = Duration::from_secs(30);

/// Lists the configured engines that do not attach, each while it publishes events, until the node stops.
pub(crate) fn list(shared: &Arc<Shared>, configured: &[EngineConfig]) {
    let Some(reporter) = &shared.reporter else { return };
    let unattached = configured.iter().filter_map(|config| Some((config.endpoint.clone(), config.serves.clone()?)));
    for ((endpoint, serves), number) in unattached.zip(0..) {
        let shared = Arc::clone(shared);
        let reporter = reporter.clone();
        tokio::spawn(async move {
            let stop = shared.stop.clone();
            // Numbered down from the top: sessions of attached engines count up from the bottom.
            let engine = Unattached { endpoint, serves, session: u64::MAX - number };
            tokio::select! {
                () = engine.run(&shared, &reporter) => {}
                () = stop.cancelled() => {}
            }
        });
    }
}

struct Unattached {
    endpoint: EndpointId,
    serves: ServesConfig,
    session: u64,
}

impl Unattached {
    async fn run(&self, shared: &Shared, reporter: &ReporterHandle) {
        let contract = contract(&self.serves);
        let device = Arc::<Mutex<DeviceHeld>>::default();
        let key = watch::channel(contract.model_key.clone()).1;
        let following =
            shared.events.follow(&self.endpoint, key.clone(), None, &device, Some(reporter.clone()), &shared.stop);
        let connection = shared.events.progress(&self.endpoint).map(|progress| progress.connection());
        let (Some(_following), Some(mut connection)) = (following, connection) else { return };
        while connection.wait_for(|connected| *connected).await.is_ok() {
            let (verdict, mut verdicts) = watch::channel(None);
            let spec = EndpointSpec {
                id: self.endpoint.clone(),
                incarnation: now(),
                url: self.serves.url.clone(),
                node: Some(shared.node.clone()),
                ranks: 1,
                contracts: vec![contract.clone()],
            };
            shared.engines.insert(&spec, self.session, &contract, &device);
            let session = self.session;
            let held = Arc::clone(&device);
            let key = key.clone();
            reporter.attach(Attached { session, spec, device: held, key, verdict }).await;
            let gone = async { connection.wait_for(|connected| !connected).await.is_ok() };
            let refusal = tokio::select! {
                _ = gone => None,
                reason = refused(&mut verdicts) => Some(reason),
            };
            if let Some(reason) = refusal {
                tracing::error!(endpoint = %self.endpoint, %reason,
                    "metadata refused an engine that publishes KV-cache events");
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
            shared.engines.remove(self.session);
            reporter.detach(self.endpoint.clone(), self.session, false).await;
        }
    }
}

/// The contract of an engine that shares no data: its blocks are 0 bytes long.
fn contract(serves: &ServesConfig) -> Contract {
    let model = serves.model.clone();
    let layout = "kv-events".to_owned();
    let block_tokens = serves.block_tokens;
    // Clients may request the model by any of these names.
    let aliases = std::iter::once(&model).chain(&serves.aliases).cloned().collect();
    let model_key = ModelKey { model, layout, block_tokens, ..ModelKey::default() };
    Contract { aliases, ..Contract::of_one_rank(model_key, 0) }
}

/// An incarnation that grows with each start of the engine, as far as this node sees it, and with each start of the
/// node.
fn now() -> Incarnation {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Incarnation::new(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
