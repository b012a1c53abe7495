//! Handles one request: checks who may send it, reads its body, picks an endpoint, and relays the engine's answer.
//!
//! A request's parts are passed on by reference: an `async fn` has room for each argument that it takes by value, and once
//! more for the same value in its body.
//!
//! ```text
//!   let_in ──► read_body ──► prepare ────────► attempt ─────► pass_on
//!   head.rs    body.rs       prepare.rs        attempt.rs
//! ```

mod access_log;
mod attempt;
mod body;
mod context_length;
mod head;
mod model_query;
mod paths;
mod prepare;
mod responses;
mod salts;
mod status;
mod suspects;

use std::future::poll_fn;
use std::mem::take;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::task::Poll;

use arc_swap::ArcSwap;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HeaderName, LOCATION, UPGRADE};
use http::{HeaderValue, Method, Response, Version, request};
use http_body_util::Either;
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use weft_engines::discovery::Discovery;
use weft_engines::endpoint::ENDPOINT_HEADER;
use weft_engines::engines::Paused;
use weft_engines::faults::Faults;
use weft_engines::models::Models;
use weft_engines::outcome::Outcome;
use weft_engines::upstream::{
    Bodies, EngineRequest, EngineResponse, Upstream, strip_answer_headers, strip_request_headers,
};
use weft_policy::Fleet;
use weft_prompts::history::History;
use weft_prompts::prefetch_hints::Hints;
use weft_prompts::prompt::Prompts;

use self::access_log::{LogLine, Watched};
use self::attempt::Routed;
pub(crate) use self::attempt::{Lines, Routing};
use self::body::discard;
pub(crate) use self::head::{LetIn, Visit};
pub(crate) use self::suspects::Quarantine;
use crate::accounting::Accounting;
use crate::admission::Admission;
use crate::answer::{self, Body};
use crate::cache_creation::CacheCreation;
use crate::callers::{Callers, strip_keys};
use crate::config::Limits;
use crate::cors::{self, Cors};
use crate::exchange::Exchange;
use crate::explain::Explain;
use crate::metrics::Metrics;
use crate::refusal::{Api, Refusal};
use crate::relay::Relay;
use crate::request_id::{self, RequestId};
use crate::response_lengths::ResponseLengths;
use crate::traces::Traces;

pub(crate) const REQUEST_ID_HEADER: HeaderName = HeaderName::from_static("x-weft-request-id");
/// What is kept of the prompt, if the client asked for that.
const KEPT_HEADER: HeaderName = HeaderName::from_static("x-weft-kept");
/// The client's own id for a request, which is passed on to the engine.
const CLIENTS_ID_HEADER: HeaderName = HeaderName::from_static("x-request-id");

/// State shared by all connections.
#[derive(Debug)]
pub(crate) struct Gateway {
    /// Random id of this process. The configured `routers` may include this one, which recognises itself by this
    /// number.
    pub(crate) number: u64,
    pub(crate) callers: Arc<Callers>,
    pub(crate) cors: Cors,
    pub(crate) admission: Arc<Admission>,
    pub(crate) accounting: Arc<Accounting>,
    /// Addresses of the other routers. Without metadata, this one may be among them.
    pub(crate) other_routers: Mutex<Vec<SocketAddr>>,
    pub(crate) explain: Explain,
    pub(crate) traces: Traces,
    pub(crate) models: ArcSwap<Models>,
    /// Whether the models have the tokenizers that are on this host.
    pub(crate) has_tokenizers: watch::Sender<bool>,
    pub(crate) discovery: Discovery,
    pub(crate) paused: Paused,
    pub(crate) fleet: Arc<Mutex<Fleet>>,
    pub(crate) lines: Lines,
    pub(crate) quarantine: Quarantine,
    pub(crate) prompts: Arc<Prompts>,
    /// `None` without a fabric, since there are no nodes to send hints to.
    pub(crate) hints: Option<Arc<Hints>>,
    pub(crate) response_lengths: Arc<ResponseLengths>,
    pub(crate) history: Arc<History>,
    pub(crate) upstream: Upstream,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) limits: Limits,
    /// Whether engines compute prompts by the priority that they get from here.
    pub(crate) engine_priority: bool,
    /// Permits of requests in flight. Closed when a stopping router no longer waits for them.
    pub(crate) places: Arc<Semaphore>,
    /// Permits of requests that wait for an engine to start. There are fewer of them than of `places`, so that requests
    /// for other models always find a place.
    pub(crate) engine_waits: Semaphore,
    /// Bytes that the bodies of these waiting requests may take: fewer than `bodies`, for the same reason.
    pub(crate) engine_wait_bytes: Semaphore,
    /// Bytes that the bodies of all requests may take.
    pub(crate) bodies: Arc<Semaphore>,
    pub(crate) faults: Arc<Faults>,
    pub(crate) draining: AtomicBool,
    /// Set until callers and engines are known here. If another router serves the same port, clients are left to it
    /// meanwhile.
    pub(crate) settling: AtomicBool,
}

impl Gateway {
    /// Most bytes that [`discard`] reads of the body of a refused request.
    const REFUSED_BYTES_MAX: u64 = 256 << 10;

    /// Answers one request; errors become responses, too. Dropping the future cancels the request, at the engine too.
    pub(crate) async fn serve(&self, head: &mut request::Parts, body: Incoming) -> Response<Watched> {
        let id = request_id::new();
        let mut line = LogLine::begin(&id, head);
        let origin = self.cors.origin(&head.headers);
        // Browsers send no API key with a preflight request, so it is answered before keys are checked.
        if let (Some(origin), Some(mut answer)) = (&origin, cors::preflight(head)) {
            cors::show(answer.headers_mut(), origin.clone());
            return Watched::of(answer::ours(answer), line);
        }
        let api = Api::of(head.uri.path());
        let label = HeaderValue::from_str(&id).expect("hexadecimal digits are visible ASCII");
        let answered = match self.let_in(&head.method, head.uri.path(), &head.headers, None) {
            Ok(LetIn::Answered(answer)) => Ok(answer::ours(answer)),
            Ok(LetIn::ForEngine(mut visit)) => match self.forward(&mut visit, id, head, body, &mut line).await {
                Ok(routed) => {
                    let sent = visit.exchange.sent.as_mut().filter(|sent| sent.to.tracked.is_some());
                    let kept = match sent.filter(|_| routed.arrived.status().is_success()) {
                        // Boxed: otherwise its timer would enlarge the future of every request.
                        Some(sent) => Box::pin(sent.kept()).await,
                        None => None,
                    };
                    Ok(self.pass_on(routed, api, kept, visit.exchange))
                }
                Err(refusal) => {
                    visit.exchange.outcome = refusal.outcome();
                    Err(refusal)
                }
            },
            Err(refusal) => {
                if !head.headers.contains_key(EXPECT) {
                    // The connection of a caller without a valid key is closed soon, and the answer has to be sent
                    // before that.
                    let within = self.limits.body_within.min(self.limits.first_request_within() / 2);
                    discard(body, Self::REFUSED_BYTES_MAX, within).await;
                }
                Err(refusal)
            }
        };
        let mut answer = answered.unwrap_or_else(|refusal| answer::ours(refusal.into_response(api)));
        answer.headers_mut().insert(REQUEST_ID_HEADER, label);
        if let Some(origin) = origin {
            cors::show(answer.headers_mut(), origin);
        }
        Watched::of(answer, line)
    }

    /// Routes a request, up to the first bytes of an engine's answer or until this router no longer waits for it.
    async fn forward(
        &self,
        visit: &mut Visit,
        id: RequestId,
        head: &mut request::Parts,
        body: Incoming,
        line: &mut Option<Box<LogLine>>,
    ) -> Result<Routed, Refusal> {
        visit.exchange.trace = self.traces.begin(visit.surface, &head.headers);
        let mut routing = pin!(self.route(visit, id, head, body, line));
        // On shutdown, each connection is polled once more after `places` was closed.
        poll_fn(|cx| match routing.as_mut().poll(cx) {
            Poll::Pending if self.places.is_closed() => Poll::Ready(Err(Refusal::ShuttingDown)),
            polled => polled,
        })
        .await
    }

    /// Routes a request, up to the first bytes of an engine's answer.
    async fn route(
        &self,
        visit: &mut Visit,
        id: RequestId,
        head: &mut request::Parts,
        body: Incoming,
        line: &mut Option<Box<LogLine>>,
    ) -> Result<Routed, Refusal> {
        if head.method == Method::GET && head.headers.get(UPGRADE).is_some_and(is_web_socket) {
            let reason = "WebSockets are not passed on: use a path without one, or connect to an engine itself";
            return Err(Refusal::BadRequest(reason.to_owned()));
        }
        let body = self.read_body(head, body, &mut visit.exchange).await?;
        let mut routing = self.prepare(visit, id, &head.headers, body).await?;
        if let Some(line) = line {
            line.model = Some(Arc::clone(&routing.model));
        }
        let mut request = engine_request(head, take(&mut routing.bodies), &routing.id)?;
        let routed = self.attempt(&mut routing, &mut request, &mut visit.exchange).await;
        visit.exchange.release_body();
        routed
    }

    /// Builds the client's response, whose body relays the engine's answer as it arrives.
    fn pass_on(
        &self,
        routed: Routed,
        api: Api,
        kept: Option<(String, CacheCreation)>,
        mut exchange: Exchange,
    ) -> Response<Body> {
        let Routed { endpoint, streamed, mut arrived } = routed;
        arrived.unwrap_error();
        let is_announced = arrived.is_announced();
        let EngineResponse { mut head, first, rest } = arrived;
        let status = head.status;
        strip_answer_headers(&mut head.headers);
        // The engine's HTTP version concerns only its own connection. With 1.0, the client would have to reconnect for
        // each request.
        head.version = Version::HTTP_11;
        // A redirect contains the engine's own address. Clients get only the path, which leads them back to the router.
        if let Some(path) = head.headers.get(LOCATION).and_then(|there| endpoint.path_of(there)) {
            head.headers.insert(LOCATION, path);
        }
        head.headers.insert(ENDPOINT_HEADER, endpoint.label.clone());
        let (kept, creation) = kept.unzip();
        if let Some(kept) = kept.and_then(|text| HeaderValue::try_from(text).ok()) {
            head.headers.insert(KEPT_HEADER, kept);
        }
        let creation = creation.filter(|_| api == Api::Anthropic && status.is_success());
        if creation.is_some() {
            // Its `usage` gets longer.
            head.headers.remove(CONTENT_LENGTH);
        }
        let content_type = head.headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let events = content_type.starts_with(b"text/event-stream").then_some(api);
        if exchange.hides_usage && events.is_some() {
            head.headers.remove(CONTENT_LENGTH);
        }
        exchange.awaits_token = streamed && events.is_some() && status.is_success();
        if exchange.awaits_token && !is_announced {
            exchange.first_token();
        }
        exchange.record_status(status);
        let ends_as = Outcome::of(status);
        let relay = Relay::new(first, rest, events, ends_as, endpoint, exchange, self.limits.endpoint_stall);
        let relay = relay.with_creation(creation);
        Response::from_parts(head, Either::Right(relay))
    }
}

fn is_web_socket(upgrade: &HeaderValue) -> bool {
    upgrade.as_bytes().eq_ignore_ascii_case(b"websocket")
}

/// Builds the request for engines. It takes the client's headers out of `head`.
fn engine_request(head: &mut request::Parts, body: Bodies, id: &str) -> Result<EngineRequest, Refusal> {
    let method = head.method.clone();
    let uri = &head.uri;
    let mut headers = take(&mut head.headers);
    strip_request_headers(&mut headers);
    strip_keys(&mut headers);
    let id = HeaderValue::from_str(id).expect("hexadecimal digits are visible ASCII");
    headers.entry(CLIENTS_ID_HEADER).or_insert(id);
    let path = uri.path_and_query().cloned();
    let path = path.ok_or_else(|| Refusal::BadRequest(format!("'{uri}' has no path")))?;
    Ok(EngineRequest { method, path, headers, body })
}
