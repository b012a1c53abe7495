//! HTTP client for engines. Connections are reused, and answers are not buffered.
//!
//! Dropping a request, or its answer before the end, closes the connection. This tells the engine that nobody waits for
//! the answer any more. A connection has no task of its own: the task that waits for its answer polls it.

mod connection;
mod idle;
mod key;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use http::header::{
    ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, CONNECTION,
    CONTENT_LENGTH, CONTENT_TYPE, EXPECT, HOST, RETRY_AFTER, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use serde_json::{Deserializer, Value};
use smallvec::SmallVec;
use tokio::time::timeout;
use weft_service::run::chain;

use self::connection::Connection;
pub use self::connection::NoAnswer;
pub(crate) use self::idle::Idle;
pub use self::key::EngineKey;
use crate::announcement::{Announcement, after_comments, is_comment};
use crate::endpoint::{DATA_RANK_HEADER, Endpoint, Probe, Reply, Sleep};
use crate::pieces::Pieces;
use crate::salt_mask::Mask;

/// Prefix of headers that SGLang, if configured to, takes in place of members of the body: such members may be refused
/// here.
const SGLANG_OVERRIDES: &str = "x-override-";

/// Client for requests to engines.
#[derive(Clone, Debug)]
pub struct Upstream {
    connect_within: Duration,
    first_byte_within: Duration,
    /// API key for engines that have none of their own.
    pub key: Option<Arc<EngineKey>>,
}

/// A request to an engine; cheap to send again to another.
#[derive(Clone, Debug)]
pub struct EngineRequest {
    /// HTTP method.
    pub method: Method,
    /// Path at the engine, with the query.
    pub path: PathAndQuery,
    /// Headers for the engine, without hop-by-hop ones.
    pub headers: HeaderMap,
    /// The body, which is not copied for each attempt.
    pub body: Bodies,
}

impl EngineRequest {
    /// The same request, with these members inserted before those of its body.
    pub fn with(&self, members: &str) -> Self {
        let Bodies { salted, plain, salt } = &self.body;
        let body = Bodies { salted: salted.with(members), plain: plain.with(members), salt: salt.clone() };
        Self { body, ..self.clone() }
    }
}

/// The body of a request, with a `cache_salt`, and without for engines that do not take one.
#[derive(Clone, Debug, Default)]
pub struct Bodies {
    /// With the salt.
    pub salted: Pieces,
    /// Without one.
    pub plain: Pieces,
    /// The salt in `salted`, which is masked in the answer to the client; empty: there is none.
    pub salt: Bytes,
}

impl Bodies {
    /// The body for an engine that understands `cache_salt`, or for one that does not.
    pub fn of(&self, takes_salt: bool) -> &Pieces {
        if takes_salt { &self.salted } else { &self.plain }
    }
}

/// An answer that has begun, or is empty.
#[derive(Debug)]
pub struct EngineResponse {
    /// Status and headers.
    pub head: response::Parts,
    /// What came first of the body; `None`: it is empty.
    pub first: Option<Frame<Bytes>>,
    /// What is still to come.
    pub rest: EngineBody,
}

/// The rest of an answer's body, with the connection that it comes on.
#[derive(Debug)]
pub struct EngineBody {
    body: Incoming,
    /// The last frame was passed on, or there was none.
    ended: bool,
    /// `None` once the connection has ended or the answer has failed.
    connection: Option<Box<Connection>>,
    endpoint: Arc<Endpoint>,
    mask: Option<Mask>,
}

impl EngineResponse {
    /// The answer's status. If a stream begins with an error, it is the error's: SGLang has already sent 200 by then.
    pub fn status(&self) -> StatusCode {
        let first = self.first.as_ref().and_then(Frame::data_ref);
        first.and_then(|first| error_in(first)).map_or(self.head.status, |(status, _)| status)
    }

    /// If the answer is a stream that begins with an error, puts the error in its place, as JSON and with its own
    /// status. Clients do not look for events in the answer to a request that has failed.
    pub fn unwrap_error(&mut self) {
        let Some(first) = self.first.as_ref().and_then(Frame::data_ref) else { return };
        let Some((status, error)) = error_in(first) else { return };
        self.first = Some(Frame::data(first.slice_ref(error)));
        self.rest.end();
        self.head.status = status;
        self.head.headers.remove(CONTENT_LENGTH);
        self.head.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if Reply::of(status) == Reply::Full {
            self.head.headers.entry(RETRY_AFTER).or_insert(HeaderValue::from_static("1"));
        }
    }

    /// Whether the engine has only announced the answer, at a length or for a time that was not held back.
    pub fn is_announced(&self) -> bool {
        let first = self.first.as_ref().and_then(Frame::data_ref);
        first.is_some_and(|first| Announcement::default().goes_on(first))
    }
}

impl Upstream {
    /// An error that answers a probe after this time means that the server itself waited for its engine in vain, as
    /// SGLang's does for 20 s.
    const PROBE_GIVEN_UP: Duration = Duration::from_secs(10);

    /// `connect_within`: timeout for a connection. `first_byte_within`: timeout for the first byte of an answer.
    pub fn new(connect_within: Duration, first_byte_within: Duration, key: Option<Arc<EngineKey>>) -> Self {
        Self { connect_within, first_byte_within, key }
    }

    /// Sends a request, and waits until its answer begins, unless the endpoint leaves probes unanswered. `takes_salt`: the
    /// engine understands `cache_salt`.
    pub async fn ask(
        &self,
        endpoint: &Arc<Endpoint>,
        takes_salt: bool,
        request: &EngineRequest,
    ) -> Result<EngineResponse, NoAnswer> {
        let EngineRequest { method, path, headers, body } = request;
        let arriving = async {
            let answer = self.send(endpoint, method, path, headers, body.of(takes_salt)).await?;
            let (head, mut rest) = answer.into_parts();
            rest.mask = Mask::of(head.status, &body.salt).filter(|_| takes_salt);
            // An announcement repeats the request's instructions and tools in each of two events. A request without a
            // body asks for an older response.
            let sent = body.of(takes_salt).bytes();
            let announced_max = if sent == 0 { 0 } else { 2 * sent + EngineBody::ANNOUNCED_BYTES };
            let first = rest.begin(announced_max).await.map_err(|error| NoAnswer::Unanswered(chain(&error)))?;
            Ok(EngineResponse { head, first, rest })
        };
        let within = self.first_byte_within;
        let asked = tokio::select! {
            // In this order, so that the request is sent before anything else is done.
            biased;
            asked = timeout(within, arriving) => asked.unwrap_or(Err(NoAnswer::Late { within })),
            is_blamed = endpoint.until_it_hangs() => Err(match is_blamed {
                true => NoAnswer::FellSilent,
                false if endpoint.sleep() == Sleep::Asleep => NoAnswer::Asleep,
                false => NoAnswer::Unanswered("it does not answer probes".to_owned()),
            }),
        };
        endpoint.replied(Instant::now(), asked.as_ref().ok().map(EngineResponse::status));
        asked
    }

    /// Reads an answer to its end, and discards it.
    pub async fn read_out(&self, mut arrived: EngineResponse) -> Result<(), NoAnswer> {
        let reading = async {
            while let Some(frame) = arrived.rest.frame().await {
                frame.map_err(|error| NoAnswer::Unanswered(chain(&error)))?;
            }
            Ok(())
        };
        let within = self.first_byte_within;
        timeout(within, reading).await.unwrap_or(Err(NoAnswer::Late { within }))
    }

    /// The API key that an engine gets, whatever a client sent; `None`: it gets the client's.
    pub fn key_of(&self, endpoint: &Endpoint) -> Option<Arc<EngineKey>> {
        endpoint.key.load_full().or_else(|| self.key.clone())
    }

    /// Whether an engine that answers with this status refuses the router's own key, for which no client is to blame.
    pub fn is_key_refused(&self, endpoint: &Endpoint, status: StatusCode) -> bool {
        EngineKey::is_refused(status) && self.key_of(endpoint).is_some()
    }

    /// `GET`s a path.
    pub async fn get(
        &self,
        endpoint: &Arc<Endpoint>,
        path: &PathAndQuery,
        headers: &HeaderMap,
    ) -> Result<Response<EngineBody>, NoAnswer> {
        self.send(endpoint, &Method::GET, path, headers, &Pieces::default()).await
    }

    /// Probes an endpoint with a `GET`, which has to be answered within the time.
    pub async fn probe(&self, endpoint: &Arc<Endpoint>, path: &PathAndQuery, within: Duration) -> Probe {
        let sent = Instant::now();
        let probing = async {
            let answer = match self.get(endpoint, path, &HeaderMap::new()).await {
                Ok(answer) => answer,
                // An engine that drains no longer listens, but finishes its requests. Connections to a dead one end by
                // themselves.
                Err(NoAnswer::Refused(_)) => return Probe::Refused,
                Err(NoAnswer::Unreached(_)) => return Probe::Unreachable,
                Err(_) => return Probe::HungUp,
            };
            let found = match answer.status() {
                status if status.is_success() => Probe::Passed,
                StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED if !endpoint.has_probe_path() => {
                    Probe::NoSuchPath
                }
                _ if sent.elapsed() > Self::PROBE_GIVEN_UP => Probe::Silent,
                status => Probe::Failed(status),
            };
            // Read to its end, so that the connection can be used again.
            answer.into_body().collect().await.map_or(Probe::HungUp, |_| found)
        };
        timeout(within, probing).await.unwrap_or(Probe::Silent)
    }

    /// Sends a request on an idle connection, or on a new one if there is none or if the engine has just closed it.
    async fn send(
        &self,
        endpoint: &Arc<Endpoint>,
        method: &Method,
        path: &PathAndQuery,
        headers: &HeaderMap,
        body: &Pieces,
    ) -> Result<Response<EngineBody>, NoAnswer> {
        let mut idle = endpoint.idle.take(Instant::now());
        let key = self.key_of(endpoint);
        let uri = endpoint.uri(path).map_err(|error| NoAnswer::Unreached(error.to_string()))?;
        let request = || {
            let mut request = Request::new(Full::new(body.read()));
            (*request.method_mut(), *request.uri_mut()) = (method.clone(), uri.clone());
            *request.headers_mut() = headers.clone();
            request.headers_mut().insert(HOST, endpoint.host.clone());
            if let Some(key) = &key {
                request.headers_mut().insert(AUTHORIZATION, key.shown());
            }
            if let Some(rank) = &endpoint.data_rank {
                request.headers_mut().insert(DATA_RANK_HEADER, rank.clone());
            }
            request
        };
        loop {
            let (mut connection, was_idle) = match idle.take() {
                Some(connection) => (connection, true),
                // Boxed: few requests open a connection, and the future of each would have room for it.
                None => (Box::pin(Connection::open(endpoint, self.connect_within)).await?, false),
            };
            match connection.send(request()).await {
                Ok(answer) => {
                    if let Some(key) = &key {
                        key.log_refusal(endpoint, answer.status());
                    }
                    return Ok(answer.map(|body| EngineBody::new(body, connection, endpoint)));
                }
                Err(no_answer) if !was_idle => return Err(no_answer),
                Err(NoAnswer::Unreached(_)) => {}
                // Engines close connections that are idle for some time, and may do so in this moment.
                Err(no_answer) => {
                    if !Box::pin(connection.was_closed_before()).await {
                        return Err(no_answer);
                    }
                }
            }
        }
    }
}

impl EngineBody {
    /// Room for what an announcement says besides the request's own instructions and tools.
    const ANNOUNCED_BYTES: usize = 16 << 10;
    /// How long comments are held back, counted from the first. Engines send them so that no proxy between the client
    /// and them closes the connection, as many do after 60 s without data.
    const COMMENTS_FOR: Duration = Duration::from_secs(30);

    fn new(body: Incoming, connection: Box<Connection>, endpoint: &Arc<Endpoint>) -> Self {
        let ended = body.is_end_stream();
        let endpoint = Arc::clone(endpoint);
        Self { ended, body, connection: Some(connection), endpoint, mask: None }
    }

    /// Leaves out the rest. The connection is closed, unless it was all here.
    fn end(&mut self) {
        self.ended = true;
    }

    /// Waits until the answer begins, and returns what came by then; `None`: it is empty. An announcement of up to so
    /// many bytes is held back, so that another engine can take over until the answer begins.
    async fn begin(&mut self, announced_max: usize) -> Result<Option<Frame<Bytes>>, hyper::Error> {
        let first = if self.ended { None } else { self.frame().await.transpose()? };
        let mut announcement = Announcement::default();
        let mut is_held = |piece: &Bytes| piece.len() <= announced_max && announcement.goes_on(piece);
        match first {
            // Boxed, since few requests need it.
            Some(frame) if frame.data_ref().is_some_and(&mut is_held) => {
                let came = frame.into_data().unwrap_or_default();
                Box::pin(self.begin_after(announcement, came.into(), announced_max)).await.map(Some)
            }
            first => Ok(first),
        }
    }

    /// As `EngineBody::begin`, after an `announcement` that begins with these bytes.
    async fn begin_after(
        &mut self,
        mut announcement: Announcement,
        mut came: BytesMut,
        announced_max: usize,
    ) -> Result<Frame<Bytes>, hyper::Error> {
        let since = Instant::now();
        while came.len() <= announced_max
            && let Some(frame) = self.frame().await.transpose()?
        {
            let piece = frame.into_data().unwrap_or_default();
            came.extend_from_slice(&piece);
            if !announcement.goes_on(&piece) || is_comment(&piece) && since.elapsed() > Self::COMMENTS_FOR {
                break;
            }
        }
        Ok(Frame::data(came.freeze()))
    }
}

impl Body for EngineBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Self { body, ended, connection, mask, .. } = &mut *self;
        if *ended {
            return Poll::Ready(None);
        }
        let polled = match connection.as_mut() {
            Some(connection) => ready!(connection.poll_for(cx, |cx| Pin::new(&mut *body).poll_frame(cx))),
            None => None,
        };
        let frame = match polled {
            Some(frame) => frame,
            None => {
                // The connection has ended. The body knows whether it is complete.
                *connection = None;
                ready!(Pin::new(&mut *body).poll_frame(cx))
            }
        };
        if let Some(Err(_)) = frame {
            *connection = None;
        }
        *ended = frame.is_none() || body.is_end_stream();
        let Some(mask) = mask else { return Poll::Ready(frame) };
        let piece = match frame {
            Some(Ok(frame)) if frame.is_data() || mask.held() > 0 => frame.into_data().unwrap_or_default(),
            None if mask.held() > 0 => Bytes::new(),
            frame => return Poll::Ready(frame),
        };
        Poll::Ready(Some(Ok(Frame::data(mask.pass(piece, *ended)))))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }

    fn size_hint(&self) -> SizeHint {
        if self.ended {
            return SizeHint::with_exact(0);
        }
        let held = self.mask.as_ref().map_or(0, Mask::held) as u64;
        let body = self.body.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + held);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + held);
        }
        hint
    }
}

impl Drop for EngineBody {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.take().filter(|_| self.ended) {
            self.endpoint.idle.put(connection, Instant::now());
        }
    }
}

/// The error that a stream begins with, and its status; `None`: it begins with something else.
pub fn error_in(first: &[u8]) -> Option<(StatusCode, &[u8])> {
    let event = after_comments(first).strip_prefix(b"data: ").filter(|event| event.starts_with(b"{\"error\""))?;
    let mut values = Deserializer::from_slice(event).into_iter::<Value>();
    let code = values.next()?.ok()?["error"]["code"].as_u64()?;
    let status = StatusCode::from_u16(code.try_into().ok()?).ok()?;
    let is_error = status.is_client_error() || status.is_server_error();
    is_error.then(|| (status, &event[..values.byte_offset()]))
}

/// Removes hop-by-hop headers from an answer (RFC 9110, 7.6.1), and those that say which web pages may read it: the
/// router decides that, and vLLM would allow all.
pub fn strip_answer_headers(headers: &mut HeaderMap) {
    static OURS: [HeaderName; 2] = [ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_ALLOW_CREDENTIALS];
    strip(headers, |name| OURS.contains(name));
}

/// Removes hop-by-hop headers from a request, those about the transfer of its body, which has been read, and those that
/// [`is_decided_here`] names. `Host` stays until the endpoint's replaces it.
pub fn strip_request_headers(headers: &mut HeaderMap) {
    static OURS: [HeaderName; 2] = [CONTENT_LENGTH, EXPECT];
    strip(headers, |name| OURS.contains(name) || is_decided_here(name));
}

/// Whether a client's header is never passed on to engines, neither by this router nor by a gateway. The router itself
/// decides which of the engines behind one URL a request goes to, and what a request asks for is in its body. Answers
/// have to be uncompressed, since a [`Mask`] finds no salt in a compressed one.
pub fn is_decided_here(name: &HeaderName) -> bool {
    static DECIDED: [HeaderName; 2] = [ACCEPT_ENCODING, DATA_RANK_HEADER];
    DECIDED.contains(name) || name.as_str().starts_with(SGLANG_OVERRIDES)
}

/// Removes hop-by-hop headers, and those that `ours` returns true for.
fn strip(headers: &mut HeaderMap, ours: impl Fn(&HeaderName) -> bool) {
    static HOP: [HeaderName; 9] = [
        CONNECTION,
        HeaderName::from_static("keep-alive"),
        HeaderName::from_static("proxy-connection"),
        TE,
        TRAILER,
        TRANSFER_ENCODING,
        UPGRADE,
        HeaderName::from_static("proxy-authenticate"),
        HeaderName::from_static("proxy-authorization"),
    ];
    let named: Vec<HeaderName> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|name| name.trim().parse().ok())
        .collect();
    // Most messages have few headers: it is cheaper to check each of them than to look up each of these names.
    let goes = |&name: &&HeaderName| HOP.contains(name) || ours(name) || named.contains(name);
    let found: SmallVec<HeaderName, 4> = headers.keys().filter(goes).cloned().collect();
    for name in found {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_stream_that_begins_with_an_error_has_its_status() {
        for (first, expected) in [
            ("data: {\"error\": {\"message\": \"The queue is full.\", \"code\": 503}}\n\ndata: [DONE]", Some(503)),
            (": keep-alive\n\ndata: {\"error\": {\"code\": 400}}\n\n", Some(400)),
            ("data: {\"error\": {\"code\": \"full\"}}\n\n", None),
            ("data: {\"error\": {\"code\": 101}}\n\n", None),
            ("data: {\"error\": {\"co", None),
            ("data: {\"choices\": [{\"text\": \"{\\\"error\\\": {\\\"code\\\": 503}}\"}]}\n\n", None),
        ] {
            assert_eq!(error_in(first.as_bytes()).map(|(status, _)| status.as_u16()), expected, "{first}");
        }
    }

    #[test]
    fn hop_by_hop_headers_and_those_that_the_router_decides_are_removed() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("connection", "keep-alive, x-secret"),
            ("x-secret", "1"),
            ("keep-alive", "5"),
            ("transfer-encoding", "chunked"),
            ("host", "router"),
            ("content-length", "7"),
            ("x-data-parallel-rank", "7"),
            ("x-override-bootstrap-host", "theirs"),
            ("accept-encoding", "gzip"),
            ("authorization", "Bearer key"),
            ("accept", "*/*"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
        }
        strip_request_headers(&mut headers);
        let mut left: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
        left.sort_unstable();
        assert_eq!(left, ["accept", "authorization", "host"]);
    }
}
