//! Engines behind Services of Kubernetes: EndpointSlices, listed once and watched from there.
//!
//! ```text
//!   list ──► watch ──► its end ──► watch from the last version ──► … ──► 410 Gone, or any failure ──► list
//! ```

mod slices;

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::{ACCEPT, AUTHORIZATION};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{info, warn};
use weft_service::run::chain;

use self::slices::{Effect, Slices};
use super::{Finds, KubernetesConfig};
use crate::endpoint::Endpoint;
use crate::tls::{EngineTlsConfig, Trust};
use crate::upstream::{EngineBody, Upstream};

/// Longest wait for a list, and for a watch to begin.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// The API server ends a watch after this. If a connection is dead and nobody notices, new engines are found this late.
const WATCH_SECONDS: u64 = 60;
/// Shortest time between the beginnings of two watches.
const WATCH_AGAIN: Duration = Duration::from_secs(1);
/// Most bytes of a list, and of one event: a slice usually has up to 100 engines, and about 30 KB.
const ANSWER_BYTES_MAX: usize = 32 << 20;
/// Pause after a failure, doubled with each further one in a row.
const WAIT_FIRST: Duration = Duration::from_secs(1);
/// How often the pause is doubled at most: up to 32 s.
const WAIT_DOUBLINGS: u32 = 5;

/// Why a list or a watch failed.
enum Failure {
    /// The API server no longer has the version to watch from.
    Expired,
    Other(String),
}

/// Follows the EndpointSlices of a selector until dropped.
pub(super) async fn follow(config: KubernetesConfig, upstream: Upstream, finds: Finds) {
    let mut failures = 0_u32;
    let mut slices = None;
    let mut watches = interval(WATCH_AGAIN);
    watches.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let outcome = match slices.take() {
            None => list(&config, &upstream).await,
            Some(slices) => {
                watches.tick().await;
                watch(&config, &upstream, slices, &finds).await
            }
        };
        match outcome {
            Ok(now) => {
                finds.put(now.found(&config));
                if failures > 0 {
                    info!(selector = %config.selector, "the API server returns EndpointSlices again");
                }
                (slices, failures) = (Some(now), 0);
            }
            Err(Failure::Expired) => {}
            Err(Failure::Other(reason)) => {
                if failures == 0 {
                    warn!(selector = %config.selector,
                        "cannot get EndpointSlices from the API server, so the engines found before are kept: \
                         {reason}");
                }
                let wait = WAIT_FIRST * 2_u32.pow(failures.min(WAIT_DOUBLINGS));
                failures = failures.saturating_add(1);
                // Randomised, so that not all routers retry at once.
                sleep(wait.mul_f64(rand::random_range(0.5..1.5))).await;
            }
        }
    }
}

async fn list(config: &KubernetesConfig, upstream: &Upstream) -> Result<Slices, Failure> {
    let listing = async {
        let body = Limited::new(get(config, upstream, "").await?.into_body(), ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| Failure::Other(format!("the list was interrupted: {error}")))?;
        Slices::listed(&body.to_bytes()).map_err(Failure::Other)
    };
    timeout(ANSWER_WITHIN, listing).await.unwrap_or_else(|_| Err(too_late(ANSWER_WITHIN)))
}

/// Applies changes until the API server ends the watch. Returns the slices with all of them.
async fn watch(
    config: &KubernetesConfig,
    upstream: &Upstream,
    mut slices: Slices,
    finds: &Finds,
) -> Result<Slices, Failure> {
    let within = ANSWER_WITHIN + Duration::from_secs(WATCH_SECONDS);
    let watching = async {
        let from = utf8_percent_encode(slices.version(), NON_ALPHANUMERIC);
        let query =
            format!("&watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}&resourceVersion={from}");
        let mut body = get(config, upstream, &query).await?.into_body();
        let mut line = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|error| Failure::Other(format!("the watch was interrupted: {}", chain(&error))))?;
            let mut rest: Bytes = frame.into_data().unwrap_or_default();
            while let Some(end) = memchr::memchr(b'\n', &rest) {
                line.extend_from_slice(&rest.split_to(end + 1));
                match slices.apply(&line.split()).map_err(Failure::Other)? {
                    Effect::None => {}
                    Effect::Changed => finds.put(slices.found(config)),
                    Effect::Expired => return Err(Failure::Expired),
                }
            }
            line.extend_from_slice(&rest);
            if line.len() > ANSWER_BYTES_MAX {
                return Err(Failure::Other(format!("an event of more than {ANSWER_BYTES_MAX} bytes")));
            }
        }
        Ok(slices)
    };
    timeout(within, watching).await.unwrap_or_else(|_| Err(too_late(within)))
}

fn too_late(within: Duration) -> Failure {
    Failure::Other(format!("no complete answer within {within:?}"))
}

/// Requests the slices. Token and CA are read each time, since Kubernetes replaces them.
async fn get(config: &KubernetesConfig, upstream: &Upstream, query: &str) -> Result<Response<EngineBody>, Failure> {
    let other = |error: &dyn std::error::Error| Failure::Other(chain(error));
    let account = |file: &str| {
        let path = config.account.join(file);
        let read = fs::read_to_string(&path).map(|text| text.trim().to_owned());
        read.map_err(|error| Failure::Other(format!("cannot read {}: {error}", path.display())))
    };
    let files = EngineTlsConfig { ca: config.account.join("ca.crt"), cert: None, key: None, name: None };
    let trust = Arc::new(Trust::new(files).map_err(|error| other(&error))?);
    let name = "kubernetes".parse().expect("letters are a name");
    let server = Endpoint::new(name, &config.server, Some(&trust)).map_err(|error| other(&error))?;

    let namespace = match &config.namespace {
        Some(namespace) => namespace.clone(),
        None => account("namespace")?,
    };
    let selector = utf8_percent_encode(&config.selector, NON_ALPHANUMERIC);
    let path =
        format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector={selector}{query}");
    let path: PathAndQuery = path.parse().map_err(|error| other(&error))?;
    let mut headers = HeaderMap::new();
    let token = HeaderValue::try_from(format!("Bearer {}", account("token")?)).map_err(|error| other(&error))?;
    headers.insert(AUTHORIZATION, token);
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));

    let asking = timeout(ANSWER_WITHIN, upstream.get(&Arc::new(server), &path, &headers)).await;
    let answer = asking.map_err(|_| too_late(ANSWER_WITHIN))?.map_err(|error| Failure::Other(error.to_string()))?;
    match answer.status() {
        StatusCode::OK => Ok(answer),
        StatusCode::GONE if !query.is_empty() => Err(Failure::Expired),
        StatusCode::FORBIDDEN => Err(Failure::Other(format!(
            "403 Forbidden: expected a Role that allows the router's service account to list and watch endpointslices \
             in '{namespace}'"
        ))),
        other => Err(Failure::Other(other.to_string())),
    }
}
