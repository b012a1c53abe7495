//! State of the gateway and its endpoints, for probes, metrics and operators.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use serde_json::json;
use weft_engines::endpoint::{Endpoint, State};
use weft_engines::models::Models;

use super::Gateway;

/// Why a router that has just started routes without looking up what is cached.
const NO_TOKENIZERS: &str = "tokenizers are still being loaded";

impl Gateway {
    /// Whether API keys and tokenizers are loaded and all sources of engines have answered. The error says what is
    /// missing. There may still be no engine.
    pub(crate) fn started(&self) -> Result<(), String> {
        let lacks = [
            (self.draining.load(Ordering::Relaxed), "shutting down"),
            (!self.callers.is_loaded(), "no metadata member has answered yet"),
            (
                !self.discovery.has_synced(),
                "still waiting for the list of engines from DNS, the Kubernetes API server or `endpoints_file`: see \
                 the log for the reason",
            ),
            (!*self.has_tokenizers.borrow(), NO_TOKENIZERS),
        ];
        lacks.into_iter().find(|(lacks, _)| *lacks).map_or(Ok(()), |(_, what)| Err(what.to_owned()))
    }

    /// Whether requests can be routed as well as they will be later. The error says why not. Clients are served before.
    pub(crate) fn routes_well(&self) -> Result<(), String> {
        if *self.has_tokenizers.borrow() { self.ready() } else { Err(NO_TOKENIZERS.to_owned()) }
    }

    /// Whether some endpoint can answer requests now. The error says why none can.
    pub(crate) fn ready(&self) -> Result<(), String> {
        if self.draining.load(Ordering::Relaxed) {
            return Err("shutting down".to_owned());
        }
        let models = self.models.load();
        let endpoints = models.endpoints();
        if endpoints.values().any(|endpoint| endpoint.serves()) {
            return Ok(());
        }
        let paused = endpoints.values().filter(|endpoint| endpoint.is_paused()).count();
        Err(match (endpoints.len() - paused, paused, models.pending()) {
            (0, 0, 0) => "no endpoint is known".to_owned(),
            (0, _, 0) => format!("all {paused} endpoints are paused"),
            (0, _, pending) => format!("{pending} endpoints have not listed their models yet"),
            (out, ..) => format!("none of {out} endpoints is healthy; {paused} more are paused"),
        })
    }

    /// Up to `most` endpoints as JSON, those with problems first, with what the policy has learnt about them.
    pub(crate) fn describe_endpoints(&self, most: usize) -> Vec<serde_json::Value> {
        let learnt = self.fleet.lock().view(Instant::now());
        let endpoint = |(state, endpoint): (State, Arc<Endpoint>)| {
            json!({
                "name": endpoint.id,
                "url": endpoint.url,
                "state": state.as_str(),
                "memory_tokens": endpoint.limits.memory_tokens(),
                "places": endpoint.limits.places(),
                "learnt": learnt.iter().find(|view| view.endpoint == endpoint.id),
            })
        };
        let mut endpoints = self.endpoint_states();
        // A paused endpoint needs no attention.
        endpoints.sort_by_key(|(state, _)| Reverse((!matches!(state, State::Healthy | State::Paused), *state)));
        endpoints.into_iter().take(most).map(endpoint).collect()
    }

    /// All known endpoints, with their states.
    fn endpoint_states(&self) -> Vec<(State, Arc<Endpoint>)> {
        let models = self.models.load();
        let now = Instant::now();
        let heard = models.endpoints().values().map(|endpoint| (endpoint.state(now), Arc::clone(endpoint)));
        // An endpoint that has not listed its models may be paused, too.
        let unheard = |endpoint: &Arc<Endpoint>| (endpoint.state(now).max(State::Unheard), Arc::clone(endpoint));
        heard.chain(models.unlisted().iter().map(unheard)).collect()
    }

    pub(crate) fn endpoints(&self) -> Vec<Arc<Endpoint>> {
        self.models.load().endpoints().values().cloned().collect()
    }

    /// Serves these models from now on.
    pub(crate) fn use_models(&self, models: Arc<Models>) {
        self.models.store(Arc::clone(&models));
        self.has_tokenizers.send_replace(!models.awaits_tokenizers);
        // Only after the models are stored: a request that still found a removed engine would add it to the fleet
        // again.
        self.fleet.lock().retain(|endpoint| models.endpoints().contains_key(endpoint));
        self.count_endpoints();
    }

    /// Updates the metrics of endpoints by state, and creates those of all models.
    pub(crate) fn count_endpoints(&self) {
        let models = self.models.load();
        for model in models.served() {
            _ = self.metrics.by_model.of(model);
        }
        let states: Vec<_> = self.endpoint_states().into_iter().map(|(state, _)| state).collect();
        self.metrics.endpoints(&states);
        self.metrics.overall.unattached_pods.set(i64::try_from(models.unattached_pods).unwrap_or(i64::MAX));
    }
}
