//! Admin HTTP, the same routes in every role, read-only except for an [`Action`]:
//!
//! | route | answers |
//! |---|---|
//! | `/live` | 200 while the process runs (liveness probe) |
//! | `/ready` | 200 if it can serve requests now, else 503 with the reason |
//! | `/metrics` | Prometheus text |
//! | `/log-level` | the current log filter |
//! | `/state` | the role's state as JSON, for people and `weft status`; never prompts or keys |
//! | a [`Page`] | other information of the role, such as how a router handled a request |
//! | an [`Action`], by POST | an operation of the role, for callers with an accepted key |

mod listener;

use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use prometheus::{Encoder, TextEncoder};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::telemetry::Telemetry;

/// Callbacks that report the state of a role.
#[derive(Clone)]
pub struct Hooks {
    /// Readiness: `Err(reason)` while the role cannot serve.
    pub ready: Arc<dyn Fn() -> Result<(), String> + Send + Sync>,
    /// The role's state, for `/state`.
    pub state: Arc<dyn Fn() -> serde_json::Value + Send + Sync>,
}

/// A read-only route that a role adds.
#[derive(Clone)]
pub struct Page {
    /// Path. One segment may be a parameter in braces: `/explain/{request}`.
    pub path: &'static str,
    /// Called with the value of the parameter, or with the query if the path has none. `None` becomes a 404.
    pub answer: Arc<PageHandler>,
}

/// Handler of a [`Page`].
pub type PageHandler = dyn Fn(String) -> Pin<Box<dyn Future<Output = Option<Content>> + Send>> + Send + Sync;

/// Content of a page.
#[derive(Clone, Debug)]
pub enum Content {
    /// JSON data.
    Json(serde_json::Value),
    /// A file that is compiled into the program.
    File {
        /// Media type.
        media_type: &'static str,
        /// Contents of the file.
        text: &'static str,
    },
    /// The query is wrong, for this reason: 400.
    Refused(String),
    /// Not available yet, for this reason: 503.
    Unready(String),
}

/// An operation that the role performs on request. It requires a POST with a key in a header, which a page of another
/// site cannot make a browser send.
#[derive(Clone)]
pub struct Action {
    /// Path, as for a [`Page`].
    pub path: &'static str,
    /// Called with the key from `Authorization: Bearer …` and the value of the path's parameter.
    pub act: Arc<ActionHandler>,
}

/// Handler of an [`Action`]. Takes the key and the path's parameter, and returns a result as JSON.
pub type ActionHandler = dyn Fn(&str, &str) -> Result<serde_json::Value, ActionError> + Send + Sync;

/// Why an action failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ActionError {
    /// The key is not accepted: 401.
    Unauthorized(String),
    /// There is nothing with that name: 404.
    NotFound(String),
}

/// Pages may load resources only from this port, since they display text from untrusted sources.
const CONTENT_POLICY: &str =
    "default-src 'self'; img-src data:; frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

impl fmt::Debug for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Page").field("path", &self.path).finish_non_exhaustive()
    }
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Action").field("path", &self.path).finish_non_exhaustive()
    }
}

impl fmt::Debug for Hooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Hooks")
    }
}

/// The admin port could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("cannot bind the admin port {addr}: choose another with `admin = \"ip:port\"`")]
pub struct AdminError {
    /// The address.
    addr: SocketAddr,
    /// Cause.
    #[source]
    source: std::io::Error,
}

/// A bound admin port. Dropping it stops the server.
#[derive(Debug)]
pub struct Admin {
    addr: SocketAddr,
    server: JoinHandle<()>,
}

impl Admin {
    /// Binds and serves.
    ///
    /// # Errors
    /// The address is in use or not ours.
    pub async fn bind(addr: SocketAddr, telemetry: &Telemetry, hooks: Hooks) -> Result<Self, AdminError> {
        Self::bind_with(addr, telemetry, hooks, Vec::new(), Vec::new()).await
    }

    /// Like [`Admin::bind`], with additional pages and actions.
    ///
    /// # Errors
    /// As [`Admin::bind`].
    pub async fn bind_with(
        addr: SocketAddr,
        telemetry: &Telemetry,
        hooks: Hooks,
        pages: Vec<Page>,
        actions: Vec<Action>,
    ) -> Result<Self, AdminError> {
        let error = |source| AdminError { addr, source };
        let listener = TcpListener::bind(addr).await.map_err(error)?;
        let addr = listener.local_addr().map_err(error)?;
        let role = pages.into_iter().fold(Router::new(), |routes, Page { path, answer }| {
            routes.route(
                path,
                get(async move |name: Option<Path<String>>, query: RawQuery| page(answer, name, query).await),
            )
        });
        let role = actions.into_iter().fold(role, |routes, Action { path, act }| {
            routes
                .route(path, post(async move |name: Option<Path<String>>, head: HeaderMap| action(&*act, name, &head)))
        });
        let routes = role
            .route("/live", get(async || "live\n"))
            .route("/ready", get(ready))
            .route("/metrics", get(metrics))
            .route("/log-level", get(async |State(shared): State<Shared>| format!("{}\n", shared.telemetry.level())))
            .route("/state", get(async |State(shared): State<Shared>| axum::Json((shared.hooks.state)())))
            .with_state(Shared { telemetry: telemetry.clone(), hooks });
        let server = tokio::spawn(listener::serve(listener, routes));
        Ok(Self { addr, server })
    }

    /// Bound address.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }
}

impl Drop for Admin {
    fn drop(&mut self) {
        self.server.abort();
    }
}

#[derive(Clone)]
struct Shared {
    telemetry: Telemetry,
    hooks: Hooks,
}

async fn ready(State(shared): State<Shared>) -> Response {
    match (shared.hooks.ready)() {
        Ok(()) => "ready\n".into_response(),
        Err(reason) => unready(&reason),
    }
}

fn unready(reason: &str) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n")).into_response()
}

async fn page(answer: Arc<PageHandler>, name: Option<Path<String>>, RawQuery(query): RawQuery) -> Response {
    match (*answer)(name.map(|Path(name)| name).or(query).unwrap_or_default()).await {
        Some(Content::Json(facts)) => axum::Json(facts).into_response(),
        Some(Content::File { media_type, text }) => {
            let headers = [
                (header::CONTENT_TYPE, media_type),
                (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
                (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
                (header::CACHE_CONTROL, "no-cache"),
            ];
            (headers, text).into_response()
        }
        Some(Content::Refused(reason)) => (StatusCode::BAD_REQUEST, format!("{reason}\n")).into_response(),
        Some(Content::Unready(reason)) => unready(&reason),
        None => (StatusCode::NOT_FOUND, "no record of it here, or no longer\n").into_response(),
    }
}

fn action(act: &ActionHandler, name: Option<Path<String>>, head: &HeaderMap) -> Response {
    let bearer = head.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    match act(bearer.unwrap_or_default(), &name.map(|Path(name)| name).unwrap_or_default()) {
        Ok(facts) => axum::Json(facts).into_response(),
        Err(ActionError::Unauthorized(reason)) => {
            (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], format!("{reason}\n")).into_response()
        }
        Err(ActionError::NotFound(reason)) => (StatusCode::NOT_FOUND, format!("{reason}\n")).into_response(),
    }
}

async fn metrics(State(shared): State<Shared>) -> Response {
    let encoder = TextEncoder::new();
    let mut text = Vec::new();
    match encoder.encode(&shared.telemetry.registry.gather(), &mut text) {
        Ok(()) => ([(header::CONTENT_TYPE, encoder.format_type().to_owned())], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("metrics: {error}\n")).into_response(),
    }
}
