//! Puts the parts of a router together, and starts its background tasks.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use http::uri::PathAndQuery;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use weft_engines::discovery::Discovery;
use weft_engines::engines::{Engines, EnginesConfig};
use weft_engines::faults::Faults;
use weft_engines::kv_events::Published;
use weft_engines::residency::Residency;
use weft_engines::tls::{GatewayCa, ServerTls, Trust};
use weft_metadata_client::Follower;
use weft_policy::{Fleet, Policy};
use weft_prompts::conversations::Conversations;
use weft_prompts::history::History;
use weft_prompts::keeper::Keeper;
use weft_prompts::nodes::Nodes;
use weft_prompts::prefetch_hints::Hints;
use weft_prompts::prompt::Prompts;
use weft_prompts::sessions::Sessions;
use weft_prompts::tracker::Tracker;
use weft_service::telemetry::Telemetry;

use super::loaded::Loaded;
use super::{BindError, Metadata, tokenizers};
use crate::accounting::Accounting;
use crate::admission::Admission;
use crate::callers::{Callers, KeyFile};
use crate::config::{Config, HealthConfig};
use crate::cors::Cors;
use crate::explain::Explain;
use crate::gateway::{Gateway, Lines, Quarantine};
use crate::metrics::{Metrics, ShownAnswers};
use crate::traces::Traces;
use crate::{faulty_engines, health};

/// The parts of a router, before it serves.
pub(super) struct Built {
    pub(super) gateway: Arc<Gateway>,
    engines: Engines,
    /// `None` without `metadata`.
    nodes: Option<Nodes>,
    key_file: Option<KeyFile>,
    trust: Option<Arc<Trust>>,
    pub(super) tls: Option<Arc<ServerTls>>,
    pub(super) gateway_ca: Option<Arc<GatewayCa>>,
    probe_path: PathAndQuery,
    /// Loads the tokenizers that are on this host.
    loading: JoinHandle<Result<(), BindError>>,
}

impl Built {
    pub(super) fn new(
        config: &Config,
        loaded: Loaded,
        telemetry: &Telemetry,
        mut residency: Arc<dyn Residency>,
        metadata: Option<&Metadata>,
        stop: &CancellationToken,
    ) -> Result<Self, BindError> {
        let Loaded { probe_path, trust, tls, gateway_ca, hub, key_file, upstream } = loaded;
        let faults = Arc::<Faults>::default();
        let sources = config.sources();
        let without_key = config.limits.upstream(None);
        let discovery = Discovery::start(&sources, &without_key, trust.as_ref(), &faults, stop)?;
        if discovery.is_empty() && config.metadata.is_empty() {
            warn!(
                "no engines, so every request will be refused: start the router with `--engine URL`, or configure \
                 `endpoints`, `endpoints_file`, `dns`, `kubernetes` or `metadata`"
            );
        }
        let rosters = residency.rosters();
        let published = Published::new(&residency, &sources, config.index_bytes, stop);
        let (tokenizers, loading) = tokenizers::follow(config.models.clone(), hub, &faults, stop);
        let asks_all = config.keys.file.is_some() || !config.metadata.is_empty() || !config.cache_salt.is_empty();
        let mut engines = Engines::new(
            EnginesConfig { aliases: config.aliases.clone(), asks_all },
            rosters.clone(),
            discovery.sources(),
            upstream.clone(),
            trust.clone(),
            tokenizers,
            published.clone(),
        );
        if let Some(published) = published {
            published.register(&telemetry.registry);
            residency = published;
        }
        let metrics = Arc::new(Metrics::register(&telemetry.registry, config.keys.counted_tenants));
        let nodes = |of: &Metadata| Nodes::new(of.fabric.clone(), rosters.clone());
        let hints = metadata.map(|of| Arc::new(Hints::new(nodes(of), metrics.overall.hints.clone())));
        let keeper = metadata.map(|of| Keeper::new(nodes(of), metrics.overall.keeps.clone()));
        let tracker = metadata.zip(keeper.clone()).map(|(of, keeper)| {
            let bytes = usize::try_from(config.conversation_bytes.bytes()).unwrap_or(usize::MAX);
            let conversations = Conversations::new(bytes, &telemetry.registry);
            let counts = metrics.overall.engine_prompts.clone();
            Tracker::new(nodes(of).with_limit(Tracker::IN_FLIGHT_MAX), keeper, conversations, counts)
        });
        let sessions = keeper.zip(hints.clone()).map(|(keeper, hints)| Sessions::new(keeper, hints));
        let admission = config.admission.clone();
        let tenant_max = config.limits.requests_per_tenant;
        let bodies = usize::try_from(config.limits.bodies.bytes()).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let shares_history = metadata.is_none() && !config.routers.is_empty();
        let history = Arc::new(History::new(shares_history));
        let models = engines.models();
        let gateway = Arc::new(Gateway {
            number: rand::random(),
            callers: Arc::new(Callers::new(config, key_file.as_ref(), metadata.is_some(), Arc::clone(&faults))),
            cors: Cors::new(&config.cors_origins),
            admission: Arc::new(Admission::new(admission, tenant_max, &telemetry.registry)),
            accounting: Arc::new(Accounting::new(
                &config.report,
                metadata.map(nodes),
                Arc::clone(&metrics),
                &telemetry.registry,
            )),
            other_routers: Mutex::default(),
            explain: Explain::default(),
            traces: Traces::new(&config.traces, &config.name)?,
            discovery,
            paused: Arc::clone(&engines.paused),
            has_tokenizers: watch::Sender::new(!models.awaits_tokenizers),
            models: ArcSwap::new(models),
            fleet: Arc::new(Mutex::new(
                Fleet::new(config.policy, config.priors).reserving(config.admission.reserve_within),
            )),
            lines: Lines::default(),
            quarantine: Quarantine::default(),
            hints,
            prompts: Arc::new(
                Prompts::new(
                    residency,
                    Arc::clone(&history),
                    sessions,
                    config.policy == Policy::Approximate,
                    !config.routers.is_empty(),
                    &telemetry.registry,
                )
                .with_tracker(tracker),
            ),
            history,
            response_lengths: Arc::default(),
            upstream,
            metrics,
            places: Arc::new(Semaphore::new(config.limits.requests)),
            engine_waits: Semaphore::new(config.limits.requests.div_ceil(2)),
            engine_wait_bytes: Semaphore::new(bodies / 2),
            bodies: Arc::new(Semaphore::new(bodies)),
            limits: config.limits.clone(),
            engine_priority: config.engine_priority,
            faults,
            draining: AtomicBool::new(false),
            settling: AtomicBool::new(false),
        });
        gateway.count_endpoints();
        let there = Arc::downgrade(&gateway);
        let endpoints = move || there.upgrade().map(|gateway| gateway.endpoints()).unwrap_or_default();
        ShownAnswers::register(Box::new(endpoints), &telemetry.registry);
        Ok(Self { gateway, engines, nodes: metadata.map(nodes), key_file, trust, tls, gateway_ca, probe_path, loading })
    }

    /// Starts the background tasks, which run until `stop`. Returns the one that loads tokenizers.
    pub(super) fn run(
        self,
        health: HealthConfig,
        follower: Option<Follower>,
        stop: &CancellationToken,
    ) -> JoinHandle<Result<(), BindError>> {
        let Self { gateway, engines, nodes, key_file, trust, tls, gateway_ca, probe_path, loading } = self;
        let callers = Arc::clone(&gateway.callers);
        let faults = Arc::clone(&gateway.faults);
        if let Some(follower) = &follower {
            let unsaved = Arc::clone(&faults).follow("state_dir", follower.unsaved());
            tokio::spawn(stop.clone().run_until_cancelled_owned(unsaved));
        }
        tokio::spawn(stop.clone().run_until_cancelled_owned(callers.follow(key_file, follower)));
        let prompts = Arc::clone(&gateway.prompts);
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            if let Some(sessions) = &prompts.sessions {
                sessions.load_ahead().await;
            }
        }));
        if let Some(tracker) = gateway.prompts.tracker.clone() {
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move { tracker.follow().await }));
        }
        let accounting = Arc::clone(&gateway.accounting);
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move { accounting.follow().await }));
        if let Some(nodes) = nodes {
            tokio::spawn(stop.clone().run_until_cancelled_owned(faulty_engines::follow(Arc::clone(&gateway), nodes)));
        }
        let served = Arc::clone(&gateway);
        let pass_on = move |models| served.use_models(models);
        tokio::spawn(stop.clone().run_until_cancelled_owned(engines.run(pass_on)));
        tokio::spawn(stop.clone().run_until_cancelled_owned(health::probe(gateway, health, probe_path)));
        if let Some(tls) = tls {
            tokio::spawn(stop.clone().run_until_cancelled_owned(tls.follow(Arc::clone(&faults))));
        }
        if let Some(ca) = gateway_ca {
            tokio::spawn(stop.clone().run_until_cancelled_owned(ca.follow(Arc::clone(&faults))));
        }
        if let Some(trust) = trust {
            tokio::spawn(stop.clone().run_until_cancelled_owned(trust.follow(faults)));
        }
        loading
    }
}
