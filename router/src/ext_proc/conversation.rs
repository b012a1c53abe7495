//! One request of a gateway, from its headers to the end of its answer.
//!
//! The request is let in by its headers, as if its client had connected to the router. Then the whole body is read
//! before anything is answered, since the pick depends on it. Headers and body go back to the gateway with the router's
//! changes. The answer passes through here, too, so that the router sees its first token and its end.

mod answer;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::{Status, Streaming};
use weft_engines::endpoint::{DATA_RANK_HEADER, Endpoint, PrefillRole, TURN_HEADER};
use weft_engines::models::Served;
use weft_engines::upstream::{Bodies, is_decided_here};
use weft_prompts::scan::Scan;
use weft_prompts::tag::Tagged;
use weft_types::{EndpointId, Name, TenantId};

use self::answer::ResponseHandler;
use super::wire::{
    BodyChange, BodyMode, Common, Handled, HandledTrailers, HeaderChanges, HeaderList, HttpBody, HttpHeaders,
    HttpStatus, Immediate, Kind, Metadata, Part, ProcessingRequest, ProcessingResponse, Struct, Value, Verdict,
};
use crate::admission::PRIORITY_HEADER;
use crate::callers::strip_keys;
use crate::exchange::Exchange;
use crate::gateway::{Gateway, LetIn, Routing, Visit};
use crate::refusal::{Api, Refusal};
use crate::request_id;

/// Where the gateway reads the picked endpoint: a header, and a name in [`NAMESPACE`].
const DESTINATION: &str = "x-gateway-destination-endpoint";
const NAMESPACE: &str = "envoy.lb";
/// Where the gateway names the endpoints that may be picked: a namespace of its metadata, and the name in it.
const SUBSET_NAMESPACE: &str = "envoy.lb.subset_hint";
const SUBSET: &str = "x-gateway-destination-endpoint-subset";
/// Headers with the tenant whose turn a request takes, with its objective, and with the model that it gets: by llm-d's
/// names, and by the older ones of the Gateway API Inference Extension.
const FAIRNESS_ID: [&str; 2] = ["x-llm-d-inference-fairness-id", "x-gateway-inference-fairness-id"];
const OBJECTIVE: [&str; 2] = ["x-llm-d-inference-objective", "x-gateway-inference-objective"];
const MODEL: [&str; 2] = ["x-llm-d-model-name-rewrite", "x-gateway-model-name-rewrite"];
/// Most fallbacks that are named after the pick.
const FALLBACKS: usize = 3;
/// Bytes of a body in one verdict: Envoy accepts at most 64 KiB, with the rest of the message.
const CHUNK_BYTES: usize = 60 << 10;

type ResponseSender = mpsc::Sender<Result<ProcessingResponse, Status>>;

/// Headers as in HTTP/1, and the pseudo-headers of HTTP/2.
#[derive(Default)]
struct Head {
    headers: HeaderMap,
    method: String,
    path: String,
    status: String,
}

/// A request as the gateway sent it.
struct Asked {
    head: Head,
    /// Whether the request has a body, and whether trailers follow it.
    has_body: bool,
    has_trailers: bool,
    body_bytes: usize,
    /// Endpoints that may be picked; `None`: any.
    subset: Option<Vec<SocketAddr>>,
    /// Whether the gateway will send the body of the answer, too.
    shows_answer: bool,
}

/// The endpoint that was picked for a request.
struct Picked {
    routing: Routing,
    endpoint: Arc<Endpoint>,
    takes_salt: bool,
    tagged: Option<Tagged>,
    /// Value of [`TURN_HEADER`].
    turn: Option<HeaderValue>,
    /// Addresses that the gateway is to try in this order, the pick first.
    destinations: String,
}

/// Handles one request from its headers to the end of its answer, and tells the gateway what to do with each part.
pub(super) async fn run(
    gateway: &Gateway,
    mut parts: Streaming<ProcessingRequest>,
    tx: &ResponseSender,
) -> Result<(), Status> {
    let first = parts.message().await?.ok_or_else(|| Status::invalid_argument("no request received"))?;
    let mut asked = Asked::read(first)?;
    let api = Api::of(&asked.head.path);
    let mut visit = match asked.head.let_in(gateway) {
        Ok(LetIn::ForEngine(visit)) => visit,
        Ok(LetIn::Answered(answer)) => return reply(answer, String::new(), tx).await,
        Err(refusal) => return refuse(refusal, api, tx).await,
    };
    let picked = tokio::select! {
        picked = decide(gateway, &mut asked, &mut visit, &mut parts) => picked,
        // A gateway that ends the conversation has lost its client.
        () = tx.closed() => return Ok(()),
    };
    match picked {
        Ok(mut picked) => {
            hand_on(gateway, &asked, &picked, tx).await?;
            // The gateway has the body now. It is dropped here, since the answer may take long.
            let Bodies { salt, .. } = std::mem::take(&mut picked.routing.bodies);
            picked.routing.prompt.prefill = Bytes::new();
            visit.exchange.release_body();
            follow(ResponseHandler::new(&asked, &picked, &salt, visit.exchange), parts, tx).await
        }
        Err(refusal) => {
            visit.exchange.outcome = refusal.outcome();
            refuse(refusal, api, tx).await
        }
    }
}

impl Asked {
    fn read(first: ProcessingRequest) -> Result<Self, Status> {
        let Some(Part::RequestHeaders(HttpHeaders { headers, end_of_stream })) = first.part else {
            return Err(Status::invalid_argument("expected the headers of a request first"));
        };
        let modes = first.protocol.map(|protocol| (protocol.request_body_mode(), protocol.response_body_mode()));
        let (asks, answers) = modes.unwrap_or((BodyMode::FullDuplexStreamed, BodyMode::None));
        // If the gateway sends no bodies, waiting for one would only time out.
        let shows_body = asks == BodyMode::FullDuplexStreamed || asks == BodyMode::None && end_of_stream;
        if !shows_body {
            return Err(Status::failed_precondition(format!(
                "request_body_mode is {asks:?}: an endpoint picker needs FULL_DUPLEX_STREAMED"
            )));
        }
        // In other modes, Envoy does not accept a streamed body, and breaks the answer off.
        if !matches!(answers, BodyMode::None | BodyMode::FullDuplexStreamed) {
            return Err(Status::failed_precondition(format!(
                "response_body_mode is {answers:?}: an endpoint picker needs FULL_DUPLEX_STREAMED or NONE"
            )));
        }
        Ok(Self {
            head: Head::read(headers.unwrap_or_default())?,
            has_body: !end_of_stream,
            has_trailers: false,
            body_bytes: 0,
            subset: first.metadata.as_ref().and_then(subset),
            shows_answer: answers == BodyMode::FullDuplexStreamed,
        })
    }

    /// Receives the whole body.
    async fn take_body(
        &mut self,
        gateway: &Gateway,
        exchange: &mut Exchange,
        parts: &mut Streaming<ProcessingRequest>,
    ) -> Result<Bytes, Refusal> {
        let bytes_max = gateway.limits.body_bytes_max();
        let within = gateway.limits.body_within;
        let mut body = BytesMut::new();
        let reading = async {
            let mut ended = !self.has_body;
            while !ended {
                match parts.message().await.ok().flatten().and_then(|message| message.part) {
                    Some(Part::RequestBody(chunk)) => {
                        if (body.len() + chunk.body.len()) as u64 > bytes_max {
                            return Err(Refusal::TooLarge { bytes_max });
                        }
                        exchange.reserve_body(chunk.body.len())?;
                        body.extend_from_slice(&chunk.body);
                        ended = chunk.end_of_stream;
                    }
                    Some(Part::RequestTrailers(_)) => (self.has_trailers, ended) = (true, true),
                    _ => return Err(Refusal::BadRequest("the body was interrupted".to_owned())),
                }
            }
            Ok(())
        };
        timeout(within, reading).await.unwrap_or(Err(Refusal::SlowBody { within }))?;
        self.body_bytes = body.len();
        Ok(body.freeze())
    }
}

/// Receives the body, and picks an endpoint by it.
async fn decide(
    gateway: &Gateway,
    asked: &mut Asked,
    visit: &mut Visit,
    parts: &mut Streaming<ProcessingRequest>,
) -> Result<Picked, Refusal> {
    let mut body = asked.take_body(gateway, &mut visit.exchange, parts).await?;
    if let Some(model) = asked.head.first_of(MODEL) {
        let renamed = Scan::of(visit.surface, &asked.head.headers, &body)?.renamed(&body, model);
        body = renamed.unwrap_or(body);
    }
    let routing = gateway.prepare(visit, request_id::new(), &asked.head.headers, body).await?;
    pick(gateway, routing, asked.subset.as_deref(), &mut visit.exchange)
}

/// Picks an endpoint of the subset that the gateway can reach, and names others as fallbacks.
fn pick(
    gateway: &Gateway,
    routing: Routing,
    subset: Option<&[SocketAddr]>,
    exchange: &mut Exchange,
) -> Result<Picked, Refusal> {
    // A set, since there may be thousands of addresses.
    let subset: Option<BTreeSet<_>> = subset.map(|subset| subset.iter().copied().collect());
    let is_left_out = |socket: SocketAddr| subset.as_ref().is_some_and(|subset| !subset.contains(&socket));
    // A gateway sends the request to one endpoint only, so no other would compute the prompt for one that decodes.
    let except = |endpoint: &Endpoint| {
        endpoint.prefill_role == PrefillRole::Decodes || endpoint.socket().is_none_or(is_left_out)
    };
    gateway.check_deadline(&routing, except, exchange)?;
    let none = || Refusal::NoEndpoint { model: routing.model.name.clone() };
    let mut picked = gateway.decide(&routing, except, exchange).ok_or_else(none)?;
    gateway.keep_reasons(&routing, &mut picked, exchange);
    exchange.begin_wait(&routing.model, [Some(&picked.served.endpoint), None], &picked.terms);
    let endpoint = Arc::clone(&picked.served.endpoint);
    let takes_salt = picked.served.takes_salt;
    let tagged = picked.tagged;
    let turn = gateway.turn(&routing, &picked.terms);
    // A fallback gets the same body and headers as the pick. These have the salt, which some endpoints must not get,
    // the number of the data-parallel rank, and the API key: so a fallback has to agree with the pick in all three.
    let is_like = |served: &&Served| {
        let other = &served.endpoint;
        let has_same_key = *other.key.load() == *endpoint.key.load();
        served.takes_salt == takes_salt && other.data_rank == endpoint.data_rank && has_same_key
    };
    let like = |id: &EndpointId| routing.model.served_by(id).filter(is_like)?.endpoint.socket();
    let others = exchange.others();
    let sockets = endpoint.socket().into_iter().chain(others.iter().filter_map(like).take(FALLBACKS));
    let destinations = sockets.map(|socket| socket.to_string()).collect::<Vec<_>>().join(",");
    drop(picked);
    Ok(Picked { endpoint, takes_salt, tagged, turn, destinations, routing })
}

/// Tells the gateway which endpoint was picked, and sends it the headers and the body for that endpoint.
async fn hand_on(gateway: &Gateway, asked: &Asked, picked: &Picked, tx: &ResponseSender) -> Result<(), Status> {
    let body = picked.routing.bodies.of(picked.takes_salt);
    let body =
        picked.tagged.and_then(|tagged| tagged.member()).map_or_else(|| body.clone(), |member| body.with(&member));
    let mut headers = head_changes(gateway, asked, picked);
    if body.bytes() != asked.body_bytes {
        headers.set("content-length", &body.bytes().to_string());
    }
    let destination = Value::object([(DESTINATION, Value::text(picked.destinations.clone()))]);
    let verdict = Verdict::RequestHeaders(handled(Some(headers), None));
    let response =
        ProcessingResponse { verdict: Some(verdict), dynamic_metadata: Some(Struct::of([(NAMESPACE, destination)])) };
    send(tx, response).await?;
    if asked.has_body {
        let mut rest = body.read();
        loop {
            let body = rest.copy_to_bytes(rest.remaining().min(CHUNK_BYTES));
            let end_of_stream = !rest.has_remaining() && !asked.has_trailers;
            verdict_on(tx, Verdict::RequestBody(handled(None, Some(HttpBody { body, end_of_stream })))).await?;
            if !rest.has_remaining() {
                break;
            }
        }
    }
    match asked.has_trailers {
        true => verdict_on(tx, Verdict::RequestTrailers(HandledTrailers {})).await,
        false => Ok(()),
    }
}

/// What the gateway has to change in a request's headers, so that the engine gets the same as from the router itself.
fn head_changes(gateway: &Gateway, asked: &Asked, picked: &Picked) -> HeaderChanges {
    let mut changes = HeaderChanges::default();
    let mut ours = HeaderMap::new();
    changes.set(DESTINATION, &picked.destinations);
    let key = gateway.upstream.key_of(&picked.endpoint).map(|key| key.shown());
    let rank = picked.endpoint.data_rank.clone();
    let turn = picked.turn.clone();
    for (name, value) in [(AUTHORIZATION, key), (DATA_RANK_HEADER, rank), (TURN_HEADER, turn)] {
        if let Some(value) = value
            && let Ok(text) = value.to_str()
        {
            changes.set(name.as_str(), text);
            ours.insert(name, value);
        }
    }
    for (name, value) in picked.tagged.iter().flat_map(Tagged::headers) {
        changes.set(name.as_str(), &value);
    }
    let theirs = &asked.head.headers;
    let mut left = theirs.clone();
    strip_keys(&mut left);
    let goes = |&name: &&HeaderName| {
        let is_kept = left.contains_key(name) && !is_decided_here(name);
        !is_kept && !ours.contains_key(name)
    };
    changes.remove = theirs.keys().filter(goes).map(ToString::to_string).collect();
    changes
}

/// Follows the answer as the gateway receives it.
async fn follow(
    mut answer: ResponseHandler<'_>,
    mut parts: Streaming<ProcessingRequest>,
    tx: &ResponseSender,
) -> Result<(), Status> {
    while let Some(message) = parts.message().await? {
        match message.part {
            Some(Part::ResponseHeaders(headers)) => {
                verdict_on(tx, answer.headers(headers, message.metadata.as_ref())?).await?;
            }
            Some(Part::ResponseBody(chunk)) => verdict_on(tx, answer.body(chunk)).await?,
            Some(Part::ResponseTrailers(_)) => {
                if let Some(rest) = answer.trailers() {
                    verdict_on(tx, rest).await?;
                }
                verdict_on(tx, Verdict::ResponseTrailers(HandledTrailers {})).await?;
            }
            _ => return Err(Status::invalid_argument("expected the answer to the request")),
        }
    }
    Ok(())
}

fn handled(headers: Option<HeaderChanges>, body: Option<HttpBody>) -> Handled {
    let clear_route_cache = headers.is_some();
    let body = body.map(|streamed| BodyChange { streamed: Some(streamed) });
    Handled { common: Some(Common { headers, body, clear_route_cache }) }
}

/// Answers instead of an engine, as the listener for clients would.
async fn refuse(refusal: Refusal, api: Api, tx: &ResponseSender) -> Result<(), Status> {
    let details = refusal.to_string();
    reply(refusal.into_response(api), details, tx).await
}

async fn reply(answer: Response<Bytes>, details: String, tx: &ResponseSender) -> Result<(), Status> {
    let (head, body) = answer.into_parts();
    let mut headers = HeaderChanges::default();
    for (name, value) in &head.headers {
        headers.set(name.as_str(), &String::from_utf8_lossy(value.as_bytes()));
    }
    let status = Some(HttpStatus { code: i32::from(head.status.as_u16()) });
    verdict_on(tx, Verdict::Immediate(Immediate { status, headers: Some(headers), body, details })).await
}

async fn verdict_on(tx: &ResponseSender, verdict: Verdict) -> Result<(), Status> {
    send(tx, ProcessingResponse { verdict: Some(verdict), dynamic_metadata: None }).await
}

async fn send(tx: &ResponseSender, response: ProcessingResponse) -> Result<(), Status> {
    tx.send(Ok(response)).await.map_err(|_| Status::cancelled("the gateway disconnected"))
}

impl Head {
    fn read(list: HeaderList) -> Result<Self, Status> {
        let full = |_| Status::resource_exhausted("there are too many headers");
        let mut head = Self::default();
        for header in list.headers {
            let text = || String::from_utf8_lossy(header.bytes()).into_owned();
            match header.key.as_str() {
                ":method" => head.method = text(),
                ":path" => head.path = text(),
                ":status" => head.status = text(),
                // Skips names that are not HTTP headers, such as Envoy's other names with a colon.
                name => {
                    if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(header.bytes()))
                    {
                        head.headers.try_append(name, value).map_err(full)?;
                    }
                }
            }
        }
        // Operators name objectives as they like. One that has the name of a priority sets the priority.
        let objective = head.first_of(OBJECTIVE).filter(|name| ["low", "normal", "high"].contains(name));
        if let Some(priority) = objective.and_then(|name| HeaderValue::from_str(name).ok()) {
            head.headers.try_insert(PRIORITY_HEADER, priority).map_err(full)?;
        }
        Ok(head)
    }

    /// Value of the first of these headers that is present, unless it is empty.
    fn first_of(&self, names: [&str; 2]) -> Option<&str> {
        names.iter().find_map(|name| self.headers.get(*name)?.to_str().ok()).filter(|value| !value.is_empty())
    }

    /// The tenant whose turns a request without an API key takes. An id may be any text: characters that names cannot
    /// have become `-`.
    fn turns_of(&self) -> Option<TenantId> {
        let plain = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '_') { c } else { '-' };
        self.first_of(FAIRNESS_ID)?.chars().take(Name::LEN_MAX).map(plain).collect::<String>().parse().ok()
    }

    /// Lets the request in, as if its client had come to the router itself.
    fn let_in(&self, gateway: &Gateway) -> Result<LetIn, Refusal> {
        let method = self.method.parse().map_err(|_| Refusal::BadRequest("expected a method".to_owned()))?;
        let path = self.path.split('?').next().unwrap_or_default();
        gateway.let_in(&method, path, &self.headers, self.turns_of())
    }
}

/// Runs a conversation with a gateway that sends all of `said` and hangs up. Returns the number of verdicts, and how
/// many of them are answers instead of an engine's.
#[cfg(feature = "testing")]
pub(crate) async fn verdicts(gateway: &Gateway, said: Bytes) -> (usize, usize) {
    use tonic::codec::Codec;

    let decoder = tonic_prost::ProstCodec::<ProcessingResponse, ProcessingRequest>::default().decoder();
    let parts = Streaming::new_request(decoder, http_body_util::Full::new(said), None, None);
    let (tx, mut rx) = mpsc::channel(super::VERDICTS_MAX);
    let talking = async move { _ = run(gateway, parts, &tx).await };
    let listening = async {
        let mut all = 0;
        let mut immediate = 0;
        while let Some(Ok(response)) = rx.recv().await {
            all += 1;
            immediate += usize::from(matches!(response.verdict, Some(Verdict::Immediate(_))));
        }
        (all, immediate)
    };
    tokio::join!(talking, listening).1
}

/// Endpoints that may be picked. Text that is not an address is ignored.
fn subset(metadata: &Metadata) -> Option<Vec<SocketAddr>> {
    let value = metadata.filters.get(SUBSET_NAMESPACE)?.fields.get(SUBSET)?;
    let text = |value: &Value| match &value.kind {
        Some(Kind::Text(text)) => text.split(',').map(str::trim).filter_map(|text| text.parse().ok()).collect(),
        _ => Vec::new(),
    };
    match &value.kind {
        Some(Kind::List(list)) => Some(list.values.iter().flat_map(text).collect()),
        _ => Some(text(value)),
    }
}
