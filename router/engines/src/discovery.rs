//! Finds engines that are not in metadata's roster.
//!
//! ```text
//!   [[endpoints]] ──┐
//!   endpoints_file ─┤
//!   DNS names ──────┼─► FoundEngine ──► Engines
//!   EndpointSlices ─┘
//! ```
//! If a source does not answer, the engines that it found before stay, and probes show which of them are gone.

mod config;
mod dns;
mod file;
mod kubernetes;
mod pods;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use weft_types::EndpointId;

pub use self::config::{DnsConfig, EndpointConfig, KubernetesConfig, SourcesConfig};
pub use self::file::check as check_file;
use self::pods::FoundPod;
pub(crate) use self::pods::Pods;
use crate::endpoint::{Endpoint, UrlError, place, trimmed};
use crate::faults::Faults;
use crate::kv_events::KvEventsConfig;
use crate::tls::Trust;
use crate::upstream::{EngineKey, Upstream};

/// An engine that a source has found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FoundEngine {
    /// Name of the engine at its source; an engine of another source may have the same one.
    pub id: EndpointId,
    /// Base URL of its API, with the marks of its role.
    pub url: String,
    /// Its IP address and port, if they are known without looking up the name in its URL.
    pub at: Option<SocketAddr>,
    /// Names of the models that it serves; empty: the engine has to be asked.
    pub models: Vec<String>,
    /// It understands `cache_salt`.
    pub takes_salt: bool,
    /// Where it publishes its KV-cache events.
    pub events: Option<KvEventsConfig>,
    /// API key for this engine only, in place of the common one.
    pub key: Option<Arc<EngineKey>>,
}

/// What one source has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Found {
    pub(crate) engines: Vec<FoundEngine>,
    pub(crate) pods: Vec<FoundPod>,
    /// The models that are configured for its Services, whether these have pods or not.
    pub(crate) service_models: Vec<String>,
}

/// What each source has found; `None`: it has not answered yet.
pub(crate) type Sources = Vec<Option<Found>>;

/// All sources of engines, and what each has found.
#[derive(Debug)]
pub struct Discovery(watch::Sender<Sources>);

/// Publishes the engines that one source finds.
#[derive(Debug)]
struct Finds {
    all: watch::Sender<Sources>,
    source: usize,
}

impl Discovery {
    /// Starts all sources, which run until `stop`. `upstream`: a client for the Kubernetes API server, without the
    /// engines' API key, which the server must not get.
    pub fn start(
        config: &SourcesConfig,
        upstream: &Upstream,
        trust: Option<&Arc<Trust>>,
        faults: &Arc<Faults>,
        stop: &CancellationToken,
    ) -> Result<Self, UrlError> {
        let listed: Vec<_> = config.endpoints.iter().map(FoundEngine::from).collect();
        let all = watch::Sender::<Sources>::new(vec![Some(listed.into())]);
        let next = || {
            all.send_modify(|all| all.push(None));
            Finds { source: all.borrow().len() - 1, all: all.clone() }
        };
        if let Some(path) = config.endpoints_file.clone() {
            let following = file::follow(path, trust.cloned(), next(), Arc::clone(faults));
            tokio::spawn(stop.clone().run_until_cancelled_owned(following));
        }
        for config in &config.dns {
            let name = Endpoint::new(config.name.clone().into(), &config.url, trust)?;
            tokio::spawn(stop.clone().run_until_cancelled_owned(dns::follow(config.clone(), name, next())));
        }
        for kubernetes in &config.kubernetes {
            let following = kubernetes::follow(kubernetes.clone(), upstream.clone(), next());
            tokio::spawn(stop.clone().run_until_cancelled_owned(following));
        }
        Ok(Self(all))
    }

    /// Whether there is neither an engine nor a source of any.
    pub fn is_empty(&self) -> bool {
        let all = self.0.borrow();
        all.len() == 1 && all[0].as_ref().is_some_and(|found| found.engines.is_empty())
    }

    /// Whether each source has answered at least once.
    pub fn has_synced(&self) -> bool {
        self.0.borrow().iter().all(Option::is_some)
    }

    /// What the sources have found, and whenever that changes.
    pub fn sources(&self) -> watch::Receiver<Sources> {
        self.0.subscribe()
    }
}

impl FoundEngine {
    /// Its location: its address if that is known, or else its URL as written, without marks.
    pub fn place(&self) -> String {
        let written = || trimmed(self.url.split('#').next().unwrap_or_default()).to_owned();
        self.at.map_or_else(written, |at| at.to_string())
    }
}

impl From<&EndpointConfig> for FoundEngine {
    fn from(named: &EndpointConfig) -> Self {
        Self {
            id: named.id.clone(),
            url: named.url.clone(),
            at: place(&named.url),
            models: named.models.clone(),
            takes_salt: named.cache_salt,
            events: named.kv_events.clone(),
            key: named.key_file.as_deref().map(EngineKey::awaited).map(Arc::new),
        }
    }
}

impl From<Vec<FoundEngine>> for Found {
    fn from(engines: Vec<FoundEngine>) -> Self {
        Self { engines, ..Self::default() }
    }
}

impl Finds {
    /// Replaces the engines that the source found before.
    fn put(&self, found: impl Into<Found>) {
        let found = found.into();
        self.all.send_if_modified(|all| {
            let changed = all[self.source].as_ref() != Some(&found);
            all[self.source] = Some(found);
            changed
        });
    }

    /// The source answered, and has no engines: those found before stay.
    fn found_nothing(&self) {
        if self.all.borrow()[self.source].is_none() {
            self.put(Vec::new());
        }
    }
}
